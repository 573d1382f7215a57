package ops

import (
	"cmp"
	"regexp"
	"strconv"
	"strings"

	"github.com/dustin/go-humanize/english"

	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/stream"
)

// This file has the words that the page and the command's text use for jobs. JSON and flags keep the names of package stream.

// StateWord returns the label that users see for a state: its name, with a space for a hyphen.
func StateWord(state stream.JobState) string { return strings.ReplaceAll(state.String(), "-", " ") }

// OutcomeWord returns the label that users see for an outcome.
func OutcomeWord(outcome stream.JobOutcome) string {
	switch outcome {
	case stream.JobAccepted:
		return jobtable.OutcomeSucceeded
	case stream.JobDied:
		return jobtable.OutcomeDead
	}
	return outcome.String()
}

// Word returns the label for the job's state, or for its outcome if it is finished.
func (j *Job) Word() string {
	if j.State == stream.JobFinished && j.Outcome != 0 { // a job that is known only by its timeline may have none
		return OutcomeWord(j.Outcome)
	}
	return StateWord(j.State)
}

// branchState returns the job's value for Branch.State.
func (j *Job) branchState() string {
	switch j.State {
	case stream.JobScheduled:
		return jobtable.OutcomeWaiting
	case stream.JobInWork:
		return jobtable.OutcomeRunning
	}
	return j.Word()
}

// Word returns the label for the state of a child or an undo.
func (b *Branch) Word() string {
	switch {
	case b.State == jobtable.OutcomeRunning:
		return StateWord(stream.JobInWork)
	case b.State != jobtable.OutcomeWaiting || b.Job == nil:
		return b.State
	case b.Job.ID == "" && b.Job.Kind == "": // the job may not have been read, and its event says only that it has not ended
		return "open"
	}
	return StateWord(stream.JobScheduled)
}

// stepFailure matches the error that job.Try returns to make its job wait for the step's next attempt.
var stepFailure = regexp.MustCompile(`(?s)^step ("(?:[^"\\]|\\.)*"), attempt (\d+): (.*)`)

// Caption returns the label for the kind of the event, and the name and the error to show beside it.
func (e *Event) Caption() (kind string, name, failure Text) {
	switch e.Kind {
	case jobtable.EventAttempt:
		if parts := stepFailure.FindStringSubmatch(string(e.Error)); parts != nil {
			step, _ := strconv.Unquote(parts[1]) // an error that only looks like one gives no name
			return "attempt " + parts[2] + " of", Text(step), Text(parts[3])
		}
		return "attempt " + strconv.Itoa(e.Count), "", e.Error
	case jobtable.EventChange:
		if e.Outcome == jobtable.OutcomeContinued {
			return "round " + strconv.Itoa(e.Count), "", ""
		}
	case jobtable.EventMessage:
		return "message to", e.Box, ""
	case jobtable.EventGap:
		return count(e.Count, "further "+cmp.Or(string(e.Name), "event")), "", ""
	case callnote.All:
		return english.Plural(e.Count, "child", "children"), e.Name, ""
	}
	return e.Kind, e.Name, e.Error
}

var eventWords = map[string]string{
	jobtable.OutcomeTimedOut: "timed out", jobtable.OutcomeRunNow: "run now", jobtable.OutcomeRewound: "run again",
	jobtable.OutcomeSleepEnded: "sleep ended", jobtable.OutcomeSignalRemoved: "signal removed",
	jobtable.OutcomeMessageRemoved: "message removed", jobtable.OutcomeStepRetried: "step retried", jobtable.OutcomeContinued: "begun",
}

func (e *Event) word() string {
	isWaiting := e.Outcome == jobtable.OutcomeWaiting
	switch {
	case e.Kind == jobtable.EventGap:
		return "left out"
	case e.Outcome == "":
		return "arrived"
	case e.Kind == callnote.Undo:
		return "noted"
	case e.Kind == callnote.Step && isWaiting && e.Error != "":
		return "retrying"
	case e.Kind == callnote.All && e.Outcome == jobtable.OutcomeSucceeded: // the children may have failed
		return "ended"
	}
	return cmp.Or(eventWords[e.Outcome], e.Outcome)
}

// WordFor returns the label for the outcome of an event. If the job has finished while a call was still waiting, that call is "abandoned".
func (t *Timeline) WordFor(e *Event) string {
	if e.Outcome == jobtable.OutcomeWaiting && t.Job.State == stream.JobFinished {
		return "abandoned"
	}
	return e.word()
}
