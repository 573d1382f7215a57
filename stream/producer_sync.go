package stream

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/log"
)

func (p *producer) ProduceSync(ctx context.Context, r *Record) (rec Receipt, err error) {
	ctx = usercode.OrBackground(ctx)
	if p.c.TransactionalID != "" {
		return Receipt{}, errNeedsTxn
	}
	err = p.produceSync(ctx, r, &rec)
	return rec, err
}

// produceSync sends one record, waits for it, and fills in rec, which must be empty. Returning a Receipt through each call would
// cost a tenth of an append.
func (p *producer) produceSync(ctx context.Context, r *Record, rec *Receipt) error {
	err := p.sendSync(ctx, p.interceptSend(r), rec)
	if err != nil {
		err = p.failTxn(err)
	}
	if len(p.c.Interceptors) > 0 {
		p.interceptAck(*rec, err)
	}
	return err
}

func (p *producer) sendSync(ctx context.Context, r *Record, rec *Receipt) error {
	var ticket bound.Ticket
	pp, err := p.partitionFor(ctx, r, nil, &ticket)
	if err != nil {
		return p.rejectRecord(err)
	}
	if p.mayWaitForDisk(pp) && p.c.TransactionalID == "" && p.canDetach(ctx) {
		*rec, err = p.sendDetached(ctx, pp, r, ticket)
		return err
	}
	return p.sendSyncTo(ctx, pp, r, ticket, rec)
}

func (p *producer) sendSyncTo(ctx context.Context, pp *partitionProducer, r *Record, ticket bound.Ticket, rec *Receipt) (err error) {
	pp.mu.Lock()
	if a := pp.mu.acc; (a != nil && !a.idle()) || (p.e.b.Injection.Faults != nil && p.mayDelay(pp)) {
		pp.mu.Unlock()
		*rec, err = p.sendBuffered(ctx, pp, r, ticket)
		return err
	}
	upto, err := p.appendDirect(ctx, pp, r, rec)
	ticket.Settle()
	if err != nil {
		*rec = Receipt{}
		pp.mu.stats.failed++
	}
	pp.mu.missed.record(r.Sequence, err)
	handle := pp.mu.log
	pp.mu.Unlock()
	if err == nil && upto > 0 {
		if err = p.waitDurable(ctx, handle, upto); err != nil {
			p.rejected.Add(1) // avoids pp.mu, which an append may hold for a long time
			err = kafka.OutcomeUnknown(err)
		}
	}
	return err
}

// appendDirect appends one record as its own batch on the caller's goroutine, which would wait anyway. pp.mu is held
// and nothing is buffered. upto is the offset up to which the log must be synced, or 0.
func (p *producer) appendDirect(
	ctx context.Context, pp *partitionProducer, r *Record, rec *Receipt,
) (upto int64, err error) {
	switch {
	case ctx.Err() != nil:
		return 0, kafka.ContextError(ctx)
	case p.closed.Load():
		return 0, kafka.ErrClosed
	}
	if err := p.beginAppend(pp); err != nil {
		return 0, err
	}
	defer p.endAppend(pp)
	var last int64
	if p.named != nil {
		last = pp.mu.state.LastSequence()
	}
	tp := pp.p.TopicPartition()
	rec.Topic = tp.Topic
	rec.Partition = tp.Partition
	rec.LeaderEpoch = -1
	rec.Offset = -1
	rec.Acks = p.acks(r)
	now := p.e.b.NowMillis()
	ms := now
	if !r.Timestamp.IsZero() {
		ms = r.Timestamp.UnixMilli()
	}
	rec.Timestamp = time.UnixMilli(ms)
	headers, err := p.validateRecord(pp, r, last)
	if err == errDuplicate {
		// The original may have been written with weaker Acks, so wait for the level that the duplicate asks for.
		rec.Duplicate = true
		return durableFor(rec.Acks, pp.mu.state.NextOffset()), nil
	}
	if err != nil {
		return 0, err
	}
	if _, err := p.checkSize(pp, r, headers); err != nil {
		return 0, err
	}
	var records batch.Builder
	records.Reset(pp.mu.buf)
	records.Append(ms, r.Key, r.Value, headers)
	a, err := p.sealAndAppend(pp, &records, r.Sequence, r.Sequence, log.AppendOptions{Awaited: rec.Acks == AcksSynced, Now: now})
	plain := records.Len()
	pp.mu.buf = records.Buffer(maxDirectBuffer)
	if err != nil {
		return 0, err
	}
	if r.Sequence != 0 {
		pp.noteAccepted(last, r.Sequence)
	}
	pp.mu.stats.countAppend(1, plain, a.bytes)
	rec.LeaderEpoch = a.epoch
	if a.time > 0 {
		rec.Timestamp = time.UnixMilli(a.time)
	}
	if rec.Acks != AcksNone {
		rec.Offset = a.base
	}
	return durableFor(rec.Acks, a.base+1), nil
}

