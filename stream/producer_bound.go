package stream

import (
	"cmp"
	"context"

	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/kafka"
)

// FullError says which bound has refused a record. It matches ErrFull. Its fields and methods are:
//
//	type FullError struct {
//		Bound      string        // "MaxBacklogBytes", "MaxOpenJobs", "MaxOpenJobsPerKey" or "MaxWait"
//		Limit      int64         // the value of that setting, in bytes, jobs or nanoseconds
//		Topic      string        // with Partition, what is full under MaxBacklogBytes; otherwise ""
//		Partition  int32
//		Reader     string        // the queue, or the slowest group, processor or forwarder; "" if the topic has none
//		RetryAfter time.Duration // when there should be room at the queue's recent pace; 1 s where that is not known
//		Key        string        // the key that is full; under a queue's other bounds, one that has most of the open jobs, or ""
//	}
//
//	func (e *FullError) Error() string
//	func (e *FullError) Unwrap() error // ErrFull
//
// Under MaxOpenJobs and MaxWait, Key may be another record's key, such as another customer's. It comes from a count that is some seconds
// old, and is cut to 1024 bytes. The text of the error has no key.
type FullError = kafka.FullError

// passBounds takes a record through the gates of its partition, and may wait for room. call is the scope of a ProduceAll, or nil. No lock
// is held. Pass the ticket to holdTicket if the record is buffered, and otherwise settle it.
func (p *producer) passBounds(
	ctx context.Context, gates *bound.Set, pp *partitionProducer, r *Record, call *bound.Scope,
) (bound.Ticket, error) {
	scope := call
	if tx := p.txn.Load(); tx != nil {
		if err := tx.checkNotAborted(); err != nil { // the record would wait only to fail
			return bound.Ticket{}, err
		}
		scope = &tx.bounds
	}
	ticket, err := p.bounds.AdmitWithKey(ctx, gates, r.Topic, r.Key, bound.LoadOf(r.Key, r.Value, r.Headers), scope)
	if err != nil && p.named != nil {
		pp.mu.Lock()
		defer pp.mu.Unlock()
		p.accumulatorFor(pp)
		p.markMissed(pp, r, err)
	}
	return ticket, err
}

// maxReservedRecord is the size up to which a record may use the room that the open batch has reserved. It may be the first of the next
// batch, so each batch reserves that much more.
const maxReservedRecord = 4 << 10

// usesReserve reports whether a record may skip passBounds, which would take a third of the time of a short one.
func (p *producer) usesReserve(gates *bound.Set, pp *partitionProducer, r *Record, call *bound.Scope) bool {
	if pp.reserved.Load() != gates || bound.LoadOf(r.Key, r.Value, r.Headers).Bytes > maxReservedRecord {
		return false
	}
	if tx := p.txn.Load(); tx != nil {
		return tx.bounds.HasPassed(r.Topic, gates)
	}
	return call == nil || call.HasPassed(r.Topic, gates)
}

// holdTicket keeps a record's ticket until the batches that are buffered now have been appended. While there is ample room, the open batch
// also reserves that of its later records. The ticket is not zero, and pp.mu is held.
func (pp *partitionProducer) holdTicket(ticket bound.Ticket) {
	a := pp.mu.acc
	var newest *producerBatch
	if a != nil {
		batches := a.newestBatches()
		newest = cmp.Or(batches[2], batches[1]) // those in flight are in the log
	}
	if newest == nil {
		ticket.Settle()
		return
	}
	newest.ticket.Add(ticket)
	if newest == a.open && pp.reserved.Load() == nil {
		pp.reserved.Store(newest.ticket.Reserve(int64(newest.grownBytes + maxReservedRecord)))
	}
}

// endReserve gives back the room that an open batch has not used, when it is closed. pp.mu is held.
func (b *producerBatch) endReserve() {
	if b.pp.reserved.Load() != nil {
		b.pp.reserved.Store(nil)
		b.ticket.Trim(int64(b.b.Len()))
	}
}
