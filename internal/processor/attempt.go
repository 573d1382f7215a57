package processor

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"strings"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/stream"
)

// subject is what a handler is called for: a record, a window or a timer.
type subject interface {
	// String names the subject for people. No two pending subjects have the same name.
	String() string
	// remove takes it out of the state, whether it is then handled or set aside.
	remove(c *Call)
	handle(ctx context.Context, c *Call) error
	// content and place make up its copy in the topic of dead letters or of late records.
	content() stream.Record
	place() []stream.Header
}

// attempt calls a subject's handler, or sets the subject aside as a dead letter. It reports false if the subject is stuck, or the
// term must end. now and closed become the fields of the Call with these names.
func (t *term) attempt(ctx context.Context, s subject, now, closed int64) (isDone bool, _ error) {
	past := t.stuckOn(s)
	omitsContent := past != nil && past.omitsContent
	var failure error
	if past != nil && past.isGivenUp {
		failure = stream.Reject(fmt.Errorf("after %d attempts: %w", past.attempts, past.cause))
	} else {
		failure = t.callHandler(ctx, s, now, closed, omitsContent)
	}
	if sabotage.On(sabotage.FailureSetAside) && failure != nil {
		failure = stream.Reject(failure)
	}
	if kafka.IsRejection(failure) && !isFaultOfState(failure) {
		failure = t.setAside(s, failure, omitsContent)
	}

	switch {
	case failure == nil:
		t.noteHandled(s)
		return true, nil
	case errors.Is(failure, cache.ErrEnded):
		return false, failure
	case ctx.Err() != nil: // the end of ctx may be why it has failed
		return false, nil
	}
	t.noteFailure(s, failure)
	return false, nil
}

// isFaultOfState reports whether a handler has failed for a reason that is not in its subject.
func isFaultOfState(err error) bool {
	isElsewhere := isAny(err, ErrUndecodable, cache.ErrEnded, stream.ErrDiskFull) || isPostponed(err)
	return isElsewhere && !sabotage.On(sabotage.InputBlamed)
}

var errPanic = errors.New("panic")

// callHandler calls a subject's handler, and turns a panic into an error. It keeps the call's changes only if it returns nil.
func (t *term) callHandler(ctx context.Context, s subject, now, closed int64, omitsContent bool) (err error) {
	c := t.beginCall(now, closed)
	defer c.end()
	t.watch.enter(s)
	defer t.watch.leave(t.Processor)
	defer func() {
		if v := recover(); v != nil {
			if past := t.stuckOn(s); past == nil || !errors.Is(past.cause, errPanic) {
				t.logger.Error("a handler has panicked", "on", s.String(), "panic", v, "stack", string(debug.Stack()))
			}
			err = c.outcome(fmt.Errorf("%w: %v", errPanic, v))
		}
	}()

	s.remove(c)
	if err := c.outcome(usercode.SafeError(s.handle(ctx, c))); err != nil {
		return err
	}
	if c.lateFor != "" && !sabotage.On(sabotage.LateNotCopied) {
		c.addCopy(t.config.lateTopic(), s, "it is late for "+c.lateFor, omitsContent)
		t.open.late++
		t.logger.Warn("a record is late", "record", s.String(), "for", c.lateFor, "topic", t.config.lateTopic())
	}
	c.keep(s)
	return nil
}

// setAside makes a dead letter of a subject.
func (t *term) setAside(s subject, reason error, omitsContent bool) error {
	c := t.beginCall(t.clock.Now, t.clock.Closed)
	defer c.end()
	s.remove(c)
	if c.Reading.err != nil {
		return c.Reading.err
	}
	c.addCopy(t.config.deadTopic(), s, reason.Error(), omitsContent)
	t.open.dead++
	c.keep(s)
	t.logger.Warn("processor makes a dead letter", "of", s.String(), "topic", t.config.deadTopic(), "reason", reason)
	return nil
}

// maxReason is how many bytes of an error's text a copy has.
const maxReason = 1024

// addCopy adds a copy of a subject to the output. If the topic has refused it, the copy only says where the subject was.
func (c *Call) addCopy(topic string, s subject, reason string, omitsContent bool) {
	copied := stream.Record{Topic: topic, Value: []byte{}}
	if omitsContent {
		copied.Headers = []stream.Header{errorHeader("omitted", "true")}
	} else {
		content := s.content()
		copied.Key, copied.Value = content.Key, content.Value
		for _, h := range content.Headers {
			if !strings.HasPrefix(h.Key, kafka.ErrorHeaders) { // of an earlier copy
				copied.Headers = append(copied.Headers, h)
			}
		}
	}
	reason = strings.ToValidUTF8(reason[:min(len(reason), maxReason)], "")
	copied.Headers = append(copied.Headers, s.place()...)
	copied.Headers = append(copied.Headers, errorHeader("group", c.term.config.Name), errorHeader("message", reason))
	c.addOutput(copied, true)
	c.hasCopy = !omitsContent
}

func errorHeader(name, value string) stream.Header {
	return stream.Header{Key: kafka.ErrorHeaders + name, Value: []byte(value)}
}
