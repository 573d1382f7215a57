// Package notes keeps a job's memory. A note is a named value that stays with a job until the job is finished. Handlers set notes for
// their steps. A signal is a note from outside, and a parent has a note for each child (children.go). A job that ends leaves a report.
// While the report is processed, the job's parent gets what it still needs, the history gets the timeline, and the notes are removed
// (report.go).
//
// The package owns the notes, links and reports in the tables. It changes a job only to mark that it has notes, or to wake it. Everything
// in it needs the queue's lock.
package notes

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/runnelmq/runnel/internal/base/exactjson"
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/queue/history"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/queue/timeline"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// The limits of notes and results.
const (
	MaxValue     = 64 << 10 // bytes of a note or a result
	MaxNoteName  = 1024     // bytes
	MaxNotes     = 10_000   // of a job's handler and its signals
	MaxNoteBytes = 16 << 20 // of their names and values
	MaxChildren  = 100_000  // of a job

	// MaxStepValue replaces MaxValue for the note of a step; see client.Note.
	MaxStepValue = 1 << 20
	// stepAllowance multiplies the limits of a job when the note of a step is saved. The handler checks the limits before the step, and a
	// step that has run must not be refused because other steps ran concurrently.
	stepAllowance = 2
)

// Leases is what the package needs of the jobs that are in work.
type Leases interface {
	// VoidSuspension cancels in advance the suspension that a job's running handler may return with, so that the job is due again at
	// once. It does nothing if the job is not in work.
	VoidSuspension(job ledger.Key)
	// IsPinned reports whether the handler of a job is committing a transaction.
	IsPinned(job ledger.Key) bool
}

// Endings is what the package needs of the jobs that are being cancelled; see jobtable.Ending.
type Endings interface {
	// TakeReport takes over the last report of a job that has an ending. The report is added again when the ending is over.
	TakeReport(p *ledger.Partition, report *jobtable.Report) (isTaken bool, err error)
	// TakeUndos gives a finished job an ending if it has undos that are neither passed to its parent nor made obsolete by its success. It
	// then takes over the report as TakeReport does.
	TakeUndos(p *ledger.Partition, report *jobtable.Report) (isTaken bool, err error)
	// JudgeOrphan gives an orphan a verdict for TakeUndos, unless it needs none. Errors: also ledger.ErrHistoryPending.
	JudgeOrphan(o Orphan) (isJudged bool, err error)
	// NoteUndoJobEnd records the end of the job at a place, if that job runs one of the undos of the job with the given key. isKnown
	// is false if it cannot tell yet.
	NoteUndoJobEnd(of ledger.Key, at jobtable.Place, end jobtable.End) (isKnown bool, err error)
	// Recheck makes the ending of a job, if it has one, check what it waits for. It is called when one of the job's descendants has
	// ended.
	Recheck(job ledger.Key)
}

// Book keeps the notes of one queue.
type Book struct {
	leases       Leases
	endings      Endings
	history      *history.History
	of           func(*ledger.Partition) *Partition
	awaitingPins []*ledger.Partition // their reports wait for a pin
}

// Partition is what a book knows of one partition. The zero value is right for a table that has just been opened.
type Partition struct {
	withoutNotes meta.Range // see HasKeptNotes
	departure    departure  // of the job of the oldest report
	links        linkCursor
	parents      parentCursor
	awaitsPin    bool // it is in Book.awaitingPins
}

// New returns a book. of returns the same value for each call with one partition.
func New(leases Leases, endings Endings, h *history.History, of func(*ledger.Partition) *Partition) *Book {
	return &Book{leases: leases, endings: endings, history: h, of: of}
}

// Restart resets the book's cursors for a partition whose table has been cleared.
func (b *Book) Restart(p *ledger.Partition) {
	own := b.of(p)
	own.withoutNotes = meta.Range{}
	own.departure = departure{}
	own.links = linkCursor{}
}

