package client

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
)

// evictionDelay is the fraction of MaxPollInterval by which an eviction may be late. Until then a commit can still succeed.
const evictionDelay = 8

// A function whose context always ends first can never report a fault that takes longer to show, such as a dead connection. So after
// timeoutsBeforeLongCall timeouts of one record, the context of one call lasts for at least longCall. Such a call may be slow to
// notice that an outage is over, so the timeouts before the next one double, up to mostTimeouts.
const (
	timeoutsBeforeLongCall = 3
	mostTimeouts           = 48
	longCall               = 15 * time.Minute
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

// noteFailure lowers the size of batches if a failure is due to the time that the function has taken. It adds that cause to the failure.
func (p *Process) noteFailure(c call, failure error) error {
	load, name, limit := p.load(c)
	if load < overload {
		return failure
	}
	p.size.shrink(c.records)
	reason := fmt.Sprintf("takes fewer records at a time, because its function has used up %s (%v) on %d", name, limit, c.records)
	if c.records == 1 {
		p.timeouts++
		reason = fmt.Sprintf("has repeated a record, because its function has used up %s (%v) on that alone", name, limit)
	}
	p.Notices.setSlow(p.Group, p.ID, reason)
	return fmt.Errorf("%w; Process %s", failure, reason)
}

// noteCommit raises the size of batches again, if there is time for more records.
func (p *Process) noteCommit(c call) {
	p.timeouts = 0
	p.longCallAfter = timeoutsBeforeLongCall
	load, _, _ := p.load(c)
	p.size.grow(sample{records: c.records, load: load})
	if p.size.isAtLimit() {
		p.Notices.setSlow(p.Group, p.ID, "")
	}
}

// callFunction calls the function with a context that also ends when its transaction can no longer commit. That is then the failure,
// even if the function returns nil: it may have left a part of its records undone. If the function returns in time, its context lives
// on, because it may have started work that outlasts the call, and Process too.
func (p *Process) callFunction(records int) (c call, failure error) {
	ctx, end := p.contexts.New()
	var earliest time.Time
	isLong := p.timeouts >= p.longCallAfter
	if isLong {
		p.Logger.Warn("one record keeps timing out, so the next call's context lasts longer, for the function to report its error",
			"group", kafka.Printable(p.Group), "records", p.Driver.Input().String(), "id", p.ID, "for", longCall)
		p.timeouts = 0
		p.longCallAfter = min(2*p.longCallAfter, mostTimeouts)
		earliest = time.Now().Add(longCall)
	}
	pollLimit := kafka.SaturatingAdd(p.MaxPollInterval, p.MaxPollInterval/evictionDelay)
	txnClock := &deadline{name: "TransactionTimeout", limit: p.TxnTimeout, earliest: earliest, end: end}
	pollClock := &deadline{name: "MaxPollInterval", limit: pollLimit, earliest: earliest, end: end}
	defer txnClock.stop() // also if the function panics
	defer pollClock.stop()

	pollClock.start()
	failure = usercode.SafeError(p.Driver.Transform(ctx, txnClock.start))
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
	// An error that does not name the context may still be due to its end. Only when no smaller batch is left to try does it stand.
	isOwn := failure != nil && records == 1 && !isLong && !namesContext(failure)
	switch {
	case kafka.IsFatal(failure) || isOwn:
		return c, failure
	case failure != nil: // only as text: the end of the context may have caused it, and it must not count as permanent
		return c, fmt.Errorf("%w (the function has returned: %v)", timeout, failure)
	}
	return c, timeout
}

// namesContext reports whether err tells of the end of a context. Some libraries, such as gRPC, keep only the text of that error.
func namesContext(err error) bool {
	return isAny(err, context.Canceled, context.DeadlineExceeded) || strings.Contains(err.Error(), context.Canceled.Error())
}

// deadline ends the function's context when a time limit has passed.
type deadline struct {
	name     string
	limit    time.Duration // start raises it, if it would end before earliest
	earliest time.Time
	end      context.CancelCauseFunc

	first sync.Once
	began time.Time
	timer *time.Timer
}

func (d *deadline) err() error { return fmt.Errorf("%w: %s has passed", kafka.ErrTxnAborted, d.name) }

// start begins the time, unless that is running. It may be called on any goroutine.
func (d *deadline) start() {
	d.first.Do(func() {
		d.began = time.Now()
		d.limit = max(d.limit, d.earliest.Sub(d.began))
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
