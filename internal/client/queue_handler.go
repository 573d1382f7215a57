package client

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/diskwatch"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Job is one attempt at a record.
type Job struct {
	Partition kafka.TopicPartition
	Offset    int64
	Attempt   int // the first is 1
}

func (j Job) spans() Spans { return Spans{j.Partition: {First: j.Offset, Last: j.Offset}} }

// AckType says what becomes of a record after its handler.
type AckType int8

const (
	// Accept finishes the record.
	Accept AckType = iota
	// Release has it delivered again after a delay, or makes it dead if that was its last attempt.
	Release
	// Reject makes it dead.
	Reject
	// Return gives the record back because Run is stopping. It does not count as an attempt, if the backend allows.
	Return
	// Snooze has the record delivered again after a delay. It does not count as an attempt, if the backend allows.
	Snooze
)

// useBackoff is the Delay of a Release until the backoff has been asked.
const useBackoff = -1

// Ack is the result of a job.
type Ack struct {
	Type   AckType
	Delay  time.Duration // of a Release or Snooze; not negative
	Reason string        // of a Release or Reject, and of a Snooze that is due to a failure
	// Extends says that a Release leaves the job a further attempt, whatever the queue's limit; see kafka.Extend.
	Extends bool
	// hasOwnDelay says that the handler has chosen the Delay of a Release, and that the backoff has yet to be asked.
	hasOwnDelay bool
	// IsOrderly says that the handler itself has asked for a Return, which therefore has interrupted no step.
	IsOrderly bool
	// IsAbortion says that a Reject cancels the job with its descendants, where the queue can; see kafka.Abort.
	IsAbortion bool
	// IsDeathLogged says that the handler has called NoteDeathLogged.
	IsDeathLogged bool

	// A Snooze may be a suspension; see kafka.Delayed.
	IsSuspension bool
	Until        time.Time
}

// ReasonLastRelease is the reason for the death of a record that Queue.Release has released once too often.
const ReasonLastRelease = "released at its last attempt"

// HandlerInterceptor is the part of stream.HandlerInterceptor that surrounds a handler.
type HandlerInterceptor[Delivery any] interface {
	OnHandle(ctx context.Context, d Delivery) (context.Context, func(err error))
}

// HandlerInterceptors returns those of a queue's interceptors that surround its handler.
func HandlerInterceptors[Delivery, Interceptor any](all []Interceptor) (found []HandlerInterceptor[Delivery]) {
	for _, interceptor := range all {
		if h, ok := any(interceptor).(HandlerInterceptor[Delivery]); ok {
			found = append(found, h)
		}
	}
	return found
}

// handle runs the handler for a lease, and acknowledges the lease however the handler ends. It reports whether the worker is
// surplus and should exit.
func (r *QueueRun[Lease, Delivery]) handle(worker QueueWorker[Lease], lease Lease) (isSurplus bool) {
	scope := r.Driver.ContextOf(lease)
	*scope = HandlerContext{lease: lease, running: r.pool.admit()}
	defer func() { isSurplus = scope.running.end() }()

	// If the record and the stop have come together, the job runs only if its attempt would be lost otherwise.
	stopping := r.taking.Err() != nil || r.Life.IsClosing()
	if stopping && !r.ReturnUsesAttempt {
		worker.Acknowledge(lease, Ack{Type: Return})
		return false
	}
	ctx, cancel := worker.Limit(r.handling, lease)
	defer cancel()
	if ctx.Err() != nil && errors.Is(context.Cause(ctx), kafka.ErrJobCancelled) {
		worker.Acknowledge(lease, Ack{Type: Return, IsOrderly: true})
		return false
	}

	var (
		ack      Ack
		err      error
		returned bool
		ends     []func(error)
	)
	locate := func() Spans { return r.Driver.Job(lease).spans() }
	defer func() {
		panicked := recover()
		if !returned && scope.exitError != nil {
			err = scope.exitError
			ack = ackFor(err)
		} else if !returned {
			err = r.reportCrash(lease, panicked)
			ack = Ack{Type: Release, Delay: useBackoff, Reason: err.Error()}
		}
		// The queue is about to cancel the job. An outcome that got there first could finish the job or leave it dead, without its undos.
		if !ack.IsAbortion && scope.isPastNotAfter() {
			ack = Ack{Type: Return, IsOrderly: true}
		}
		ack.IsDeathLogged = scope.isDeathLogged
		defer r.acknowledge(worker, lease, ack) // even if an interceptor calls runtime.Goexit
		r.interceptEnd(ends, err, locate)
	}()

	delivery := r.Driver.Deliver(lease)
	scope.Context = ctx
	if r.NotAfter != nil {
		defer scope.endAt(r.NotAfter(delivery))()
	}
	ctx, ends = r.interceptHandle(scope, delivery, locate)
	err = r.Handler(ctx, delivery)
	// An error whose methods panic is reported as a crash, with the stack, unless it asks for a rejection or a delay.
	if safe := usercode.SafeError(err); asksForOutcome(safe) {
		err = safe
	}
	err = SpareIfStalled(ctx, err)
	ack = ackFor(err)
	returned = true
	return false
}