// CheckValue returns kafka.ErrRecordTooLarge if a value has more bytes than the limit. It needs no lock.
func CheckValue(what string, value []byte, limit int) error {
	if len(value) > limit {
		return fmt.Errorf("%w: %s has %d bytes, the limit is %d", kafka.ErrRecordTooLarge, what, len(value), limit)
	}
	return nil
}

func checkName(what, name string) error {
	if name == "" || len(name) > MaxNoteName {
		return fmt.Errorf("%w: the name of a %s has %d bytes, and needs 1 to %d", kafka.ErrInvalidRecord, what, len(name),
			MaxNoteName)
	}
	return nil
}

// Check returns an error unless the name and the value of a note are within the limits. It needs no lock.
func Check(what string, n *client.Note) error {
	limit := MaxValue
	if n.Position > 0 {
		limit = MaxStepValue
	}
	if err := checkName(what, n.Name); err != nil || len(n.Value) <= limit {
		return err
	}
	return CheckValue(fmt.Sprintf("the %s %.100q", what, n.Name), n.Value, limit)
}

// Get is Table.Note, without a read for a job that has no notes.
func Get(p *ledger.Partition, job *jobtable.Job, kind jobtable.NoteKind, name string) (_ []byte, found bool, _ error) {
	if !job.Is(jobtable.HasNotes) {
		return nil, false, nil
	}
	return p.Table.Note(job.Offset, kind, name)
}

// TotalsOf is Table.NoteTotals, without a read for a job that has no notes.
func TotalsOf(p *ledger.Partition, job *jobtable.Job) (jobtable.NoteTotals, error) {
	if !job.Is(jobtable.HasNotes) {
		return jobtable.NoteTotals{}, nil
	}
	totals, err := p.Table.NoteTotals(job.Offset)
	if err == nil && job.State == jobtable.InWork {
		p.Table.CacheNoteTotals(job.Offset, totals)
	}
	return totals, err
}

// totalsWith returns the totals that a job would have with a note.
func totalsWith(p *ledger.Partition, job *jobtable.Job, kind jobtable.NoteKind, n *client.Note) (jobtable.NoteTotals, error) {
	totals, err := TotalsOf(p, job)
	var old []byte
	found := false
	if err == nil && !n.IsFirst {
		old, found, err = Get(p, job, kind, n.Name)
	}
	if !found {
		totals.Notes++
		totals.Bytes += int64(len(n.Name))
	}
	totals.Bytes += int64(len(n.Value) - len(old))
	return totals, err
}

func checkTotals(totals *jobtable.NoteTotals, n *client.Note) error {
	allowance := int64(1)
	if n.Position > 0 {
		allowance = stepAllowance
	}
	switch {
	case totals.Notes > allowance*MaxNotes:
		return fmt.Errorf("%w: with %.100q the job would have more than %d notes", kafka.ErrRecordTooLarge, n.Name, MaxNotes)
	case totals.Bytes > allowance*MaxNoteBytes:
		return fmt.Errorf("%w: with %.100q the notes of the job would have more than %d bytes", kafka.ErrRecordTooLarge, n.Name,
			MaxNoteBytes)
	case totals.Children > MaxChildren:
		return fmt.Errorf("%w: the job would have more than %d children", kafka.ErrRecordTooLarge, MaxChildren)
	}
	return nil
}

// CheckRoom returns kafka.ErrDiskFull if the disk has no room for something small, since the rest is for the store itself.
func CheckRoom(q *ledger.Queue, what, name string) error {
	if q.Space() == ledger.SpaceExhausted {
		return fmt.Errorf("%w: there is no room for the %s %.100q", kafka.ErrDiskFull, what, name)
	}
	return nil
}

