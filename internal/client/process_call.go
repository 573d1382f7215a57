package client

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/diskwatch"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
)

// evictionDelay is the fraction of MaxPollInterval by which an eviction may be late. Until then a commit can still succeed.
const evictionDelay = 8

// If the function's context always ends first, the function can never report a fault that takes longer to show, such as a dead
// connection. So after a single record has timed out timeoutsBeforeLongCall times, one call gets a context that lasts for at
// least longCall. A long call may be slow to notice that an outage is over, so the number of timeouts before the next long call
// doubles, up to mostTimeouts.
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
	// sending is the time from the function's return to the outcome. On a slow link, the buffered records need most of it.
	sending time.Duration
}

// withSending returns the call as if the function had waited for its records.
func (c call) withSending() call {
	return call{records: c.records, took: c.took + c.sending, wasOpen: c.wasOpen + c.sending}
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
		return p.noteSlowSending(c, failure)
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

// noteSlowSending is noteFailure for a function that has returned in time.
func (p *Process) noteSlowSending(c call, failure error) error {
	load, name, limit := p.load(c.withSending())
	if load < overload {
		return failure
	}
	p.size.shrink(c.records)
	reason := fmt.Sprintf("takes fewer records at a time, because the output of %d has not reached the cluster within %s (%v)",
		c.records, name, limit)
	p.Notices.setSlow(p.Group, p.ID, reason)
	return fmt.Errorf("%w; Process %s", failure, reason)
}

// noteCommit raises the size of batches again, if there is time for more records.
func (p *Process) noteCommit(c call) {
	p.timeouts = 0
	p.longCallAfter = timeoutsBeforeLongCall
	load, _, _ := p.load(c.withSending())
	p.size.grow(sample{records: c.records, load: load})
	if p.size.isAtLimit() {
		p.Notices.setSlow(p.Group, p.ID, "")
	}
}

// callFunction calls the application's function with a context that also ends when the transaction can no longer commit. In that
// case the call fails with the timeout even if the function returns nil, because the function may have left some records
// unprocessed. If the function returns in time, its context is not cancelled: the function may have started work that outlasts
// the call, and even Process.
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
	txnClock := &deadline{name: "TransactionTimeout", limit: p.TxnTimeout, earliest: earliest, end: end, disk: p.Disk}
	pollClock := &deadline{name: "MaxPollInterval", limit: pollLimit, earliest: earliest, end: end, disk: p.Disk}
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
	// An error that does not mention the context may still be caused by the context's end. It counts as the function's own error
	// only when there is no smaller batch left to try.
	isOwn := failure != nil && records == 1 && !isLong && !namesContext(failure)
	_, asksForDelay := delayOf(failure)
	switch {
	case kafka.IsFatal(failure) || isOwn || asksForDelay:
		return c, failure
	case failure != nil: // only as text: the end of the context may have caused it, and it must not count as permanent
		return c, fmt.Errorf("%w (the function has returned: %v)", timeout, failure)
	}
	return c, timeout
}

// namesContext reports whether err says that a context has ended. Some libraries, such as gRPC, keep only the text of that error.
func namesContext(err error) bool {
	return isAny(err, context.Canceled, context.DeadlineExceeded) || strings.Contains(err.Error(), context.Canceled.Error())
}

// deadline ends the function's context when a time limit has passed.
type deadline struct {
	name     string
	limit    time.Duration // start raises it, if it would end before earliest
	earliest time.Time
	end      context.CancelCauseFunc
	disk     *diskwatch.Watch

	first  sync.Once
	began  diskwatch.Span
	cancel func() bool // nil until it has started
}

func (d *deadline) err() error { return fmt.Errorf("%w: %s has passed", kafka.ErrTxnAborted, d.name) }

// start starts the timer, unless it has been started or stopped before. It may be called on any goroutine.
func (d *deadline) start() {
	d.first.Do(func() {
		d.began = d.disk.Span(time.Now())
		d.limit = max(d.limit, d.earliest.Sub(d.began.Began))
		d.cancel = d.began.AfterFunc(d.limit, func() { d.end(d.err()) })
	})
}

// stop stops the timer and returns the time since the first start, or 0 without one. If the result is below the limit, the
// deadline has not ended the context and never will.
func (d *deadline) stop() time.Duration {
	d.first.Do(func() {})
	switch {
	case d.cancel == nil:
		return 0
	case !d.cancel():
		return max(d.began.Elapsed(), d.limit)
	}
	return d.began.Elapsed()
}
