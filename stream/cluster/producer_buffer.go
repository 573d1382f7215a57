package cluster

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/stream"
)

// partitionProducer buffers a producer's records for one partition.
type partitionProducer struct {
	tp stream.TopicPartition
	// batchIsDue is signalled when a batch is opened, and when one stops lingering. It is nil without a window.
	batchIsDue chan struct{}
	// The producer's lock guards these.
	batches  []*producerBatch // without an outcome, oldest first
	draining bool             // a goroutine sends them
	spares   [][]byte         // the memory of acknowledged batches, up to a window of them
	lastSize int              // the number of records in the last of them
	halted   error            // see client.WithHalt
	hold     hold
	// The goroutine that sends owns these.
	id        producerID
	hasHadID  bool      // see nextID
	topicID   [16]byte  // in which id and sequence are used
	sequence  int32     // of the next batch
	writtenAt time.Time // see delivery.withTimeout
	// These are for sending several requests at a time; see producer_window.go.
	acknowledgedAt time.Time
	endOffset      int64 // after the last acknowledged batch
	hasDoubts      bool  // an attempt has failed, and batches that were sent behind it may be written
}

// pendingRecord is a record on its way into a batch.
type pendingRecord struct {
	*stream.Record
	tp        stream.TopicPartition // the partition is -1 until it is chosen
	headers   []stream.Header
	size      int // in bytes, at most
	limit     int // of its batch, in bytes
	now       time.Time
	missing   map[string]error // topics that this call has failed to load; nil for a single record
	isAwaited bool             // it is not of Produce, so the end of its context cancels it
}

var errNilRecord = fmt.Errorf("%w: it is nil", kafka.ErrInvalidRecord)

