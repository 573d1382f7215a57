package torture

import (
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/intercept"
	"github.com/runnelmq/runnel/internal/torture/plan"
	"github.com/runnelmq/runnel/internal/torture/verdict"
)

// signalTime is ample for a service to notice that it has been told to stop.
const signalTime = 100 * time.Millisecond

// deploy tells the instance to stop, and kills it if it has not ended after the grace time. It is called during a step, which it holds
// until the service can have noticed. So the response to that step does not overtake the signal.
func (in *Instance) deploy(e *verdict.Event) {
	in.tellToStop(e)
	in.run.clearing.Go(in.killAfterGrace)
	// A context ends at once. And franz-go holds a mutex during a commit, so a wait there could stop virtual time.
	if !in.run.config.IsVirtual {
		in.waitUntil(signalTime, func() bool { return false })
	}
}

// deployInPoll starts a deploy at plan.Poll, if that is the run's fault and the Fetch that is being answered has got the first input.
func (in *Instance) deployInPoll() {
	r := in.run
	r.mu.Lock()
	isDue := r.counter.StartLevels != nil && r.beginFaultAt(plan.Poll)
	r.mu.Unlock()
	switch {
	case !isDue:
	case r.fault.Mark == 1:
		in.deploy(nil)
	default:
		r.clearing.Go(func() {
			chans.Sleep(in.ctx, time.Duration(r.fault.Mark)*time.Millisecond)
			in.tellToStop(nil)
			in.killAfterGrace()
		})
	}
}

// deployAtRefetch notes a Fetch that is the step plan.Refetch, and starts a deploy if that is the run's fault.
func (in *Instance) deployAtRefetch(fetch intercept.Request) {
	r := in.run
	r.mu.Lock()
	if r.counter.StartLevels != nil && slices.ContainsFunc(fetch.Topics, r.isInput) {
		r.counter.Refetches = true
	}
	isDue := r.counter.Refetches && r.beginFaultAt(plan.Refetch)
	r.mu.Unlock()
	if isDue {
		in.deploy(nil)
	}
}

// beginFaultAt reports whether the run's fault is at this kind of step and has not begun. It then begins. mu is held.
func (r *run) beginFaultAt(step plan.Step) bool {
	if r.fault == nil || r.fault.Step != step || r.phase != beforeFault {
		return false
	}
	r.phase = inFault
	return true
}

// tellToStop fires the fault of the run. e is its step, or nil if it has none.
func (in *Instance) tellToStop(e *verdict.Event) {
	r := in.run
	r.mu.Lock()
	defer r.mu.Unlock()
	r.trace(in, &verdict.Event{Remark: verdict.RemarkStop, IsFault: e == nil})
	if e != nil {
		e.IsFault = true
	}
	r.phase, r.victim = afterFault, in
	in.isStopping = true
	in.signal()
}

func (in *Instance) killAfterGrace() {
	grace := in.run.config.Grace
	in.waitUntil(grace, func() bool { return false })
	in.end(fmt.Sprintf("%s, %v after it was told to stop", verdict.RemarkKilled, grace))
}

// isDeploying reports whether an instance is in its grace time. mu is held.
func (r *run) isDeploying() bool {
	return slices.ContainsFunc(r.living(), func(in *Instance) bool { return in.isStopping })
}

// noteStop notes that an instance has ended in its grace time. An error is usual then, and is no sign of a failure. mu is held.
func (r *run) noteStop(in *Instance, err error) {
	if err != nil {
		r.remark(in, fmt.Sprintf("ends: %.200s", err))
	} else {
		r.remark(in, "ends")
	}
	r.noteDeath()
}