// maxDirectBuffer limits the buffer that appendDirect keeps. It is small because each partition has one.
const maxDirectBuffer = 4 << 10

func durableFor(acks Acks, upto int64) int64 {
	if acks == AcksSynced {
		return upto
	}
	return 0
}

// sendBuffered adds one record to those already buffered, flushes them and waits for it.
func (p *producer) sendBuffered(ctx context.Context, pp *partitionProducer, r *Record, ticket bound.Ticket) (Receipt, error) {
	out := make([]Result, 1)
	c := newSyncCall(ctx, out)
	if err := p.bufferRecord(ctx, pp, r, batchEntry{call: c}, ticket); err != nil {
		return Receipt{}, p.rejectRecord(err)
	}
	ctx, end := p.e.b.Injection.Expire(ctx)
	defer end()
	p.flushPartition(pp, nil)
	if err := c.wait(ctx); err != nil {
		p.cancelCall(pp, c, err)
		c.abandon(err)
	}
	return out[0].Receipt, out[0].Err
}

// cancelCall fails the call's records that have not been appended.
func (p *producer) cancelCall(pp *partitionProducer, c *syncCall, err error) {
	if !p.lockUnlessStalled(pp) {
		return // they fail before their append, since the call's context has ended
	}
	defer pp.mu.Unlock()
	pp.mu.acc.eachBuffered(func(b *producerBatch) {
		for i := range b.entries {
			if b.entries[i].call == c {
				b.dropAsMissed(p, i, err)
			}
		}
	})
	p.dropMissed(pp)
}

// waitDurable waits until the log is synced up to upto, and with Remote.Sync until the remote store has those records.
func (p *producer) waitDurable(ctx context.Context, handle *broker.LogHandle, upto int64) error {
	ctx, end := p.e.b.Injection.Expire(ctx)
	defer end()
	if !p.syncTimeout {
		return handle.WaitDurable(ctx, upto)
	}
	bounded, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timeout := wheel.NewTimer(func() { cancel(errLate) })
	p.e.b.Wheel().Schedule(timeout, p.c.DeliveryTimeout)
	defer p.e.b.Wheel().Cancel(timeout)
	if p.e.b.Injection.TimesOut(p.c.DeliveryTimeout) {
		cancel(errLate)
	}
	remote := p.e.b.Remote
	err := remote.Wait(bounded, remote.Barrier())
	if err == nil {
		err = handle.WaitDurable(bounded, upto)
	}
	if errors.Is(err, errLate) {
		return p.timedOut(nil)
	}
	return err
}

// errLate ends a wait at DeliveryTimeout. No caller sees it.
var errLate = errors.New("late")

func (p *producer) ProduceAll(ctx context.Context, rs []Record, out []Result) ([]Result, error) {
	ctx = usercode.OrBackground(ctx)
	if p.c.TransactionalID != "" {
		return allFailed(rs, out, errNeedsTxn), errNeedsTxn
	}
	return p.produceAll(ctx, rs, out)
}

// allFailed returns err as the result of every record.
func allFailed(rs []Record, out []Result, err error) []Result {
	out = append(out[:0], make([]Result, len(rs))...)
	for i := range out {
		out[i].Err = err
	}
	return out
}

