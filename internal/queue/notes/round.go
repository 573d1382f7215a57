package notes

import (
	"bytes"
	"cmp"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/timeline"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// A job that continues keeps its offset, and forgets its calls. So its undos, its deadline, its parent, its id and the callers of Wait
// need no change, and ending a round costs only as much as that round has saved.

// MaxUndos is how many undos a job can take into a further round.
const MaxUndos = 100_000

// BeginRound makes a job in work forget its calls, and gives it the value for its next attempts. After an error nothing has changed.
func BeginRound(p *ledger.Partition, job *jobtable.Job, round jobtable.Round) error {
	totals, err := TotalsOf(p, job)
	if err := cmp.Or(err, CheckRoom(p.Queue, "further round of the job", job.ID), checkUndosOfRound(p.Queue, job, totals.Undos)); err != nil {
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
	for sabotage.On(sabotage.RoundDropsUndos) && end.totals.Undos > 0 {
		undo, _, _ := p.Table.NewestUndo(job.Offset, "")
		p.Table.RemoveNote(job.Offset, jobtable.UndoNote, undo.NoteName())
		end.totals.Undos--
	}

	end.totals.Continued++
	end.totals.Reached = 0
	timeline.AddRound(p, job.Offset, &end.totals)
	for _, n := range end.kept {
		if n.Kind == jobtable.SignalNote {
			timeline.Add(p, job.Offset, &end.totals, jobtable.Event{Kind: jobtable.EventSignal, Name: n.Name})
		}
	}
	p.Table.SetRound(job.Offset, round)
	return Set(p, job, end.totals, end.kept...)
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

	notes    []string // of the handler
	calls    []jobtable.Event
	signals  []jobtable.SignalFacts
	children []string
	// indirect lists the children that are open or dead. They stay in the tree, and hand over their undos if they succeed.
	indirect []ledger.Key
	kept     []jobtable.Note // the new round gets these
}

func (r *roundEnd) read() (err error) {
	if !r.job.Is(jobtable.HasNotes) {
		return nil
	}
	if r.calls, err = callsOf(r.partition, r.job); err != nil {
		return err
	}
	err = cmp.Or(r.readHandlerNotes(), r.forEachNote(jobtable.SignalNote, r.readSignal))
	if err == nil && r.totals.Children > 0 {
		err = r.forEachNote(jobtable.ChildNote, r.readChild)
	}
	return err
}

// readHandlerNotes lists the handler's notes for removal. It keeps the progress, which belongs to the whole job.
func (r *roundEnd) readHandlerNotes() error {
	first := jobtable.Note{Kind: jobtable.HandlerNote}
	return r.partition.Table.ScanNotes(r.job.Offset, first, jobtable.HandlerNote, func(_ jobtable.NoteKind, name, value []byte) (more bool) {
		if string(name) == callnote.Progress {
			r.kept = append(r.kept, jobtable.Note{Kind: jobtable.HandlerNote, Name: callnote.Progress, Value: bytes.Clone(value)})
		} else {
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

// readSignal lists a signal for removal if it has been read or awaited, and otherwise keeps it for the new round. A signal that came too
// late for its Await is removed, since it must not answer the Await of the next round.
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
	} else {
		r.kept = append(r.kept, n)
	}
	return cmp.Or(factsErr, awaitErr)
}

func (r *roundEnd) readChild(n jobtable.Note) error {
	r.children = append(r.children, n.Name)
	at, mayBeOpen, err := DescendantOf(n)
	other := r.partition.Queue.PartitionAt(&at)
	if !mayBeOpen || other == nil {
		return err
	}
	if err := other.Attach(); err != nil {
		return err
	}
	link, found, err := other.Table.Link(at.Offset)
	if found && link.Parent == r.partition.StoredPlace(r.job.Offset) {
		r.indirect = append(r.indirect, other.Key(at.Offset))
	}
	return err
}

// apply removes all notes of the round. r.totals must still have the number of the old round.
func (r *roundEnd) apply() {
	p := r.partition
	offset := r.job.Offset
	for _, name := range r.notes {
		p.Table.RemoveRoundNote(offset, &r.totals, jobtable.HandlerNote, name)
	}
	for _, n := range r.kept {
		p.Table.RemoveRoundNote(offset, &r.totals, n.Kind, n.Name)
	}
	for _, e := range r.calls {
		p.Table.RemoveRoundNote(offset, &r.totals, jobtable.CallNote, timeline.NoteOf(&e))
		timeline.Add(p, offset, &r.totals, e)
	}
	for _, s := range r.signals {
		p.Table.RemoveSignal(offset, &r.totals, s.Name)
		if !s.WasRead {
			p.Queue.Drops.Warn("job has continued without reading a signal that came after its timeout", "queue", p.Queue.Name, "id", s.JobID,
				"signal", s.Name, "came", time.UnixMilli(s.Time))
		}
	}
	r.releaseChildren()
	p.Queue.Spend((len(r.notes) + len(r.children)) * ledger.RecordCost)
}

// releaseChildren removes the notes of the round's children, which frees their names for the new round. Children that are open or dead
// become indirect descendants.
func (r *roundEnd) releaseChildren() {
	p := r.partition
	offset := r.job.Offset
	for _, name := range r.children {
		p.Table.RemoveChild(offset, name)
	}
	for _, descendant := range r.indirect {
		p.Table.SetNote(offset, jobtable.NewIndirectNote(descendant.Partition.StoredPlace(descendant.Offset), true))
		descendant.Partition.Table.SetLink(descendant.Offset, jobtable.Link{Parent: p.StoredPlace(offset)})
		descendant.Partition.MarkUnsaved()
	}
	r.totals.Children = 0
	r.totals.OpenChildren = 0
	r.totals.Indirect += int64(len(r.indirect))
}
