package stream

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
)

// partitionProducer buffers one producer's records for one partition and appends them to the log. Only one goroutine
// appends at a time, which keeps batches, sequences and callbacks in order: the holder of mu if nothing is buffered,
// otherwise the goroutine that set accumulator.draining.
type partitionProducer struct {
	p       *broker.Partition
	waiting atomic.Int32 // batches that are closed but not acknowledged
	// reserved is the gates in which the open batch has room for all its records, or nil; see holdTicket. It is set under mu.
	reserved atomic.Pointer[bound.Set]
	mu       struct {
		sync.Mutex
		acc        *accumulator // nil until a record is buffered
		buf        []byte       // reused by appendDirect
		missed     missedSequences
		passedOver client.PassedOver
		stats      partitionStats
		halted     error // see client.WithHalt
		// Owned by the appending goroutine.
		log         *broker.LogHandle          // the log that the fields below refer to
		sequence    int32                      // of the next batch
		state       *broker.NamedProducerState // of a named producer
		unsynced    []sequenceRange            // a named producer's records that a partition failure may lose
		headers     []Header
		sequenceBuf [8]byte
	}
}

// accumulator holds the unacknowledged batches of one partition. Callers fill the open batch. Closed batches wait to be
// appended. Batches in flight are in the log and wait for a sync. partitionProducer.mu guards it; while the lock is
// released for an append, draining keeps other goroutines from appending.
type accumulator struct {
	open         *producerBatch
	due          bool // append the open batch as soon as possible
	closed       fifo[*producerBatch]
	inflight     fifo[*producerBatch]
	draining     bool           // a goroutine is in drain, and checks for more work before it returns
	appending    *producerBatch // the batch being appended now
	drained      chan struct{}  // closed when draining ends; created by Close
	backingOff   bool           // waiting for the retry timer
	acking       bool           // an acker is responsible for the batches in flight
	senderQueued bool           // the partition is in the senders' queue
	listed       bool           // the partition is in manyPartitions.withOpenBatch
	filled       bool           // a batch has filled up since wakeSender, or since busyDelay began
	busy         bool           // linger is armed for busyDelay
	accepted     int64          // a named producer's highest sequence, appended or buffered

	linger, retry, deadline wheel.Timer
	deadlineArmed           bool
}

// idle reports whether nothing waits to be appended.
func (a *accumulator) idle() bool {
	return a.open == nil && a.closed.len() == 0 && !a.draining
}

// eachBuffered calls fn for the batches that have not been appended, oldest first.
func (a *accumulator) eachBuffered(fn func(b *producerBatch)) {
	for _, b := range a.closed.all() {
		fn(b)
	}
	if a.open != nil {
		fn(a.open)
	}
}

// accumulatorFor returns the partition's accumulator, creating it on first use. pp.mu is held.
func (p *producer) accumulatorFor(pp *partitionProducer) *accumulator {
	a := pp.mu.acc
	if a == nil {
		a = &accumulator{}
		a.linger.Init(func() { p.onLingered(pp) })
		a.retry.Init(func() { p.retryNow(pp) })
		a.deadline.Init(func() { p.expireBatches(pp) })
		pp.mu.acc = a
	}
	return a
}

// bufferRecord adds a record to the partition's open batch, waiting for buffer memory if necessary. After an error the
// record is not buffered, and the caller must report it. bufferRecord takes over the ticket.
func (p *producer) bufferRecord(ctx context.Context, pp *partitionProducer, r *Record, e batchEntry, ticket bound.Ticket) error {
	pp.mu.Lock()
	err := p.bufferLocked(ctx, pp, r, e)
	if !ticket.IsZero() {
		pp.holdTicket(ticket)
	}
	pp.mu.Unlock()
	return err
}

// bufferLocked is bufferRecord with pp.mu held. It releases the lock while it waits.
func (p *producer) bufferLocked(ctx context.Context, pp *partitionProducer, r *Record, e batchEntry) error {
	e.acks = p.acks(r)
	need, err := p.putAndDrain(pp, r, e, 0)
	for need > 0 {
		pp.mu.Unlock()
		err = p.pool.acquire(ctx, need, p.c.MaxBlock, p.e.b.Wheel(), p.flushForMemory)
		pp.mu.Lock()
		if err != nil {
			p.markMissed(pp, r, err)
			break
		}
		need, err = p.putAndDrain(pp, r, e, need)
	}
	return err
}

