package job

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/stream"
)

// Retry says how often a step is tried. A field that is zero has the value of the job's Kind, or else of its queue.
type Retry struct {
	// MaxAttempts is how many calls of the step's function may fail; negative: no limit. A call that a crash or DrainTimeout ends, or
	// that times out while the disk is stalled, counts only if it was the last one allowed. So with 1, the function is called at most once.
	MaxAttempts int
	// Timeout limits the context of one call. That context also ends with the handler's, after Kind.Timeout or QueueConfig.MaxRunTime.
	Timeout time.Duration
	// Backoff returns the delay after a failed call. attempt is 1 for the first call.
	Backoff func(attempt int) time.Duration
	// RunToEnd lets a call that has begun ignore a cancel until it returns. By default the step that follows an Undo ignores a cancel for
	// QueueConfig.DrainTimeout, and any other step sees it at once. Set RunToEnd if a step with an Undo can take longer than that.
	//
	// Such a call ignores a cancel of the job, its NotAfter, and the handler's own cancel of ctx, as in an errgroup. The job's undos wait
	// for the call, but Cancel and Wait return without it. Progress and the steps inside the call still work, but a cancelled job does
	// not save them. The context still ends at Timeout and at the deadline of ctx, after the DrainTimeout of a stop, and if the lease is
	// lost.
	RunToEnd bool
	// RunInOldJobs lets a step that a release has added run in the jobs that had got past its place before; see ErrNewStep. Do not set it
	// for a step that has been renamed, which would run a second time.
	RunInOldJobs bool
}

// StepError is the failure of a step that has no attempt left. Try returns it as a *StepError.
type StepError struct {
	Step     string
	Message  string // of its last error: valid UTF-8, at most 1024 bytes
	Attempts int
	// InDoubt says that the step may have had its effect all the same: a crash, a panic or the end of its context has cut a call
	// short, or a call has returned an error that wraps a timeout. RunNow does not clear it.
	InDoubt bool
}

func (e *StepError) Error() string {
	text := callnote.FailureText(e.Step, e.Attempts) + e.Message
	if e.InDoubt {
		text += "; it may have had its effect"
	}
	return text
}

// Try calls fn until it succeeds or has no attempt left, and durably saves the outcome under the name. In later attempts of the job
// it returns that outcome without calling fn: the value, or a *StepError. So a handler may act on either. ctx is the handler's
// context, or derived from it.
//
// Between two calls of fn, Try returns an error that makes the job wait. The wait uses no worker and none of the job's attempts, and the
// job keeps the slot of its key. Like any wait, it first lets the steps on other goroutines end. The error of fn decides what happens
// next:
//   - stream.Reject fails the step for good.
//   - stream.RetryAfter chooses the delay. After five retries, the backoff applies if that is longer.
//   - stream.Snooze waits without using one of the step's attempts.
//   - Abort ends the whole job.
//
// Only the text of the error is saved. So if the handler needs an answer, such as a declined payment, return it as a value.
//
// If the handler returns the *StepError, the job is dead at once. stream.Jobs.RunNow then gives the step new attempts, unless the handler
// went on to another call or to Finish after the failure. In that case, use stream.Jobs.RetryStep.
//
// fn may run again if a crash comes before its value is saved, so pass Token on to what it calls. Try does not call fn after ctx has
// ended. If ctx ends while fn runs, its value is still saved, unless the job has been cancelled, replaced or given back to the queue. If
// the handler itself cancels ctx, as an errgroup does, the step has failed for good. fn may call Try, but none of the other calls.
//
// After a change of the program, a new step before the job's last saved call fails the attempt with ErrNewStep, and does not run. That is
// checked only on the handler's own goroutine. Any other executable file or handler function counts as a change.
//
// The returned value is decoded from its saved JSON, which may have at most 1 MiB. T may gain fields, which are zero in old jobs. If it
// lacks a field that is stored and not zero, the attempt fails with ErrWrongType. To remove or rename a field, give T an UnmarshalJSON
// method. If a MarshalJSON method returns stream.RetryAfter, Try waits and encodes the value again, without calling fn again.
//
// If JSON would lose a part of one of the program's own types, such as an unexported field, the job is dead with stream.ErrInvalidRecord.
func Try[T any](ctx context.Context, name string, r Retry, fn func(ctx context.Context) (T, error)) (value T, err error) {
	c, err := begin(ctx, callnote.Step, name, r.RunInOldJobs)
	if err != nil {
		return value, err
	}
	defer c.end(&err)
	hasShield := c.followsUndo() || r.RunToEnd
	if c.saved != nil {
		return valueOf[T](c)
	}

	defer c.leaveStep()
	t := &try{call: c, retry: r, hasShield: hasShield}
	var result T
	err = t.run(ctx, func(ctx context.Context) (err error) {
		result, err = fn(ctx)
		return err
	})
	if err == nil {
		err = c.save(ctx, &result)
	}
	if err != nil {
		return value, err
	}
	return valueOf[T](c)
}

