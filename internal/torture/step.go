package torture

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/intercept"
	"github.com/runnelmq/runnel/internal/torture/plan"
	"github.com/runnelmq/runnel/internal/torture/verdict"
	"github.com/runnelmq/runnel/stream"
)

// ErrCrashed is the error of Instance.Do after the crash.
var ErrCrashed = fmt.Errorf("%w: the instance has crashed", stream.ErrClosed)

// These are the errors of Instance.Do at a fault that is no crash.
var (
	errDatabaseRefuses = errors.New("a fault: the database has refused the change")
	errDatabaseIsLost  = fmt.Errorf("%w: a fault: the connection to the database is lost", stream.ErrOutcomeUnknown)
)

// Do calls change, which stands for one transaction of the service's database. It is a step at which a fault can come. It returns
// ErrCrashed if the instance has crashed, before or after the call of change.
func (in *Instance) Do(change func()) error {
	if !in.beginStep() {
		return ErrCrashed
	}
	defer in.steps.Done()
	e := &verdict.Event{Step: plan.Do}
	kind := in.run.noteArrival(in, e)
	defer in.run.endStep(e)
	if !in.strikeBefore(kind) {
		return ErrCrashed
	}
	if kind == plan.FinalRefusal {
		in.strikeAfter(kind, e, intercept.Answer{Code: intercept.UnknownServerError})
		return errDatabaseRefuses
	}
	change()
	switch {
	case in.strikeAfter(kind, e, intercept.Answer{}):
		return nil
	case kind == plan.LostResponse:
		return errDatabaseIsLost
	}
	return ErrCrashed
}

// beginStep waits while the instance is paused. If the instance is then alive, it counts a step in steps and returns true.
func (in *Instance) beginStep() bool {
	r := in.run
	r.mu.Lock()
	defer r.mu.Unlock()
	for in.isPaused && in.isAlive() {
		r.mu.Unlock()
		chans.Sleep(in.ctx, tick)
		r.mu.Lock()
	}
	if !in.isAlive() {
		return false
	}
	in.steps.Add(1)
	return true
}

// interceptor gets all requests of an instance.
type interceptor struct{ in *Instance }

func (interceptor) Interest(intercept.Kind) int64 { return 1 }

func (i interceptor) Intercept(x *intercept.Exchange) error {
	in := i.in
	if !in.beginStep() {
		return answerCrashed(x)
	}
	defer in.steps.Done()
	defer context.AfterFunc(in.ctx, x.HangUp)()
	if err := in.run.prepareGroups(x.Request); err != nil {
		in.run.fail(err)
		return intercept.ErrDisconnect
	}

	e := &verdict.Event{Step: plan.StepOf(x.Kind), Request: x.Request}
	kind := in.run.noteArrival(in, e)
	defer in.run.endStep(e)
	if !in.strikeBefore(kind) {
		return intercept.ErrDisconnect
	}
	if x.Kind == intercept.Fetch {
		in.deployAtRefetch(x.Request)
	}
	var answer intercept.Answer
	var err error
	if kind == plan.RetriableRefusal || kind == plan.FinalRefusal {
		answer.Code = plan.RefusalCode(kind, x.Request)
		err = x.Refuse(answer.Code, "")
	} else if answer, err = x.Serve(); err != nil {
		answer.Code = intercept.UnknownServerError // the connection has closed, so the effect is not known
	}
	if !in.strikeAfter(kind, e, answer) || err != nil {
		return cmp.Or(err, intercept.ErrDisconnect)
	}
	if len(answer.Delivered) > 0 {
		in.deployInPoll()
	}
	x.Send()
	return nil
}

