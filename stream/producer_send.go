package stream

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/runnelmq/runnel/log"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
)

// Limits on the batches that one drain appends. A caller of Produce has other work, and a sender has other partitions.
const (
	inlineBatches = 4
	senderBatches = 64
)

// drain appends up to limit ready batches and leaves the rest to a sender. If another goroutine is already draining, that
// goroutine picks them up. pp.mu is held, but may be released during appends.
func (p *producer) drain(pp *partitionProducer, limit int) {
	a := pp.mu.acc
	if a.draining {
		p.updateDeadline(pp)
		return
	}
	a.draining = true
	left := limit
	for n := p.readyBatches(a); n > 0 && left > 0; n = p.readyBatches(a) {
		for n = min(n, left); n > 0 && a.closed.len() > 0 && !a.backingOff; n-- {
			if p.e.b.Injection.Faults != nil && p.delayBatch(pp) {
				break
			}
			left--
			p.appendBatch(pp, a.closed.pop())
		}
	}
	if left == 0 && p.readyBatches(a) > 0 {
		p.wakeSender(pp)
	}
	a.draining = false
	if a.drained != nil {
		close(a.drained)
		a.drained = nil
	}
	p.updateDeadline(pp)
}

// readyBatches returns how many batches can be appended now. It closes the open batch if that is due.
func (p *producer) readyBatches(a *accumulator) int {
	if p.forceClose.Load() {
		return 0 // Close fails the rest
	}
	room := a.slotsInUse() < int64(p.c.MaxInFlight)
	if a.closed.len() == 0 && a.due && room && !a.backingOff {
		a.closeOpen()
	}
	switch {
	case a.backingOff || a.closed.len() == 0:
		return 0
	case room:
		return a.closed.len()
	case p.sharesSlot(a, a.closed.all()[0]):
		return 1
	}
	return 0
}

// sharesSlot reports whether b shares a MaxInFlight slot with the batch before it. Consecutive full batches do, because
// one sync covers them. Otherwise the defaults would allow only 80 KiB per sync.
func (p *producer) sharesSlot(a *accumulator, b *producerBatch) bool {
	return b.bulk && a.inflight.len() > 0 && p.c.MaxInFlight > 1
}

// slotsInUse returns the number that MaxInFlight limits.
func (a *accumulator) slotsInUse() int64 {
	n := a.inflight.len()
	if n == 0 {
		return 0
	}
	return a.inflight.all()[n-1].slot - a.inflight.all()[0].slot + 1
}

// appendBatch appends a batch and handles the result. pp.mu is held. An unnamed producer releases it during the append,
// so that callers can keep filling batches. A named producer cannot: whether the next sequence is a duplicate or is
// blocked depends on this batch's outcome.
func (p *producer) appendBatch(pp *partitionProducer, b *producerBatch) {
	b.dropCancelled(p)
	b.appendedAt = time.Now()
	if pp.mu.halted != nil {
		p.finish(pp, b, pp.mu.halted)
		return
	}
	pp.mu.acc.appending = b
	if p.named == nil {
		pp.mu.Unlock()
	}
	err := p.writeBatch(pp, b)
	if p.named == nil {
		pp.mu.Lock()
	}
	pp.mu.acc.appending = nil
	p.onAppended(pp, b, err)
}

// writeBatch removes dropped records, writes the rest to the log and stores their position in b.
func (p *producer) writeBatch(pp *partitionProducer, b *producerBatch) error {
	if err := p.beginAppend(pp); err != nil {
		return err
	}
	defer p.endAppend(pp)
	b.log = pp.mu.log
	b.epoch = pp.mu.log.Epoch()
	b.upto = 0
	var first, last int64
	if p.named != nil {
		b.dropMissed(p, pp.mu.state.LastSequence())
		first, last = b.sequences()
	}
	if err := b.prune(); err != nil {
		return err
	}
	if b.b.Count() > 0 {
		a, err := p.sealAndAppend(pp, &b.b, first, last, log.AppendOptions{Awaited: b.needsSync})
		if err != nil {
			return err
		}
		b.base = a.base
		b.epoch = a.epoch
		b.written = a.bytes
		b.time = a.time
		if b.needsSync {
			b.upto = a.base + int64(b.b.Count())
		}
	}
	if b.needsSync && p.named != nil {
		// The original of a duplicate may have been written with weaker Acks, so wait for it too.
		b.upto = max(b.upto, pp.mu.state.NextOffset())
	}
	b.barrier = p.e.b.Remote.Barrier()
	return nil
}

