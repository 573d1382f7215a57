package jobtable

import (
	"cmp"
	"math"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Ending records the work that remains for a job that has been cancelled or replaced. The job's notes stay until that work is done.
type Ending struct {
	Offset int64
	ID     string // of the job
	Reason string // why it is cancelled, if not by a caller

	IsTree    bool  // its descendants are cancelled too
	SkipsUndo bool  // its undos are dropped, and those of its descendants
	Call      int64 // a random number that the endings of one call of CancelTree share, or 0

	Stage EndingStage
	Child string // the name of the note at which the stage continues
	End          // how the job has ended; NoOutcome until its report has come
}

// EndingStage is a part of an ending. The numbers are stored.
type EndingStage uint8

// The stages, in their order.
const (
	CancelChildren EndingStage = iota
	CancelIndirect
	AwaitChildren
	AwaitIndirect
	RunUndos
)

// SetEnding stores an ending, or replaces the one at the same offset.
func (t *Table) SetEnding(e *Ending) {
	v := appendVarints(nil, oneIf(e.IsTree), oneIf(e.SkipsUndo), e.Call, int64(e.Stage))
	v = appendText(appendText(appendText(v, e.ID), e.Reason), e.Child)
	t.addToList(endingList, numberName(e.Offset), e.End.appendTo(v))
	t.topic.addToList(endingIDList, endingIDName(e.ID, Location{t.partition, e.Offset}), nil)
}

func endingIDName(id string, at Location) string { return deadIDKey(id, at)[1:] }

// RemoveEnding undoes SetEnding.
func (t *Table) RemoveEnding(e *Ending) {
	t.removeFromList(endingList, numberName(e.Offset))
	t.topic.RemoveEndingID(e.ID, Location{t.partition, e.Offset})
}

// Ending returns the ending of the job at an offset.
func (t *Table) Ending(offset int64) (e Ending, found bool, err error) {
	if _, hasAny, err := t.firstListed(endingList); !hasAny {
		return Ending{}, false, err
	}
	name := numberName(offset)
	found, err = t.buffered.get(noteKey(tableNotes, endingList, name), func(value []byte) (err error) {
		e, err = decodeEnding(name, value)
		return err
	})
	return e, found && err == nil, err
}

// EndingFrom returns the first ending at or after an offset.
func (t *Table) EndingFrom(offset int64) (_ Ending, ok bool, _ error) {
	first, hasAny, err := t.firstListed(endingList)
	if !hasAny {
		return Ending{}, false, err
	}
	notes, err := t.Notes(tableNotes, endingList, max(first, numberName(offset)), 1)
	if len(notes) == 0 {
		return Ending{}, false, err
	}
	e, err := decodeEnding(notes[0].Name, notes[0].Value)
	return e, err == nil, err
}

func decodeEnding(name string, v []byte) (Ending, error) {
	r := reader{rest: v}
	e := Ending{
		IsTree: r.upTo(1) == 1, SkipsUndo: r.upTo(1) == 1, Call: r.number(), Stage: EndingStage(r.upTo(int64(RunUndos))),
		ID:     r.text(MaxID),
		Reason: r.text(math.MaxInt32),
		Child:  r.text(math.MaxInt32),
		End:    r.end(),
	}
	if r.failed || len(name) != len(numberName(0)) || uint64(numberAt(name, 0)) >= maxOffset {
		return Ending{}, corrupt("ending of a job", v)
	}
	e.Offset = numberAt(name, 0)
	return e, nil
}

// HasEndings reports whether one of the topic's tables may have an ending.
func (t *Topic) HasEndings() (bool, error) { return t.hasListed(endingIDList) }

// EndingsOfID returns the locations of the jobs with this id that have endings. A location may be stale if its table has been cleared.
func (t *Topic) EndingsOfID(id string) (locations []Location, err error) {
	if hasAny, err := t.HasEndings(); !hasAny {
		return nil, err
	}
	prefix := string(kindEndingID) + deadIDPrefix(id)[1:]
	scanErr := t.buffered.scan(prefix, prefixEnd(prefix), func(key, _ []byte) (more bool) {
		var at Location
		at, err = decodeLocation(key[len(prefix):])
		locations = append(locations, at)
		return err == nil
	})
	if err := cmp.Or(scanErr, err); err != nil {
		return nil, err
	}
	return locations, nil
}

// RemoveEndingID removes a result of EndingsOfID.
func (t *Topic) RemoveEndingID(id string, at Location) {
	t.removeFromList(endingIDList, endingIDName(id, at))
}

// Undo is a record that a queue enqueues if a job is cancelled or replaced.
type Undo struct {
	Order int64 // see Event; the highest runs first
	Name  string

	Topic      string
	Partition  int32 // -1: the key decides
	Key, Value []byte
	Headers    []kafka.Header
}

// NoteName returns the name under which the undo's UndoNote and UndoJobNote are stored. The names sort by falling Order.
func (u *Undo) NoteName() string { return numberName(math.MaxInt64 - u.Order) }

// Size returns the bytes of its record's key, value and headers.
func (u *Undo) Size() int {
	size := len(u.Key) + len(u.Value)
	for _, h := range u.Headers {
		size += len(h.Key) + len(h.Value)
	}
	return size
}

// SetUndo gives a job an undo.
func (t *Table) SetUndo(offset int64, u *Undo) {
	v := appendText(appendText(appendVarints(nil, int64(u.Partition)), u.Name), u.Topic)
	v = appendBytes(appendBytes(v, u.Key), u.Value)
	for _, h := range u.Headers {
		v = appendBytes(appendText(v, h.Key), h.Value)
	}
	t.writeNote(offset, UndoNote, u.NoteName(), v)
	t.topic.addToList(undoMarkList, "", nil)
}

// HasHadUndos reports whether SetUndo has ever been called for one of the topic's tables.
func (t *Topic) HasHadUndos() (bool, error) { return t.hasListed(undoMarkList) }

// NewestUndo returns the job's undo that runs first, among those whose NoteName is at or after from.
func (t *Table) NewestUndo(offset int64, from string) (_ Undo, ok bool, _ error) {
	notes, err := t.Notes(offset, UndoNote, from, 1)
	if len(notes) == 0 {
		return Undo{}, false, err
	}
	u, err := DecodeUndo(notes[0])
	return u, err == nil, err
}

// DecodeUndo reads an UndoNote.
func DecodeUndo(n Note) (Undo, error) {
	r := reader{rest: n.Value}
	partition := r.number()
	r.require(-1 <= partition && partition <= math.MaxInt32)
	u := Undo{Partition: int32(partition), Name: r.text(math.MaxInt32), Topic: r.text(math.MaxInt32), Key: r.bytes(), Value: r.bytes()}
	for len(r.rest) > 0 && !r.failed {
		u.Headers = append(u.Headers, kafka.Header{Key: r.text(math.MaxInt32), Value: r.bytes()})
	}
	if r.failed || len(n.Name) != len(numberName(0)) {
		return Undo{}, corrupt("undo of a job", n.Value)
	}
	u.Order = math.MaxInt64 - numberAt(n.Name, 0)
	return u, nil
}

// UndoJob records the job that was enqueued for an undo. It is stored by the same batch that commits the job's record, since it
// is the only proof that the undo has been enqueued.
type UndoJob struct {
	Name string // of the undo
	Child
}

// Encode returns the value of an UndoJobNote.
func (j *UndoJob) Encode() []byte { return append(appendText(nil, j.Name), j.Child.Encode()...) }

// DecodeUndoJob decodes the value of an UndoJobNote.
func DecodeUndoJob(v []byte) (UndoJob, error) {
	r := reader{rest: v}
	j := UndoJob{r.text(math.MaxInt32), Child{r.place(), r.end()}}
	if r.failed {
		return UndoJob{}, corrupt("undo of a job", v)
	}
	return j, nil
}

// UndoJobKey returns the key of an UndoJobNote, without the table's prefix.
func UndoJobKey(offset int64, name string) string { return noteKey(offset, UndoJobNote, name) }

// UndoJob returns the job that was enqueued for an undo of the job at an offset. name is the undo's NoteName.
func (t *Table) UndoJob(offset int64, name string) (j UndoJob, found bool, err error) {
	found, err = t.buffered.get(UndoJobKey(offset, name), func(value []byte) (err error) {
		j, err = DecodeUndoJob(value)
		return err
	})
	return j, found && err == nil, err
}
