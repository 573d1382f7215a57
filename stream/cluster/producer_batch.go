package cluster

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/stream"
)

// producerBatch holds records of one partition. The producer's lock guards it until it is sealed. The goroutine that
// sends then owns it, and once done is closed it no longer changes.
type producerBatch struct {
	partition    *partitionProducer
	txn          *transaction // nil outside a transaction
	builder      batch.Builder
	entries      []entry
	memory       int  // its share of BufferMemory
	ready        bool // it lingers no longer
	sealed       bool // it takes no further record
	opened, sent time.Time
	done         chan struct{}

	ticket        bound.Ticket // of its records
	behindRefusal error        // a bound has refused an earlier batch while this one was buffered

	early *earlySend // nil unless it was sent while an earlier batch had no answer

	dropped map[int]error // entries that were taken out or refused, by index; nil for a duplicate
	stored  storedCounts
	retries int
	refusal error // of the last record that the broker has refused alone
	err     error // of the entries that are neither written nor refused
}

// storedCounts says how much of a batch the broker has written. A batch that was split counts as several.
type storedCounts struct {
	records, batches, bytes, compressedBytes int64
}

func (b *producerBatch) topicPartition() stream.TopicPartition { return b.partition.tp }

// entry is what a batch keeps of a record beside its bytes.
type entry struct {
	ctx                 context.Context
	callback            func(stream.Receipt, error)
	timestamp, sequence int64
	offset              int64 // once it is written
	written             bool
	noAck               bool        // AcksNone
	awaited             bool        // ProduceAll reports its outcome
	detached            bool        // ProduceAll has returned without waiting
	hasPassedBound      bool        // the client's gate has found room for it
	call                *callBounds // of a ProduceAll with several records
}

// receipt returns the receipt of a record without an offset. Produce responses do not name the leader epoch.
func (e *entry) receipt(tp stream.TopicPartition) stream.Receipt {
	r := stream.Receipt{
		Topic: tp.Topic, Partition: tp.Partition, LeaderEpoch: -1, Offset: -1, Timestamp: time.UnixMilli(e.timestamp),
		Acks: stream.AcksSynced,
	}
	if e.noAck {
		r.Acks = stream.AcksNone
	}
	return r
}

// isCanceled reports whether the record belongs to a waiting call whose context has ended.
func (e *entry) isCanceled() bool { return e.awaited && !e.detached && e.ctx.Err() != nil }

// unlessCanceled is the filter that fails such records.
func unlessCanceled(e *entry) (keep bool, err error) {
	if e.isCanceled() {
		return false, kafka.ContextError(e.ctx)
	}
	return true, nil
}

// filter takes records out of a sealed batch, and may be called again. Those without an error are duplicates.
func (b *producerBatch) filter(decide func(*entry) (keep bool, err error)) {
	if b.dropped == nil {
		b.dropped = map[int]error{}
	}
	var leaving []int // the numbers of those records in the builder
	number := 0
	for i := range b.entries {
		if _, isGone := b.dropped[i]; isGone {
			continue
		}
		if keep, err := decide(&b.entries[i]); !keep {
			b.dropped[i] = err
			leaving = append(leaving, number)
		}
		number++
	}
	if len(leaving) == 0 {
		return
	}

	// Records are encoded relative to the first, so the batch is built again from those that stay.
	it := b.builder.Seal(batch.NoProducer()).Iter()
	b.builder.Reset(nil)
	var r batch.Record
	for i := 0; it.Next(&r); i++ {
		if _, isLeaving := slices.BinarySearch(leaving, i); !isLeaving {
			b.builder.Append(r.Timestamp, r.Key, r.Value, r.AppendHeaders(nil))
		}
	}
}

// rollBack marks all records of a batch as not written. It is called when the internal transaction of a named producer has failed.
func (b *producerBatch) rollBack() {
	b.stored = storedCounts{}
	for i := range b.entries {
		b.entries[i].written = false
	}
}

// result returns the outcome of an entry.
func (b *producerBatch) result(i int) stream.Result {
	e := &b.entries[i]
	err, dropped := b.dropped[i]
	if err = cmp.Or(err, b.err); err != nil && !e.written {
		return stream.Result{Err: err}
	}
	r := e.receipt(b.topicPartition())

	// A record that was dropped without an error is one that a named producer had written before.
	r.Duplicate = dropped
	if !dropped && !e.noAck {
		r.Offset = e.offset
	}
	return stream.Result{Receipt: r}
}

