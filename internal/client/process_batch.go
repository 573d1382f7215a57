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

// callFunction calls the function with a context that also ends when its transaction times out. That is then the failure, whatever the
// function returns: it may have left a part of its records undone.
func (p *Process) callFunction(txnCtx context.Context, records int) (c call, failure error) {
	// One context serves until a timeout, because a function may start work that outlasts its call.
	if p.fnCtx == nil {
		p.fnCtx, p.endFnCtx = context.WithCancelCause(txnCtx)
	}
	end := p.endFnCtx
	clock := &txnClock{timeout: p.TxnTimeout, onTimeout: func() { end(p.errTimedOut()) }}
	defer clock.stop() // also if the function panics

	began := time.Now()
	failure = p.Driver.Transform(p.fnCtx, clock.start)
	c = call{records: records, took: time.Since(began), wasOpen: clock.stop()}
	if c.wasOpen < p.TxnTimeout {
		return c, failure
	}
	clock.onTimeout()
	p.fnCtx = nil
	if kafka.IsFatal(failure) {
		return c, failure
	}
	return c, p.errTimedOut()
}

func (p *Process) errTimedOut() error {
	return fmt.Errorf("%w: TransactionTimeout, %v, has passed", kafka.ErrTxnAborted, p.TxnTimeout)
}

// txnClock measures for how long a transaction has been open. As for the coordinator, that begins with its first record or offsets.
type txnClock struct {
	timeout   time.Duration
	onTimeout func()

	first sync.Once
	began time.Time
	timer *time.Timer
}

// start may be called for each record, on any goroutine.
func (c *txnClock) start() {
	c.first.Do(func() {
		c.began = time.Now()
		c.timer = time.AfterFunc(c.timeout, c.onTimeout)
	})
}

// stop returns the time since the first start, or 0. It is below the timeout only if onTimeout is never called.
func (c *txnClock) stop() time.Duration {
	c.first.Do(func() {})
	if c.timer == nil {
		return 0
	}
	c.timer.Stop()
	return time.Since(c.began)
}
