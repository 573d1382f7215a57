package timeline

import (
	"cmp"
	"encoding/json"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Call is the event of the call that a handler's note belongs to, before the note is set.
type Call struct {
	name  string // "": the note has no event
	event jobtable.Event
}

// PrepareCall reads the current event of the call that a note belongs to, so that Call.Store can update it without a read.
func PrepareCall(p *ledger.Partition, job *jobtable.Job, n *client.Note) (c Call, err error) {
	if n.Name == callnote.Progress {
		return Call{}, nil
	}
	c.name = callnote.CallOf(n.Name)
	if job.Is(jobtable.HasNotes) && !n.IsFirst {
		c.event, _, err = p.Table.CallEvent(job.Offset, c.name)
	}
	return c, err
}

// Store updates the call's event for the note n, which the caller is setting, and writes the event to the table. The caller stores the
// totals.
func (c *Call) Store(p *ledger.Partition, offset int64, totals *jobtable.NoteTotals, n *client.Note, by Saver) {
	if c.name == "" {
		return
	}
	q := p.Queue
	e := &c.event
	if e.Order == 0 {
		e.Order = NextOrder(q, totals)
		e.Time = cmp.Or(min(n.Began, q.Now.Wall), q.Now.Wall)
	}
	e.Position = cmp.Or(n.Position, e.Position)
	e.IsInner = n.IsInner
	e.HasChildren = e.HasChildren || by.HasChildren
	e.Worker = cmp.Or(by.Worker, e.Worker)
	describe(e, n.Name, n.Value, q.Now.Wall)
	e.Message = n.Message
	p.Table.SetRoundNote(offset, totals, jobtable.Note{Kind: jobtable.CallNote, Name: c.name, Value: e.Encode()})
}

// Saver holds the facts about a call that its note does not contain.
type Saver struct {
	Worker      string
	HasChildren bool
}

// describe updates an event from a note of its call. It does not set the call's name, which is in the event's key.
func describe(e *jobtable.Event, note string, value []byte, now int64) {
	verb, _ := callnote.Split(note)
	wasBegun := e.Outcome == jobtable.OutcomeInterrupted
	e.Outcome = jobtable.OutcomeSucceeded
	e.End = now
	switch verb {
	case callnote.Step:
		e.Until = 0
		e.Error = ""
		if !wasBegun {
			e.Count++
		}
	case callnote.Try:
		describeFailures(e, value)
	case callnote.Sleep, callnote.Await, callnote.Receive, callnote.All:
		describeWait(e, verb, value)
	case callnote.Undo:
		var undos callnote.Undos
		_ = json.Unmarshal(value, &undos) // any handler can set a note of this name
		e.Count = int64(undos.Jobs)
	}
}

func describeFailures(e *jobtable.Event, value []byte) {
	var note callnote.Failures
	_ = json.Unmarshal(value, &note) // see describe
	e.Count = int64(note.Attempts)
	e.Until = millisOf(note.Until)
	e.Error = kafka.Shorten(cmp.Or(note.Error, e.Error), kafka.MaxReason)
	switch {
	case note.IsFailed:
		e.Outcome = jobtable.OutcomeFailed
	case note.IsLastCall: // so it stays if the call never returns
		e.Outcome = jobtable.OutcomeInterrupted
	default:
		e.Outcome = jobtable.OutcomeWaiting
		e.End = 0
	}
}

func describeWait(e *jobtable.Event, verb string, value []byte) {
	var note callnote.Wait
	_ = json.Unmarshal(value, &note) // see describe
	e.Until = millisOf(note.Until)
	e.Count = int64(note.Children)
	e.Box = kafka.Shorten(note.Box, kafka.MaxReason)
	switch {
	case note.Outcome == "":
		e.Outcome = jobtable.OutcomeWaiting
		e.End = 0
	case note.Outcome == callnote.TimedOut && verb != callnote.Sleep:
		e.Outcome = jobtable.OutcomeTimedOut
	}
}

func millisOf(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return t.UnixMilli()
}

// CallEvent reads a jobtable.CallNote.
func CallEvent(name string, value []byte) (jobtable.Event, error) {
	e, err := jobtable.DecodeEvent(value)
	e.Kind, e.Name = callnote.Split(name)
	e.Kind = cmp.Or(e.Kind, jobtable.EventNote)
	return e, err
}

// NoteOf returns the name of the note that a call's event is named after.
func NoteOf(e *jobtable.Event) string {
	if e.Kind == jobtable.EventNote {
		return e.Name
	}
	return callnote.Name(e.Kind, e.Name)
}
