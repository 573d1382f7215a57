package pages

import (
	"slices"

	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/tool/ops"
	"github.com/runnelmq/runnel/stream"
)

// This file chooses the buttons for one job. Each leads to a question, which checks whether the change is possible.

func (v *visit) mayChange(job *ops.Job) bool {
	return v.site.config.AllowChanges && job.State != stream.JobFinished
}

// repairButton returns the button for a repair of the job at address. pairs are further parameters.
func repairButton(label, address string, a ops.Action, pairs ...string) action {
	return action{label, address + "&" + link(append([]string{"change", string(a)}, pairs...)...)[1:]}
}

// basicActions returns the buttons that a job has both in a list and on its own screen.
func (v *visit) basicActions(job *ops.Job, address string) []action {
	actions := v.actions(job.State, "", address)
	if job.IgnoresRunNow() && len(actions) > 0 {
		return actions[1:]
	}
	return actions
}

// jobActions returns the buttons at the top of a job's screen.
func (v *visit) jobActions(job *ops.JobDetails, t *ops.Timeline, address string) (actions []action) {
	if !v.mayChange(&job.Job) {
		return nil
	}
	if t.HoldsUndos {
		actions = append(actions, repairButton("Cancel and run the undos", address, ops.ActionCancelTree))
	}
	if job.ID != "" {
		var signal, box ops.Text // that it waits for
		for _, e := range t.Events {
			if e.Outcome == jobtable.OutcomeWaiting && e.Kind == callnote.Await {
				signal = e.Name
			}
			if e.Kind == callnote.Receive {
				box = e.Box
			}
		}
		actions = append(actions,
			repairButton("Send a signal", address, ops.ActionSignal, "name", printableText(signal)),
			repairButton("Send a message", address, ops.ActionSend, "name", printableText(box)))
	}
	if job.HasDiedOfStep() {
		actions = append(actions, repairButton("Retry the step", address, ops.ActionRetryStep))
	}
	actions = append(actions, v.basicActions(&job.Job, address)...)
	isDead := func(child ops.Branch) bool { return child.State == jobtable.OutcomeDead }
	if job.OpenChildren > 0 || slices.ContainsFunc(t.Children, isDead) {
		actions = append(actions, repairButton("Cancel with children", address, ops.ActionCancelTree))
	}
	return actions
}

// eventActions returns the buttons of each event.
func (v *visit) eventActions(address string, t *ops.Timeline) [][]action {
	actions := make([][]action, len(t.Events))
	if !v.mayChange(&t.Job) {
		return actions
	}
	isIdle := t.Job.State != stream.JobInWork
	mayRewind := isIdle
	isRemoved := map[ops.Text]bool{} // an earlier signal of the name is gone
	start := ops.RoundStart(t.Events)
	for i, e := range slices.Backward(t.Events) {
		add := func(label string, a ops.Action, name ops.Text, pairs ...string) {
			actions[i] = append(actions[i], repairButton(label, address, a, append(pairs, "name", printableText(name))...))
		}
		hasEnded := e.Outcome != jobtable.OutcomeWaiting && e.Outcome != jobtable.OutcomeDropped
		switch {
		case e.Kind == callnote.All || e.Kind == callnote.Undo || (e.Kind == callnote.Receive && e.Message != 0):
			mayRewind = false // a rewind cannot drop these
		case e.Kind == jobtable.EventMessage && e.Outcome == jobtable.OutcomeUnread:
			add("Remove", ops.ActionRemoveMessage, e.Box, "message", formatInt(e.Message))
		case i < start: // the job has forgotten the rest
		case e.Outcome == jobtable.OutcomeSignalRemoved:
			isRemoved[e.Name] = true
		case e.Kind == jobtable.EventSignal && isIdle && !isRemoved[e.Name]:
			add("Remove", ops.ActionRemoveSignal, e.Name)
		case e.Kind == callnote.Sleep && isIdle && e.Outcome == jobtable.OutcomeWaiting:
			add("End the sleep", ops.ActionEndSleep, e.Name)
		case mayRewind && hasEnded && isTargetOfRewind(t.Events[start:], e) && !followsUndo(t.Events, i):
			add("Run again", ops.ActionRewind, e.Name)
		}
	}
	return actions
}

// isTargetOfRewind reports whether a rewind to the event's name begins there. It prefers a step to an Await of that name.
func isTargetOfRewind(events []ops.Event, e ops.Event) bool {
	isNamesake := func(other ops.Event) bool {
		return other.Kind == callnote.Step && other.Name == e.Name && other.Outcome != jobtable.OutcomeDropped
	}
	return e.Kind == callnote.Step || (e.Kind == callnote.Await && !slices.ContainsFunc(events, isNamesake))
}

func followsUndo(events []ops.Event, i int) bool { return i > 0 && events[i-1].Kind == callnote.Undo }
