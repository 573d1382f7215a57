package cluster

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// A record meets a bound in one of two places:
//
//   - The client has a gate for each queue with a keeper that it uses. The record waits there before it is buffered, as in an
//     engine. That is all there is on Kafka.
//   - A Runnel server refuses a batch at any bound. The batch is then held: it is sent again until there is room. If it has a record that
//     is exempt, or has passed a gate, it is sent again at once, with a tag that takes it past the server's bounds.

// roomBackoff is the pause before a held batch is sent again.
var roomBackoff = kafka.Backoff{First: 10 * time.Millisecond, Longest: 250 * time.Millisecond}

// callBounds lets the bounds judge the records of a ProduceAll together.
type callBounds struct {
	scope     bound.Scope
	hasPassed bool                        // a gate has found room for one of its records
	storedIn  map[*partitionProducer]bool // where its further batches must pass a server's bounds; the producer's lock guards it
}

// noteStored notes that a server has accepted the batch. p.mu is held.
func (b *producerBatch) noteStored() {
	var previous *callBounds
	for i := range b.entries {
		call := b.entries[i].call
		if call == nil || call == previous {
			continue
		}
		if call.storedIn == nil {
			call.storedIn = map[*partitionProducer]bool{}
		}
		call.storedIn[b.partition] = true
		previous = call
	}
}

// passGates takes a record through the client's gates, and may wait for room.
func (s sender) passGates(r *pendingRecord, e *entry) (ticket bound.Ticket, err error) {
	p := s.producer
	gates, _ := p.client.keeper.Load().Gates(r.Topic)
	if gates == nil {
		return ticket, nil
	}
	var scope *bound.Scope
	if e.call != nil {
		scope = &e.call.scope
	}
	if s.txn != nil {
		if err := s.txn.locked(s.txn.checkActive); err != nil { // the record would wait only to fail
			return ticket, err
		}
		scope = &s.txn.bounds
	}
	ticket, err = p.bounds.AdmitWithKey(e.ctx, gates, r.Topic, r.Key, bound.LoadOf(r.Key, r.Value, r.Headers), scope)
	_, e.hasPassedBound = p.client.keeper.Load().Gates(r.Topic)
	if e.call != nil && err == nil { // the queue's gate in another topic may have judged the call
		e.hasPassedBound = e.hasPassedBound || e.call.hasPassed
		e.call.hasPassed = e.hasPassedBound
	}
	return ticket, err
}

// refusalOf returns the bound at which a Runnel server has refused a batch, or nil.
func refusalOf(answer *kmsg.ProduceResponseTopicPartition) (full *kafka.FullError) {
	answer.UnknownTags.Each(func(tag uint32, value []byte) {
		if tag == bound.Tag && answer.ErrorCode != 0 {
			full = bound.DecodeRefusal(value)
		}
	})
	return full
}

// hold is the state of a partition whose oldest batch is held, and surely not in the log. The producer's lock guards it.
type hold struct {
	full       error // nil: no batch is held so
	isRetrying bool  // the batch is on its way again
}

// awaitRoom handles the refusal of a batch at a bound. It returns nil if the batch is to be sent again, which may have lost all its
// records by then.
func (d *delivery) awaitRoom(ctx context.Context, full error) error {
	p, b := d.producer, d.batch
	if d.refusals == 0 {
		d.heldSince = time.Now()
	}
	d.refusals++
	mayWait := p.bounds.MayWait(time.Since(d.heldSince))
	if !d.isExempt && d.holdsUpExempt(mayWait) {
		d.isExempt = true
		return nil
	}
	if !mayWait {
		return full
	}

	// Records can be taken out only of a whole batch that no attempt has written. A named producer has counted theirs already.
	if d.uncertain || b.partition.hasDoubts || d.records != &b.builder || p.sequences != nil {
		chans.Sleep(ctx, roomBackoff.After(d.refusals))
		return nil
	}
	p.setHold(b.partition, hold{full: full})
	chans.Sleep(ctx, roomBackoff.After(d.refusals))
	p.setHold(b.partition, hold{full: full, isRetrying: true})
	before := b.builder.Count()
	b.filter(func(e *entry) (keep bool, err error) {
		return !e.isCanceled(), bound.AfterWait(e.ctx, full)
	})
	if b.builder.Count() < before {
		d.data = nil
	}
	return nil
}

// holdsUpExempt reports whether the batch has a record that no bound may refuse. If the batch would wait, those behind it count too.
func (d *delivery) holdsUpExempt(mayWait bool) bool {
	p, b := d.producer, d.batch
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.hasExempt(b) {
		return true
	}
	return mayWait && slices.ContainsFunc(b.partition.batches, p.hasExempt)
}

// hasExempt also counts the rest of a call whose first records the partition has stored. p.mu is held.
func (p *producer) hasExempt(b *producerBatch) bool {
	return slices.ContainsFunc(b.entries, func(e entry) bool { return p.isExempt(b, &e) || (e.call != nil && e.call.storedIn[b.partition]) })
}

func (p *producer) isExempt(b *producerBatch, e *entry) bool {
	return e.hasPassedBound || (e.ctx != nil && p.bounds.IsExempt(e.ctx, b.topicPartition().Topic))
}

func (p *producer) setHold(pp *partitionProducer, h hold) {
	p.mu.Lock()
	defer p.mu.Unlock()
	pp.hold = h
	p.mu.freed.Broadcast()
}

// endHold notes the outcome of a partition's oldest batch. If a bound has refused it, the batches behind it are refused too, since they
// would overtake it. p.mu is held.
func (pp *partitionProducer) endHold(err error) {
	pp.hold = hold{}
	if full, ok := errors.AsType[*kafka.FullError](err); ok {
		for _, later := range pp.batches[1:] {
			later.behindRefusal = full
		}
	}
}

// filterUnsent takes the records out of a batch that must not be sent.
func (p *producer) filterUnsent(b *producerBatch) {
	b.filter(func(e *entry) (keep bool, err error) {
		if b.behindRefusal != nil && !p.isExempt(b, e) {
			return false, b.behindRefusal
		}
		return unlessCanceled(e)
	})
}

// retryPatience is how long a call whose context has ended waits for the answer to a held batch.
const retryPatience = time.Second

// abandonedResult returns the result of a record whose call's context has ended before its batch was done. The outcome is unknown, unless
// the partition is held: the record is then taken out before the next attempt. An attempt that is on its way has until deadline.
func (p *producer) abandonedResult(ctx context.Context, b *producerBatch, index int, deadline time.Time) stream.Result {
	pp := b.partition
	p.mu.Lock()
	defer p.mu.Unlock()
	for !chans.IsClosed(b.done) && pp.hold.isRetrying && time.Now().Before(deadline) {
		changed := p.mu.freed.Next()
		p.mu.Unlock()
		chans.SleepUnless(context.Background(), time.Until(deadline), changed)
		p.mu.Lock()
	}
	switch {
	case chans.IsClosed(b.done):
		return b.result(index)
	case pp.hold.full != nil && !pp.hold.isRetrying:
		return stream.Result{Err: bound.AfterWait(ctx, pp.hold.full)}
	}
	return stream.Result{Err: kafka.OutcomeUnknown(kafka.ContextError(ctx))}
}
