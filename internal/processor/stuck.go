package processor

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

var handlerBackoff = kafka.Backoff{First: 100 * time.Millisecond, Longest: 30 * time.Second}

// stuck is a subject whose handler has failed. No other subject is handled until it is done.
type stuck struct {
	name     string
	record   recordPlace
	listing  string // of a window or a timer
	since    time.Time
	attempts int
	cause    error
	retryAt  time.Time

	isGivenUp    bool // it has used up MaxAttempts
	isAlone      bool // a record that it produced was refused, so it gets transactions of its own
	omitsContent bool // the refused record may have been its late or dead copy
}

// stuckReport is what the metrics show.
type stuckReport struct {
	name   string
	record recordPlace
	since  time.Time
	cause  error
}

// recordPlace locates an input record. It is zero for a window or a timer.
type recordPlace struct {
	tp     stream.TopicPartition
	offset int64
}

func recordPlaceOf(s fmt.Stringer) recordPlace {
	if r, ok := s.(*record); ok {
		return recordPlace{r.partition.tp, r.Offset}
	}
	return recordPlace{}
}

// stuckOn returns the failures of a subject, or nil.
func (o *owner) stuckOn(s subject) *stuck {
	if o.stuck == nil || o.stuck.name != s.String() {
		return nil
	}
	return o.stuck
}

func (o *owner) getStuckOn(s subject) *stuck {
	if o.stuckOn(s) == nil {
		o.stuck = &stuck{name: s.String(), record: recordPlaceOf(s), since: time.Now()}
		if due, ok := s.(*dueEntry); ok {
			o.stuck.listing = due.listing
		}
	}
	return o.stuck
}

// noteFailure counts a failed attempt, and plans the next.
func (o *owner) noteFailure(s subject, cause error) {
	if p, ok := errors.AsType[*postponed](cause); ok {
		o.postpone(s, cause, p.pause)
		return
	}
	st := o.getStuckOn(s)
	wasGivenUp := st.isGivenUp // so it is the dead letter that has failed
	st.attempts++
	st.cause = cause
	st.omitsContent = false
	st.isGivenUp = o.config.MaxAttempts > 0 && st.attempts >= o.config.MaxAttempts && !isFaultOfState(cause)
	if st.isGivenUp && !wasGivenUp {
		return
	}

	pause := handlerBackoff.After(st.attempts)
	st.retryAt = time.Now().Add(pause)
	o.logger.Error("processor is stuck, and will try again", "on", st.name, "attempt", st.attempts, "in", pause, "error", cause)
	o.publishStuck()
}

// noteRefusal blames the one call of a batch for the record that was refused.
func (o *owner) noteRefusal(b *batch) {
	st := o.getStuckOn(b.subject)
	st.isAlone = true
	if b.hasCopy && isAny(b.err, stream.ErrRecordTooLarge, stream.ErrInvalidRecord) { // no other refusal is about the copy's content
		st.omitsContent = true
		return
	}
	o.noteFailure(b.subject, b.err)
}

// noteHandled clears the stuck state after a subject has been handled. If it was the subject's commit that had failed, the state
// is cleared only after the next commit succeeds; see awaitTrial.
func (t *term) noteHandled(s subject) {
	if _, isDue := s.(*dueEntry); isDue {
		t.open.fired++
	}
	switch {
	case t.stuck == nil:
	case t.stuck.isAlone:
		t.loop.trial = t.open
	default:
		t.clearStuck()
	}
}

func (t *term) awaitTrial(ctx context.Context) error {
	b := t.loop.trial
	if b == nil {
		return nil
	}
	t.loop.trial = nil
	err := t.awaitBatch(ctx, b)
	if err == nil {
		t.clearStuck()
	}
	return err
}

// forgetVanished forgets a stuck window or timer that an Update has removed. It needs mu.
func (t *term) forgetVanished() error {
	if t.stuck == nil || t.stuck.listing == "" {
		return nil
	}
	listed, err := t.work.peek(t.stuck.listing)
	if listed == nil && err == nil {
		t.clearStuck()
	}
	return err
}

func (o *owner) clearStuck() {
	o.stuck = nil
	o.publishStuck()
}

func (o *owner) publishStuck() {
	var report stuckReport
	if st := o.stuck; st != nil && st.cause != nil {
		report = stuckReport{st.name, st.record, st.since, st.cause}
	}
	o.publish(func(s *status) { s.stuck = report })
}
