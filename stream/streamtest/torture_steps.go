package streamtest

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/queue/callnote"
)

// WithStepFaults makes Torture try every fault at every step of the workload's workflows; see package job. It learns the steps from the
// first run, by their kinds and names. That run waits for each Sleep to end, but for no other wait; see Trial.SetIdleTimeout. Each step
// then gets five further runs, in which the first job that comes to it has one fault:
//
//   - replay: the attempt ends once the step is saved, and the job runs again.
//   - failure: the step fails once without being called, and the job runs again after its next call.
//   - lasting failure: it fails for good. If the workflow dies of that, the cause is removed and the workflow is brought back.
//     If it dies again, it is cancelled.
//   - cancel: the workflow is cancelled with its tree, after the step's effect and before its outcome is saved. A call that waits, such as
//     Sleep, gets only this fault.
//   - power cut: the power is cut at that same moment.
//
// After a cancel or a lasting failure the workload may give up, as with WithFaults. The check has to call Trial.Resume and then judge
// the effects, such as that each order is either paid and shipped, or neither.
//
// Torture itself fails a run in which a replay asks for other calls than the attempt before, or for the same in another order. It
// compares only the calls on the handler's own goroutine. After the first run it also replays each workflow hours and weeks later,
// without an effect, which finds a branch on the clock. A failure names the step and the fault, and prints how to repeat it.
//
// The cancel hits the first round of a workflow. A cancel in a later round would not run the undos of rounds that have ended with
// job.Job.Finish. Torture names those undos in a line on standard error, and in the report of any failure. They are not a failure
// themselves, since dropping them is right where each round is final, as in a subscription.
func WithStepFaults() Option { return func(c *config) { c.stepFaults = true } }

const (
	faultVariable = "RUNNEL_TORTURE_FAULT"
	// maxFaultedCalls bounds the time for a workload whose names never repeat.
	maxFaultedCalls = 200
)

// kindCall is a call in the jobs of one kind.
type kindCall struct{ kind, call string }

func (c kindCall) String() string {
	verb, name := callnote.Split(c.call)
	return fmt.Sprintf("%s %q of kind %q", verb, name, c.kind)
}

// stepFault is the fault of one run.
type stepFault struct {
	name string // "": none
	at   kindCall
}

// The names of the faults.
const (
	faultReplay         = "replay"
	faultFailure        = "failure"
	faultLastingFailure = "lasting-failure"
	faultCancel         = "cancel"
	faultPowerCut       = "power-cut"
)

var faultTexts = map[string]string{
	faultReplay:         "a replay after %v",
	faultFailure:        "one failure of %v, and a replay after the next call",
	faultLastingFailure: "a lasting failure of %v",
	faultCancel:         "a cancel of the workflow during %v",
	faultPowerCut:       "a power cut between the effect and the note of %v",
}

// faultsAt returns the faults that a call can have.
func faultsAt(at kindCall) (faults []stepFault) {
	names := []string{faultCancel}
	switch verb, _ := callnote.Split(at.call); verb {
	case callnote.Step:
		names = []string{faultReplay, faultFailure, faultLastingFailure, faultCancel, faultPowerCut}
	case callnote.Undo:
		names = nil
	}
	for _, name := range names {
		faults = append(faults, stepFault{name, at})
	}
	return faults
}

// encode returns the value of faultVariable, which needs no quotes in a shell.
func (f stepFault) encode() string {
	verb, name := callnote.Split(f.at.call)
	return strings.Join([]string{f.name, url.QueryEscape(f.at.kind), verb, url.QueryEscape(name)}, "/")
}

func parseStepFault(text string) (f stepFault, ok bool) {
	parts := strings.Split(text, "/")
	if len(parts) != 4 || faultTexts[parts[0]] == "" {
		return f, false
	}
	kind, kindErr := url.QueryUnescape(parts[1])
	name, nameErr := url.QueryUnescape(parts[3])
	return stepFault{parts[0], kindCall{kind, callnote.Name(parts[2], name)}}, kindErr == nil && nameErr == nil
}

// leftUndos returns a line for each kind whose undos a cancel would not have run, in the first run.
func (s *stepProbe) leftUndos(test string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	var lines strings.Builder
	for _, kind := range slices.Sorted(maps.Keys(s.leftUndo)) {
		fmt.Fprintf(&lines, "Torture: in %s, a cancel in a later round of kind %q leaves noted undos behind, such as %q, "+
			"since the rounds end with Finish. Use Job.Continue if a cancel has to undo all rounds.\n", test, kind, s.leftUndo[kind])
	}
	return lines.String()
}

// runStepFaults performs one run for each fault at each of the calls that the first run has seen. It returns the report of the first run
// that fails, or "".
func (c *campaign) runStepFaults(t *testing.T, calls []kindCall) string {
	t.Helper()
	if len(calls) == 0 {
		return "Torture: WithStepFaults has seen no step in the workload; it has to run a queue of package job on its client"
	}
	if len(calls) > maxFaultedCalls {
		t.Logf("Torture: only the first %d of %d calls get faults; a shorter workload is tested better", maxFaultedCalls, len(calls))
	}
	runs, missed := 0, 0
	for _, at := range calls[:min(len(calls), maxFaultedCalls)] {
		for _, fault := range faultsAt(at) {
			r := newTortureRun(c, c.nextSeed(true), fault)
			if !r.passes(t) {
				return fmt.Sprintf("Torture: the run with a fault at %v failed\n%s%s", at, r.report(), r.replayLine(t))
			}
			runs++
			if !r.steps.hasStruck() {
				missed++
			}
		}
	}
	t.Logf("Torture: %d runs with faults at %d calls of workflows passed; %d did not reach their call", runs, len(calls), missed)
	return ""
}