// totalsWithin returns the totals that a job would have with a note, and an error if they exceed the limits or the disk has no room.
func totalsWithin(p *ledger.Partition, job *jobtable.Job, kind jobtable.NoteKind, n *client.Note) (jobtable.NoteTotals, error) {
	if err := CheckRoom(p.Queue, "note", n.Name); err != nil {
		return jobtable.NoteTotals{}, err
	}
	totals, err := totalsWith(p, job, kind, n)
	return totals, cmp.Or(err, checkTotals(&totals, n))
}

// mark sets the flag HasNotes, in the table and in *job. It leaves a finished job unchanged, so only the caller knows that such a job has
// notes.
func mark(p *ledger.Partition, job *jobtable.Job) error {
	if job.Is(jobtable.HasNotes) || job.State == jobtable.Finished {
		return nil
	}
	changed, err := p.Apply(*job, *job, rules.Event{Kind: rules.Noted})
	if err == nil {
		*job = changed
	}
	return err
}

// Set stores notes with the totals that include them. After an error nothing has changed.
func Set(p *ledger.Partition, job *jobtable.Job, totals jobtable.NoteTotals, notes ...jobtable.Note) error {
	if err := mark(p, job); err != nil {
		return err
	}
	for _, n := range notes {
		p.Table.SetRoundNote(job.Offset, &totals, n)
	}
	p.Table.SetNoteTotals(job.Offset, totals)
	if job.State == jobtable.InWork {
		p.Table.CacheNoteTotals(job.Offset, totals)
	}
	p.MarkUnsaved()
	return nil
}

// AddEvent adds an event to a job's timeline. After an error nothing has changed.
func AddEvent(p *ledger.Partition, job *jobtable.Job, e jobtable.Event) error {
	totals, err := TotalsOf(p, job)
	if err == nil {
		err = mark(p, job)
	}
	if err != nil {
		return err
	}
	timeline.Add(p, job.Offset, &totals, e)
	return Set(p, job, totals)
}

// Recall reads a note by the name that a handler uses for it, which for a signal begins with kafka.SignalPrefix. The facts are nil unless
// the note is a signal with stored facts.
func Recall(p *ledger.Partition, job *jobtable.Job, name string) (value []byte, found bool, _ *jobtable.SignalFacts, err error) {
	signal, isSignal := strings.CutPrefix(name, kafka.SignalPrefix)
	if !isSignal {
		value, found, err = Get(p, job, jobtable.HandlerNote, name)
		return value, found, nil, err
	}
	if value, found, err = Get(p, job, jobtable.SignalNote, signal); !found {
		return nil, false, nil, err
	}
	facts, hasFacts, err := p.Table.SignalFacts(job.Offset, signal)
	if !hasFacts {
		return value, err == nil, nil, err
	}
	return value, true, &facts, nil
}

// MarkRead records that the job's handler has read a signal.
func MarkRead(p *ledger.Partition, job *jobtable.Job, facts jobtable.SignalFacts) {
	if !facts.WasRead {
		facts.WasRead = true
		p.Table.SetSignalFacts(job.Offset, facts)
		p.MarkUnsaved()
	}
}

// checkSignal returns kafka.ErrSignalRefused if the job would never get the value of a signal. isRepeat says that it has that value.
func checkSignal(p *ledger.Partition, job *jobtable.Job, signal *client.Note) (isRepeat bool, _ error) {
	first, hasFirst, firstErr := Get(p, job, jobtable.SignalNote, signal.Name)
	value, _, err := Get(p, job, jobtable.HandlerNote, callnote.Name(callnote.Await, signal.Name))
	var await callnote.Wait
	_ = json.Unmarshal(value, &await) // there may be none, and any handler can set a note of this name
	isOverdue := await.Outcome == "" && !await.Until.IsZero() && await.Until.UnixMilli() <= p.Queue.Now.Wall
	switch err := cmp.Or(firstErr, err); {
	case err != nil:
		return false, err
	case await.Outcome == callnote.TimedOut || (isOverdue && !hasFirst):
		return false, fmt.Errorf("%w: job %.100q has given up waiting for %.100q", kafka.ErrSignalRefused, job.ID, signal.Name)
	case hasFirst && !exactjson.IsSame(first, signal.Value):
		return false, fmt.Errorf("%w: job %.100q has another value for %.100q", kafka.ErrSignalRefused, job.ID, signal.Name)
	}
	return hasFirst, nil
}

