package lease

import (
	"slices"
	"sync"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// maxRunningSteps bounds what a timeline shows of a handler with many goroutines.
const maxRunningSteps = 32

// runningSteps are the steps of a handler that have begun and have no note yet. Its lock is a leaf.
type runningSteps struct {
	sync.Mutex
	steps []client.RunningStep
}

// remove needs the lock of r.
func (r *runningSteps) remove(name string) {
	r.steps = slices.DeleteFunc(r.steps, func(s client.RunningStep) bool { return s.Name == name })
}

// BeginStep has the job's timeline show a step until one of its notes is saved. It needs no lock.
func (l *Lease) BeginStep(step client.RunningStep) {
	l.running.Lock()
	defer l.running.Unlock()
	l.running.remove(step.Name)
	if len(l.running.steps) < maxRunningSteps {
		l.running.steps = append(l.running.steps, step)
	}
}

func (l *Lease) endStep(note string) {
	if verb, name := callnote.Split(callnote.CallOf(note)); verb == callnote.Step {
		l.running.Lock()
		defer l.running.Unlock()
		l.running.remove(name)
	}
}

// Events returns the timeline events of the running attempt and of its running steps. It needs the lock.
func (l *Lease) Events() []jobtable.Event {
	events := []jobtable.Event{{
		Kind: jobtable.EventAttempt, Outcome: jobtable.OutcomeRunning, Time: l.startedAt, Count: int64(l.Attempt), Worker: l.holder.Name,
	}}
	l.running.Lock()
	defer l.running.Unlock()
	for _, step := range l.running.steps {
		events = append(events, jobtable.Event{
			Kind: callnote.Step, Name: step.Name, Outcome: jobtable.OutcomeRunning, Time: step.Began, Worker: l.holder.Name,
		})
	}
	return events
}