// try is a call of Try whose step has no value yet.
type try struct {
	*call
	retry     Retry
	state     callnote.Failures
	hasShield bool // see shield

	isCutShort    bool // this call of the function may have had its effect, though it has failed
	hasTimedOut   bool // this call of the function has failed with a timeout
	hasSeenCancel bool // the context of this call of the function has been cancelled
}

// run makes the step's next attempt, if one is due. It returns nil if fn has succeeded.
func (t *try) run(ctx context.Context, fn func(context.Context) error) error {
	if err := t.loadFailures(); err != nil {
		return t.fail(err)
	}
	switch {
	case t.state.IsFailed:
		if !t.state.IsPassed {
			t.mayHaveBeenCut() // no earlier attempt has got beyond this step
		}
		return t.failure()
	case t.past.memory.HurriedAt <= t.state.RunNow && t.isInBackoff():
		return t.awaitBackoff(nil)
	}
	if err := t.enterStep(); err != nil {
		return err
	}

	t.state.Since = time.Time{}
	t.state.Until = time.Time{}
	t.state.InDoubt = t.mayHaveBeenCut() || t.state.InDoubt
	switch {
	case t.isCancelledByHandler(ctx):
		t.state.Error = cmp.Or(t.state.Error, ctx.Err().Error())
		return t.giveUp(ctx)
	case ctx.Err() != nil:
		return t.cutOff(ctx.Err())
	}

	if t.isLast(t.state.Attempts + 1) {
		if err := t.saveTry(ctx, callnote.Failures{Attempts: t.state.Attempts + 1, IsLastCall: true}); err != nil {
			return err
		}
	}
	if err := t.invoke(ctx, fn); err != nil {
		return t.afterFailure(ctx, err)
	}
	return nil
}

// loadFailures decodes the step's saved failures. If the job died of this step and has been revived since, the step gets new attempts.
func (t *try) loadFailures() error {
	if t.failures == nil {
		return nil
	}
	if err := json.Unmarshal(t.failures, &t.state); err != nil {
		return fmt.Errorf("%w: the note of its failures: %w", ErrWrongType, err)
	}
	if t.state.IsLastCall {
		t.state = callnote.Failures{Attempts: t.state.Attempts, Error: "the call was cut short", InDoubt: true, IsFailed: true, RunNow: t.state.RunNow}
	}
	isRenewed := t.state.IsFailed && !t.state.IsPassed && t.past.memory.RevivedAt > t.state.RunNow
	if sabotage.On(sabotage.FailureForgotten) {
		isRenewed = t.state.IsFailed
	}
	if isRenewed {
		t.state = callnote.Failures{InDoubt: t.state.InDoubt}
	}
	return nil
}

// mayHaveBeenCut reports whether this can be the step in which the job was interrupted. On the handler's own goroutine, that is only
// the first that runs. Other goroutines come in any order.
func (t *try) mayHaveBeenCut() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.past.memory.WasInterrupted || t.isInStep || !usercode.CalledBy(handlerFunction) {
		return t.past.memory.WasInterrupted
	}
	isFirst := !t.mu.hasRun
	t.mu.hasRun = true
	return isFirst
}

func (t *try) isCancelledByHandler(ctx context.Context) bool {
	return ctx.Err() == context.Canceled && t.ctx.Err() == nil && t.decision() == nil
}

func (t *try) isLast(attempt int) bool {
	limit := cmp.Or(t.retry.MaxAttempts, t.attempt.retry.MaxAttempts, t.queue.config.MaxAttempts)
	return limit > 0 && attempt >= limit
}