// answerCrashed answers a request of a crashed instance, which lives on if it is a function. Final errors make its client give up at
// once, where a closed port would keep it trying.
func answerCrashed(x *intercept.Exchange) error {
	code := intercept.GroupAuthorizationFailed
	switch x.Kind {
	case intercept.APIVersions, intercept.SASLHandshake, intercept.SASLAuthenticate, intercept.Metadata, intercept.FindCoordinator:
		return x.Pass()
	case intercept.Produce, intercept.Fetch:
		code = intercept.TopicAuthorizationFailed
	default:
		if x.TransactionalID != "" {
			code = intercept.TransactionalIDAuthorizationFailed
		}
	}
	if err := x.Refuse(code, ""); err != nil {
		return err
	}
	x.Send()
	return nil
}

// strikeBefore does what a fault does before its step. kind is "" at all other steps. It reports whether the instance is still alive.
func (in *Instance) strikeBefore(kind plan.Kind) bool {
	r := in.run
	if kind != "" && r.fault.Step != plan.Produce { // a Produce would keep the later ones on its connection from arriving
		in.awaitUnacknowledged()
	}
	switch kind {
	case plan.CrashBefore:
		in.crash()
	case plan.Stall:
		// Once all input is committed, a longer wait could not make matters worse.
		in.waitUntil(r.stallTime(), func() bool { return r.status.hasCommitted })
		in.crash()
	case plan.FirstStart:
		in.crashAtFirstInput()
	case plan.Eviction:
		in.evict()
	case plan.Rebalance:
		in.rebalance()
	case plan.Zombie:
		in.outliveTakeover()
	}
	return in.isAlive()
}

// strikeAfter does what a fault does after its step, and notes the outcome. It reports whether the service gets the response.
func (in *Instance) strikeAfter(kind plan.Kind, e *verdict.Event, answer intercept.Answer) bool {
	switch kind {
	case plan.CrashAfter:
		in.crash()
	case plan.Deploy:
		in.deploy(e)
	}
	isAnswered := in.isAlive() && kind != plan.LostResponse
	in.run.noteOutcome(in, e, answer, isAnswered)
	return isAnswered
}

// These are the usual intervals of Kafka's clients, with a margin.
const (
	commitTime    = 5*time.Second + margin
	heartbeatTime = 3*time.Second + margin
	margin        = 1500 * time.Millisecond
)

// stallTime is long enough for an automatic commit of the service.
func (r *run) stallTime() time.Duration { return max(commitTime, r.baseline.commitDelay+margin) }

// rebalance starts a second instance, and gives the group the time to share out the partitions.
func (in *Instance) rebalance() {
	if second := in.startSecond(); second != nil {
		in.waitUntil(heartbeatTime, func() bool { return !second.isAlive() || in.run.status.hasCommitted })
	}
}

// outliveTakeover pauses the instance, as a long garbage collection would, until a second instance has done its work.
func (in *Instance) outliveTakeover() {
	r := in.run
	in.setPaused(true, "pauses, and is removed from the group")
	defer in.setPaused(false, verdict.RemarkContinues)
	in.evict()
	if second := in.startSecond(); second != nil {
		// The second instance can be blocked by the open transaction of the first.
		in.waitUntil(r.config.Patience, func() bool { return !second.isAlive() || r.status.hasCommitted || r.rest() >= r.stallTime() })
	}
}

func (in *Instance) setPaused(isPaused bool, remark string) {
	in.run.mu.Lock()
	defer in.run.mu.Unlock()
	in.isPaused = isPaused
	if in.isAlive() {
		in.run.remark(in, remark)
	}
}

var errNoSecondInstance = errors.New("a second instance has not joined the group")

// startSecond starts a second instance, and returns it once it has asked to join a group. It returns nil if it does not get that far.
func (in *Instance) startSecond() *Instance {
	r := in.run
	second, err := r.start(true)
	if err != nil {
		r.fail(err)
		return nil
	}
	// The first instance may give up its request and exit meanwhile. The second then carries on alone.
	second.waitUntil(r.config.Patience, func() bool { return second.hasJoined })

	r.mu.Lock()
	defer r.mu.Unlock()
	r.noteActivity()
	if !second.hasJoined {
		r.misfire = errNoSecondInstance
		return nil
	}
	return second
}
