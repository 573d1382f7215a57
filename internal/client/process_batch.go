package client

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// The load of a call of the function is the share that it has used of the nearer of its two time limits.
const (
	// After a transaction that has failed above overload, the next takes a shrinkFactor-th of its records.
	overload     = 0.9
	shrinkFactor = 4
	// A batch doubles as long as the load is expected to stay below targetLoad.
	targetLoad = 0.5
)

// evictionDelay is the fraction of MaxPollInterval by which an eviction may be late. Until then a commit can still succeed.
const evictionDelay = 8

// call describes a call of the function.
type call struct {
	records int
	took    time.Duration
	wasOpen time.Duration // since the transaction's first record or offsets
}

// load returns the call's load, and the name and value of its limit.
func (p *Process) load(c call) (load float64, name string, limit time.Duration) {
	ofTxn := c.wasOpen.Seconds() / p.TxnTimeout.Seconds()
	ofPoll := c.took.Seconds() / p.MaxPollInterval.Seconds()
	if ofPoll > ofTxn {
		return ofPoll, "MaxPollInterval", p.MaxPollInterval
	}
	return ofTxn, "TransactionTimeout", p.TxnTimeout
}

// shrink lowers the size of batches if a failure is due to the time that the function has taken. It adds that cause to the failure.
func (p *Process) shrink(c call, failure error) error {
	load, name, limit := p.load(c)
	if load < overload {
		return failure
	}
	p.batch = max(c.records/shrinkFactor, 1)
	reason := fmt.Sprintf("takes fewer records at a time, because its function has used up %s (%v) on %d", name, limit, c.records)
	if c.records == 1 {
		reason = fmt.Sprintf("has repeated a record, because its function has used up %s (%v) on that alone", name, limit)
	}
	p.Notices.setSlow(p.Group, p.ID, reason)
	return fmt.Errorf("%w; Process %s", failure, reason)
}

// grow raises the size of batches again after a commit, if there is time for more records.
func (p *Process) grow(c call) {
	doubled := min(2*p.batch, p.MaxRecords)
	if load, _, _ := p.load(c); load*float64(doubled)/float64(c.records) < targetLoad {
		p.batch = doubled
	}
	if p.batch == p.MaxRecords {
		p.Notices.setSlow(p.Group, p.ID, "")
	}
}

// callFunction calls the function with a context that also ends when its transaction can no longer commit. That is then the failure,
// even if the function returns nil: it may have left a part of its records undone.
func (p *Process) callFunction(txnCtx context.Context, records int) (c call, failure error) {
	// One context serves until a timeout, because a function may start work that outlasts its call.
	// That work may outlast Process too, so its return does not end the context either.
	if p.fnCtx == nil {
		p.fnCtx, p.endFnCtx = context.WithCancelCause(txnCtx)
	}
	end := p.endFnCtx
	txnClock := &deadline{name: "TransactionTimeout", limit: p.TxnTimeout, end: end}
	pollClock := &deadline{name: "MaxPollInterval", limit: kafka.SaturatingAdd(p.MaxPollInterval, p.MaxPollInterval/evictionDelay), end: end}
	defer txnClock.stop() // also if the function panics
	defer pollClock.stop()

	pollClock.start()
	failure = p.Driver.Transform(p.fnCtx, txnClock.start)
	c = call{records: records, took: pollClock.stop(), wasOpen: txnClock.stop()}
	var timeout error
	switch {
	case c.wasOpen >= txnClock.limit:
		timeout = txnClock.err()
	case c.took >= pollClock.limit:
		timeout = pollClock.err()
	default:
		return c, failure
	}
	end(timeout)
	p.fnCtx = nil
	// An error that does not name the context may still be due to its end. Only when no smaller batch is left to try does it stand.
	isOwn := failure != nil && records == 1 && !isAny(failure, context.Canceled, context.DeadlineExceeded)
	switch {
	case kafka.IsFatal(failure) || isOwn:
		return c, failure
	case failure != nil: // only as text: the end of the context may have caused it, and it must not count as permanent
		return c, fmt.Errorf("%w (the function has returned: %v)", timeout, failure)
	}
	return c, timeout
}

// deadline ends the function's context when a time limit has passed.
type deadline struct {
	name  string
	limit time.Duration
	end   context.CancelCauseFunc

	first sync.Once
	began time.Time
	timer *time.Timer
}

func (d *deadline) err() error { return fmt.Errorf("%w: %s has passed", kafka.ErrTxnAborted, d.name) }

// start begins the time, unless that is running. It may be called on any goroutine.
func (d *deadline) start() {
	d.first.Do(func() {
		d.began = time.Now()
		d.timer = time.AfterFunc(d.limit, func() { d.end(d.err()) })
	})
}

// stop returns the time since the first start, or 0. It is below the limit only if the deadline never ends the context.
func (d *deadline) stop() time.Duration {
	d.first.Do(func() {})
	if d.timer == nil {
		return 0
	}
	d.timer.Stop()
	return time.Since(d.began)
}