// finish publishes the outcome of a partition's oldest batch; p.mu is held.
func (p *producer) finish(b *producerBatch, err error) {
	b.err = err
	pp := b.partition
	m := &p.mu.metrics
	b.ticket.Settle()
	pp.endHold(err)
	if err == nil {
		b.noteStored()
	}
	pp.batches[0] = nil
	pp.batches = pp.batches[1:]
	pp.lastSize = len(b.entries)
	m.BufferBytes -= int64(b.memory)
	m.Retries += int64(b.retries)
	if b.stored.records > 0 {
		m.Records += b.stored.records
		m.Batches += b.stored.batches
		m.Bytes += b.stored.bytes
		m.WrittenBytes += b.stored.compressedBytes
		m.QueueTime += b.sent.Sub(b.opened)
		m.QueuedBatches++
		m.AckTime += time.Since(b.sent)
		m.AckedBatches++
	}

	if err != nil || len(pp.batches) == 0 { // after an error a request may still refer to the memory
		pp.spares = nil
	} else if len(pp.spares) < p.window {
		pp.spares = append(pp.spares, b.builder.Buffer(2*p.config.BatchSize))
	}
	b.builder = batch.Builder{} // slow callbacks must not hold memory beyond BufferMemory
	if err != nil || len(b.dropped) > 0 {
		p.countFailures(b)
	}

	// A forwarder reports its errors itself. Other callers may end their contexts once b is done.
	isTold := p.forwarding != nil || b.tellsCallers()
	isLogged := !isTold && !errors.Is(err, errAbortedFirst)

	// Callbacks are queued under the lock, which keeps them in the order of the offsets.
	p.callbacks.Add(func() {
		if cause := cmp.Or(err, b.refusal); cause != nil && isLogged {
			p.client.options.Logger.Warn("cannot write batch",
				"partition", pp.tp, "records", len(b.entries)-int(b.stored.records), "error", cause)
		}
		p.runCallbacks(b, 0)
	})
	close(b.done)
	p.mu.freed.Broadcast()
}

// tellsCallers reports whether the batch has failed with ErrFenced or ErrFull, and a waiting call returns that error for each of its
// records. The error is then not logged, because only the callers know whether it is a fault: the instances of a recurring job
// fence each other at every tick, and a service may shed load.
func (b *producerBatch) tellsCallers() bool {
	hasNoCaller := func(e entry) bool { return !e.awaited || e.detached || e.ctx.Err() != nil }
	return isAny(b.err, kafka.ErrFenced, kafka.ErrFull) && !slices.ContainsFunc(b.entries, hasNoCaller)
}

// runCallbacks reports the outcomes of a batch's records from index next on.
func (p *producer) runCallbacks(b *producerBatch, next int) {
	defer func() {
		if next < len(b.entries) { // a callback has called runtime.Goexit
			p.runCallbacks(b, next)
		}
	}()
	for next < len(b.entries) {
		i := next
		next++
		if e := &b.entries[i]; !e.awaited && (e.callback != nil || len(p.config.Interceptors) > 0) {
			p.acknowledge(e.callback, b.result(i))
		}
	}
}

// countFailures counts the failed records of a batch, keeps those without a callback for Flush, and lets them block later sequences or
// the commit of their transaction; p.mu is held.
func (p *producer) countFailures(b *producerBatch) {
	for i := range b.entries {
		err := b.result(i).Err
		if err == nil {
			continue
		}
		p.countFailure(err)
		if p.config.TransactionalID == "" { // the transactions of a named producer are not the caller's
			p.keepUnreported(&b.entries[i], err)
		}
		if p.sequences != nil && b.dropped[i] == nil { // deduplicate has recorded the others, which may be resent by now
			p.sequences.recordFailed(b.topicPartition(), b.entries[i].sequence, err)
		} else if p.sequences == nil && b.txn != nil {
			b.txn.recordFailed(err)
		}
	}
}

// countFailure counts a failed record, unless a bound has refused and counted it; p.mu is held.
func (p *producer) countFailure(err error) {
	if !errors.Is(err, kafka.ErrFull) {
		p.mu.metrics.Failed++
	}
}
