package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/stream"
)

// handlerRun is one run of a handler. The handler's context carries it.
type handlerRun struct {
	ctx      context.Context // the handler's
	queue    *Queue
	kind     string
	build    func() int64 // see buildOf; nil if the application has made the Job
	retry    Retry        // the kind's
	delivery *stream.Delivery
	place    ledger.Place // of the job, even if the handler changes the delivery
	timeout  time.Time    // when the kind's Timeout is over; zero: it has none
	watcher  watcher      // nil outside rehearsals and tests

	calls atomic.Pointer[attempt] // nil before the first call, since it is large and most handlers make none
}

// attempt returns the state of the handler's calls.
func (r *handlerRun) attempt() *attempt {
	if r.calls.Load() == nil {
		r.calls.CompareAndSwap(nil, &attempt{handlerRun: r})
	}
	return r.calls.Load()
}

type runKey struct{}

// runContext is the context that a handler gets. It is only a pointer, so that it costs no allocation.
type runContext struct{ run *handlerRun }

func (c runContext) Deadline() (time.Time, bool) { return c.run.ctx.Deadline() }
func (c runContext) Done() <-chan struct{}       { return c.run.ctx.Done() }
func (c runContext) Err() error                  { return c.run.ctx.Err() }

func (c runContext) Value(key any) any {
	switch key.(type) {
	case runKey:
		return c.run
	case stepKey: // each call asks, and a step further up is not of this run
		return nil
	}
	return c.run.ctx.Value(key)
}

// run calls the handler, and returns what becomes of the job.
func (r *handlerRun) run(ctx context.Context, handler func(context.Context) error) (err error) {
	number := r.delivery.Attempt // the handler may change the field
	r.place = ledger.Place{Topic: r.delivery.Topic, Partition: r.delivery.Partition, Offset: r.delivery.Offset}
	whole := ctx
	if r.retry.Timeout > 0 {
		var cancel context.CancelFunc
		r.timeout = time.Now().Add(r.retry.Timeout)
		ctx, cancel = context.WithDeadline(ctx, r.timeout)
		defer cancel()
	}
	r.ctx = ctx
	hidden.Of(r.delivery).Steps = r

	hasReturned := false
	defer func() {
		var panicked any
		if !hasReturned {
			panicked = recover()
			err = r.reportCrash("the handler", panicked)
		}
		if a := r.calls.Load(); a != nil {
			a.awaitShieldedSteps()
		}
		err = r.outcome(err, number)
		if r.watcher != nil {
			r.watcher.end(err)
		}
		r.queue.logOutcome(whole, r.kind, r.delivery, number, err)
		if !hasReturned && panicked == nil {
			client.SetExitError(whole, err)
		}
	}()
	err = usercode.SafeError(handler(runContext{r}))
	hasReturned = true
	return err
}

// reportCrash logs code that has not returned, and makes an error of it. panicked is nil after runtime.Goexit.
func (r *handlerRun) reportCrash(what string, panicked any) error {
	err := fmt.Errorf("%s called runtime.Goexit", what)
	if panicked != nil {
		err = fmt.Errorf("%s panicked: %v", what, panicked)
	}
	r.queue.logger.Error("job handler panicked or exited", r.logAttrs("error", err, "stack", string(debug.Stack()))...)
	return err
}

// outcome adds what the calls have decided, and the kind's MaxAttempts and Backoff, to the result of a handler.
func (r *handlerRun) outcome(err error, number int) error {
	a := r.calls.Load()
	if a != nil {
		err = cmp.Or(a.decision(), err)
	}
	if err == nil || kafka.UsesNoAttempt(err) || stream.IsRejection(err) {
		return err
	}
	if a != nil {
		if failure := a.stepFailureIn(err); failure != nil {
			return stream.Reject(failure)
		}
	}
	if err = client.SpareIfStalled(r.ctx, err); kafka.UsesNoAttempt(err) {
		return err
	}
	if r.retry.MaxAttempts > 0 && number >= r.retry.MaxAttempts {
		return stream.Reject(err)
	}

	if r.retry.Backoff != nil {
		err = &kafka.Delayed{Delay: r.delayAfter(err, nil, number), HasBackoff: true, Err: err}
	}
	if r.queue.exceedsMaxAttempts(r.retry.MaxAttempts) {
		err = kafka.Extend(err)
	}
	return err
}

// delayAfter returns the delay after an attempt that has failed with err. The backoff is a step's function, or else the kind's or the
// queue's.
func (r *handlerRun) delayAfter(err error, ofStep func(int) time.Duration, number int) time.Duration {
	b := client.JobBackoff{Logger: r.queue.logger, Queue: r.queue.config.Group}
	for _, b.Custom = range []func(int) time.Duration{ofStep, r.retry.Backoff, r.queue.config.Backoff} {
		if b.Custom != nil {
			break
		}
	}
	if own, hasOwn := stream.DelayOf(err); hasOwn {
		return b.AtLeast(own, number)
	}
	return b.Delay(number)
}

// logAttrs names the job in a logged line.
func (r *handlerRun) logAttrs(more ...any) []any {
	return append(r.queue.logAttrs(r.kind, r.delivery), more...)
}

func (q *Queue) exceedsMaxAttempts(attempts int) bool {
	return q.config.MaxAttempts > 0 && attempts > q.config.MaxAttempts
}

// logOutcome logs a job's first failure and its death. What a handler returns after the queue has cut it short does not count.
func (q *Queue) logOutcome(ctx context.Context, kind string, d *stream.Delivery, number int, err error) {
	if err == nil || (kafka.UsesNoAttempt(err) && !stream.IsRejection(err)) || client.IsInterrupted(ctx) ||
		errors.Is(err, stream.ErrLeaseLost) {
		return
	}
	isLast := q.exceedsMaxAttempts(number+1) && !kafka.IsExtended(err)
	switch {
	case kafka.IsAbortion(err):
		q.logger.Info("job is aborted", append(q.logAttrs(kind, d), "reason", err)...)
	case isLast || stream.IsRejection(err):
		q.logger.Error("job is dead", append(q.logAttrs(kind, d), "error", err)...)
		client.NoteDeathLogged(ctx)
	case q.isFirstWarning(kind, "failure") || number == 1: // the first failure may have been in another process
		q.logger.Warn("job has failed, and is tried again", append(q.logAttrs(kind, d), "error", err)...)
	}
}

func (q *Queue) logAttrs(kind string, d *stream.Delivery) []any {
	return []any{
		"queue", q.config.Group, "kind", kind, "id", d.ID, "topic", d.Topic, "partition", d.Partition, "offset", d.Offset,
		"attempt", d.Attempt,
	}
}

// maxWarnings bounds the memory of isFirstWarning, since producers choose the names of fields.
const maxWarnings = 1000

// isFirstWarning reports whether this Queue value has not warned of that subject in a kind before.
func (q *Queue) isFirstWarning(kind, subject string) bool {
	key := [2]string{kind, kafka.Shorten(subject, kafka.MaxReason)}
	q.mu.Lock()
	defer q.mu.Unlock()
	isFirst := !q.mu.warnings[key]
	if isFirst && len(q.mu.warnings) < maxWarnings {
		q.mu.warnings[key] = true
	}
	return isFirst
}