// invoke calls fn. A panic becomes its error.
func (t *try) invoke(ctx context.Context, fn func(context.Context) error) (err error) {
	scope := ctx
	var end func()
	if t.hasShield && !sabotage.On(sabotage.CancelCutsStep) {
		scope, end = t.shield(scope)
	} else {
		scope, end = t.withTimeouts(scope)
	}
	defer end()

	hasReturned := false
	defer func() {
		t.hasSeenCancel = scope.Err() == context.Canceled
		if hasReturned {
			t.isCutShort = err != nil && (scope.Err() != nil || isTimeout(err) || errors.Is(err, stream.ErrLeaseLost))
			return
		}
		t.isCutShort = true
		panicked := recover()
		err = t.reportCrash("the step", panicked)
		if panicked == nil { // the goroutine ends, so run does not get the error
			_ = t.afterFailure(ctx, err)
		}
	}()
	err = usercode.SafeError(t.callStep(scope, fn))
	hasReturned = true
	t.hasTimedOut = hasTimedOut(scope, err)
	if t.hasTimedOut {
		return t.nameHeldBackCall(err)
	}
	return err
}

// withTimeouts returns a context that ends at the step's Timeout and at that of its kind. A context that ends earlier, at the job's
// NotAfter, does not keep them, so a shield has to set them again.
func (t *try) withTimeouts(ctx context.Context) (_ context.Context, end func()) {
	deadline := t.timeout
	if own := time.Now().Add(t.retry.Timeout); t.retry.Timeout > 0 && (deadline.IsZero() || own.Before(deadline)) {
		deadline = own
	}
	if current, ok := ctx.Deadline(); deadline.IsZero() || (ok && !deadline.Before(current)) {
		return ctx, func() {}
	}
	return context.WithDeadline(ctx, deadline)
}

// hasTimedOut reports whether the function of a step, which has returned err, has failed with a timeout or after that of its context.
func hasTimedOut(ctx context.Context, err error) bool {
	return err != nil && (ctx.Err() == context.DeadlineExceeded || isTimeout(err))
}

// isTimeout reports whether err wraps a timeout, including one of the step's own clients, such as http.Client.Timeout.
func isTimeout(err error) bool {
	var timeout interface{ Timeout() bool }
	return errors.As(err, &timeout) && timeout.Timeout()
}

// afterFailure saves a failed call, and returns the error for the handler.
func (t *try) afterFailure(ctx context.Context, err error) error {
	t.state.InDoubt = t.state.InDoubt || t.isCutShort
	isLast := t.isLast(t.state.Attempts + 1)
	hasContextEnded := ctx.Err() == context.DeadlineExceeded || (ctx.Err() != nil && (!t.hasShield || t.hasSeenCancel))
	hasInnerCallEnded := t.decisionInStep(t.outermost()) != nil && (errors.Is(err, t.decision()) || kafka.UsesNoAttempt(err))
	isCutOff := client.IsInterrupted(t.ctx) || (hasContextEnded && t.decision() != nil) || hasInnerCallEnded
	delay, _ := stream.DelayOf(err)
	switch {
	case isCutOff && !isLast: // the queue or another call has ended it, which says nothing about the step
		if t.hasTimedOut { // the attempt ends in a wait, so only the timeline can show the error
			t.state.Error = kafka.Shorten(err.Error(), kafka.MaxReason)
		}
		if err := t.saveTry(ctx, t.state); err != nil {
			return err
		}
		return t.cutOff(err)
	case !isCutOff && kafka.IsAbortion(err):
		return t.fail(err)
	case !isCutOff && stream.IsSnooze(err):
		return t.retryAfter(ctx, delay, nil)
	case t.hasTimedOut && !isLast && !stream.IsRejection(err) && client.IsHeldUpByDisk(ctx):
		return t.retryAfter(ctx, delay, fmt.Errorf("step %.100q has timed out while the disk was stalled", t.name))
	}

	t.state.Attempts++
	t.state.Error = kafka.Shorten(err.Error(), kafka.MaxReason)
	_, isInnerFailure := errors.AsType[*StepError](err)
	if isLast || isInnerFailure || stream.IsRejection(err) || t.isCancelledByHandler(ctx) {
		attrs := t.logAttrs("step", t.name, "step_attempts", t.state.Attempts, "in_doubt", t.state.InDoubt, "error", err)
		t.queue.logger.Warn("step has failed for good", attrs...)
		return t.giveUp(ctx)
	}

	if t.state.Attempts == 1 {
		t.queue.logger.Warn("step has failed, and is tried again", t.logAttrs("step", t.name, "error", err)...)
	}
	delay = t.delayAfter(err, t.retry.Backoff, t.state.Attempts)
	return t.retryAfter(ctx, delay, fmt.Errorf("step %.100q, attempt %d: %s", t.name, t.state.Attempts, t.state.Error))
}