// beginAppend prepares for an append: it attaches to the partition's current log and locks a named producer's state. If it
// succeeds, the caller must call endAppend after the append. Only the appending goroutine calls it.
func (p *producer) beginAppend(pp *partitionProducer) error {
	handle, err := pp.p.Log()
	if err != nil {
		return err
	}
	if handle != pp.mu.log {
		if err := p.attachLog(pp, handle); err != nil {
			return err
		}
	}
	if p.named == nil {
		return nil
	}
	if err := pp.mu.log.Err(); err != nil {
		return err // the state in memory may be ahead of the disk
	}
	pp.mu.state.Lock()
	if _, err := p.named.CheckEpoch(p.identity().Epoch); err != nil {
		pp.mu.state.Unlock()
		return err
	}
	return nil
}

// endAppend releases the lock that beginAppend took.
func (p *producer) endAppend(pp *partitionProducer) {
	if p.named != nil {
		pp.mu.state.Unlock()
	}
}

// attachLog loads the producer's sequences from the log. A log that was reopened after a failure may have lost records
// that were appended earlier.
func (p *producer) attachLog(pp *partitionProducer, handle *broker.LogHandle) error {
	var st *broker.NamedProducerState
	if p.named != nil {
		var err error
		if st, err = p.named.State(pp.p, p.identity().Epoch); err != nil {
			return err
		}
		handle = st.Log()
	}
	if st != nil {
		st.Lock()
		last := st.LastSequence()
		st.Unlock()
		pp.markLost(last)
	}
	pp.mu.log, pp.mu.state = handle, st
	pp.mu.sequence = handle.NextSequence(p.identity().ID, p.identity().Epoch)
	return nil
}

// appendResult describes a batch in the log.
type appendResult struct {
	base  int64
	epoch int32
	bytes int64
	time  int64 // log append time in ms; 0 if the records keep their timestamps
}

// sealAndAppend seals, compresses and appends a batch, between beginAppend and endAppend. first and last are the lowest
// and highest Record.Sequence in it, or 0.
func (p *producer) sealAndAppend(
	pp *partitionProducer, records *batch.Builder, first, last int64, o log.AppendOptions,
) (appendResult, error) {
	m := &pp.mu
	count := int32(records.Count())
	id := p.identity()
	b := records.Seal(batch.Stamp{
		ProducerID: id.ID, ProducerEpoch: id.Epoch, BaseSequence: m.sequence, Attributes: p.attributes(),
	})
	if p.c.Compression != CompressionNone {
		comp := p.compressors.Get().(*compressor)
		defer p.compressors.Put(comp)
		var err error
		if b, err = comp.compress(b); err != nil {
			return appendResult{}, err
		}
	}
	a, err := p.appendToLog(pp, b, last, o)
	if err != nil {
		return appendResult{}, err
	}
	if a.Duplicate {
		return appendResult{}, fmt.Errorf("%w: the log has a batch with sequence %d already",
			kafka.ErrOutOfOrderSequence, m.sequence)
	}
	// A batch that failed used no sequence.
	m.sequence = (m.sequence + count) & (1<<31 - 1)
	if last != 0 {
		pp.trackUnsynced(first, last, a.Last+1)
	}
	return appendResult{a.Base, m.log.Epoch(), int64(len(b)), a.Time}, nil
}

// attributes returns the attribute bits for the producer's batches.
func (p *producer) attributes() int16 {
	if p.c.TransactionalID != "" {
		return batch.AttrTransactional
	}
	return 0
}

// compressor compresses batches into a reusable buffer.
type compressor struct {
	c   *batch.Compressor
	buf []byte
}

// compress returns b compressed, valid until the next call, or b itself if it does not shrink.
func (comp *compressor) compress(b batch.Batch) (batch.Batch, error) {
	compressed, err := comp.c.Compress(comp.buf, b)
	if err != nil {
		return nil, err
	}
	if cap(compressed) <= maxReusedBuffer {
		comp.buf = compressed[:0]
	}
	if len(compressed) >= len(b) {
		return b, nil
	}
	return compressed, nil
}

