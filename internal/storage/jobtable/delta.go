package jobtable

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"math"
	"slices"
)

// delta is the encoded list of the changes to a topic's tables, in their order. Each change consists of its kind, its partition,
// and the fields that the kind needs.
type delta struct{ bytes []byte }

// The kinds of changes. The numbers are stored.
const (
	opPut            = 1
	opPutKeepingSlot = 2
	opAddEntry       = 3
	opRemoveEntry    = 4
	opSetOwner       = 5
	opFreeID         = 6
	opSetNote        = 7
	opRemoveNote     = 8
	opDropNotes      = 9
)

// numbers returns the numeric fields of a job. A delta stores each of them only if it has changed.
func (j *Job) numbers() [9]int64 {
	return [...]int64{
		int64(j.Flags), int64(j.Attempts), j.Since, j.ReadyBatch, j.Key, j.NotBefore, j.RetryAt, j.Time, int64(j.Crashes),
	}
}

func (j *Job) setNumbers(n [9]int64) {
	j.Flags = Flags(n[0])
	j.Attempts = int32(n[1])
	j.Since = n[2]
	j.ReadyBatch = n[3]
	j.Key = n[4]
	j.NotBefore = n[5]
	j.RetryAt = n[6]
	j.Time = n[7]
	j.Crashes = uint8(n[8])
}

// In the mask of changed fields, the first nine bits stand for Job.numbers, and these two come next.
const (
	changedID     = 1 << 9
	changedReason = 1 << 10
)

func (d *delta) add(numbers ...int64) { d.bytes = appendVarints(d.bytes, numbers...) }

func (d *delta) addText(text string) { d.bytes = appendText(d.bytes, text) }

func (d *delta) put(partition int32, old, job *Job, keepsSlotTaken bool) {
	op := int64(opPut)
	if keepsSlotTaken {
		op = opPutKeepingSlot
	}
	rest := int64(-1) // of the old span, after the job
	if old.State != Finished {
		rest = old.End() - job.End()
	}
	d.add(op, int64(partition), job.Offset, job.Followers, rest, int64(job.State))
	if job.State == Finished {
		return
	}

	var mask int64
	before, after := old.numbers(), job.numbers()
	for i := range after {
		if after[i] != before[i] {
			mask |= 1 << i
		}
	}
	if job.ID != old.ID {
		mask |= changedID
	}
	if job.Reason != old.Reason {
		mask |= changedReason
	}

	d.add(mask)
	for i := range after {
		if mask&(1<<i) != 0 {
			d.bytes = binary.AppendVarint(d.bytes, after[i]-before[i])
		}
	}
	if mask&changedID != 0 {
		d.addText(job.ID)
	}
	if mask&changedReason != 0 {
		d.addText(job.Reason)
	}
}

func (d *delta) addEntry(partition int32, i Index, e Entry, value []byte) {
	d.add(opAddEntry, int64(partition), int64(i), e.At, e.Offset, int64(len(value)))
	d.bytes = append(d.bytes, value...)
}

func (d *delta) removeEntry(partition int32, i Index, e Entry) {
	d.add(opRemoveEntry, int64(partition), int64(i), e.At, e.Offset)
}

func (d *delta) setOwner(partition int32, id string, owner *Owner) {
	d.add(opSetOwner, int64(partition), int64(owner.List), owner.Offset, owner.Event, owner.Time, int64(owner.Attempts))
	d.addText(id)
}

func (d *delta) freeID(partition int32, id string) {
	d.add(opFreeID, int64(partition))
	d.addText(id)
}

func (d *delta) setNote(partition int32, offset int64, n *Note) {
	d.add(opSetNote, int64(partition), offset, int64(n.Kind))
	d.addText(n.Name)
	d.add(int64(len(n.Value)))
	d.bytes = append(d.bytes, n.Value...)
}

func (d *delta) removeNote(partition int32, offset int64, kind NoteKind, name string) {
	d.add(opRemoveNote, int64(partition), offset, int64(kind))
	d.addText(name)
}

func (d *delta) dropNotes(partition int32, offset int64) {
	d.add(opDropNotes, int64(partition), offset)
}

// op is one decoded change.
type op struct {
	kind      int64
	partition int32

	// For opPut and opPutKeepingSlot. job has the changed strings, and differences says how much each of Job.numbers has changed.
	job         Job
	rest, mask  int64
	differences [9]int64

	indexed
	value []byte
	id    string
	owner Owner
	note  Note // of the job at Entry.Offset
}

func (o *op) changesNotes() bool {
	return o.kind == opSetNote || o.kind == opRemoveNote || o.kind == opDropNotes
}

// decodeDelta calls visit for each change, and stops at the first error.
func decodeDelta(value []byte, visit func(*op) error) error {
	r := reader{rest: value}
	for len(r.rest) > 0 {
		o := r.op()
		if r.failed {
			return corrupt("delta of jobs", value)
		}
		if err := visit(&o); err != nil {
			return err
		}
	}
	return nil
}