func (p *producer) produceAll(ctx context.Context, rs []Record, out []Result) ([]Result, error) {
	out = append(out[:0], make([]Result, len(rs))...)
	c := newSyncCall(ctx, out)
	var pps []*partitionProducer // the partitions used
	var seen map[*partitionProducer]struct{}
	for i := range rs {
		r := p.interceptSend(&rs[i])
		var ticket bound.Ticket
		pp, err := p.partitionFor(ctx, r, &c.bounds, &ticket)
		if err == nil {
			err = p.awaitPartition(ctx, pp, r, &ticket)
		}
		if err == nil {
			err = p.bufferRecord(ctx, pp, r, batchEntry{call: c, index: int32(i)}, ticket)
		}
		if err != nil {
			c.resolve(i, Receipt{}, p.rejectRecord(err))
			continue
		}
		if len(pps) > 0 && pps[len(pps)-1] == pp {
			continue
		}
		if seen == nil {
			seen = map[*partitionProducer]struct{}{}
		}
		if _, ok := seen[pp]; !ok {
			seen[pp] = struct{}{}
			pps = append(pps, pp)
		}
	}
	ctx, end := p.e.b.Injection.Expire(ctx)
	defer end()
	eachUsed := func(visit func(*partitionProducer)) {
		for _, pp := range pps {
			visit(pp)
		}
	}
	if err := cmp.Or(kafka.Certain(p.flushPartitions(ctx, eachUsed, nil)), c.wait(ctx)); err != nil {
		err = p.failTxn(err)
		for _, pp := range pps {
			p.cancelCall(pp, c, err)
		}
		c.abandon(err)
	}
	for i := range out {
		p.interceptAck(out[i].Receipt, out[i].Err)
	}
	if i := slices.IndexFunc(out, func(r Result) bool { return r.Err != nil }); i >= 0 {
		return out, out[i].Err
	}
	return out, nil
}

// syncCall tracks what a blocked caller waits for: the records of ProduceSync or ProduceAll, or the batches of Flush.
type syncCall struct {
	ctx    context.Context // its end fails the records that are still buffered; nil for Flush
	bounds bound.Scope     // of ProduceAll

	mu struct {
		sync.Mutex
		remaining int
		out       []Result      // one per record; errPending until resolved
		done      chan struct{} // created when wait has to block
	}
}

// errPending marks a result that is still to come. No caller sees it.
var errPending = errors.New("pending")

// newSyncCall returns a call that collects its results in out.
func newSyncCall(ctx context.Context, out []Result) *syncCall {
	c := &syncCall{ctx: ctx}
	c.mu.out = out
	c.mu.remaining = len(out)
	for i := range out {
		out[i].Err = errPending
	}
	return c
}

// resolve sets the i-th result, unless it is already set.
func (c *syncCall) resolve(i int, rec Receipt, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.out == nil || c.mu.out[i].Err != errPending {
		return
	}
	c.mu.out[i] = Result{rec, err}
	c.decrementLocked()
}

// increment makes the call wait for one more call of done.
func (c *syncCall) increment() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.remaining++
}

func (c *syncCall) done() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.decrementLocked()
}

func (c *syncCall) decrementLocked() {
	c.mu.remaining--
	if c.mu.remaining == 0 && c.mu.done != nil {
		close(c.mu.done)
	}
}

// wait blocks until nothing remains or ctx ends.
func (c *syncCall) wait(ctx context.Context) error {
	c.mu.Lock()
	if c.mu.remaining == 0 {
		c.mu.Unlock()
		return nil
	}
	if c.mu.done == nil {
		c.mu.done = make(chan struct{})
	}
	done := c.mu.done
	c.mu.Unlock()
	return chans.Await(ctx, done)
}

// abandon marks the outcome of unresolved records as unknown. The results belong to the caller afterwards, and resolve
// no longer touches them.
func (c *syncCall) abandon(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range c.mu.out {
		if c.mu.out[i].Err == errPending {
			c.mu.out[i] = Result{Err: kafka.OutcomeUnknown(err)}
		}
	}
	c.mu.out = nil
}
