package cluster

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// partitionProducer buffers a producer's records for one partition.
type partitionProducer struct {
	tp stream.TopicPartition
	// The producer's lock guards these.
	batches  []*producerBatch // without an outcome, oldest first
	draining bool             // a goroutine sends them
	spare    []byte           // the memory of an acknowledged batch
	lastSize int              // its number of records
	// The goroutine that sends owns these.
	id       producerID
	topicID  [16]byte // of the last batch written
	sequence int32    // of the next batch
}

// pendingRecord is a record on its way into a batch.
type pendingRecord struct {
	*stream.Record
	tp      stream.TopicPartition // the partition is -1 until it is chosen
	headers []stream.Header
	size    int // in bytes, at most
	limit   int // of its batch, in bytes
	now     time.Time
	missing map[string]error // topics that this call has failed to load; nil for a single record
}

var errNilRecord = fmt.Errorf("%w: it is nil", kafka.ErrInvalidRecord)

// buffer completes e, and appends the record to a batch. It returns the batch and the entry's index in it.
func (s sender) buffer(
	record *stream.Record, e *entry, missing map[string]error,
) (b *producerBatch, index int, err error) {
	p := s.p
	r := pendingRecord{now: time.Now(), missing: missing}
	if err = errNilRecord; record != nil {
		r.Record = p.interceptSend(record)
		r.tp = partition(r.Topic, -1)
		err = p.prepare(&r, e)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if err = cmp.Or(s.checkOpen(), err); err == nil {
		err = s.awaitMemory(e.ctx, r.size+batch.HeaderSize)
	}
	if err != nil {
		p.mu.metrics.Failed++
		if s.txn != nil {
			s.txn.recordFailed(err)
		}
		if p.sequences != nil {
			p.sequences.recordFailed(r.tp, e.sequence, err)
		}
		return nil, 0, err
	}
	e.detached = e.awaited && e.noAck && p.sequences == nil
	b = s.batchFor(&r)
	b.builder.Append(e.timestamp, r.Key, r.Value, r.headers)
	b.entries = append(b.entries, *e)
	p.mu.metrics.BufferBytes += int64(b.builder.Len() - b.memory)
	if b.memory = b.builder.Len(); b.memory >= r.limit {
		p.markReady(b)
	}
	return b, len(b.entries) - 1, nil
}

func (p *producer) interceptSend(r *stream.Record) *stream.Record {
	if len(p.cfg.Interceptors) > 0 {
		r = new(*r)
	}
	for _, i := range p.cfg.Interceptors {
		p.c.callRecovering(func() { i.OnSend(r) })
	}
	return r
}

// checkOpen returns why s accepts no records; p.mu is held.
func (s sender) checkOpen() error {
	switch {
	case s.txn != nil:
		return s.txn.checkActive()
	case s.p.mu.closed:
		return kafka.ErrClosed
	case s.p.cfg.TransactionalID != "":
		return kafka.ErrNoTxn
	}
	return nil
}

// prepare chooses a record's partition, and refuses it if the broker would.
func (p *producer) prepare(r *pendingRecord, e *entry) error {
	now := r.now.UnixMilli()
	e.sequence, e.timestamp, e.noAck = r.Sequence, now, cmp.Or(r.Acks, p.cfg.Acks) == stream.AcksNone
	if !r.Timestamp.IsZero() {
		e.timestamp = kafka.Millis(r.Timestamp)
	}
	t, err := p.choosePartition(e.ctx, r)
	switch {
	case err != nil:
		return err
	case r.Acks < stream.AcksDefault || r.Acks > stream.AcksSynced:
		return fmt.Errorf("%w: Acks is %v", kafka.ErrInvalidRecord, r.Acks)
	case r.Sequence < 0 || r.Sequence > 0 && p.sequences == nil:
		return fmt.Errorf("%w: Sequence %d is negative, or the producer has no Name", kafka.ErrInvalidRecord, r.Sequence)
	case e.timestamp < 0 || e.timestamp == math.MaxInt64:
		return fmt.Errorf("%w: timestamp %v is before 1970, or too late", kafka.ErrInvalidRecord, r.Timestamp)
	case e.timestamp-now > t.maxAhead || now-e.timestamp > t.maxBehind:
		return fmt.Errorf("%w: timestamp %v is beyond message.timestamp.after.max.ms or before.max.ms of topic %s",
			kafka.ErrInvalidRecord, r.Timestamp, r.Topic)
	case t.compacted && r.Key == nil:
		return fmt.Errorf("%w: topic %s is compacted, and the record has no key", kafka.ErrInvalidRecord, r.Topic)
	}
	if r.headers = r.Headers; r.Sequence > 0 {
		r.headers = append(slices.Clip(r.Headers),
			stream.Header{Key: sequenceHeader, Value: binary.BigEndian.AppendUint64(nil, uint64(r.Sequence))})
	}
	r.size, r.limit = batch.SizeBound(r.Key, r.Value, r.headers), min(p.cfg.BatchSize, t.maxBytes)
	if limit := min(p.cfg.MaxMessageBytes, t.maxBytes); batch.HeaderSize+r.size > limit {
		if size := batch.HeaderSize + new(batch.Builder).SizeOf(0, r.Key, r.Value, r.headers); size > limit {
			return fmt.Errorf("%w: %d bytes in a batch of its own; MaxMessageBytes is %d, and topic %s accepts %d",
				kafka.ErrRecordTooLarge, size, p.cfg.MaxMessageBytes, r.Topic, t.maxBytes)
		}
	}
	return nil
}

func (p *producer) choosePartition(ctx context.Context, r *pendingRecord) (t *cachedTopic, err error) {
	if t = p.c.cached(r.Topic, r.now); t == nil {
		if t, err = p.awaitTopic(ctx, r); err != nil {
			return nil, err
		}
	}
	r.tp.Partition = p.cfg.Partitioner.Partition(r.Record, len(t.leaders))
	if r.tp.Partition >= 0 && int(r.tp.Partition) < len(t.leaders) {
		return t, nil
	}
	if t, err = p.awaitTopic(ctx, r); err != nil { // the partition may be new
		return nil, err
	}
	return t, metadata{r.Topic: t.topicMetadata}.check(r.tp)
}

// awaitTopic loads a record's topic. A negative MaxBlock does not apply, or no first record could be sent.
func (p *producer) awaitTopic(ctx context.Context, r *pendingRecord) (*cachedTopic, error) {
	if err := r.missing[r.Topic]; err != nil {
		return nil, err
	}
	limit := p.cfg.DeliveryTimeout
	if p.cfg.MaxBlock > 0 {
		limit = min(limit, p.cfg.MaxBlock)
	}
	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	t, err := p.c.loadTopic(limited, r.Topic)
	if err != nil && limited.Err() != nil && ctx.Err() == nil {
		err = fmt.Errorf("%w: no metadata of topic %s within MaxBlock or DeliveryTimeout, %v",
			kafka.ErrTimeout, kafka.Printable(r.Topic), limit)
	}
	if err != nil && r.missing != nil {
		r.missing[r.Topic] = err
	}
	return t, err
}

// awaitMemory waits until size bytes fit into the buffer, or it is empty. p.mu is held, and released meanwhile.
func (s sender) awaitMemory(ctx context.Context, size int) error {
	p, m := s.p, &s.p.mu.metrics
	var waited time.Duration
	for first := true; ; first = false {
		switch {
		case ctx.Err() != nil:
			return kafka.ContextError(ctx)
		case m.BufferBytes == 0 || m.BufferBytes+int64(size) <= p.cfg.BufferMemory:
			return nil
		}
		p.markAllReady()
		if waited >= p.cfg.MaxBlock || p.callbacks.runner.isCurrent() {
			return fmt.Errorf("%w: BufferMemory is %d bytes; waited %v", kafka.ErrBufferFull, p.cfg.BufferMemory, waited)
		}
		if first {
			m.Waits++
		}
		freed, start := p.mu.freed.next(), time.Now()
		p.mu.Unlock()
		awaitFor(ctx, freed, p.cfg.MaxBlock-waited)
		p.mu.Lock()
		waited, m.WaitTime = waited+time.Since(start), m.WaitTime+time.Since(start)
		if err := s.checkOpen(); err != nil {
			return err
		}
	}
}

// batchFor returns a batch with room for r, and makes sure that a goroutine will send it; p.mu is held.
func (s sender) batchFor(r *pendingRecord) *producerBatch {
	p := s.p
	pp := p.mu.partitions[r.tp]
	if pp == nil {
		pp = &partitionProducer{tp: r.tp, id: p.mu.id}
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
		pp: pp, txn: s.txn, opened: time.Now(), done: make(chan struct{}), entries: make([]entry, 0, pp.lastSize),
	}
	b.builder.Reset(pp.spare)
	pp.batches, pp.spare = append(pp.batches, b), nil
	if p.sequences != nil {
		p.sequences.enqueue(b)
	} else if !pp.draining {
		pp.draining = true
		go p.drain(pp)
	}
	return b
}

// markReady ends a batch's Linger; p.mu is held.
func (p *producer) markReady(b *producerBatch) {
	if !b.ready {
		b.ready = true
		p.mu.ready.broadcast()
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

func (p *producer) stopLingering() (last []*producerBatch) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.markAllReady()
}

// linger waits until b is due. p.mu is held, and released meanwhile.
func (p *producer) linger(b *producerBatch) {
	for !b.ready && p.ctx.Err() == nil && time.Since(b.opened) < p.cfg.Linger {
		ready := p.mu.ready.next()
		p.mu.Unlock()
		awaitFor(p.ctx, ready, p.cfg.Linger-time.Since(b.opened))
		p.mu.Lock()
	}
}