func (r *reader) op() (o op) {
	o.kind = r.upTo(opDropNotes)
	o.partition = int32(r.upTo(math.MaxInt32))
	switch o.kind {
	case opPut, opPutKeepingSlot:
		r.put(&o)
	case opAddEntry, opRemoveEntry:
		o.index = Index(r.upTo(int64(indexCount - 1)))
		o.Entry = Entry{r.number(), r.number()}
		r.require(slices.Contains(withoutJobs[:], o.index))
		if o.kind == opAddEntry {
			o.value = []byte(r.text(math.MaxInt32))
		}
	case opSetOwner:
		o.owner.List = Index(r.upTo(int64(indexCount - 1)))
		o.owner.Location = Location{o.partition, r.number()}
		o.owner.Event = r.number()
		o.owner.Time = r.number()
		o.owner.Attempts = int32(r.upTo(math.MaxInt32))
		o.id = r.text(MaxID)
		r.require(o.owner.List == AcceptedIDs || o.owner.List == FreedIDs)
	case opFreeID:
		o.id = r.text(MaxID)
	case opSetNote, opRemoveNote:
		o.Offset = r.upTo(tableNotes - 1)
		o.note = Note{Kind: NoteKind(r.upTo(math.MaxUint8 - 1)), Name: r.text(maxYoungNoteBytes)}
		if o.kind == opSetNote {
			o.note.Value = bytes.Clone(r.slice(maxYoungNoteBytes))
		}
	case opDropNotes:
		o.Offset = r.upTo(tableNotes - 1)
	default:
		r.failed = true
	}
	return o
}

func (r *reader) put(o *op) {
	o.job.Offset = r.upTo(maxOffset)
	o.job.Followers = r.upTo(maxOffset)
	o.rest = r.number()
	o.job.State = State(r.upTo(int64(indexCount - 1)))
	r.require(-1 <= o.rest && o.rest <= maxOffset)
	if o.job.State == Finished {
		return
	}
	r.require(o.job.State.isStored())
	o.mask = r.upTo(2*changedReason - 1)
	for i := range o.differences {
		if o.mask&(1<<i) != 0 {
			o.differences[i] = r.number()
		}
	}
	if o.mask&changedID != 0 {
		o.job.ID = r.text(MaxID)
	}
	if o.mask&changedReason != 0 {
		o.job.Reason = r.text(math.MaxInt32)
	}
}

// Replay applies the stored deltas to the topic's tables. tableOf must open the table of a partition, or return it if it is open
// already. To skip the changes of a table, tableOf returns nil. After an error the topic and its tables must not be used.
func (t *Topic) Replay(tableOf func(partition int32) (*Table, error)) (err error) {
	var deltas [][]byte
	gapless := 0 // the deltas before the first that is missing
	scanErr := t.ids.draft.scan(deltaKey(0), deltaKey(math.MaxInt64), func(key, value []byte) (more bool) {
		var number int64
		number, err = decodeDeltaKey(key)
		t.deltas = number + 1
		deltas = append(deltas, bytes.Clone(value))
		if t.deltas == int64(len(deltas)) {
			gapless++
		}
		return err == nil
	})
	if err := cmp.Or(scanErr, err); err != nil {
		return err
	}

	for n, value := range deltas {
		err := decodeDelta(value, func(o *op) error {
			table, err := tableOf(o.partition)
			switch {
			case table == nil:
				return err
			case table.stored.hasDeltas && gapless < len(deltas):
				return errMismatch
			case table.stored.hasDeltas, table.isLost && n < gapless && o.changesNotes():
				return table.replay(o)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	for _, table := range t.tables {
		if table.isLost {
			if err := table.dropOutdatedNotes(); err != nil {
				return err
			}
		}
		if len(table.youngNotes.byOffset) > 0 {
			t.replayedWithNotes = append(t.replayedWithNotes, table)
		}
	}
	t.delta.bytes = nil
	t.mustCheckpoint = len(deltas) > 0
	return nil
}

func (t *Table) replay(o *op) error {
	switch o.kind {
	case opPut, opPutKeepingSlot:
		return t.replayPut(o)
	case opAddEntry:
		t.addEntry(o.index, o.Entry, o.value)
	case opRemoveEntry:
		if o.index == FreedSlots {
			return t.FreeSlot(o.Entry)
		}
		t.removeEntry(o.index, o.Entry)
	case opSetOwner:
		t.topic.ids.set(o.id, o.owner)
	case opFreeID:
		t.freeID(o.id)
	case opSetNote:
		t.setYoungNote(o.Offset, t.youngNotesOf(o.Offset), o.note)
	case opRemoveNote:
		if t.youngNotes.byOffset[o.Offset] != nil {
			t.deleteNote(o.Offset, o.note.Kind, o.note.Name)
		}
	case opDropNotes:
		t.takeYoungNotes(o.Offset)
	}
	return nil
}

func (t *Table) replayPut(o *op) (err error) {
	var old Job
	job := o.job
	if o.rest >= 0 {
		old, err = t.endingAt(job.last() + o.rest)
		if old.State == Finished || old.Offset > job.Offset {
			return cmp.Or(err, errMismatch)
		}
	}
	if job.State != Finished {
		numbers := old.numbers()
		for i := range numbers {
			numbers[i] += o.differences[i]
		}
		job.setNumbers(numbers)
		if o.mask&changedID == 0 {
			job.ID = old.ID
		}
		if o.mask&changedReason == 0 {
			job.Reason = old.Reason
		}
	}

	// apply needs the key queue in memory. The process that made the change may have had it loaded already, so read it here.
	if job.State == Held || old.State == Held || (job.Flags|old.Flags)&HasSlot != 0 {
		if _, err := t.KeyQueue(cmp.Or(job.Key, old.Key)); err != nil {
			return err
		}
	}
	t.apply(&old, &job, o.kind == opPutKeepingSlot)
	return nil
}
