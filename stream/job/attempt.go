package job

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// attempt is the state that the calls of one run of a handler share.
type attempt struct {
	*handlerRun
	past     past
	steps    stepNames
	lastCall lastCall

	mu struct {
		sync.Mutex
		notes      map[string]bool              // the new ones that a call has reserved
		isReplayed []bool                       // for each note of the past
		calls      int64                        // how many calls have begun
		isLive     bool                         // a call has lacked its note or saved one, so the replay is over
		saved      struct{ notes, bytes int64 } // what this attempt has added
		tokens     []string                     // the steps whose tokens have been asked for since the last Undo
		failure    error
		pause      pause
		failures   []*StepError // that Try has returned
		unpassed   []*try       // the failed steps that the handler has not gone past
		hasRun     bool         // a step has run on the handler's own goroutine

		isPastLastCall bool  // see missedCall
		insertedSteps  int64 // how many steps with Retry.RunInOldJobs the handler has come to

		running     int           // steps, without those inside others
		noneRuns    chan struct{} // closed when running falls to 0; nil: no call waits for that
		heldBack    *call         // the first call that has waited for noneRuns, or nil
		pausedSteps []*call       // the steps in which a call has to wait; see call.outerStep

		shielded map[*try]<-chan struct{} // the running steps with a shield; each channel is closed when that step's context ends
		undos    undoMarks

		hasWarnedOfLimits bool
	}
}

// watcher intercepts a handler and its calls, for a rehearsal or for the injection of faults.
type watcher interface {
	// begin reports whether the handler is to be called. misfit says what is wrong with the arguments, if anything.
	begin(misfit error) bool
	// enter sees each call before it does its work. If enter returns an error, the call returns that error and does nothing.
	enter(c *call) error
	// runStep takes the place of a step's function.
	runStep(c *call, fn func() error) error
	// leave sees each call as it ends, and returns the error that the handler gets in place of err.
	leave(c *call, err error) error
	// end receives the outcome of the attempt.
	end(err error)
}

// pause combines the waits that an attempt has reached. If several goroutines wait, the earliest time counts.
type pause struct {
	isSet     bool
	until     time.Time     // by the queue's clock; zero: no limit
	keepsSlot bool          // it is a snooze, and no suspension
	length    time.Duration // of the whole snooze, which limits it if the clock has gone back
	isStop    bool          // the job waits because Run is stopping
	cause     error         // the failure that caused the wait, or nil
}

// clockSlack is how far the queue's clock may seem to go back without being wrong. A worker only estimates that clock, and the next keeper
// has another.
const clockSlack = time.Minute

func attemptOf(ctx context.Context) (*attempt, error) {
	if r, ok := usercode.OrBackground(ctx).Value(runKey{}).(*handlerRun); ok {
		return r.attempt(), nil
	}
	return nil, invalid("the context is not that of a handler of package job")
}

// now returns a time that the queue's clock has surely reached. Deadlines are compared with it, and counted from Delivery.Now.
func (a *attempt) now() time.Time {
	current := hidden.Of(a.delivery).Attempt
	if current == nil {
		return a.delivery.Now()
	}
	earliest, _ := current.Now()
	return earliest
}

// decision returns the error with which the attempt ends, or nil if that is still up to the handler.
func (a *attempt) decision() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mu.failure == nil && a.mu.pause.isSet {
		return a.errorOf(&a.mu.pause)
	}
	return a.mu.failure
}

func (a *attempt) errorOf(p *pause) error {
	if !p.keepsSlot {
		return stream.Suspend(p.until)
	}
	// The queue times a snooze by the monotonic clock, so a delay from a wrong wall clock would outlast the correction.
	longest := kafka.SaturatingAdd(p.length, clockSlack)
	delay := max(min(p.until.Sub(a.now()), longest), 0)
	if p.cause != nil {
		return &kafka.Delayed{IsSpared: true, Delay: delay, Err: p.cause}
	}
	return &kafka.Delayed{IsSnooze: true, IsPutDown: p.isStop, Delay: delay}
}

// fail ends the attempt with err, whatever the handler returns. Otherwise a handler could assume that a step that was not saved has not
// happened. For a full disk, the job waits instead of failing.
func (a *attempt) fail(err error) error {
	if errors.Is(err, errNoRoom) {
		return a.wait(pause{until: a.now().Add(noRoomDelay), length: noRoomDelay, keepsSlot: true, cause: err})
	}
	err = rejectIfFinal(err)
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mu.failure == nil || (stream.IsRejection(err) && !stream.IsRejection(a.mu.failure)) {
		a.mu.failure = err
	}
	return err
}

// rejectIfFinal turns err into a rejection if each further attempt would repeat the work and then get the same error.
func rejectIfFinal(err error) error {
	for _, final := range []error{stream.ErrRecordTooLarge, stream.ErrInvalidRecord, stream.ErrUnsupported} {
		if errors.Is(err, final) && !isPassing(err) {
			return stream.Reject(err)
		}
	}
	return err
}

// wait makes the attempt end in a wait, and returns the error for the call that has to wait.
func (a *attempt) wait(p pause) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	all := &a.mu.pause
	if all.until.IsZero() || (!p.until.IsZero() && p.until.Before(all.until)) {
		all.until = p.until
	}
	if p.keepsSlot && (!all.keepsSlot || p.length < all.length) {
		all.length = p.length
	}
	all.isStop = all.isStop || p.isStop
	all.isSet = true
	all.keepsSlot = all.keepsSlot || p.keepsSlot
	all.cause = cmp.Or(p.cause, all.cause)
	return a.errorOf(&p)
}

func (a *attempt) suspend(until time.Time) error { return a.wait(pause{until: until}) }
