package notes

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/timeline"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// A job that continues stays where it is, and forgets its calls. So its undos, its deadline, its parent, its id and the callers of Wait
// need no change, and a round costs only what it has saved itself.

// MaxUndos is how many undos a job can take into a further round.
const MaxUndos = 100_000

// earlierChildPrefix begins the name that a child gets if it outlasts its round, since the next round may use its name again.
const earlierChildPrefix = "(round "

// BeginRound makes a job in work forget its calls, and gives it the value for its next attempts. After an error nothing has changed.
func BeginRound(p *ledger.Partition, job *jobtable.Job, round jobtable.Round) error {
	totals, err := TotalsOf(p, job)
	if err := cmp.Or(err, CheckRoom(p.Queue, "next round of the job", job.ID), checkUndosOfRound(p.Queue, job, totals.Undos)); err != nil {
		return err
	}
	end := roundEnd{partition: p, job: job, totals: totals}
	if err := end.read(); err != nil {
		return err
	}
	if err := mark(p, job); err != nil {
		return err
	}
	end.apply()

	end.totals.Continued++
	end.totals.Reached = 0
	timeline.AddRound(p, job.Offset, &end.totals)
	p.Table.SetRound(job.Offset, round)
	return Set(p, job, end.totals)
}

func checkUndosOfRound(q *ledger.Queue, job *jobtable.Job, undos int64) error {
	if undos > MaxUndos {
		return fmt.Errorf("%w: the job has %d undos, and can continue with %d", kafka.ErrRecordTooLarge, undos, MaxUndos)
	}
	if undos > MaxUndos/2 {
		q.Drops.Warn("job has over half of the undos with which it can continue, and dies at their limit", "queue", q.Name, "id", job.ID,
			"undos", undos)
	}
	return nil
}

// roundEnd collects what a job forgets, so that all reads come first.
type roundEnd struct {
	partition *ledger.Partition
	job       *jobtable.Job
	totals    jobtable.NoteTotals // as they will be

	notes         []string // of the handler
	calls         []jobtable.Event
	tokenUndos    []string // the note names of those for which HasToken holds
	signals       []jobtable.SignalFacts
	endedChildren []string
	lateChildren  []lateChild
}

// lateChild is one that is open or dead. It stays a child, since it may yet succeed and hand over undos.
type lateChild struct {
	note jobtable.Note
	at   ledger.Key
}

func (r *roundEnd) read() (err error) {
	if !r.job.Is(jobtable.HasNotes) {
		return nil
	}
	if r.calls, err = callsOf(r.partition, r.job); err != nil {
		return err
	}
	return cmp.Or(
		r.readHandlerNotes(), r.readUndos(), r.forEachNote(jobtable.SignalNote, r.readSignal), r.forEachNote(jobtable.ChildNote, r.readChild),
	)
}

// readUndos asks HasToken about those of this round while their calls are still there.
func (r *roundEnd) readUndos() error {
	first := slices.IndexFunc(r.calls, func(e jobtable.Event) bool { return e.Kind == callnote.Undo })
	t := r.partition.Table
	for from := ""; first >= 0; {
		undo, ok, err := t.NewestUndo(r.job.Offset, from)
		if !ok || undo.Order < r.calls[first].Order {
			return err
		}
		hasToken, err := HasToken(t, r.job.Offset, &undo)
		if err != nil {
			return err
		}
		if hasToken {
			r.tokenUndos = append(r.tokenUndos, undo.NoteName())
		}
		from = undo.NoteName() + "\x00"
	}
	return nil
}

// readHandlerNotes spares the progress, which is that of the whole job.
func (r *roundEnd) readHandlerNotes() error {
	first := jobtable.Note{Kind: jobtable.HandlerNote}
	return r.partition.Table.ScanNotes(r.job.Offset, first, jobtable.HandlerNote, func(_ jobtable.NoteKind, name, value []byte) (more bool) {
		if string(name) != callnote.Progress {
			r.notes = append(r.notes, string(name))
			r.discount(len(name) + len(value))
		}
		return true
	})
}

