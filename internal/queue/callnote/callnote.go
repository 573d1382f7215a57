// Package callnote defines the names and the JSON of the notes that the calls of package job leave. Package job writes the notes. The
// queue and the tools read them, to show what a job has done and to repair it. docs/dev/format.md describes the stored form.
package callnote

import (
	"encoding/json"
	"fmt"
	"strings"
	"time"
)

// The verbs, with which the names of notes begin.
const (
	Step    = "step" // the value of Try
	Try     = "try"  // the Failures of a Try
	Sleep   = "sleep"
	Await   = "await"
	Receive = "receive"
	All     = "all"
	Undo    = "undo"
	// Rewound is no call. Its note counts how often a Rewind has dropped the step of that name.
	Rewound = "rewound"
)

// Progress is the whole name of the note of job.Progress.
const Progress = "progress"

// Name returns the name of a note.
func Name(verb, name string) string { return verb + ":" + name }

// Split reverses Name. For any other note, such as one of Delivery.Save, it returns "" and the note's name.
func Split(note string) (verb, name string) {
	switch verb, name, _ := strings.Cut(note, ":"); verb {
	case Step, Try, Sleep, Await, Receive, All, Undo, Rewound:
		if name != "" {
			return verb, name
		}
	}
	return "", note
}

// CallOf returns the name that all notes of one call share.
func CallOf(note string) string {
	if verb, name := Split(note); verb == Try {
		return Name(Step, name)
	}
	return note
}

// Wait is the note of Sleep, Await, Receive and All.
type Wait struct {
	Until    time.Time `json:"until,omitzero"`
	Outcome  string    `json:"outcome,omitzero"` // "" while the call is waiting
	Children int       `json:"children,omitzero"`

	// These are for Receive.
	Box     string          `json:"box,omitzero"`
	Message json.RawMessage `json:"message,omitzero"`
}

// The outcomes of a Wait. A Sleep that is over has timed out.
const (
	Signalled = "signal"
	Received  = "message"
	TimedOut  = "timeout"
)

// Failures is what a job remembers of the failures of a step.
type Failures struct {
	Attempts int       `json:"attempts"`
	Error    string    `json:"error,omitzero"`
	InDoubt  bool      `json:"in_doubt,omitzero"`
	Since    time.Time `json:"since,omitzero"`  // the start of its backoff; a stored note may lack it
	Until    time.Time `json:"until,omitzero"`  // the end of its backoff
	IsFailed bool      `json:"failed,omitzero"` // it has no attempt left
	IsPassed bool      `json:"passed,omitzero"` // the handler has made another call since
	// IsLastCall is saved before the last attempt. If the step has no value in a replay, that call has never returned.
	IsLastCall bool `json:"last_call,omitzero"`
	// RunNow is the job's client.Memory.HurriedAt when the note was saved.
	RunNow int64 `json:"run_now,omitzero"`
}

const hasFailed = " has failed in attempt "

// FailureText returns how the text of a job.StepError begins. The queue finds the step that a job has died of by this text in the job's
// reason, so the format must never change.
func FailureText(step string, attempts int) string {
	return fmt.Sprintf("step %.100q%s%d: ", step, hasFailed, attempts)
}

// OtherDeath is the text of job.ErrDead. In a job's reason, the text after it is the reason of the other job that died.
const OtherDeath = "the job is dead"

// OwnPart returns the part of a job's reason that certainly does not come from another job, such as a child.
func OwnPart(reason string) string {
	own, _, _ := strings.Cut(reason, OtherDeath+": ")
	return own
}

// NamesFailure reports whether the reason of a job may have the FailureText of one of its steps.
func NamesFailure(reason string) bool { return strings.Contains(OwnPart(reason), `"`+hasFailed) }

// WentOn is added after the FailureText of a step that has Failures.IsPassed set.
const WentOn = "the handler has gone on after that step, so RunNow does not call it again"

// Undos is the note of Undo. The queue keeps the records elsewhere.
type Undos struct {
	Jobs int `json:"jobs"`
	// Steps names the steps whose tokens the handler has asked for since its last Undo.
	Steps []string `json:"steps,omitzero"`
	// IsHandled says that the program had a handler for the kind of each record. A stored note may lack it even so.
	IsHandled bool `json:"handled,omitzero"`
}
