package stream

import (
	"errors"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Limits on the batches that one drain appends. A caller of Produce has other work, and a sender has other partitions.
const (
	inlineBatches = 4
	senderBatches = 64
)

// drain appends up to limit ready batches and leaves the rest to a sender. If another goroutine is already draining,
// that one picks them up. pp.mu is held, but may be released during appends.
func (p *producer) drain(pp *partitionProducer, limit int) {
	a := pp.mu.acc
	if a.draining {
		p.updateWatches(pp)
		return
	}
	a.draining = true
	left := limit
	for n := p.readyBatches(a); n > 0 && left > 0; n = p.readyBatches(a) {
		for n = min(n, left); n > 0 && a.closed.len() > 0 && !a.backingOff; n-- {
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
	p.updateWatches(pp)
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

// updateWatches keeps the delivery deadline and the context watches active while batches are waiting.
func (p *producer) updateWatches(pp *partitionProducer) {
	a := pp.mu.acc
	waits := a.closed.len() > 0 || a.inflight.len() > 0 || a.draining && a.open != nil
	if waits {
		p.watchNewBatches(pp)
	} else if len(a.watches) > 0 && a.open == nil {
		a.unwatch()
	}
	switch {
	case waits && !a.deadlineArmed:
		p.armDeadline(pp)
	case !waits:
		p.disarmDeadline(a)
	}
}

// watchNewBatches watches the contexts of batches added since the last call.
func (p *producer) watchNewBatches(pp *partitionProducer) {
	a := pp.mu.acc
	if a.open != nil {
		p.watchBatch(pp, a.open)
	}
	for _, b := range slices.Backward(a.closed.all()) {
		if b.watched {
			return
		}
		b.watched = true
		p.watchBatch(pp, b)
	}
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

// dropMissed fails a named producer's buffered records that follow a missed sequence, and recomputes accepted.
func (p *producer) dropMissed(pp *partitionProducer) {
	if len(pp.mu.missed) == 0 {
		return
	}
	a := pp.mu.acc
	a.accepted = 0
	if pp.mu.state != nil {
		a.accepted = pp.mu.state.LastSequence()
	}
	a.eachBuffered(func(b *producerBatch) { a.accepted = b.dropMissed(p, a.accepted) })
}

// appendBatch appends a batch and handles the result. pp.mu is held. An unnamed producer releases it during the append,
// so that callers can keep filling batches. A named producer cannot: whether the next sequence is a duplicate or is
// blocked depends on this batch's outcome.
func (p *producer) appendBatch(pp *partitionProducer, b *producerBatch) {
	b.contexts.unwatch()
	b.dropCancelled(p)
	b.appendedAt = time.Now()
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
	b.log, b.epoch, b.upto = pp.mu.log, pp.mu.log.Epoch(), 0
	var first, last int64
	if p.named != nil {
		b.dropMissed(p, pp.mu.state.LastSequence())
		first, last = b.sequences()
	}
	if err := b.prune(); err != nil {
		return err
	}
	if b.b.Count() > 0 {
		a, err := p.sealAndAppend(pp, &b.b, first, last)
		if err != nil {
			return err
		}
		b.base, b.epoch, b.written, b.time = a.base, a.epoch, a.bytes, a.time
		if b.needsSync {
			b.upto = a.base + int64(b.b.Count())
		}
	}
	if b.needsSync && p.named != nil {
		// The original of a duplicate may have been written with weaker Acks, so wait for it too.
		b.upto = max(b.upto, pp.mu.state.NextOffset())
	}
	return nil
}

// onAppended retries or finishes a batch after an append attempt. pp.mu is held.
func (p *producer) onAppended(pp *partitionProducer, b *producerBatch, err error) {
	if err == nil || !p.scheduleRetry(pp, b, err) {
		p.finish(pp, b, err)
	}
}

// finish frees the buffer of a batch that will not be retried. It acknowledges the batch, or puts it in flight if it
// must wait for a sync or for earlier batches. pp.mu is held.
func (p *producer) finish(pp *partitionProducer, b *producerBatch, err error) {
	a := pp.mu.acc
	b.err = err
	p.failTxn(err)
	if err == nil {
		pp.mu.stats.countBatch(b)
	}
	if p.named != nil {
		b.recordSequences(&pp.mu.missed)
		defer p.dropMissed(pp) // report those records after b
	}
	b.b = batch.Builder{}
	if b.buf != nil {
		p.buffers.Put(b.buf)
		b.buf = nil
	}
	if least := int64(len(b.plain))*8 + int64(len(b.entries))*entryBytes + batchBytes; least < b.held {
		p.pool.release(b.held - least)
		b.held = least
	}
	if err == nil && b.upto > 0 && b.log.DurableEnd() >= b.upto {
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
	if !a.acking {
		a.acking = true
		p.ackers.enqueue(pp)
	}
}

// Approximate memory that a batch still uses after it has been appended.
const (
	entryBytes = 40
	batchBytes = 256
)

// The initial and maximum delay before a retry (retry.backoff.ms, retry.backoff.max.ms).
const (
	retryBackoff    = 100 * time.Millisecond
	retryBackoffMax = time.Second
)

// scheduleRetry requeues a failed batch if it may be retried, and reports whether it did. The batch keeps its place, so
// later ones wait.
func (p *producer) scheduleRetry(pp *partitionProducer, b *producerBatch, err error) bool {
	left := p.c.DeliveryTimeout - time.Since(b.opened)
	switch {
	case p.c.Retries >= 0 && b.tries >= p.c.Retries, left <= 0, p.forceClose.Load():
		return false
	case !kafka.IsRetriable(err), errors.Is(err, kafka.ErrUnknownTopic):
		return false
	}
	b.tries++
	pp.mu.stats.retries++
	b.err = err
	a := pp.mu.acc
	a.closed.pushFront(b)
	b.contexts.allWatched = false
	p.watchBatch(pp, b)
	a.backingOff = true
	p.e.b.Wheel().Schedule(&a.retry, min(retryBackoff<<min(b.tries-1, 10), retryBackoffMax, left))
	return true
}

// retryNow ends the backoff. The retry timer calls it.
func (p *producer) retryNow(pp *partitionProducer) {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	pp.mu.acc.backingOff = false
	p.drain(pp, senderBatches)
}