func (r *roundEnd) discount(size int) {
	r.totals.Notes--
	r.totals.Bytes -= int64(size)
}

func (r *roundEnd) forEachNote(kind jobtable.NoteKind, visit func(jobtable.Note) error) error {
	for from := ""; ; {
		notes, err := r.partition.Table.Notes(r.job.Offset, kind, from, r.partition.Queue.Limits.Chunk)
		if len(notes) == 0 || err != nil {
			return err
		}
		for _, n := range notes {
			if err := visit(n); err != nil {
				return err
			}
			from = n.Name + "\x00"
		}
	}
}

// readSignal spares one that has come early. One that has come too late for its Await must not answer that of the next round.
func (r *roundEnd) readSignal(n jobtable.Note) error {
	t := r.partition.Table
	facts, hasFacts, factsErr := t.SignalFacts(r.job.Offset, n.Name)
	_, wasAwaited, awaitErr := t.Note(r.job.Offset, jobtable.HandlerNote, callnote.Name(callnote.Await, n.Name))
	if !hasFacts {
		facts = jobtable.SignalFacts{Name: n.Name, WasRead: wasAwaited}
	}
	if facts.WasRead || wasAwaited {
		r.signals = append(r.signals, facts)
		r.discount(len(n.Name) + len(n.Value))
	}
	return cmp.Or(factsErr, awaitErr)
}

func (r *roundEnd) readChild(n jobtable.Note) error {
	child, err := jobtable.DecodeChild(n.Value)
	if err != nil {
		return err
	}
	isLate := false
	other := r.partition.Queue.PartitionAt(&child.Place)
	if other != nil && (child.Outcome == jobtable.NoOutcome || child.Outcome == jobtable.Died) {
		if isLate, err = r.isParentOf(other, child.Place.Offset); err != nil {
			return err
		}
	}

	switch {
	case !isLate:
		r.endedChildren = append(r.endedChildren, n.Name)
		r.totals.Children--
		if child.Outcome == jobtable.NoOutcome {
			r.totals.OpenChildren--
		}
	case !strings.HasPrefix(n.Name, earlierChildPrefix):
		r.lateChildren = append(r.lateChildren, lateChild{n, other.Key(child.Place.Offset)})
	}
	return nil
}

func (r *roundEnd) isParentOf(p *ledger.Partition, offset int64) (bool, error) {
	if err := p.Attach(); err != nil {
		return false, err
	}
	link, found, err := p.Table.Link(offset)
	return found && link.Parent == r.partition.StoredPlace(r.job.Offset), err
}

func (r *roundEnd) apply() {
	p := r.partition
	offset := r.job.Offset
	for _, name := range r.notes {
		p.Table.RemoveNote(offset, jobtable.HandlerNote, name)
	}
	for _, e := range r.calls {
		p.Table.RemoveNote(offset, jobtable.CallNote, timeline.NoteOf(&e))
		timeline.Add(p, offset, &r.totals, e)
	}
	for _, name := range r.tokenUndos {
		p.Table.SetNote(offset, jobtable.Note{Kind: jobtable.UndoTokenNote, Name: name})
	}
	for _, s := range r.signals {
		p.Table.RemoveSignal(offset, s.Name)
		if !s.WasRead {
			p.Queue.Drops.Warn("job has continued without reading a signal that came after its timeout", "queue", p.Queue.Name, "id", s.JobID,
				"signal", s.Name, "came", time.UnixMilli(s.Time))
		}
	}
	for _, name := range r.endedChildren {
		p.Table.RemoveChild(offset, name)
	}
	for _, child := range r.lateChildren {
		p.Table.RemoveChild(offset, child.note.Name)
		child.note.Name = fmt.Sprintf("%s%d) %s", earlierChildPrefix, r.totals.Continued+1, child.note.Name)
		p.Table.SetNote(offset, child.note)
		child.at.Partition.Table.SetLink(child.at.Offset, jobtable.Link{Parent: p.StoredPlace(offset), Name: child.note.Name})
		child.at.Partition.MarkUnsaved()
	}
	p.Queue.Spend((len(r.notes) + len(r.endedChildren)) * ledger.RecordCost)
}