// cutOff returns the error for a step whose context has ended, unless another call has decided the attempt.
func (t *try) cutOff(err error) error {
	if decided := t.decision(); decided != nil {
		return decided
	}
	return t.fail(err)
}

func (t *try) retryAfter(ctx context.Context, delay time.Duration, cause error) error {
	t.state.Since = t.after(0)
	t.state.Until = t.after(max(delay, 0))
	if err := t.saveTry(ctx, t.state); err != nil {
		return err
	}
	return t.awaitBackoff(cause)
}

// isInBackoff reports whether the step's next attempt is not due yet. If the clock is now before the start of the backoff, it is wrong or
// was wrong then, and cannot tell. The backoff then counts as over, since the queue has timed the job's wait by the monotonic clock.
func (t *try) isInBackoff() bool {
	if t.state.Until.IsZero() {
		return false
	}
	now := t.now()
	hasClockGoneBack := now.Add(clockSlack).Before(t.state.Since)
	return now.Before(t.state.Until) && !hasClockGoneBack
}

// awaitBackoff makes the job wait for the step's next attempt. If the note lacks the start of the backoff, the job checks the clock again
// after each clockSlack.
func (t *try) awaitBackoff(cause error) error {
	p := pause{until: t.state.Until, keepsSlot: true, cause: cause}
	if !t.state.Since.IsZero() {
		p.length = t.state.Until.Sub(t.state.Since)
	}
	return t.wait(p)
}

func (t *try) giveUp(ctx context.Context) error {
	t.state.IsFailed = true
	if err := t.saveTry(ctx, t.state); err != nil {
		return err
	}
	t.isCutShort = false // the note says so now
	return t.failure()
}

func (t *try) saveTry(ctx context.Context, note callnote.Failures) error {
	note.RunNow = t.past.memory.HurriedAt
	data, err := encodeUnchecked(note)
	if err == nil {
		err = t.saveNote(ctx, client.Note{Name: callnote.Name(callnote.Try, t.name), Value: data}, &t.failures)
	}
	if err != nil && t.isCutShort {
		t.warnIfUndosFollow(err)
	}
	if err != nil {
		return t.fail(err)
	}
	return nil
}

// failure returns the saved failure to the handler.
func (t *try) failure() error {
	failure := &StepError{Step: t.name, Message: t.state.Error, Attempts: t.state.Attempts, InDoubt: t.state.InDoubt}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.failures = append(t.mu.failures, failure)
	if !t.state.IsPassed {
		t.mu.unpassed = append(t.mu.unpassed, t)
	}
	return failure
}

// markFailuresPassed durably marks the steps that have failed so far as passed, so that they stay failed after RunNow. The handler has
// acted on those failures once it makes a new call.
func (a *attempt) markFailuresPassed(ctx context.Context) error {
	a.mu.Lock()
	unpassed := a.mu.unpassed
	a.mu.unpassed = nil
	a.mu.Unlock()
	for _, t := range unpassed {
		t.state.IsPassed = true
		if err := t.saveTry(ctx, t.state); err != nil {
			return err
		}
	}
	return nil
}

// stepFailureIn returns err if it is or wraps a *StepError that Try has returned in this attempt, and otherwise nil. Another attempt
// would get the same failure. If it would do so even after RunNow, the returned error says that.
func (a *attempt) stepFailureIn(err error) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	i := slices.IndexFunc(a.mu.failures, func(failure *StepError) bool { return errors.Is(err, failure) })
	if i < 0 {
		return nil
	}
	failure := a.mu.failures[i]
	reason := callnote.OwnPart(kafka.Shorten(fmt.Sprint(err), kafka.MaxReason))
	if !strings.Contains(reason, callnote.FailureText(failure.Step, failure.Attempts)) {
		err = fmt.Errorf("%v; the handler has returned: %w", failure, err) // RetryStep finds the step by that text
	}
	if slices.ContainsFunc(a.mu.unpassed, func(t *try) bool { return t.name == failure.Step }) {
		return err
	}
	return fmt.Errorf("%w; %s, but RetryStep does", err, callnote.WentOn)
}
