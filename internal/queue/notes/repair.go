package notes

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/timeline"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// This file has what an operator can change in the notes of a job that is not in work. After an error nothing has changed.

// Refuse returns the error of a repair that is not possible.
func Refuse(format string, args ...any) error {
	return fmt.Errorf("%w: %s", kafka.ErrInvalidConfig, fmt.Sprintf(format, args...))
}

// callsOf returns the events of a job's calls, in their order.
func callsOf(p *ledger.Partition, job *jobtable.Job) (calls []jobtable.Event, err error) {
	first := jobtable.Note{Kind: jobtable.CallNote}
	scanErr := p.Table.ScanNotes(job.Offset, first, jobtable.CallNote, func(_ jobtable.NoteKind, name, value []byte) (more bool) {
		var e jobtable.Event
		e, err = timeline.CallEvent(string(name), value)
		calls = append(calls, e)
		return err == nil
	})
	slices.SortFunc(calls, func(a, b jobtable.Event) int { return cmp.Compare(a.Order, b.Order) })
	return calls, cmp.Or(scanErr, err)
}

// Rewinding is the calls that a rewind drops.
type Rewinding struct {
	step    string
	from    jobtable.Event
	Dropped []jobtable.Event // in their order
	// DropsSignals says that the signals of the dropped calls go too, also those that have come too late.
	DropsSignals bool
}

// PlanRewind returns the calls that have to be dropped to run a job again from the call with that name. Errors: kafka.ErrInvalidConfig.
func PlanRewind(p *ledger.Partition, job *jobtable.Job, step string) (r Rewinding, _ error) {
	calls, err := callsOf(p, job)
	if err != nil {
		return r, err
	}
	i := slices.IndexFunc(calls, func(e jobtable.Event) bool { return e.Name == step && e.Kind == callnote.Step })
	if i < 0 {
		i = slices.IndexFunc(calls, func(e jobtable.Event) bool { return e.Name == step })
	}
	if i < 0 {
		return r, Refuse("the job's timeline has no step %.100q; steps that an earlier Runnel has saved have no place in it", step)
	}

	r = Rewinding{step: step, from: calls[i]}
	// The steps inside a step are saved before it.
	for i > 0 && !r.from.IsInner && calls[i-1].IsInner && calls[i-1].Position == r.from.Position {
		i--
	}
	r.Dropped = calls[i:]
	return r, r.check(p, job, calls[:i])
}

// check refuses a rewind that would drop children, a received message, an Undo, or a step that a kept Undo covers.
func (r *Rewinding) check(p *ledger.Partition, job *jobtable.Job, kept []jobtable.Event) error {
	undoOf := map[string]string{} // by the name of a step
	lastUndo := ""                // the last Undo, unless a step has come after it
	for _, e := range kept {
		switch e.Kind {
		case callnote.Step:
			lastUndo = ""
		case callnote.Undo:
			value, _, err := Get(p, job, jobtable.HandlerNote, timeline.NoteOf(&e))
			if err != nil {
				return err
			}
			var note callnote.Undos
			_ = json.Unmarshal(value, &note) // any handler can set a note of this name
			for _, step := range append(note.Steps, e.Name) {
				undoOf[step] = e.Name
			}
			lastUndo = e.Name
		}
	}

	for _, e := range r.Dropped {
		switch undo := cmp.Or(undoOf[e.Name], lastUndo); {
		case e.HasChildren:
			return Refuse("a rewind to %.100q would drop the children of %.100q", r.step, e.Name)
		case e.Message != 0:
			return Refuse("a rewind to %.100q would drop the message that %.100q has received", r.step, e.Name)
		case e.Kind == callnote.Undo:
			return Refuse("a rewind to %.100q would drop the Undo %.100q", r.step, e.Name)
		case e.Kind == callnote.Step && undo != "":
			return Refuse("a rewind to %.100q would drop the step %.100q, which the Undo %.100q precedes", r.step, e.Name, undo)
		}
	}
	return nil
}

// Apply drops the calls. Each step among them gets a new token.
func (r *Rewinding) Apply(p *ledger.Partition, job *jobtable.Job) error {
	edit := edit{partition: p, job: job}
	edit.totals, edit.err = TotalsOf(p, job)
	var signals []string
	for _, e := range r.Dropped {
		edit.remove(timeline.NoteOf(&e))
		if r.DropsSignals && e.Kind == callnote.Await && edit.discountSignal(e.Name) {
			signals = append(signals, e.Name)
		}
		if e.Kind == callnote.Step {
			edit.remove(callnote.Name(callnote.Try, e.Name))
			counter := callnote.Name(callnote.Rewound, e.Name)
			rewinds, _ := strconv.Atoi(string(edit.remove(counter)))
			if !sabotage.On(sabotage.TokenReused) {
				edit.set(counter, []byte(strconv.Itoa(rewinds+1)))
			}
		}
	}
	if edit.err != nil {
		return edit.err
	}

	for _, e := range r.Dropped {
		p.Table.RemoveRoundNote(job.Offset, &edit.totals, jobtable.CallNote, timeline.NoteOf(&e))
		e.Outcome = jobtable.OutcomeDropped
		e.End = cmp.Or(e.End, p.Queue.Now.Wall)
		timeline.Add(p, job.Offset, &edit.totals, e)
	}
	for _, name := range signals {
		p.Table.RemoveSignal(job.Offset, &edit.totals, name)
		timeline.Add(p, job.Offset, &edit.totals, jobtable.Event{Kind: jobtable.EventChange, Name: name, Outcome: jobtable.OutcomeSignalRemoved})
	}
	edit.totals.Reached = min(edit.totals.Reached, max(r.from.Position-1, 0))
	return edit.apply(jobtable.OutcomeRewound, r.step)
}