// acks returns the effective Acks of a record, which may be nil.
func (p *producer) acks(r *Record) Acks {
	if r == nil || r.Acks == AcksDefault {
		return p.c.Acks
	}
	return r.Acks
}

// putFast is the fast path of put, and reports whether it added the record. It applies if the open batch takes short records, and
// the record has no headers or timestamp.
func (p *producer) putFast(pp *partitionProducer, r *Record, fn func(Receipt, error)) bool {
	a := pp.mu.acc
	if a == nil || a.open == nil {
		return false
	}
	b, topic := a.open, pp.p.Topic()
	if len(b.plain) >= b.maxPlain || p.acks(r) != b.acks {
		return false
	}
	if len(r.Headers) > 0 || !r.Timestamp.IsZero() || r.Sequence != 0 || (r.Key == nil && topic.Compacted()) {
		return false
	}
	if p.closed.Load() || topic.Deleted() {
		return false
	}
	const margin = 22 // leaves a record that may fill the batch to put, which closes it
	if !b.b.AppendShort(r.Key, r.Value, b.maxBytes-margin) {
		return false
	}
	b.plain = append(b.plain, fn)
	return true
}

// putAndDrain calls put and then sends any closed batches. The caller that fills a batch appends it: the bytes are in
// its CPU cache, and no goroutine has to be woken.
func (p *producer) putAndDrain(pp *partitionProducer, r *Record, e batchEntry, held int64) (need int64, err error) {
	if need, err = p.put(pp, r, e, held); err != nil {
		p.markMissed(pp, r, err)
	}
	switch a := pp.mu.acc; {
	case a.closed.len() == 0:
	case p.c.Compression == CompressionNone && e.call == nil && p.mayHandOver(pp):
		if !a.draining {
			p.wakeSender(pp)
		}
		p.updateDeadline(pp)
	case p.c.Compression == CompressionNone:
		p.drain(pp, inlineBatches)
	case !a.draining: // compressing takes longer than filling the next batch, so a sender does it in parallel
		p.wakeSender(pp)
	}
	return need, err
}

// put adds a record to the open batch, opening one if necessary. held is buffer memory that the caller has acquired;
// put passes it to the new batch or frees it. If need > 0, the caller must acquire that much and call again. pp.mu
// is held.
func (p *producer) put(pp *partitionProducer, r *Record, e batchEntry, held int64) (need int64, err error) {
	a := p.accumulatorFor(pp)
	headers, size, err := p.admit(pp, r, &e)
	b := a.open
	if err == nil && b != nil && b.b.Count() > 0 && b.b.Len()+size > b.maxBytes && !p.growBatch(b, size) {
		a.closeFull()
		b = nil
	}
	if err == nil && b == nil {
		want := int64(p.firstBufferSize(batch.HeaderSize + size))
		switch {
		case want > p.pool.total:
			err = fmt.Errorf("%w: %d bytes, ProducerConfig.BufferMemory is %d", kafka.ErrRecordTooLarge, want, p.pool.total)
		case held >= want || p.pool.tryAcquire(want-held):
			held = max(held-want, 0)
			b = p.openBatch(pp, want)
			if e.call == nil || p.pool.numWaiters.Load() > 0 {
				p.armLinger(pp)
			}
		default:
			need = want
		}
	}
	if held > 0 {
		p.pool.free(held)
	}
	if err != nil || need > 0 {
		return need, err
	}
	e.ms = b.clock
	if !r.Timestamp.IsZero() {
		e.ms = r.Timestamp.UnixMilli()
	}
	if e.encoded {
		b.b.Append(e.ms, r.Key, r.Value, headers)
	}
	if e.sequence > a.accepted {
		pp.noteAccepted(a.accepted, e.sequence)
		a.accepted = e.sequence
	}
	if e.acks == AcksNone {
		b.epoch = p.e.b.Epoch()
		p.reportRecord(&e, b.receipt(&e, -1), nil)
		e.call = nil
		e.fn = nil
		e.reported = true
	}
	b.add(e)
	if b.b.Len() >= b.grownBytes || b.count() >= b.maxRecords {
		a.closeFull()
	}
	return 0, nil
}

