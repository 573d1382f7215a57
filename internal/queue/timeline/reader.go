package timeline

import (
	"bytes"
	"cmp"
	"encoding/json"
	"slices"

	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// A timeline has the first and the last of a job's events, and some of its children.
const (
	firstShown, lastShown = 100, 400
	maxChildren           = 200
	// minOpenChildren places are kept for open children, however many have failed.
	minOpenChildren = 20
	// MaxWaitingUndos is how many of the undos that have not been enqueued yet are listed.
	MaxWaitingUndos = maxChildren / 2
	// MaxValue is how many bytes of a value an event has.
	MaxValue = 1024
)

// Entry is an event for a caller.
type Entry struct {
	jobtable.Event
	At ledger.Place // Event.Place by the name of its topic
}

// Reader assembles the timeline of one job from its notes. Its memory grows with the job's calls, but not with its children.
type Reader struct {
	Offset int64
	// WithValues adds the values of steps, signals, messages and children.
	WithValues bool
	// WithUndos adds the undos that have not been enqueued yet.
	WithUndos bool

	next     jobtable.Note // where the scan continues
	events   []jobtable.Event
	slots    int64 // how many of the events came from slots
	children childList
	undos    []jobtable.Note // of the kinds jobtable.UndoNote and UndoJobNote
}

// Expect makes room for the events of a job with these totals.
func (r *Reader) Expect(totals *jobtable.NoteTotals) {
	r.events = slices.Grow(r.events, int(min(max(totals.Notes+totals.Events, 0), firstShown)))
}

// Step reads further notes, and reports whether those were the last.
func (r *Reader) Step(p *ledger.Partition) (isDone bool, err error) {
	q := p.Queue
	r.next.Kind = max(r.next.Kind, jobtable.ChildNote)
	isDone = true
	read := 0
	scanErr := p.Table.ScanNotes(r.Offset, r.next, jobtable.IndirectNote, func(kind jobtable.NoteKind, name, value []byte) (more bool) {
		r.next = jobtable.Note{Kind: kind, Name: string(name)}
		if read == 4*q.Limits.Chunk {
			isDone = false
			return false
		}
		read++
		err = r.add(kind, r.next.Name, value)
		return err == nil
	})
	q.Spend(ledger.JobCost + read*ledger.JobCost/8)
	err = cmp.Or(scanErr, err)
	return isDone && err == nil, err
}

func (r *Reader) add(kind jobtable.NoteKind, name string, value []byte) (err error) {
	var e jobtable.Event
	switch kind {
	case jobtable.CallNote:
		e, err = CallEvent(name, value)
	case jobtable.SlotNote:
		e, err = jobtable.DecodeEvent(value)
		r.slots++
	case jobtable.ChildNote:
		child, err := jobtable.DecodeChild(value)
		r.children.add(name, &child, r.WithValues)
		return err
	case jobtable.IndirectNote:
		at, err := jobtable.DecodeIndirect(name)
		r.children.add("", &jobtable.Child{Place: at}, false)
		return err
	case jobtable.UndoNote, jobtable.UndoJobNote:
		r.addUndo(jobtable.Note{Kind: kind, Name: name, Value: value})
		return nil
	default:
		return nil
	}
	if err == nil {
		r.events = append(r.events, e)
	}
	return err
}

// addUndo keeps the undos that run next, and the jobs of those that have run last.
func (r *Reader) addUndo(n jobtable.Note) {
	if n.Kind == jobtable.UndoNote && (!r.WithUndos || len(r.undos) >= MaxWaitingUndos) {
		return
	}
	n.Value = bytes.Clone(n.Value)
	r.undos = append(r.undos, n)
	if len(r.undos) > maxChildren {
		first := slices.IndexFunc(r.undos, func(n jobtable.Note) bool { return n.Kind == jobtable.UndoJobNote })
		r.undos = slices.Delete(r.undos, first, first+1)
	}
}

// Events returns the timeline: the job's parent, its own events in their order, its children, and its undos. The events in present come
// after the job's stored events. Call it only once, after Step has reported that it is done.
func (r *Reader) Events(
	p *ledger.Partition, totals *jobtable.NoteTotals, link *jobtable.Link, present ...jobtable.Event,
) (events []jobtable.Event, err error) {
	slices.SortFunc(r.events, func(a, b jobtable.Event) int { return cmp.Compare(a.Order, b.Order) })
	own := withoutCopy(r.events)
	overwritten := totals.Events - r.slots + int64(len(r.events)-len(own))
	r.children.endCalls(own)
	events = shorten(merge(append(own, present...)), overwritten)
	if link != nil {
		events = slices.Insert(events, 0, jobtable.Event{Kind: jobtable.EventParent, Name: link.Name, Place: link.Parent})
	}
	if r.WithValues { // the job has forgotten those of earlier rounds
		err = addValues(p, r.Offset, events[roundStart(events):])
	}
	undos, undoErr := r.undoEvents()
	return append(append(events, r.children.events()...), undos...), cmp.Or(err, undoErr)
}

// merge combines the events of one message, and those of a step that is running again. It keeps the first event, and gives it the outcome
// of the last. It overwrites events.
func merge(events []jobtable.Event) []jobtable.Event {
	merged := events[:0]
	messages := map[int64]int{}
	steps := map[string]int{}
	for _, e := range events {
		message, isKnownMessage := messages[e.Message]
		step, isKnownStep := steps[e.Name]
		switch {
		case e.Kind == jobtable.EventMessage && isKnownMessage:
			merged[message].Outcome = e.Outcome
			merged[message].Value = e.Value
			continue
		case e.Kind == callnote.Step && isKnownStep && e.Outcome == jobtable.OutcomeRunning:
			if known := &merged[step]; known.Outcome != jobtable.OutcomeSucceeded { // a worker's report may come late
				known.Outcome = e.Outcome
				known.End = 0
				known.Until = 0
			}
			continue
		case beginsRound(&e):
			clear(steps)
		case e.Kind == jobtable.EventMessage:
			messages[e.Message] = len(merged)
		case e.Kind == callnote.Step && e.Outcome != jobtable.OutcomeDropped:
			steps[e.Name] = len(merged)
		}
		merged = append(merged, e)
	}
	return merged
}

// shorten replaces the events in the middle of a long timeline with a gap. overwritten is the number of events that were overwritten in
// their slots, which the gap counts too.
func shorten(events []jobtable.Event, overwritten int64) []jobtable.Event {
	from := min(len(events), firstSlots)
	to := from
	if len(events) > firstShown+lastShown {
		from = firstShown
		to = len(events) - lastShown
	}
	gap := jobtable.Event{Kind: jobtable.EventGap, Count: max(overwritten, 0) + int64(to-from)}
	if gap.Count == 0 {
		return events
	}
	if start := roundStart(events); from <= start && start < to {
		gap.Count--
		return slices.Replace(events, from, to, events[start], gap)
	}
	return slices.Replace(events, from, to, gap)
}

// addValues adds their values to the events. It skips a signal that has been removed, since another signal may have its name by now.
func addValues(p *ledger.Partition, offset int64, events []jobtable.Event) error {
	isRemoved := map[string]bool{}
	for i := range slices.Backward(events) {
		e := &events[i]
		isRemoved[e.Name] = isRemoved[e.Name] || e.Outcome == jobtable.OutcomeSignalRemoved
		if e.Kind == jobtable.EventSignal && isRemoved[e.Name] {
			continue
		}
		if err := addValue(p, offset, e); err != nil {
			return err
		}
	}
	return nil
}

// addValue gives an event the value that its job has saved or got.
func addValue(p *ledger.Partition, offset int64, e *jobtable.Event) (err error) {
	var value []byte
	switch {
	case e.Kind == jobtable.EventSignal || (e.Kind == callnote.Await && e.Outcome == jobtable.OutcomeSucceeded):
		value, _, err = p.Table.Note(offset, jobtable.SignalNote, e.Name)
	case e.Outcome != jobtable.OutcomeSucceeded:
	case e.Kind == callnote.Step || e.Kind == jobtable.EventNote:
		value, _, err = p.Table.Note(offset, jobtable.HandlerNote, NoteOf(e))
	case e.Kind == callnote.Receive:
		var note callnote.Wait
		value, _, err = p.Table.Note(offset, jobtable.HandlerNote, NoteOf(e))
		_ = json.Unmarshal(value, &note) // see describe
		value = note.Message
	}
	if len(value) > 0 {
		e.Value = Clip(value)
	}
	return err
}

// Clip returns a copy of as much of a value as an event has.
func Clip(value []byte) []byte { return bytes.Clone(value[:min(len(value), MaxValue)]) }

// undoEvents returns the events of the undos: first the enqueued undos, then the others, each group in the order in which they run.
func (r *Reader) undoEvents() (events []jobtable.Event, _ error) {
	var waiting []jobtable.Event
	isEnqueued := map[string]bool{}
	for _, n := range slices.Backward(r.undos) {
		if n.Kind == jobtable.UndoJobNote {
			job, err := jobtable.DecodeUndoJob(n.Value)
			if err != nil {
				return nil, err
			}
			isEnqueued[n.Name] = true
			events = append(events, undoJobEvent(&job))
		} else if !isEnqueued[n.Name] {
			undo, err := jobtable.DecodeUndo(n)
			if err != nil {
				return nil, err
			}
			waiting = append(waiting, jobtable.Event{Kind: jobtable.EventUndoJob, Name: undo.Name, Outcome: jobtable.OutcomeWaiting})
		}
	}
	slices.Reverse(events)
	slices.Reverse(waiting)
	return append(events, waiting...), nil
}

// undoJobEvent describes an undo that has been enqueued or dropped. An undo keeps no result, so even after a success its value is a remark.
func undoJobEvent(job *jobtable.UndoJob) jobtable.Event {
	e := childEvent(jobtable.EventUndoJob, job.Name, &job.Child, false)
	e.Error = string(job.Value)
	if job.Outcome == jobtable.Died && rules.IsHeldUndo(e.Error) {
		e.Outcome = jobtable.OutcomeHeld
	}
	return e
}
