package owner

import (
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/base/exactjson"
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/stream"
)

var handlerBackoff = kafka.Backoff{First: fault.ShortestPause, Longest: 30 * time.Second}

// stuck is a subject whose handler has failed. No other subject is handled until it is done.
type stuck struct {
	name     string
	record   status.Place
	due      *tables.DueEntry // nil for a record
	since    time.Time
	attempts int
	cause    error
	retryAt  time.Time

	isGivenUp    bool // it has used up MaxAttempts
	isAlone      bool // a record that it produced was refused, so it gets transactions of its own
	omitsContent bool // the refused record may have been its late or dead copy
}

// failures tracks the subject that the handlers are stuck on, from one term to the next. Only the goroutine of Run uses it.
type failures struct {
	host  *host
	stuck *stuck // nil: no handler has failed
}

// pause returns the time until the next attempt.
func (f *failures) pause() time.Duration {
	if f.stuck == nil {
		return 0
	}
	return time.Until(f.stuck.retryAt)
}

func (f *failures) needsOwnBatch() bool { return f.stuck != nil && f.stuck.isAlone }

func recordPlaceOf(s fmt.Stringer) status.Place {
	if r, ok := s.(*record); ok {
		return status.Place{In: r.partition.tp, Offset: r.Offset}
	}
	return status.Place{}
}

// stuckOn returns the failures of a subject, or nil.
func (f *failures) stuckOn(s subject) *stuck {
	if f.stuck == nil || f.stuck.name != s.String() {
		return nil
	}
	return f.stuck
}

func (f *failures) getStuckOn(s subject) *stuck {
	if f.stuckOn(s) == nil {
		f.stuck = &stuck{name: s.String(), record: recordPlaceOf(s), since: time.Now()}
		if due, ok := s.(*dueEntry); ok {
			f.stuck.due = due.DueEntry
		}
	}
	return f.stuck
}

// noteFailure counts a failed attempt, and plans the next.
func (f *failures) noteFailure(s subject, cause error) {
	if p, ok := errors.AsType[*fault.Postponed](cause); ok {
		f.postpone(s, cause, p.Pause)
		return
	}
	delay, _ := stream.DelayOf(cause)
	if stream.IsSnooze(cause) {
		f.postpone(s, cause, max(delay, fault.ShortestPause))
		return
	}
	st := f.getStuckOn(s)
	wasGivenUp := st.isGivenUp // so it is the dead letter that has failed
	st.attempts++
	st.cause = cause
	st.omitsContent = false
	st.isGivenUp = f.host.Config.MaxAttempts > 0 && st.attempts >= f.host.Config.MaxAttempts && !isFaultOfState(cause)
	if st.isGivenUp && !wasGivenUp {
		return
	}

	pause := max(delay, handlerBackoff.After(st.attempts))
	st.retryAt = time.Now().Add(pause)
	f.host.Logger.Error("processor is stuck, and will try again", "on", st.name, "attempt", st.attempts, "in", pause, "error", cause)
	f.publishStuck()
}

// noteRefusal blames the one call of a batch for the record that was refused.
func (f *failures) noteRefusal(b *batch) {
	st := f.getStuckOn(b.subject)
	st.isAlone = true
	if b.hasCopy && fault.IsAny(b.err, stream.ErrRecordTooLarge, stream.ErrInvalidRecord) { // no other refusal is about the copy's content
		st.omitsContent = true
		return
	}
	f.noteFailure(b.subject, b.err)
}

// forgetVanished forgets a stuck window or timer that an Update has removed. It needs term.mu.
func (f *failures) forgetVanished(state *tables.State) error {
	if f.stuck == nil || f.stuck.due == nil {
		return nil
	}
	isListed, err := state.IsListed(f.stuck.due)
	if !isListed && err == nil {
		f.clear()
	}
	return err
}

func (f *failures) clear() {
	f.stuck = nil
	f.publishStuck()
}

func (f *failures) publishStuck() {
	var report status.Stuck
	if st := f.stuck; st != nil && st.cause != nil {
		report = status.Stuck{Name: kafka.Unmarked(st.name), Record: st.record, Since: st.since, Cause: st.cause}
	}
	f.host.Monitor.SetStuck(report)
}

// postpone lets all input wait for a subject.
func (f *failures) postpone(s subject, cause error, pause time.Duration) {
	st := f.getStuckOn(s)
	st.cause = cause
	st.retryAt = time.Now().Add(pause)
	f.host.Logger.Warn("processor waits, and will try again", "on", st.name, "in", pause, "error", cause)
	f.publishStuck()
}

// isFaultOfState reports whether a handler has failed for a reason that is not in its subject.
func isFaultOfState(err error) bool {
	isElsewhere := fault.IsAny(err, fault.ErrUndecodable, fault.ErrRenamedField, exactjson.ErrNotKept, cache.ErrEnded, stream.ErrDiskFull)
	return (isElsewhere || fault.IsPostponed(err)) && !sabotage.On(sabotage.InputBlamed)
}