// edit collects the changes of a handler's notes, so that all reads come first.
type edit struct {
	partition *ledger.Partition
	job       *jobtable.Job
	totals    jobtable.NoteTotals
	removed   []string
	notes     []jobtable.Note
	err       error
}

// remove adds a note to those that apply will remove, and returns its value.
func (e *edit) remove(name string) []byte {
	value, found, err := Get(e.partition, e.job, jobtable.HandlerNote, name)
	e.err = cmp.Or(e.err, err)
	if found {
		e.removed = append(e.removed, name)
		e.count(-1, name, value)
	}
	return value
}

// discountSignal subtracts a signal from the totals, and reports whether the job has the signal. The caller removes the signal itself.
func (e *edit) discountSignal(name string) bool {
	value, found, err := Get(e.partition, e.job, jobtable.SignalNote, name)
	e.err = cmp.Or(e.err, err)
	if found {
		e.count(-1, name, value)
	}
	return found
}

// set adds a note to those that apply will store. If the job may already have the note, call remove first, so that the totals stay right.
func (e *edit) set(name string, value []byte) {
	e.notes = append(e.notes, jobtable.Note{Kind: jobtable.HandlerNote, Name: name, Value: value})
	e.count(1, name, value)
}

func (e *edit) count(sign int64, name string, value []byte) {
	e.totals.Notes += sign
	e.totals.Bytes += sign * int64(len(name)+len(value))
}

// apply makes the changes, and adds an event for them to the timeline.
func (e *edit) apply(outcome, name string) error {
	p := e.partition
	for _, name := range e.removed {
		p.Table.RemoveRoundNote(e.job.Offset, &e.totals, jobtable.HandlerNote, name)
	}
	p.Queue.Edits++
	timeline.Add(p, e.job.Offset, &e.totals, jobtable.Event{Kind: jobtable.EventChange, Name: name, Outcome: outcome})
	return Set(p, e.job, e.totals, e.notes...)
}

// editWait begins to change the note of a call that waits. found says that the job has it.
func editWait(p *ledger.Partition, job *jobtable.Job, name string) (e *edit, note callnote.Wait, found bool) {
	e = &edit{partition: p, job: job}
	e.totals, e.err = TotalsOf(p, job)
	value := e.remove(name)
	found = value != nil && json.Unmarshal(value, &note) == nil
	return e, note, found
}

// setWait sets the note of a call that waits, and updates the call's event in the timeline.
func (e *edit) setWait(name string, wait callnote.Wait) error {
	value, err := json.Marshal(wait)
	note := client.Note{Name: name, Value: value}
	call, callErr := timeline.PrepareCall(e.partition, e.job, &note)
	if err := cmp.Or(e.err, err, callErr); err != nil {
		return err
	}
	e.set(name, value)
	call.Store(e.partition, e.job.Offset, &e.totals, &note, timeline.Saver{})
	return nil
}

// EndSleep ends a sleep of the job early. With isDryRun it only checks. Errors: kafka.ErrInvalidConfig.
func EndSleep(p *ledger.Partition, job *jobtable.Job, sleep string, isDryRun bool) error {
	name := callnote.Name(callnote.Sleep, sleep)
	e, note, found := editWait(p, job, name)
	switch {
	case e.err != nil:
		return e.err
	case !found || note.Outcome != "":
		return Refuse("the job is not in a sleep %.100q", sleep)
	case isDryRun:
		return nil
	}
	note.Outcome = callnote.TimedOut
	if err := e.setWait(name, note); err != nil {
		return err
	}
	return e.apply(jobtable.OutcomeSleepEnded, sleep)
}

// RemoveSignal removes a signal from a job, so that another signal with that name can be sent. A call of Await that has received the
// signal waits again. If the job has made further calls since, RemoveSignal refuses. With isDryRun it only checks. Errors:
// kafka.ErrInvalidConfig.
func RemoveSignal(p *ledger.Partition, job *jobtable.Job, signal string, isDryRun bool) error {
	name := callnote.Name(callnote.Await, signal)
	calls, callsErr := callsOf(p, job)
	e, note, isAwaited := editWait(p, job, name)
	found := e.discountSignal(signal)
	i := slices.IndexFunc(calls, func(e jobtable.Event) bool { return timeline.NoteOf(&e) == name })
	wasTaken := isAwaited && note.Outcome == callnote.Signalled
	switch err := cmp.Or(callsErr, e.err); {
	case err != nil:
		return err
	case !found:
		return Refuse("the job has no signal %.100q", signal)
	case wasTaken && i < len(calls)-1:
		return Refuse("the job has acted on the signal %.100q; run it again from there, and have that drop the signals", signal)
	case isDryRun:
		return nil
	}

	if wasTaken {
		note.Outcome = ""
	}
	if isAwaited {
		if err := e.setWait(name, note); err != nil {
			return err
		}
	}
	p.Table.RemoveSignal(job.Offset, &e.totals, signal)
	return e.apply(jobtable.OutcomeSignalRemoved, signal)
}
