package stream

import (
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/copies/replica"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
)

// batchEntry tracks one record of a batch. A duplicate has an entry but no bytes, and shares the outcome of its
// original if that is still buffered.
type batchEntry struct {
	fn       func(Receipt, error) // the callback, or nil
	call     *syncCall            // the waiting call, or nil
	ms       int64                // timestamp
	sequence int64                // of a named producer, or 0
	index    int32                // index in the call's results
	acks     Acks
	encoded  bool // false for a duplicate of an appended or buffered record
	reported bool // the outcome has been reported
	dropped  bool // it has failed and must not be appended
}

// producerBatch is a batch for one partition, from its first record to its last callback. pp.mu guards it, except while
// the appending goroutine or the callback goroutine owns it.
type producerBatch struct {
	pp         *partitionProducer
	b          batch.Builder
	buf        *[]byte // the builder's buffer; see takeBuffer
	maxBytes   int     // size at which it is full
	grownBytes int     // maxBytes once buf is no longer small
	maxRecords int     // record count at which it is full
	maxPlain   int     // maxRecords, or 0 if putFast must not add records
	small      bool    // buf is smaller than BatchSize; see growBatch
	bulk       bool    // one of a series of large, full batches
	// Most records need only a callback and share the batch's clock and acks. While all do, they are stored in plain and
	// entries is empty. With entries alone, bulk producing is an eighth slower.
	plain      []func(Receipt, error)
	acks       Acks
	entries    []batchEntry
	clock      int64 // wall clock when it was opened, in ms
	opened     time.Time
	appendedAt time.Time // start of the last append attempt
	memory     int64     // bytes of buffer memory
	dropped    int       // dropped entries whose bytes are still in the builder
	needsSync  bool      // a record has AcksSynced
	offered    bool      // Faults.Delay has seen it
	hasCall    bool      // some entry has a call
	tries      int
	flushes    []*syncCall  // calls that wait for the whole batch
	slot       int64        // MaxInFlight slot; see sharesSlot
	ticket     bound.Ticket // of records that have passed a bound; see holdTicket

	// The outcome.
	log      *broker.LogHandle // the log that it was appended to
	err      error
	base     int64 // offset of the first record
	epoch    int32
	time     int64 // log append time in ms; 0 if the records keep their timestamps
	written  int64 // bytes in the log
	unsynced int64 // its part of producer.unsynced
	upto     int64 // the log must be synced up to here before the callbacks run; 0: no wait

	barrier replica.Barrier // unless upto is 0, the remote store must have these writes too
}

// count is the number of records.
func (b *producerBatch) count() int { return len(b.plain) + len(b.entries) }

// expand converts the plain records to entries.
func (b *producerBatch) expand() {
	for _, fn := range b.plain {
		b.entries = append(b.entries, batchEntry{fn: fn, ms: b.clock, acks: b.acks, encoded: true})
	}
	clear(b.plain)
	b.plain = b.plain[:0]
	b.maxPlain = 0
}

// add tracks a record whose bytes, if any, are already in the builder.
func (b *producerBatch) add(e batchEntry) {
	if b.count() == 0 {
		b.acks, b.needsSync = e.acks, e.acks == AcksSynced
	}
	if len(b.entries) == 0 && e.call == nil && e.sequence == 0 && e.encoded && !e.reported && e.ms == b.clock &&
		e.acks == b.acks {
		b.plain = append(b.plain, e.fn)
		return
	}
	b.expand()
	b.hasCall = b.hasCall || e.call != nil
	b.needsSync = b.needsSync || e.acks == AcksSynced
	b.entries = append(b.entries, e)
}

// dropEntry fails the i-th record, which will not be appended.
func (b *producerBatch) dropEntry(p *producer, i int, err error) {
	b.expand()
	e := &b.entries[i]
	if e.dropped {
		return
	}
	if e.encoded {
		b.dropped++
	}
	b.pp.mu.stats.failed++
	err = p.failTxn(err)
	if !e.reported {
		p.reportRecord(e, Receipt{}, err)
	}
	*e = batchEntry{encoded: e.encoded, reported: true, dropped: true}
}

// prune removes dropped records by encoding the others again, since their deltas change. Drops are rare, and the cost
// is paid once, just before the append.
func (b *producerBatch) prune() error {
	if b.dropped == 0 {
		return nil
	}
	var others batch.Builder
	others.Reset(make([]byte, 0, b.b.Len()))
	it := b.b.Seal(batch.NoProducer()).Iter()
	kept := b.entries[:0]
	for _, e := range b.entries {
		var r batch.Record
		if e.encoded && !it.Next(&r) {
			return it.Err()
		}
		if e.dropped {
			continue
		}
		if e.encoded {
			others.Append(r.Timestamp, r.Key, r.Value, r.AppendHeaders(nil))
		}
		kept = append(kept, e)
	}
	clear(b.entries[len(kept):])
	b.entries = kept
	b.b = others
	b.dropped = 0
	return nil
}

// onlyCalls reports whether the batch has no callbacks to run.
func (b *producerBatch) onlyCalls() bool {
	return len(b.plain) == 0 && !slices.ContainsFunc(b.entries, func(e batchEntry) bool {
		return e.call == nil && !e.reported
	})
}

// resolveCalls passes results to the waiting calls.
func (b *producerBatch) resolveCalls() {
	if !b.hasCall {
		return
	}
	offset := b.base
	for i := range b.entries {
		e := &b.entries[i]
		if e.call != nil {
			e.call.resolve(int(e.index), b.receipt(e, offset), b.err)
		}
		if e.encoded && !e.dropped {
			offset++
		}
	}
}

// receipt returns the receipt for the entry at this offset. It is empty if the batch has failed.
func (b *producerBatch) receipt(e *batchEntry, offset int64) Receipt {
	if b.err != nil {
		return Receipt{}
	}
	tp := b.pp.p.TopicPartition()
	rec := Receipt{
		Topic: tp.Topic, Partition: tp.Partition, LeaderEpoch: b.epoch, Offset: offset, Timestamp: time.UnixMilli(e.ms),
		Acks: e.acks,
	}
	if b.time > 0 && e.encoded {
		rec.Timestamp = time.UnixMilli(b.time)
	}
	switch {
	case !e.encoded:
		rec.LeaderEpoch = -1
		rec.Offset = -1
		rec.Duplicate = true
	case e.acks == AcksNone:
		rec.Offset = -1
	}
	return rec
}

// dropCancelled fails the records of waiting calls whose contexts have ended. Such a call may not have noticed that yet.
func (b *producerBatch) dropCancelled(p *producer) {
	if !b.hasCall {
		return
	}
	for i := range b.entries {
		if c := b.entries[i].call; c != nil && c.ctx.Err() != nil {
			b.dropAsMissed(p, i, kafka.ContextError(c.ctx))
		}
	}
}

// keepUnreported leaves the error of a failed batch to Flush or Close, for each record without a callback.
func (b *producerBatch) keepUnreported(p *producer) {
	b.expand()
	for i := range b.entries {
		if e := &b.entries[i]; !e.reported {
			p.keepUnreported(e, b.err)
		}
	}
}