// admit checks that a record can be buffered. It returns the headers to encode and an upper bound on the size.
func (p *producer) admit(pp *partitionProducer, r *Record, e *batchEntry) (headers []Header, size int, err error) {
	if p.closed.Load() {
		return nil, 0, kafka.ErrClosed
	}
	if e.call != nil && e.call.ctx.Err() != nil {
		return nil, 0, kafka.ContextError(e.call.ctx)
	}
	if pp.p.Topic().Deleted() { // Flush may no longer reach the partitions of a deleted topic
		return nil, 0, pp.p.DeletedError()
	}
	a := pp.mu.acc
	if p.named != nil && a.idle() {
		// Only this producer writes under its name, so the log's last sequence holds until its own next append.
		if err := p.beginAppend(pp); err != nil {
			return nil, 0, err
		}
		a.accepted = pp.mu.state.LastSequence()
		p.endAppend(pp)
	}
	e.sequence = r.Sequence
	headers, err = p.validateRecord(pp, r, a.accepted)
	if err == errDuplicate {
		return nil, 0, nil
	}
	e.encoded = true
	if err == nil {
		size, err = p.checkSize(pp, r, headers)
	}
	return headers, size, err
}

// errDuplicate means that a named producer's record is already appended or buffered.
var errDuplicate = errors.New("duplicate")

// validateRecord checks a record's fields and sequence, and returns the headers to encode. last is the previous
// accepted sequence. pp.mu is held, and the headers may alias pp's scratch space.
func (p *producer) validateRecord(pp *partitionProducer, r *Record, last int64) ([]Header, error) {
	switch {
	case !r.Timestamp.IsZero() && r.Timestamp.Unix() < 0:
		return nil, fmt.Errorf("%w: timestamp %v is before 1970", kafka.ErrInvalidRecord, r.Timestamp)
	case !r.Timestamp.IsZero() && kafka.Millis(r.Timestamp) != r.Timestamp.UnixMilli():
		return nil, fmt.Errorf("%w: timestamp %v is too late for int64 milliseconds", kafka.ErrInvalidRecord, r.Timestamp)
	case r.Acks < AcksDefault || r.Acks > AcksSynced:
		return nil, fmt.Errorf("%w: Acks is %v", kafka.ErrInvalidRecord, r.Acks)
	case r.Key == nil && pp.p.Topic().Compacted():
		return nil, fmt.Errorf("%w: a compacted topic requires a key", kafka.ErrInvalidRecord)
	case r.Sequence != 0 && (p.named == nil || r.Sequence < 0):
		return nil, fmt.Errorf("%w: Sequence %d: must be positive and needs a named producer",
			kafka.ErrInvalidRecord, r.Sequence)
	case p.named == nil:
		return r.Headers, nil
	}
	headers := pp.withoutSequence(r.Headers)
	if r.Sequence == 0 {
		return headers, nil
	}
	if r.Sequence <= last {
		return nil, cmp.Or(pp.mu.passedOver.Check(pp.p.TopicPartition(), r.Sequence), errDuplicate)
	}
	if err := pp.mu.missed.checkOrder(r.Sequence, last); err != nil {
		return nil, err
	}
	binary.BigEndian.PutUint64(pp.mu.sequenceBuf[:], uint64(r.Sequence))
	pp.mu.headers = append(append(pp.mu.headers[:0], headers...),
		Header{Key: broker.SequenceHeader, Value: pp.mu.sequenceBuf[:]})
	return pp.mu.headers, nil
}

// checkSize returns an upper bound on the record's encoded size, or kafka.ErrRecordTooLarge if it does not fit in a
// batch of its own.
func (p *producer) checkSize(pp *partitionProducer, r *Record, headers []Header) (int, error) {
	size := batch.SizeBound(r.Key, r.Value, headers)
	topicLimit := pp.p.Topic().MaxMessageBytes()
	limit := min(p.maxRecordBytes, topicLimit)
	if batch.HeaderSize+size <= limit {
		return size, nil
	}
	var own batch.Builder
	if exact := batch.HeaderSize + own.SizeOf(0, r.Key, r.Value, headers); exact > limit {
		return 0, recordTooLarge(exact, p.maxRecordBytes, topicLimit, pp.p.Topic().Name())
	}
	return size, nil
}

// minRecordBytes limits a batch to BatchSize/minRecordBytes records. This bounds the memory for callbacks even if the
// records are empty.
const minRecordBytes = 8

