package ops

import (
	"context"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/stream"
)

// changeRisks counts the jobs of a change for which a repair of the single job would warn, or refuse.
type changeRisks struct {
	cancelledUndos int
	overtaken      int // dead workflows to cancel, after a later job of their id has succeeded
	releasedUndos  int
	passedSteps    int
	beyondDeadline int
	waived         kafka.Waivers
}

// add counts a job that the change applies to.
func (r *changeRisks) add(c jobChange, selected *stream.Job, f *stream.JobFilter, now time.Time) {
	if c.revives {
		filter := query.Filter{Error: f.Error, ErrorKind: f.ErrorKind}
		r.waived |= filter.Waivers()
	}
	switch {
	case c.cancels && selected.IsUndo:
		r.cancelledUndos++
	case c.cancels && selected.HasLaterSuccess && selected.HasNotes:
		r.overtaken++
	case !c.revives || selected.State != stream.JobDead:
	case rules.IsHeldUndo(selected.LastError):
		r.releasedUndos++
	case new(jobOf(selected)).isDeadBeyondDeadline(now.UnixMilli()):
		r.beyondDeadline++
	case new(jobOf(selected)).needsStepRetry():
		r.passedSteps++
	}
}

// warnings returns a sentence for each risk, in the form of a note.
func (r *changeRisks) warnings(ctx context.Context, b backendClient, queue Text) (warnings []string) {
	warn := func(jobs int, noun, format string) {
		if jobs > 0 {
			warnings = append(warnings, fmt.Sprintf(format, count(jobs, noun)))
		}
	}
	warn(r.cancelledUndos, "undo", "this cancels %s; what such a job should reverse stays, and the undos that it has held back run")
	if r.overtaken > 0 && holdsUndos(ctx, b, queue) {
		warn(r.overtaken, "dead workflow",
			"this cancels %s whose work a later job of the same id has done; an undo that could reverse that work is held as a dead job")
	}
	warn(r.releasedUndos, "held undo",
		"this runs %s; unless such a job finds its effect by a token, it reverses the work of a later job with its workflow's id")
	warn(r.beyondDeadline, "dead job", "the deadline of %s has passed; such a job is only cancelled, and its undos run")
	warn(r.passedSteps, "dead job", "%s had continued after the step that it died of, which does not run again; use retry-step for such a job")
	if r.waived&kafka.WaivesRenamedField != 0 {
		warnings = append(warnings, "these jobs then run even if a field still looks renamed, with zero in that field")
	}
	if r.waived&kafka.WaivesNewSteps != 0 {
		warnings = append(warnings, "these jobs then run their new steps, so a step that has been renamed runs a second time")
	}
	return warnings
}