// appendToLog appends a sealed batch to the partition's log.
func (p *producer) appendToLog(pp *partitionProducer, b batch.Batch, sequence int64, o log.AppendOptions) (log.Appended, error) {
	if p.named == nil {
		a, err := pp.mu.log.AppendWith(b, o)
		if err != nil {
			err = p.explainTxnError(pp, err)
		}
		return a, err
	}
	return p.named.Append(pp.mu.state, p.identity().Epoch, b, sequence, o)
}

// onAppended retries or finishes a batch after an append attempt. pp.mu is held.
func (p *producer) onAppended(pp *partitionProducer, b *producerBatch, err error) {
	left := p.c.DeliveryTimeout - time.Since(b.opened)
	switch {
	case err == nil || !p.mayRetry(b, err):
	case left <= 0:
		err = p.timedOut(err)
	default:
		p.scheduleRetry(pp, b, err, left)
		return
	}
	if p.halts {
		pp.mu.halted = kafka.Certain(err)
	}
	p.finish(pp, b, err)
}

// mayRetry reports whether a failed batch gets another attempt, if there is time.
func (p *producer) mayRetry(b *producerBatch, err error) bool {
	if (p.c.Retries >= 0 && b.tries >= p.c.Retries) || p.forceClose.Load() {
		return false
	}
	return kafka.IsRetriable(err) && !errors.Is(err, kafka.ErrUnknownTopic)
}

// scheduleRetry requeues a failed batch that has some time left. The batch keeps its place, so later ones wait.
func (p *producer) scheduleRetry(pp *partitionProducer, b *producerBatch, err error, left time.Duration) {
	b.tries++
	pp.mu.stats.retries++
	b.err = err
	a := pp.mu.acc
	a.closed.pushFront(b)
	a.backingOff = true
	p.e.b.Wheel().Schedule(&a.retry, min(client.RetryBackoff.After(b.tries), left))
}

// retryNow ends the backoff. The retry timer calls it.
func (p *producer) retryNow(pp *partitionProducer) {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	pp.mu.acc.backingOff = false
	p.drain(pp, senderBatches)
}

// Approximate memory that a batch still uses after it has been appended.
const (
	entryBytes = 40
	batchBytes = 256
)

// finish frees the buffer of a batch that will not be retried. It acknowledges the batch, or puts it in flight if it
// must wait for a sync or for earlier batches. pp.mu is held.
func (p *producer) finish(pp *partitionProducer, b *producerBatch, err error) {
	a := pp.mu.acc
	b.err = err
	b.ticket.Settle()
	p.failTxn(err)
	if err == nil {
		pp.mu.stats.countBatch(b)
	}
	if p.named != nil {
		b.recordSequences(&pp.mu.missed)
		defer p.dropMissed(pp) // report those records after b
	}
	b.b = batch.Builder{}
	p.returnBuffer(b)
	if least := int64(len(b.plain))*8 + int64(len(b.entries))*entryBytes + batchBytes; least < b.memory {
		p.pool.free(b.memory - least)
		b.memory = least
	}
	if err == nil && b.upto > 0 && p.isDurable(b) {
		b.upto = 0
	}
	if b.upto > 0 && err == nil && p.forceClose.Load() {
		b.err = kafka.OutcomeUnknown(kafka.ErrClosed) // the ackers have stopped waiting
	}
	if a.inflight.len() == 0 && (b.upto == 0 || b.err != nil) {
		p.acknowledge(b)
		return
	}
	if n := a.inflight.len(); n > 0 {
		b.slot = a.inflight.all()[n-1].slot
		if !p.sharesSlot(a, b) {
			b.slot++
		}
	}
	a.inflight.push(b)
	b.unsynced = b.written
	p.unsynced.Add(b.unsynced)
	// There are few ackers, so the partitions that queue for one would miss the journal's next round.
	if b.err == nil && b.upto > 0 && !p.inBulk(b) && p.waitsForOthers(a) {
		b.log.StageAhead(b.upto)
	}
	if !a.acking {
		a.acking = true
		p.acking.Add(1)
		p.ackers.enqueue(pp)
	}
}

// isDurable reports whether a batch that waits for a sync can be acknowledged.
func (p *producer) isDurable(b *producerBatch) bool {
	return b.log.DurableEnd() >= b.upto && p.e.b.Remote.Covers(b.barrier)
}