// IsHeldUpByDisk reports whether a stall of the engine's disk is the likely reason why a handler has run out of time. ctx is the
// handler's. It may take some seconds to find out; see diskwatch.Span.AwaitBlame.
func IsHeldUpByDisk(ctx context.Context) bool {
	lease, ok := LeaseOf[interface{ Span() diskwatch.Span }](ctx)
	return ok && lease.Span().AwaitBlame()
}

// SpareIfStalled returns a handler's error, changed to use no attempt if the handler has timed out because the disk was stalled.
func SpareIfStalled(ctx context.Context, err error) error {
	if err == nil || kafka.IsRejection(err) || kafka.UsesNoAttempt(err) {
		return err
	}
	hasTimedOut := ctx.Err() == context.DeadlineExceeded || isAny(err, context.DeadlineExceeded, kafka.ErrTimeout)
	if !hasTimedOut || !IsHeldUpByDisk(ctx) {
		return err
	}
	spared := &kafka.Delayed{IsSpared: true, Err: fmt.Errorf("the disk was stalled, so this attempt does not count: %w", err)}
	if delayed, ok := errors.AsType[*kafka.Delayed](err); ok {
		spared.Delay = delayed.Delay
	}
	return spared
}

// asksForOutcome reports whether err is more than a plain failure.
func asksForOutcome(err error) bool {
	_, isDelayed := errors.AsType[*kafka.Delayed](err)
	return isDelayed || kafka.IsRejection(err)
}

// ackFor returns what a handler asks for by returning err.
func ackFor(err error) Ack {
	switch {
	case err == nil:
		return Ack{Type: Accept}
	case kafka.IsRejection(err):
		return Ack{Type: Reject, Reason: err.Error(), IsAbortion: kafka.IsAbortion(err)}
	}
	delayed, ok := errors.AsType[*kafka.Delayed](err)
	if ok && delayed.IsPutDown {
		return Ack{Type: Return, IsOrderly: true}
	}
	if kafka.UsesNoAttempt(err) {
		ack := Ack{Type: Snooze, Delay: max(delayed.Delay, 0), IsSuspension: delayed.IsSuspension, Until: delayed.Until}
		if delayed.IsSpared {
			ack.Reason = delayed.Error()
		}
		return ack
	}

	ack := Ack{Type: Release, Delay: useBackoff, Reason: err.Error(), Extends: kafka.IsExtended(err)}
	if ok {
		ack.Delay = max(delayed.Delay, 0)
		ack.hasOwnDelay = !delayed.HasBackoff
	}
	return ack
}

var errGoexit = errors.New("the handler called runtime.Goexit")

// reportCrash logs a handler that has not returned, and makes an error of it. panicked is nil after runtime.Goexit.
func (r *QueueRun[Lease, Delivery]) reportCrash(lease Lease, panicked any) error {
	err := errGoexit
	if panicked != nil {
		err = fmt.Errorf("the handler panicked: %v", panicked)
	}
	job := r.Driver.Job(lease)
	r.Logger.Error("queue handler panicked or exited", "queue", r.Queue, "partition", job.Partition,
		"offset", job.Offset, "attempt", job.Attempt, "error", err, "stack", string(debug.Stack()))
	return err
}

// acknowledge passes a handler's acknowledgement to the driver, after filling in the delay from the backoff.
func (r *QueueRun[Lease, Delivery]) acknowledge(worker QueueWorker[Lease], lease Lease, ack Ack) {
	if r.handling.Err() != nil { // the handler was cut short, so its result says nothing about the record
		ack = Ack{Type: Return}
	}
	// The application's Backoff may call runtime.Goexit. The acknowledgement then goes out with the default delay.
	defer func() { worker.Acknowledge(lease, ack) }()
	switch {
	case ack.Delay == useBackoff:
		attempt := r.Driver.Job(lease).Attempt
		ack.Delay = defaultJobDelay(attempt)
		ack.Delay = r.Backoff.Delay(attempt)
	case ack.hasOwnDelay:
		ack.Delay = r.Backoff.AtLeast(ack.Delay, r.Driver.Job(lease).Attempt)
	}
}

// interceptHandle calls each OnHandle. It returns the handler's context, and the functions that wait for its result.
func (r *QueueRun[Lease, Delivery]) interceptHandle(
	ctx context.Context, delivery Delivery, locate func() Spans,
) (_ context.Context, ends []func(error)) {
	for _, interceptor := range r.Interceptors {
		CallOnRecords(r.Logger, locate, func() {
			derived, end := interceptor.OnHandle(ctx, delivery)
			if derived != nil {
				ctx = derived
			}
			if end != nil {
				ends = append(ends, end)
			}
		})
	}
	return ctx, ends
}

// interceptEnd passes the handler's result to the functions that OnHandle has returned. It calls them in reverse order, so that
// the interceptors nest like the spans of a trace.
func (r *QueueRun[Lease, Delivery]) interceptEnd(ends []func(error), err error, locate func() Spans) {
	for _, end := range slices.Backward(ends) {
		CallOnRecords(r.Logger, locate, func() { end(err) })
	}
}
