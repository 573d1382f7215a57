package processor

import (
	"context"
	"errors"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// postponed is a failure that says nothing about its subject, so it uses no attempt and makes no dead letter.
type postponed struct {
	cause error
	pause time.Duration // until the next try
}

func (p *postponed) Error() string { return p.cause.Error() }
func (p *postponed) Unwrap() error { return p.cause }

func isPostponed(err error) bool {
	_, ok := errors.AsType[*postponed](err)
	return ok
}

// codecFailure marks a codec's error as postponed if it is from stream.RetryAfter.
func codecFailure(err error) error {
	if delay, ok := stream.DelayOf(err); ok && !kafka.IsRejection(err) {
		return &postponed{err, max(delay, handlerBackoff.First)}
	}
	return err
}

// postpone lets all input wait for a subject.
func (o *owner) postpone(s subject, cause error, pause time.Duration) {
	st := o.getStuckOn(s)
	st.cause = cause
	st.retryAt = time.Now().Add(pause)
	o.logger.Warn("processor waits, and will try again", "on", st.name, "in", pause, "error", cause)
	o.publishStuck()
}

// handleFault deals with an earliest record that has no valid time. If the fault may pass, the record waits, and is then decoded again
// to find its place among the others. Otherwise it becomes a dead letter.
func (t *term) handleFault(ctx context.Context, r *record, wall int64) error {
	if r.hasWaited {
		t.inputs.decodeEarliest(wall)
		t.clock.watching = wall // the wait was no idle time
	}
	if r.fault == nil {
		if t.stuck != nil && t.stuck.attempts == 0 {
			t.clearStuck()
		}
		return nil
	}

	fault := r.fault
	if errors.Is(fault, errAfterWall) {
		fault = t.blameWallClock(fault, wall)
	}
	if !isPostponed(fault) {
		return t.handleRecord(ctx, r)
	}
	for _, p := range t.inputs.waiting { // the others may have met the same fault
		p.first.hasWaited = true
	}
	t.noteFailure(r, fault)
	return nil
}