// A producer writes in bulk if its unsynced bytes reach both bulkInFlight in total, and bulkPerPartition for each partition that
// waits for a sync.
const (
	bulkInFlight     = 64 << 10
	bulkPerPartition = 4 << 10
)

// inBulk reports whether a batch is part of a bulk write, and so should bypass the journal. A bulk write over many partitions can
// consist of small batches. So a batch also counts if many bytes are in flight and no caller waits for the batch.
func (p *producer) inBulk(b *producerBatch) bool {
	least := max(bulkInFlight, bulkPerPartition*int64(p.acking.Load()))
	return b.bulk || (!b.hasCall && p.unsynced.Load() >= least)
}

// waitsForOthers reports whether any partition other than a's is waiting for a sync. pp.mu is held.
func (p *producer) waitsForOthers(a *accumulator) bool {
	if a.acking {
		return p.acking.Load() > 1
	}
	return p.acking.Load() > 0
}

// awaitSync waits until the partition's oldest batch in flight is durable, then acknowledges all durable batches. It
// runs on an acker, with accumulator.acking set.
func (p *producer) awaitSync(pp *partitionProducer) {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	a := pp.mu.acc
	p.acknowledgeUpTo(pp, nil, 0, nil)
	if a.inflight.len() > 0 && p.e.b.Injection.TimesOut(p.c.DeliveryTimeout) {
		p.expireOpenedBy(pp, a.inflight.all()[0].opened)
	}
	if a.inflight.len() > 0 {
		first := a.inflight.all()[0]
		handle, upto := first.log, first.upto
		barrier := first.barrier
		wait := handle.WaitDurable
		if p.inBulk(first) {
			wait = handle.WaitSynced // bypasses the journal, so the bytes are not written twice
		}
		pp.mu.Unlock()
		err := p.e.b.Remote.Wait(p.ctx, barrier)
		if err == nil {
			err = wait(p.ctx, upto)
		}
		pp.mu.Lock()
		p.acknowledgeUpTo(pp, handle, upto, err)
	}
	p.drain(pp, senderBatches)
	if a.acking = a.inflight.len() > 0; a.acking {
		p.ackers.enqueue(pp)
	} else {
		p.acking.Add(-1)
	}
}

// acknowledgeUpTo acknowledges batches in flight, oldest first, while their outcome is decided. A non-nil err means
// that waiting for handle to sync up to upto failed: the outcome of those batches is unknown.
func (p *producer) acknowledgeUpTo(pp *partitionProducer, handle *broker.LogHandle, upto int64, err error) {
	a := pp.mu.acc
	for a.inflight.len() > 0 {
		b := a.inflight.all()[0]
		switch {
		case b.err != nil || b.upto == 0:
		case p.isDurable(b):
		case err != nil && b.log == handle && b.upto <= upto:
			b.err = kafka.OutcomeUnknown(err)
		default:
			return
		}
		p.acknowledge(a.inflight.pop())
	}
}

// acknowledge reports a batch's outcome to waiting callers and queues its callbacks. pp.mu is held.
func (p *producer) acknowledge(b *producerBatch) {
	b.pp.waiting.Add(-1)
	if b.unsynced > 0 {
		p.unsynced.Add(-b.unsynced)
		b.unsynced = 0
	}
	b.err = p.failTxn(b.err)
	b.pp.mu.stats.countOutcome(b)
	if b.err != nil {
		b.keepUnreported(p)
	}
	flushes := b.flushes
	b.flushes = nil
	if b.hasCall && b.onlyCalls() {
		p.pool.free(b.memory) // before the callers wake up and need it again
		b.memory = 0
		b.resolveCalls()
		p.recycle(b)
	} else {
		b.resolveCalls()
		p.callbacks.enqueue(callback{b: b})
	}
	for _, f := range flushes {
		f.done()
	}
}

// updateDeadline keeps the delivery deadline armed while batches are waiting.
func (p *producer) updateDeadline(pp *partitionProducer) {
	a := pp.mu.acc
	waits := a.closed.len() > 0 || a.inflight.len() > 0 || ((a.draining || a.backingOff) && a.open != nil)
	switch {
	case waits && !a.deadlineArmed:
		p.armDeadline(pp)
	case !waits:
		p.disarmDeadline(a)
	}
}

