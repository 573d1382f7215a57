package stream

import (
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

// maxAckers limits the goroutines of a producer that wait for syncs. No disk gains from more.
const maxAckers = 4

// awaitSync waits until the partition's oldest batch in flight is durable, then acknowledges all durable batches. It
// runs on an acker, with accumulator.acking set.
func (p *producer) awaitSync(pp *partitionProducer) {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	a := pp.mu.acc
	if p.acknowledgeUpTo(pp, nil, 0, nil); a.inflight.len() > 0 {
		first := a.inflight.all()[0]
		handle, upto := first.log, first.upto
		pp.mu.Unlock()
		err := handle.WaitDurable(p.ctx, upto)
		pp.mu.Lock()
		p.acknowledgeUpTo(pp, handle, upto, err)
	}
	p.drain(pp, senderBatches)
	if a.acking = a.inflight.len() > 0; a.acking {
		p.ackers.enqueue(pp)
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
		case b.log.DurableEnd() >= b.upto:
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
	b.err = p.failTxn(b.err)
	b.pp.mu.stats.countOutcome(b)
	flushes := b.flushes
	b.flushes = nil
	if b.hasCall && b.onlyCalls() {
		p.pool.release(b.held) // before the callers wake up and need it again
		b.held = 0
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

// recycle releases a batch and its buffer memory after all its records have been reported.
func (p *producer) recycle(b *producerBatch) {
	p.pool.release(b.held)
	clear(b.entries)
	clear(b.plain)
	b.contexts.reset()
	*b = producerBatch{plain: b.plain[:0], entries: b.entries[:0], contexts: b.contexts}
	p.batches.Put(b)
}

// reportRecord reports the outcome of one record, independently of any batch.
func (p *producer) reportRecord(e *batchEntry, rec Receipt, err error) {
	if e.call != nil {
		e.call.resolve(int(e.index), rec, err)
		return
	}
	if e.fn != nil || len(p.c.Interceptors) > 0 {
		p.callbacks.enqueue(callback{fn: e.fn, rec: rec, err: err})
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

// expireBatches fails the batches that are older than DeliveryTimeout.
func (p *producer) expireBatches(pp *partitionProducer) {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	a := pp.mu.acc
	old := func(b *producerBatch) bool { return time.Since(b.opened) >= p.c.DeliveryTimeout }
	late := func(b *producerBatch) error {
		err := fmt.Errorf("%w: ProducerConfig.DeliveryTimeout, %v, has passed", kafka.ErrTimeout, p.c.DeliveryTimeout)
		if b.err != nil {
			err = fmt.Errorf("%w; last attempt: %w", err, b.err)
		}
		return err
	}
	for a.inflight.len() > 0 && old(a.inflight.all()[0]) {
		b := a.inflight.pop()
		if b.err == nil && b.upto > 0 {
			b.err = kafka.OutcomeUnknown(late(b))
		}
		p.acknowledge(b)
	}
	p.acknowledgeUpTo(pp, nil, 0, nil) // batches that only waited for the expired ones
	p.failBuffered(pp, old, late)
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
		b.contexts.unwatch()
		p.finish(pp, b, why(b))
	}
}

// failAll fails the partition's batches with kafka.ErrClosed. Close calls it when its context has ended.
func (p *producer) failAll(pp *partitionProducer) {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	a := pp.mu.acc
	if a == nil {
		return
	}
	for a.inflight.len() > 0 {
		b := a.inflight.pop()
		if b.err == nil && b.upto > 0 {
			b.err = kafka.OutcomeUnknown(kafka.ErrClosed)
		}
		p.acknowledge(b)
	}
	p.failBuffered(pp, func(*producerBatch) bool { return true }, func(*producerBatch) error { return kafka.ErrClosed })
}

// stopPartition waits for a running drain, then cancels the partition's timers and context watches.
func (p *producer) stopPartition(pp *partitionProducer) {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	a := pp.mu.acc
	if a == nil {
		return
	}
	if a.draining {
		quiet := make(chan struct{})
		a.drained = quiet
		pp.mu.Unlock()
		<-quiet
		pp.mu.Lock()
	}
	p.e.b.Wheel().Cancel(&a.linger)
	p.e.b.Wheel().Cancel(&a.retry)
	p.disarmDeadline(a)
	a.unwatch()
}