// Signal gives a job a note, unless it has that signal already, and wakes it. Errors: also kafka.ErrSignalRefused.
func (b *Book) Signal(p *ledger.Partition, job jobtable.Job, signal *client.Note) error {
	q := p.Queue
	if isRepeat, err := checkSignal(p, &job, signal); isRepeat || err != nil {
		return err
	}
	// Waking comes first: it does no harm if the note fails, and no commit falls between the two.
	job, err := b.Wake(p, job)
	if err != nil {
		return err
	}
	totals, err := totalsWithin(p, &job, jobtable.SignalNote, signal)
	if err == nil {
		err = mark(p, &job)
	}
	if err != nil {
		return err
	}

	q.Edits++
	p.Table.SetSignalFacts(job.Offset, jobtable.SignalFacts{Name: signal.Name, Time: q.Now.Wall, JobID: job.ID})
	timeline.Add(p, job.Offset, &totals, jobtable.Event{Kind: jobtable.EventSignal, Name: signal.Name})
	return Set(p, &job, totals, jobtable.Note{Kind: jobtable.SignalNote, Name: signal.Name, Value: bytes.Clone(signal.Value)})
}

// Wake ends the suspension of a job. If the job is in work, Wake voids the suspension with which its handler may be about to return.
func (b *Book) Wake(p *ledger.Partition, job jobtable.Job) (jobtable.Job, error) {
	if !sabotage.On(sabotage.SignalMissed) {
		b.leases.VoidSuspension(p.Key(job.Offset))
	}
	if job.Is(jobtable.Numbered) { // its attempt may end in the next process
		return p.Apply(job, job, rules.Event{Kind: rules.WokenInWork})
	}
	if !job.Is(jobtable.Suspended) {
		return job, nil
	}
	p.Queue.Wake()
	return p.Apply(job, job, rules.Event{Kind: rules.Woken})
}

// Hurry records the time at which an operator ends a job's retry delay, or revives a dead job. Call it before that change. The steps of a
// workflow have attempts and delays of their own, and the handler uses the recorded times to reset them.
func Hurry(p *ledger.Partition, job *jobtable.Job) error {
	if !job.Is(jobtable.HasNotes) || (job.State != jobtable.Retrying && !job.State.IsDead()) {
		return nil
	}
	totals, err := TotalsOf(p, job)
	if err != nil {
		return err
	}
	totals.HurriedAt = max(p.Queue.Now.Wall, totals.HurriedAt+1)
	if job.State.IsDead() {
		totals.RevivedAt = totals.HurriedAt
	}
	return Set(p, job, totals)
}

// Waive turns off the checks that a single job has failed, as far as an operator has named them.
func Waive(p *ledger.Partition, job *jobtable.Job, named kafka.Waivers) error {
	waived := named & kafka.WaiversIn(callnote.OwnPart(job.Reason))
	if waived == 0 {
		return nil
	}
	totals, err := TotalsOf(p, job)
	if err != nil {
		return err
	}
	totals.Waivers |= waived
	return Set(p, job, totals)
}

// HasKeptNotes reports whether a record that is being classified has notes already. It does after a repair has dropped
// the table.
func (b *Book) HasKeptNotes(p *ledger.Partition, offset int64) (bool, error) {
	own := b.of(p)
	if own.withoutNotes.From <= offset && offset < own.withoutNotes.To {
		return false, nil
	}
	first, err := p.Table.FirstWithNotes(offset)
	if err != nil {
		return false, err
	}
	own.withoutNotes = meta.Range{From: offset, To: first}
	return first == offset, nil
}