// batchLimit returns the size at which a batch is full.
func (p *producer) batchLimit(pp *partitionProducer) int {
	return min(p.c.BatchSize, p.maxRecordBytes, pp.p.Topic().MaxMessageBytes())
}

// openBatch opens a batch that owns held bytes of buffer memory.
func (p *producer) openBatch(pp *partitionProducer, held int64) *producerBatch {
	b := p.batches.Get().(*producerBatch)
	b.pp = pp
	b.memory = held
	p.takeBuffer(b)
	b.b.Reset(*b.buf)
	b.clock = p.e.b.NowMillis()
	b.opened = time.Now()
	b.maxBytes, b.maxRecords = p.batchLimit(pp), max(1, p.c.BatchSize/minRecordBytes)
	b.grownBytes = b.maxBytes
	if b.small {
		b.maxBytes = min(b.maxBytes, int(held))
	}
	if p.named == nil {
		b.maxPlain = b.maxRecords
	}
	pp.mu.acc.open = b
	p.noteOpenBatch(pp)
	return b
}

// closeOpen moves the open batch to the closed queue.
func (a *accumulator) closeOpen() {
	a.closed.push(a.open)
	a.open.pp.waiting.Add(1)
	a.open.endReserve()
	a.open, a.due = nil, false
}

// bulkBytes is the batch size from which it pays to run the callbacks of several batches together.
const bulkBytes = 8 << 10

// closeFull closes the open batch because it is full.
func (a *accumulator) closeFull() {
	a.open.bulk = a.filled && min(a.open.maxBytes, a.open.b.Len()) >= bulkBytes
	a.filled = true
	a.closeOpen()
}

// armLinger arranges for the open batch to be sent after Linger. A partial batch needs a timer or a sender, because no
// caller is certain to return for it.
func (p *producer) armLinger(pp *partitionProducer) {
	a := pp.mu.acc
	if p.c.Linger > 0 && p.pool.numWaiters.Load() == 0 {
		p.e.b.Wheel().Schedule(&a.linger, p.c.Linger)
		return
	}
	if !a.busy {
		p.wakeSender(pp)
	}
}

// busyDelay is how long a partial batch waits, with Linger 0, while callers keep filling batches. Otherwise every new
// batch would wake a sender, which would arrive after the callers had filled and appended it.
const busyDelay = time.Millisecond

// sendLingered drains the partition, including the open batch if it has lingered long enough. Senders and
// onLingered call it.
func (p *producer) sendLingered(pp *partitionProducer) {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	a := pp.mu.acc
	a.senderQueued, a.busy = false, false
	switch {
	case a.open == nil:
	case a.due || p.pool.numWaiters.Load() > 0:
		a.due = true
	case p.c.Linger == 0 && a.filled:
		a.busy, a.filled = true, false
		p.e.b.Wheel().Schedule(&a.linger, busyDelay)
	default:
		if left := p.c.Linger - time.Since(a.open.opened); left > 0 {
			p.e.b.Wheel().Schedule(&a.linger, left)
		} else {
			a.due = true
		}
	}
	p.drain(pp, senderBatches)
}

// wakeSender queues the partition for a sender, and starts to watch whether a batch fills before the sender arrives. pp.mu is held.
func (p *producer) wakeSender(pp *partitionProducer) {
	if a := pp.mu.acc; !a.senderQueued {
		a.filled = false
		p.queueForSender(pp)
	}
}

// queueForSender queues the partition for a sender or a preparer, unless it is queued already. pp.mu is held.
func (p *producer) queueForSender(pp *partitionProducer) {
	a := pp.mu.acc
	if a.senderQueued {
		return
	}
	a.senderQueued = true
	if p.needsPreparer(pp) {
		p.preparers.enqueue(pp)
	} else {
		p.senders.enqueue(pp)
	}
}

// newestBatches returns the newest batch of each stage (in flight, being appended, buffered), or nil for an empty
// stage. Once these are acknowledged, so are all earlier ones.
func (a *accumulator) newestBatches() (bs [3]*producerBatch) {
	if n := a.inflight.len(); n > 0 {
		bs[0] = a.inflight.all()[n-1]
	}
	bs[1], bs[2] = a.appending, a.open
	if n := a.closed.len(); n > 0 && bs[2] == nil {
		bs[2] = a.closed.all()[n-1]
	}
	return bs
}
