package job

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/queue/timeline"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// A step that has been renamed looks new, and would repeat its effect. So a job remembers which build of the program has saved its last
// call, and another build may run no new step until it has come to that call. The build that has saved the calls may come to them in any
// order, as in a loop over a map.

// lastCall is the last saved call of a job that another build has run.
type lastCall struct {
	once sync.Once
	note string // "": there is none to wait for
	err  error
}

// branchTime is how long a new step waits for another goroutine to replay the last saved call.
const (
	branchTime  = time.Second
	branchPause = 10 * time.Millisecond
)

// checkNewStep fails the attempt if the call is a new step, or a new All, that a changed program has put before the job's last saved call.
func (c *call) checkNewStep(ctx context.Context) error {
	last, err := c.missedCall(ctx)
	if (last == "" && err == nil) || !c.isInOrder() {
		return nil
	}
	for waited := time.Duration(0); last != "" && waited < branchTime && chans.Sleep(c.ctx, branchPause); waited += branchPause {
		last, err = c.missedCall(ctx)
	}
	if last != "" {
		err = fmt.Errorf("%w, %.100q, since the program has changed; if a call was renamed, restore its name; if the new one is meant for "+
			"this job, set Retry.RunInOldJobs, or call RunNow with a filter for this error", ErrNewStep, last)
	}
	if err != nil {
		return c.fail(err)
	}
	return nil
}

// missedCall returns the job's last saved call, if another build has saved it and this attempt has yet to come to it. Otherwise it
// returns "".
func (c *call) missedCall(ctx context.Context) (note string, _ error) {
	m := &c.past.memory
	if c.build == nil || len(m.Notes) == 0 || m.Build == c.build() || m.Waivers&kafka.WaivesNewSteps != 0 {
		return "", nil
	}
	c.mu.Lock()
	// One step that may run in old jobs can take the place of the last saved call.
	isBeyond := c.mu.insertedSteps > 0 && c.position-(c.mu.insertedSteps-1) > m.Reached
	isPast := isBeyond || c.mu.isPastLastCall || !slices.ContainsFunc(m.Notes, func(n client.SavedNote) bool { return c.isMissed(n.Name) })
	c.mu.isPastLastCall = isPast
	c.mu.Unlock()
	if isPast {
		return "", nil
	}

	last := &c.lastCall
	last.once.Do(func() { last.note, last.err = c.findLastCall(ctx) })
	c.mu.Lock()
	defer c.mu.Unlock()
	if last.err != nil || c.isMissed(last.note) {
		return last.note, last.err
	}
	c.mu.isPastLastCall = true
	return "", nil
}

// isMissed reports whether a note is that of a call which the handler has not come to. The caller must hold mu.
func (a *attempt) isMissed(note string) bool {
	if verb, _ := callnote.Split(note); verb == "" || verb == callnote.Rewound {
		return false
	}
	name := callnote.CallOf(note)
	if i := a.past.find(name); i >= 0 {
		return a.mu.isReplayed == nil || !a.mu.isReplayed[i]
	}
	return !a.mu.notes[name]
}

// findLastCall reads the job's timeline, since the notes have no order. The last call is the first that was saved at the highest position.
// A call that has been inserted since does not move it. But a repair can put the job on another path, which leaves the later calls out.
func (a *attempt) findLastCall(ctx context.Context) (note string, _ error) {
	jobs, err := internals.BackendOfJobs(a.queue.jobs)
	if err != nil {
		return "", err
	}
	events, err := jobs.JobTimeline(context.WithoutCancel(ctx), a.queue.config.Group, a.place, "")
	position := int64(0)
	for _, e := range timeline.PresentRound(events) {
		if e.Kind == jobtable.EventChange && (e.Outcome == jobtable.OutcomeRunNow || e.Outcome == jobtable.OutcomeStepRetried) {
			position = 0
			if e.Outcome == jobtable.OutcomeStepRetried {
				note = callnote.Name(callnote.Step, e.Name)
			}
		}
		call := timeline.NoteOf(&e.Event)
		isSaved := a.past.find(call) >= 0 || (e.Kind == callnote.Step && a.past.find(callnote.Name(callnote.Try, e.Name)) >= 0)
		if isSaved && !e.IsInner && e.Outcome != jobtable.OutcomeDropped && e.Position > position {
			note, position = call, e.Position
		}
	}
	return note, err
}

// buildToSave returns what the call's note tells the queue of the program; see client.Note.Build.
func (c *call) buildToSave(ctx context.Context) int64 {
	if last, err := c.missedCall(ctx); c.build == nil || last != "" || err != nil {
		return 0
	}
	return c.build()
}
