package unwind

import (
	"encoding/json"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// maxFailedSteps bounds the notes that WarnOfDoubt reads for one job.
const maxFailedSteps = 100

// WarnOfDoubt logs a warning if a job's undos will run although a timeout, a crash or a stop has cut one of its steps short. The effect
// of that step may still arrive, after its undo has found nothing. Call it when the event has finished a job as cancelled or replaced.
// old has the status that the job had.
//
// A step that is cut short after the cancel can save no note, so package job logs the warning for such a step.
func WarnOfDoubt(p *ledger.Partition, old *jobtable.Job, e *rules.Event) {
	if !old.Is(jobtable.HasNotes) {
		return
	}
	ending, found, _ := p.Table.Ending(old.Offset) // only a warning depends on these reads
	if !found || ending.SkipsUndo {
		return
	}
	if totals, _ := p.Table.NoteTotals(old.Offset); totals.Undos == 0 {
		return
	}

	q := p.Queue
	attrs := []any{"queue", q.Name, "id", ending.ID, "partition", p.TP, "offset", old.Offset}
	wasInterrupted := e.Doubt == rules.DoubtRaised || (old.Is(jobtable.Interrupted) && e.Doubt != rules.DoubtSettled)
	if step := stepInDoubt(p, old.Offset); step != "" {
		q.Drops.Warn(client.WarnUndoAfterCut, append(attrs, "step", step)...)
	} else if wasInterrupted {
		q.Drops.Warn(client.WarnUndoAfterCut, append(attrs, "cause", "a crash or a stop has ended an attempt")...)
	}
}

// stepInDoubt returns the name of a step that has no value and may have had its effect, or "".
func stepInDoubt(p *ledger.Partition, offset int64) string {
	notes, _ := p.Table.Notes(offset, jobtable.HandlerNote, callnote.Name(callnote.Try, ""), maxFailedSteps)
	for _, n := range notes {
		verb, step := callnote.Split(n.Name)
		var failures callnote.Failures
		if verb != callnote.Try || json.Unmarshal(n.Value, &failures) != nil || !failures.InDoubt {
			continue
		}
		if _, hasValue, _ := p.Table.Note(offset, jobtable.HandlerNote, callnote.CallOf(n.Name)); !hasValue {
			return step
		}
	}
	return ""
}
