package cluster

import (
	"cmp"
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// producerBatch holds records of one partition. The producer's lock guards it until it is sealed. The goroutine that
// sends then owns it, and once done is closed it no longer changes.
type producerBatch struct {
	pp            *partitionProducer
	txn           *transaction // nil outside a transaction
	builder       batch.Builder
	entries       []entry
	memory        int // its share of BufferMemory
	ready, sealed bool
	opened, sent  time.Time
	done          chan struct{}

	dropped            map[int]error // entries that were taken out, by index; nil for a duplicate
	written, retries   int
	offset, appendTime int64 // from the broker; appendTime is -1 unless the topic uses LogAppendTime
	err                error
}

// entry is what a batch keeps of a record beside its bytes.
type entry struct {
	ctx                 context.Context
	callback            func(stream.Receipt, error)
	timestamp, sequence int64
	delta               int32 // from the batch's offset
	noAck               bool  // AcksNone
	awaited             bool  // ProduceAll reports its outcome
	detached            bool  // ProduceAll has returned without waiting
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

// unlessCanceled is the filter that fails records whose context has ended.
func unlessCanceled(e *entry) (keep bool, err error) {
	if e.detached || e.ctx.Err() == nil {
		return true, nil
	}
	return false, kafka.ContextError(e.ctx)
}

// filter takes records out of a sealed batch. Those without an error are duplicates.
func (b *producerBatch) filter(decide func(*entry) (keep bool, err error)) {
	b.dropped = map[int]error{}
	for i := range b.entries {
		b.entries[i].delta = int32(i - len(b.dropped))
		if keep, err := decide(&b.entries[i]); !keep {
			b.dropped[i] = err
		}
	}
	if len(b.dropped) == 0 {
		return
	}
	it := b.builder.Seal(batch.NoProducer()).Iter()
	b.builder.Reset(nil)
	var r batch.Record
	for i := 0; it.Next(&r); i++ {
		if _, dropped := b.dropped[i]; !dropped {
			b.builder.Append(r.Timestamp, r.Key, r.Value, r.AppendHeaders(nil))
		}
	}
}

// result returns the outcome of an entry.
func (b *producerBatch) result(i int) stream.Result {
	err, dropped := b.dropped[i]
	if err = cmp.Or(err, b.err); err != nil {
		return stream.Result{Err: err}
	}
	e := &b.entries[i]
	r := e.receipt(b.pp.tp)
	if r.Duplicate = dropped; !dropped && !e.noAck {
		r.Offset = b.offset + int64(e.delta)
		if b.appendTime > 0 {
			r.Timestamp = time.UnixMilli(b.appendTime)
		}
	}
	return stream.Result{Receipt: r}
}

// finish publishes the outcome of a partition's oldest batch; p.mu is held.
func (p *producer) finish(b *producerBatch, err error) {
	b.err = err
	pp, m := b.pp, &p.mu.metrics
	pp.batches[0] = nil
	pp.batches, pp.lastSize = pp.batches[1:], len(b.entries)
	m.BufferBytes -= int64(b.memory)
	m.Retries += int64(b.retries)
	if n := b.builder.Count(); err == nil && n > 0 {
		m.Records, m.Batches = m.Records+int64(n), m.Batches+1
		m.Bytes, m.WrittenBytes = m.Bytes+int64(b.builder.Len()), m.WrittenBytes+int64(b.written)
		m.QueueTime, m.QueuedBatches = m.QueueTime+b.sent.Sub(b.opened), m.QueuedBatches+1
		m.AckTime, m.AckedBatches = m.AckTime+time.Since(b.sent), m.AckedBatches+1
	}
	if pp.spare = nil; err == nil && len(pp.batches) > 0 { // after an error a request may still refer to the memory
		pp.spare = b.builder.Buffer(2 * p.cfg.BatchSize)
	}
	b.builder = batch.Builder{} // slow callbacks must not hold memory beyond BufferMemory
	if err != nil || len(b.dropped) > 0 {
		p.countFailures(b)
	}
	p.callbacks.add(func() {
		if err != nil {
			p.c.o.Logger.Warn("cannot write batch", "partition", pp.tp, "records", len(b.entries), "error", err)
		}
		for i := range b.entries {
			if e := &b.entries[i]; !e.awaited && (e.callback != nil || len(p.cfg.Interceptors) > 0) {
				p.acknowledge(e.callback, b.result(i))
			}
		}
	})
	close(b.done)
	p.mu.freed.broadcast()
}

func (p *producer) countFailures(b *producerBatch) {
	for i := range b.entries {
		err := b.result(i).Err
		if err == nil {
			continue
		}
		p.mu.metrics.Failed++
		if p.sequences != nil && b.dropped[i] == nil { // deduplicate has recorded the others, which may be resent by now
			p.sequences.recordFailed(b.pp.tp, b.entries[i].sequence, err)
		} else if p.sequences == nil && b.txn != nil {
			b.txn.recordFailed(err)
		}
	}
}
