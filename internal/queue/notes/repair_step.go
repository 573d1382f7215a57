package notes

import (
	"cmp"
	"encoding/json"
	"strings"

	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// A step that has failed for good stays failed once its handler has made another call, since the handler may have acted on the failure.
// But if the job died of that failure, the handler did not cope with it, whatever its other goroutines did meanwhile. Such a step can be
// retried.

// StepRetry is the failed steps of a dead job that get new attempts.
type StepRetry struct {
	returned []failedStep // the job has died of these
	others   []failedStep // any revival renews these
}

type failedStep struct {
	name string
	callnote.Failures
}

// PlanStepRetry finds the steps whose errors appear in the reason of a dead job. It relies on the reason because workers of earlier
// releases record nothing else. Errors: kafka.ErrInvalidConfig.
func PlanStepRetry(p *ledger.Partition, job *jobtable.Job) (r StepRetry, _ error) {
	if !job.State.IsDead() {
		return r, Refuse("the job is not dead")
	}
	failed, err := failedSteps(p, job)
	if err != nil {
		return r, err
	}
	for _, step := range failed {
		switch {
		case strings.Contains(callnote.OwnPart(job.Reason), callnote.FailureText(step.name, step.Attempts)):
			r.returned = append(r.returned, step)
		case !step.IsPassed:
			r.others = append(r.others, step)
		}
	}
	if len(r.returned) == 0 {
		return r, Refuse("the job has not died of the failure of a step")
	}
	return r, nil
}

// failedSteps returns the steps that have no attempt left and no value, sorted by name.
func failedSteps(p *ledger.Partition, job *jobtable.Job) (failed []failedStep, _ error) {
	var tried []failedStep
	prefix := callnote.Name(callnote.Try, "")
	first := jobtable.Note{Kind: jobtable.HandlerNote, Name: prefix}
	err := p.Table.ScanNotes(job.Offset, first, jobtable.HandlerNote, func(_ jobtable.NoteKind, note, value []byte) (more bool) {
		name, isTry := strings.CutPrefix(string(note), prefix)
		step := failedStep{name: name}
		if isTry && json.Unmarshal(value, &step.Failures) == nil && (step.IsFailed || step.IsLastCall) {
			tried = append(tried, step)
		}
		return isTry
	})
	for _, step := range tried {
		_, hasValue, readErr := Get(p, job, jobtable.HandlerNote, callnote.Name(callnote.Step, step.name))
		err = cmp.Or(err, readErr)
		if !hasValue {
			failed = append(failed, step)
		}
	}
	return failed, err
}

// Steps returns the names of all steps that will be called again. The steps that the job died of come first.
func (r *StepRetry) Steps() (names []string) {
	for _, step := range append(r.returned, r.others...) {
		names = append(names, step.name)
	}
	return names
}

// Apply clears IsPassed on the steps that the job died of, so that reviving the job gives them new attempts. They keep their tokens.
func (r *StepRetry) Apply(p *ledger.Partition, job *jobtable.Job) error {
	edit := edit{partition: p, job: job}
	edit.totals, edit.err = TotalsOf(p, job)
	for _, step := range r.returned {
		step.IsPassed = false
		value, err := json.Marshal(step.Failures)
		edit.err = cmp.Or(edit.err, err)
		name := callnote.Name(callnote.Try, step.name)
		edit.remove(name)
		edit.set(name, value)
	}
	if edit.err != nil {
		return edit.err
	}
	return edit.apply(jobtable.OutcomeStepRetried, r.returned[0].name)
}
