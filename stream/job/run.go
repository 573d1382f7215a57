package job

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// run calls the handler, and returns what becomes of the job.
func (a *attempt) run(ctx context.Context, handler func(context.Context) error) (err error) {
	number := a.delivery.Attempt // the handler may change the field
	whole := ctx
	if a.retry.Timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, a.retry.Timeout)
		defer cancel()
	}
	a.ctx = ctx
	hidden.Of(a.delivery).Steps = &a.steps

	hasReturned := false
	defer func() {
		var panicked any
		if !hasReturned {
			panicked = recover()
			err = a.reportCrash("the handler", panicked)
		}
		a.awaitShieldedSteps()
		err = a.outcome(err, number)
		if a.watcher != nil {
			a.watcher.end(err)
		}
		a.queue.logOutcome(whole, a.kind, a.delivery, number, err)
		if !hasReturned && panicked == nil {
			client.SetExitError(whole, err)
		}
	}()
	err = usercode.SafeError(handler(context.WithValue(ctx, attemptKey{}, a)))
	hasReturned = true
	return err
}

// reportCrash logs code that has not returned, and makes an error of it. panicked is nil after runtime.Goexit.
func (a *attempt) reportCrash(what string, panicked any) error {
	err := fmt.Errorf("%s called runtime.Goexit", what)
	if panicked != nil {
		err = fmt.Errorf("%s panicked: %v", what, panicked)
	}
	a.queue.logger.Error("job handler panicked or exited", a.logAttrs("error", err, "stack", string(debug.Stack()))...)
	return err
}

// outcome adds what the calls have decided, and the kind's MaxAttempts and Backoff, to the result of a handler.
func (a *attempt) outcome(err error, number int) error {
	if decided := a.decision(); decided != nil {
		err = decided
	}
	if err == nil || kafka.UsesNoAttempt(err) || stream.IsRejection(err) {
		return err
	}
	if failure := a.stepFailureIn(err); failure != nil {
		return stream.Reject(failure)
	}
	if a.retry.MaxAttempts > 0 && number >= a.retry.MaxAttempts {
		return stream.Reject(err)
	}

	if _, hasDelay := stream.DelayOf(err); a.retry.Backoff != nil && !hasDelay {
		err = stream.RetryAfter(a.backoff(nil, number), err)
	}
	if a.queue.exceedsMaxAttempts(a.retry.MaxAttempts) {
		err = kafka.Extend(err)
	}
	return err
}

// backoff returns the delay after a failed attempt: by a step's function, or else by the kind's or the queue's.
func (a *attempt) backoff(ofStep func(int) time.Duration, number int) time.Duration {
	b := client.JobBackoff{Logger: a.queue.logger, Queue: a.queue.config.Group}
	for _, b.Custom = range []func(int) time.Duration{ofStep, a.retry.Backoff, a.queue.config.Backoff} {
		if b.Custom != nil {
			break
		}
	}
	return b.Delay(number)
}

func (q *Queue) exceedsMaxAttempts(attempts int) bool {
	return q.config.MaxAttempts > 0 && attempts > q.config.MaxAttempts
}

// logOutcome logs a job's first failure and its death. What a handler returns after the queue has cut it short does not count.
func (q *Queue) logOutcome(ctx context.Context, kind string, d *stream.Delivery, number int, err error) {
	if err == nil || (kafka.UsesNoAttempt(err) && !stream.IsRejection(err)) || ctx.Err() == context.Canceled ||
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