// armDeadline schedules expireBatches for when the oldest batch reaches DeliveryTimeout.
func (p *producer) armDeadline(pp *partitionProducer) {
	a := pp.mu.acc
	oldest := a.open
	if a.closed.len() > 0 {
		oldest = a.closed.all()[0]
	}
	if a.inflight.len() > 0 {
		oldest = a.inflight.all()[0]
	}
	if a.deadlineArmed = oldest != nil; a.deadlineArmed {
		p.e.b.Wheel().Schedule(&a.deadline, p.c.DeliveryTimeout-time.Since(oldest.opened))
	}
}

func (p *producer) disarmDeadline(a *accumulator) {
	if a.deadlineArmed {
		a.deadlineArmed = false
		p.e.b.Wheel().Cancel(&a.deadline)
	}
}

// timedOut returns the error for a batch that has reached DeliveryTimeout. last is the error of its last attempt, or nil.
func (p *producer) timedOut(last error) error {
	err := fmt.Errorf("%w: ProducerConfig.DeliveryTimeout, %v, has passed", kafka.ErrTimeout, p.c.DeliveryTimeout)
	if last != nil {
		err = fmt.Errorf("%w; last attempt: %w", err, last)
	}
	if p.e.b.Remote.Syncs() {
		return p.e.b.Remote.Explain(err)
	}
	return err
}

// expireBatches fails the batches that are older than DeliveryTimeout.
func (p *producer) expireBatches(pp *partitionProducer) {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	p.expireOpenedBy(pp, time.Now().Add(-p.c.DeliveryTimeout))
}

// expireOpenedBy fails the batches that were opened at that time or before. pp.mu is held.
func (p *producer) expireOpenedBy(pp *partitionProducer, latest time.Time) {
	a := pp.mu.acc
	old := func(b *producerBatch) bool { return !b.opened.After(latest) }
	for a.inflight.len() > 0 && old(a.inflight.all()[0]) {
		b := a.inflight.pop()
		if b.err == nil && b.upto > 0 {
			b.err = kafka.OutcomeUnknown(p.timedOut(b.err))
		}
		p.acknowledge(b)
	}
	p.acknowledgeUpTo(pp, nil, 0, nil) // batches that only waited for the expired ones
	p.failBuffered(pp, old, func(b *producerBatch) error { return p.timedOut(b.err) })
	p.armDeadline(pp)
}

// failBuffered fails batches that have not been appended, oldest first, while which returns true. pp.mu is held.
func (p *producer) failBuffered(
	pp *partitionProducer, which func(b *producerBatch) bool, why func(b *producerBatch) error,
) {
	a := pp.mu.acc
	for {
		if a.closed.len() == 0 && a.open != nil && which(a.open) {
			a.closeOpen()
		}
		if a.closed.len() == 0 || !which(a.closed.all()[0]) {
			return
		}
		b := a.closed.pop()
		p.finish(pp, b, why(b))
	}
}

// maxSenders limits the sender goroutines of a producer. There are several because an append may block while a segment
// is created.
const maxSenders = 4

// maxAckers limits the goroutines of a producer that wait for syncs. No disk gains from more.
const maxAckers = 4

// workerPool calls work for queued partitions. Its goroutines start on demand and exit when the queue is empty, so an
// idle producer has none.
type workerPool struct {
	work       func(pp *partitionProducer)
	maxWorkers int
	mu         struct {
		sync.Mutex
		queue   fifo[*partitionProducer]
		running int
		ended   chan struct{} // closed when the last worker exits; created by wait
	}
}

// enqueue queues a partition, and starts a worker if the limit allows.
func (c *workerPool) enqueue(pp *partitionProducer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.queue.push(pp)
	if c.mu.running < c.maxWorkers {
		c.mu.running++
		go c.run()
	}
}

func (c *workerPool) run() {
	for {
		c.mu.Lock()
		if c.mu.queue.len() == 0 {
			c.mu.running--
			if c.mu.running == 0 && c.mu.ended != nil {
				close(c.mu.ended)
				c.mu.ended = nil
			}
			c.mu.Unlock()
			return
		}
		pp := c.mu.queue.pop()
		c.mu.Unlock()
		c.work(pp)
	}
}

// wait blocks until all workers have exited. Close calls it once.
func (c *workerPool) wait() {
	c.mu.Lock()
	if c.mu.running == 0 {
		c.mu.Unlock()
		return
	}
	ended := make(chan struct{})
	c.mu.ended = ended
	c.mu.Unlock()
	<-ended
}