// buffer completes e, and appends the record to a batch. It returns the batch and the entry's index in it.
func (s sender) buffer(
	record *stream.Record, e *entry, missing map[string]error,
) (b *producerBatch, index int, err error) {
	p := s.producer
	if s.txn != nil {
		s.txn.onSend()
	}

	// Interceptors, the partitioner and a request for metadata may be slow, so they come before the lock.
	r := pendingRecord{now: time.Now(), missing: missing, isAwaited: e.awaited}
	e.noAck = p.config.Acks == stream.AcksNone
	err = errNilRecord
	if record != nil {
		r.Record = p.interceptSend(record)
		r.tp = partition(r.Topic, -1)
		err = p.prepare(&r, e)
	}
	var ticket bound.Ticket
	if err == nil {
		ticket, err = s.passGates(&r, e)
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	if err = cmp.Or(s.checkOpen(), err); err == nil {
		err = s.awaitMemory(e, r.size+batch.HeaderSize)
	}

	// A refused record counts like one that failed later: its transaction cannot commit, and higher sequences are
	// blocked.
	if err != nil {
		ticket.Settle()
		p.countFailure(err)
		p.haltTopic(r.tp.Topic, err)
		if s.txn != nil {
			s.txn.recordFailed(err)
		}
		if p.sequences != nil {
			p.sequences.recordFailed(r.tp, e.sequence, err)
		}
		return nil, 0, err
	}

	// With AcksNone, ProduceAll does not wait for the batch. A named producer's does, to learn of duplicates.
	e.detached = e.awaited && e.noAck && p.sequences == nil
	b = s.batchFor(&r)
	b.builder.Reserve(r.size, r.limit)
	b.builder.Append(e.timestamp, r.Key, r.Value, r.headers)
	b.entries = append(b.entries, *e)
	b.ticket.Add(ticket)
	added := b.builder.Len() - b.memory
	p.mu.metrics.BufferBytes += int64(added)
	b.memory += added
	if p.sequences != nil {
		p.sequences.grow(added)
	}
	if b.memory >= r.limit {
		p.markReady(b)
	}
	return b, len(b.entries) - 1, nil
}

// interceptSend runs OnSend on a copy, so that the caller's record stays as it is.
func (p *producer) interceptSend(r *stream.Record) *stream.Record {
	if len(p.config.Interceptors) > 0 {
		r = new(*r)
	}
	for _, i := range p.config.Interceptors {
		p.client.callRecovering(func() { i.OnSend(r) })
	}
	return r
}

// checkOpen returns an error if s accepts no records; p.mu is held.
func (s sender) checkOpen() error {
	switch {
	case s.txn != nil:
		return s.txn.checkActive()
	case s.producer.mu.closed:
		return kafka.ErrClosed
	case s.producer.config.TransactionalID != "":
		return kafka.ErrNoTxn
	}
	return nil
}

// prepare chooses a record's partition, and refuses it if the broker would.
func (p *producer) prepare(r *pendingRecord, e *entry) error {
	now := r.now.UnixMilli()
	e.sequence = r.Sequence
	e.timestamp = now
	e.noAck = cmp.Or(r.Acks, p.config.Acks) == stream.AcksNone
	if err := client.Refusal(e.ctx); err != nil {
		return err
	}
	if !r.Timestamp.IsZero() {
		e.timestamp = kafka.Millis(r.Timestamp)
	}

	t, err := p.choosePartition(e.ctx, r)
	if p.forwarding != nil && err == nil {
		t = t.withoutLimits()
	} else if err == nil {
		err = p.checkJobHeaders(r.Record)
	}
	switch {
	case err != nil:
		return err
	case r.Acks < stream.AcksDefault || r.Acks > stream.AcksSynced:
		return fmt.Errorf("%w: Acks is %v", kafka.ErrInvalidRecord, r.Acks)
	case r.Sequence < 0 || (r.Sequence > 0 && p.sequences == nil):
		return fmt.Errorf("%w: Sequence %d is negative, or the producer has no Name", kafka.ErrInvalidRecord, r.Sequence)
	case e.timestamp < 0 || e.timestamp == math.MaxInt64:
		return fmt.Errorf("%w: timestamp %v is before 1970, or too late", kafka.ErrInvalidRecord, r.Timestamp)
	case e.timestamp-now > t.maxAhead || now-e.timestamp > t.maxBehind:
		return fmt.Errorf("%w: timestamp %v is beyond the limits of topic %s (%s)",
			kafka.ErrInvalidRecord, r.Timestamp, r.Topic, timestampLimits)
	case t.compacted && r.Key == nil:
		return fmt.Errorf("%w: topic %s is compacted, and the record has no key", kafka.ErrInvalidRecord, r.Topic)
	}

	// The sequence travels in a header. Clip keeps append from writing into the caller's slice.
	r.headers = r.Headers
	if r.Sequence > 0 {
		r.headers = append(slices.Clip(r.Headers),
			stream.Header{Key: sequenceHeader, Value: binary.BigEndian.AppendUint64(nil, uint64(r.Sequence))})
	}
	r.size = batch.SizeBound(r.Key, r.Value, r.headers)
	fitsRequest := p.requestRoom - inRequest(r.Topic, 0)
	r.limit = min(p.config.BatchSize, int(t.batchBytes.Load()), fitsRequest)

	// r.size is only an upper bound. The exact size is computed for the few records that it does not clear.
	limit := min(p.config.MaxMessageBytes, t.maxBytes)
	if batch.HeaderSize+r.size <= min(limit, fitsRequest) {
		return nil
	}
	size := batch.HeaderSize + new(batch.Builder).SizeOf(0, r.Key, r.Value, r.headers)
	if size > limit {
		return fmt.Errorf("%w: %d bytes in a batch of its own; MaxMessageBytes is %d, and topic %s accepts %d",
			kafka.ErrRecordTooLarge, size, p.config.MaxMessageBytes, r.Topic, t.maxBytes)
	}
	return p.client.options.checkAlone(r.Topic, size, p.requestRoom)
}

// timestampLimits names the settings of a topic that refuse timestamps.
const timestampLimits = "message.timestamp.before.max.ms and message.timestamp.after.max.ms; " +
	"in Kafka 3.5, message.timestamp.difference.max.ms"

// checkJobHeaders refuses a record with the options of a job, unless the client has reason to expect that a keeper reads them.
func (p *producer) checkJobHeaders(r *stream.Record) error {
	c := p.client
	if c.options.FullQueues || c.keeperLink.Load() != nil {
		return nil
	}
	i := slices.IndexFunc(r.Headers, kafka.IsJobOption)
	if i < 0 {
		return nil
	}
	hasKeeper, hasShareGroup := c.readersOf(r.Topic)
	if !hasShareGroup && (hasKeeper || (p.isRelay && c.hasFullQueues())) {
		return nil
	}
	return kafka.JobOptionUnsupported(r.Headers[i])
}

// choosePartition asks the partitioner, and sets r.tp. It returns the topic, whose limits the record must meet.
func (p *producer) choosePartition(ctx context.Context, r *pendingRecord) (t *cachedTopic, err error) {
	if t = p.client.cached(r.Topic, r.now); t == nil {
		if t, err = p.awaitTopic(ctx, r); err != nil {
			return nil, err
		}
	}
	r.tp.Partition = p.config.Partitioner.Partition(r.Record, len(t.leaders))
	if client.IgnoresPartition(r.Partition, r.tp.Partition) {
		p.partitionWarning.Consider(p.client.options.Logger, client.Rerouted{
			Topic: r.Topic, Requested: r.Partition, Chosen: r.tp.Partition,
			Offset: r.Offset, LeaderEpoch: r.LeaderEpoch, Timestamp: r.Timestamp,
		})
	}

	if r.tp.Partition >= 0 && int(r.tp.Partition) < len(t.leaders) {
		return t, nil
	}
	if t, err = p.awaitTopic(ctx, r); err != nil { // the partition may be new
		return nil, err
	}
	return t, metadata{r.Topic: t.topicMetadata}.check(r.tp)
}

// awaitTopic loads a record's topic, within MaxBlock and DeliveryTimeout. It ignores a negative MaxBlock, because otherwise the
// first record for a topic could never be sent.
func (p *producer) awaitTopic(ctx context.Context, r *pendingRecord) (*cachedTopic, error) {
	if err := r.missing[r.Topic]; err != nil {
		return nil, err
	}
	limit := p.config.DeliveryTimeout
	if p.config.MaxBlock > 0 {
		limit = min(limit, p.config.MaxBlock)
	}

	waiting := ctx
	if !r.isAwaited && !p.isLookupSlow.Load() {
		var stop func()
		waiting, stop = outlasting(ctx, lookupGrace)
		defer stop()
	}
	limited, cancel := context.WithTimeout(waiting, limit)
	defer cancel()
	t, err := p.client.loadTopic(limited, r.Topic)
	isLate := err != nil && limited.Err() != nil
	p.isLookupSlow.Store(isLate)
	if isLate && ctx.Err() != nil {
		err = kafka.ContextError(ctx)
	} else if isLate {
		err = fmt.Errorf("%w: no metadata of topic %s within MaxBlock or DeliveryTimeout, %v",
			kafka.ErrTimeout, kafka.Printable(r.Topic), limit)
	}
	if err != nil && r.missing != nil {
		r.missing[r.Topic] = err
	}
	return t, err
}

// lookupGrace is how long Produce waits for a topic's metadata after its context has ended. Without it, a record with the context of
// a finished HTTP request would be lost only because it is the topic's first.
const lookupGrace = time.Second

// outlasting returns a context that ends a while after ctx, or at stop.
func outlasting(ctx context.Context, grace time.Duration) (_ context.Context, stop func()) {
	longer, cancel := context.WithCancel(context.WithoutCancel(ctx))
	detach := context.AfterFunc(ctx, func() {
		chans.Sleep(longer, grace)
		cancel()
	})
	return longer, func() {
		detach()
		cancel()
	}
}

// awaitMemory waits until size bytes fit into the buffer, or it is empty. p.mu is held, and released meanwhile.
func (s sender) awaitMemory(e *entry, size int) error {
	p, ctx := s.producer, e.ctx
	m := &s.producer.mu.metrics
	var waited time.Duration
	for first := true; ; first = false {
		fits := m.BufferBytes == 0 || m.BufferBytes+int64(size) <= p.config.BufferMemory
		switch {
		case fits && !e.isCanceled():
			return nil
		case ctx.Err() != nil:
			return kafka.ContextError(ctx)
		}

		// Only batches that are sent free memory. A callback never waits, because it would hold up the other callbacks.
		p.markAllReady()
		if waited >= p.config.MaxBlock || p.callbacks.IsCurrent() {
			return fmt.Errorf("%w: BufferMemory is %d bytes; waited %v",
				kafka.ErrBufferFull, p.config.BufferMemory, waited)
		}
		if first {
			m.Waits++
		}
		freed := p.mu.freed.Next()
		start := time.Now()
		p.mu.Unlock()
		chans.SleepUnless(ctx, p.config.MaxBlock-waited, freed)
		p.mu.Lock()
		took := time.Since(start)
		waited += took
		m.WaitTime += took
		if err := s.checkOpen(); err != nil {
			return err
		}
	}
}

// batchFor returns a batch with room for r, and makes sure that a goroutine will send it; p.mu is held.
func (s sender) batchFor(r *pendingRecord) *producerBatch {
	p := s.producer
	pp := p.mu.partitions[r.tp]
	if pp == nil {
		pp = &partitionProducer{tp: r.tp, id: noProducerID}
		if p.window > 1 {
			pp.batchIsDue = make(chan struct{}, 1)
		}
		p.mu.partitions[r.tp] = pp
	}

	if n := len(pp.batches); n > 0 {
		last := pp.batches[n-1]
		if !last.sealed && last.builder.Len()+r.size <= r.limit {
			return last
		}
		p.markReady(last)
	}

	b := &producerBatch{
		partition: pp, txn: s.txn, opened: time.Now(), done: make(chan struct{}), entries: make([]entry, 0, pp.lastSize),
	}
	b.builder.Reset(pp.takeSpare())
	pp.batches = append(pp.batches, b)

	// A named producer sends all partitions together, in one transaction. Otherwise each has its own goroutine.
	if p.sequences != nil {
		p.sequences.enqueue(b)
	} else if !pp.draining {
		pp.draining = true
		go p.drain(pp)
	}
	chans.Signal(pp.batchIsDue)
	return b
}

// takeSpare returns the memory of an acknowledged batch, or nil; p.mu is held.
func (pp *partitionProducer) takeSpare() []byte {
	n := len(pp.spares)
	if n == 0 {
		return nil
	}
	spare := pp.spares[n-1]
	pp.spares = slices.Delete(pp.spares, n-1, n)
	return spare
}

// markReady ends a batch's Linger; p.mu is held.
func (p *producer) markReady(b *producerBatch) {
	if !b.ready {
		b.ready = true
		p.mu.ready.Broadcast()
		chans.Signal(b.partition.batchIsDue)
	}
}

// markAllReady ends every Linger, and returns each partition's last batch; p.mu is held.
func (p *producer) markAllReady() (last []*producerBatch) {
	for _, pp := range p.mu.partitions {
		if n := len(pp.batches); n > 0 {
			p.markReady(pp.batches[n-1])
			last = append(last, pp.batches[n-1])
		}
	}
	return last
}

// stopLingering is markAllReady for a caller that does not hold p.mu.
func (p *producer) stopLingering() (last []*producerBatch) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.markAllReady()
}

// linger waits until b is due. p.mu is held, and released meanwhile.
func (p *producer) linger(b *producerBatch) {
	for !b.ready && p.ctx.Err() == nil && time.Since(b.opened) < p.config.Linger {
		ready := p.mu.ready.Next()
		p.mu.Unlock()
		chans.SleepUnless(p.ctx, p.config.Linger-time.Since(b.opened), ready)
		p.mu.Lock()
	}
}
