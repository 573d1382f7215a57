package owner

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/stream"
)

// attempt calls a subject's handler, or sets the subject aside as a dead letter. It reports false if the subject is stuck, or the
// term must end. now and closed become the fields of the Call with these names.
func (l *loop) attempt(ctx context.Context, s subject, now, closed int64) (isDone bool, _ error) {
	past := l.failures.stuckOn(s)
	omitsContent := past != nil && past.omitsContent
	var failure error
	if past != nil && past.isGivenUp {
		failure = stream.Reject(fmt.Errorf("after %d attempts: %w", past.attempts, past.cause))
	} else {
		failure = l.callHandler(ctx, s, now, closed, omitsContent)
	}
	if sabotage.On(sabotage.FailureSetAside) && failure != nil {
		failure = stream.Reject(failure)
	}
	// The end of ctx may have caused a rejection, and many clients word that in their own way. So none counts then.
	if kafka.IsRejection(failure) && !isFaultOfState(failure) && ctx.Err() == nil {
		failure = l.setAside(s, failure, omitsContent)
	}
	l.wall = l.host.Wall()

	switch {
	case failure == nil:
		l.noteHandled(s)
		return true, nil
	case errors.Is(failure, cache.ErrEnded): // the subject is not to blame, and the next term loads the state again
		return false, failure
	case ctx.Err() != nil: // the end of ctx may be why it has failed
		return false, nil
	}
	l.failures.noteFailure(s, failure)
	return false, nil
}

var errPanic = errors.New("panic")

// callHandler calls a subject's handler, and turns a panic into an error. It keeps the call's changes only if it returns nil.
func (l *loop) callHandler(ctx context.Context, s subject, now, closed int64, omitsContent bool) (err error) {
	c := l.term.beginCall(now, closed)
	defer c.end()
	l.term.watch.enter(s)
	defer l.term.watch.leave()
	defer func() {
		if v := recover(); v != nil {
			if past := l.failures.stuckOn(s); past == nil || !errors.Is(past.cause, errPanic) {
				l.host.Logger.Error("a handler has panicked", "on", s.String(), "panic", v, "stack", string(debug.Stack()))
			}
			err = c.Reading.Outcome(fmt.Errorf("%w: %v", errPanic, v))
		}
	}()

	s.remove(c)
	if err := c.Reading.Outcome(usercode.SafeError(s.handle(ctx, c))); err != nil {
		return err
	}
	if c.hasJobs {
		l.deriveTokens(c, s)
	}
	if c.LateFor != "" && !sabotage.On(sabotage.LateNotCopied) {
		l.copyLate(c, s, omitsContent)
	}
	l.keep(c, s)
	return nil
}

// setAside makes a dead letter of a subject.
func (l *loop) setAside(s subject, reason error, omitsContent bool) error {
	c := l.term.beginCall(l.term.clock.Now, l.term.clock.Closed)
	defer c.end()
	s.remove(c)
	if c.Reading.Err() != nil {
		return c.Reading.Err()
	}
	c.addCopy(l.host.Config.DeadTopic(), s, reason.Error(), omitsContent)
	l.term.open.dead++
	l.keep(c, s)
	l.host.Logger.Warn("processor makes a dead letter", "of", s.String(), "topic", l.host.Config.DeadTopic(), "reason", reason)
	return nil
}

// keep adds a handler's call to the open batch.
func (l *loop) keep(c *Call, s subject) {
	c.keep(s)
	if l.feedback == nil && c.feedsBack() {
		l.feedback = l.term.open
		l.merge.HasFeedback = true
	}
}

// noteHandled clears the stuck state after a subject has been handled. If it was the subject's commit that had failed, the state
// is cleared only after the next commit succeeds; see awaitTrial.
func (l *loop) noteHandled(s subject) {
	if _, isDue := s.(*dueEntry); isDue {
		l.term.open.fired++
	}
	switch {
	case l.failures.stuck == nil:
	case l.failures.stuck.isAlone:
		l.trial = l.term.open
	default:
		l.failures.clear()
	}
}

func (l *loop) awaitTrial(ctx context.Context) error {
	b := l.trial
	if b == nil {
		return nil
	}
	l.trial = nil
	err := l.term.awaitBatch(ctx, b)
	if err == nil {
		l.failures.clear()
	}
	return err
}
