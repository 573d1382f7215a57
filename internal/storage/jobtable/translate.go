package jobtable

import (
	"bytes"
	"cmp"
	"math"
)

// Translation fills an empty Topic with the jobs of another Topic, and maps their offsets to copies of the logs. The queue must
// have read all records, because the arrival marks and the freed ids, which only serve to judge unread records, are left out.
type Translation struct {
	// From and To must have opened the table of each partition, in order. From must have been replayed, and cannot be used
	// afterwards. The store of From must not change meanwhile, and must allow reads during a scan.
	From, To *Topic
	// Offsets has the map of each partition.
	Offsets []OffsetMap
	// Place translates the place of a parent or a child, which may be in any topic.
	Place func(Place) Place
	// Commit stores the changes of To. Run calls it whenever memory is full, and at the end.
	Commit func() error
}

// Run does the translation. After an error, To has some of the jobs.
func (tr *Translation) Run() error {
	tr.From.checkpoint() // a scan of the keys now sees the deltas too
	for n, from := range tr.From.tables {
		t := tableTranslation{Translation: tr, from: from, to: tr.To.tables[n], offsets: tr.Offsets[n]}
		if err := t.run(); err != nil {
			return err
		}
	}
	if err := tr.forEachKey(&tr.From.buffered, kindOwner, tr.addOwner); err != nil {
		return err
	}
	if err := tr.forEachKey(&tr.From.buffered, kindDeadFacts, tr.addDeadFacts); err != nil {
		return err
	}
	for _, kind := range []byte{
		kindMailbox, kindBox, kindClosedMailbox, kindSendKey, kindMessage, kindDueStart, kindStart, kindSendKeyAge, kindUndoMark,
		kindDroppedMessage, kindAcceptedKinds,
	} {
		if err := tr.forEachKey(&tr.From.buffered, kind, tr.addTopicKey); err != nil {
			return err
		}
	}
	return tr.commit()
}

// addTopicKey adds a key that has no offset.
func (tr *Translation) addTopicKey(key, value []byte) error {
	tr.To.buffered.set(string(key), bytes.Clone(value))
	return CheckKey(AllPartitions, key, value)
}

func (tr *Translation) addDeadFacts(key, value []byte) error {
	facts, err := decodeDeadFacts(value)
	if err != nil || int(facts.LastDeath.Partition) >= len(tr.Offsets) {
		return err
	}
	facts.LastDeath.Offset = tr.Offsets[facts.LastDeath.Partition].Of(facts.LastDeath.Offset)
	tr.To.SetDeadFacts(string(key[1:]), facts)
	return nil
}

// commit stores the changes of To. It always writes a checkpoint, since a delta cannot describe what keepSlotTaken does.
func (tr *Translation) commit() error {
	tr.To.RequestCheckpoint()
	return tr.Commit()
}

func (tr *Translation) commitIfFull() error {
	if !tr.To.IsFull() {
		return nil
	}
	return tr.commit()
}

// forEachKey calls add for the keys of one kind. Key and value are valid during the call.
func (tr *Translation) forEachKey(b *buffer, kind byte, add func(key, value []byte) error) (err error) {
	scanErr := b.scan(string([]byte{kind}), string([]byte{kind + 1}), func(key, value []byte) (more bool) {
		if err = add(key, value); err == nil {
			err = tr.commitIfFull()
		}
		return err == nil
	})
	return cmp.Or(scanErr, err)
}

// addOwner copies the remembered id of an accepted job. The ids of open and dead jobs are added together with those jobs.
func (tr *Translation) addOwner(key, value []byte) error {
	owner, err := decodeOwner(value)
	if err != nil || owner.List != AcceptedIDs || int(owner.Partition) >= len(tr.Offsets) {
		return err
	}
	owner.Offset = tr.Offsets[owner.Partition].Of(owner.Offset)
	owner.Event = 0 // each record that is still to be read arrives after the job's end
	tr.To.tables[owner.Partition].Remember(string(key[1:]), owner)
	return nil
}

// tableTranslation is the part of a Translation for one partition.
type tableTranslation struct {
	*Translation
	from, to *Table
	offsets  OffsetMap
}

func (t *tableTranslation) run() error {
	t.to.sequence = t.from.sequence
	t.to.SetNext(t.offsets.AtOrAfter(t.from.next))
	for _, step := range []func() error{
		func() error { return t.forEachEntry(ByOffset, t.addSpan) },
		func() error { return t.forEachEntry(FreedSlots, t.addFreedSlot) },
		func() error { return t.forEachEntry(Reports, t.addReport) },
		func() error { return t.forEachEntry(HistoryByAge, t.addChunk) },
		func() error { return t.forEachKey(&t.from.buffered, kindNote, t.addNote) },
		func() error { return t.forEachKey(&t.from.buffered, kindLink, t.addLink) },
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// forEachEntry calls add for each entry of an index, and commits whenever memory is full. It fails if an entry is missing, since
// a missing job would count as finished.
func (t *tableTranslation) forEachEntry(i Index, add func(e Entry, value []byte) error) error {
	left := t.from.Spans(i)
	err := t.from.scanStored(i, Start, end, math.MaxInt, func(e Entry, value []byte) error {
		left--
		if err := add(e, value); err != nil {
			return err
		}
		return t.commitIfFull()
	})
	if err == nil && left > 0 {
		return errMismatch
	}
	return err
}

func (t *tableTranslation) addSpan(e Entry, value []byte) error {
	span, err := decodeJob(e.Offset, value)
	if err != nil {
		return err
	}
	for part := range t.offsets.parts(span.Offset, span.End()) {
		job := span.Cut(part.From, part.To)
		job.Offset = part.Base
		switch {
		case job.Offset < NoRecord:
			err = t.to.Put(Job{}, job)
		case job.Is(HasSlot): // its record has no copy, so the job ends, and the next job of its key gets the slot
			err = t.to.keepSlotTaken(job.Key)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (t *tableTranslation) addFreedSlot(e Entry, _ []byte) error { return t.to.keepSlotTaken(e.At) }

// keepSlotTaken adds an entry of FreedSlots for a job that the table has never had.
func (t *Table) keepSlotTaken(key int64) error {
	if _, err := t.KeyQueue(key); err != nil {
		return err
	}
	q := t.keyQueues.loaded[key]
	q.Slots++
	t.setKeyQueue(key, q)
	t.addEntry(FreedSlots, Entry{key, t.Sequence()}, nil)
	return nil
}

func (t *tableTranslation) addReport(e Entry, value []byte) error {
	t.to.addEntry(Reports, Entry{e.At, t.offsets.Of(e.Offset)}, bytes.Clone(value))
	return nil
}

// addChunk copies a chunk of the history. The chunk keeps its number, and so its position in the history.
func (t *tableTranslation) addChunk(e Entry, value []byte) error {
	unread, err := decodeUnread(value)
	if err != nil {
		return err
	}
	spans, err := t.from.readChunkWithRecordTimes(e.At, e.Offset)
	if err != nil {
		return err
	}
	for _, span := range spans {
		for part := range t.offsets.parts(span.Offset, span.Offset+span.Followers+1) {
			ended := span
			ended.Offset = part.Base
			ended.Followers = part.To - part.From - 1
			t.to.chunk.add(&ended)
		}
	}
	t.to.sealChunkAs(e.Offset, t.offsets.AtOrAfter(unread))
	return nil
}

func (t *tableTranslation) addNote(key, value []byte) error {
	if err := checkNote(key, value); err != nil {
		return err
	}
	offset, _ := decodeOffsetKey(key)
	note := Note{NoteKind(key[offsetKeyLength]), string(key[offsetKeyLength+1:]), bytes.Clone(value)}
	if offset == tableNotes {
		t.addTableNote(note)
		return nil
	}
	t.translatePlace(&note)

	isKept, err := t.isKept(offset)
	if isKept {
		t.to.SetNote(t.offsets.Of(offset), note)
	}
	return err
}

// isKept reports whether the copy needs the notes of a job: the job's record has been copied, or the job has an ending, which can
// outlive the record.
func (t *tableTranslation) isKept(offset int64) (bool, error) {
	if t.offsets.Of(offset) < NoRecord {
		return true, nil
	}
	_, hasEnding, err := t.from.Ending(offset)
	return hasEnding, err
}

// translatePlace translates the place in a job's note, if the note has one. checkNote must have accepted the note.
func (t *tableTranslation) translatePlace(note *Note) {
	switch note.Kind {
	case ChildNote:
		child, _ := DecodeChild(note.Value)
		child.Place = t.Place(child.Place)
		note.Value = child.Encode()
	case UndoJobNote:
		job, _ := DecodeUndoJob(note.Value)
		job.Place = t.Place(job.Place)
		note.Value = job.Encode()
	case IndirectNote:
		descendant, _ := DecodeIndirect(note.Name)
		note.Name = IndirectName(t.Place(descendant))
	}
}

// addTableNote copies a note that belongs to no job. It leaves out the successors, since the copy has no unread records.
// checkNote must have accepted the note.
func (t *tableTranslation) addTableNote(note Note) {
	switch note.Kind {
	case overdueNote:
		t.addOverdue(note.Name)
	case endingList:
		ending, _ := decodeEnding(note.Name, note.Value)
		ending.Offset = t.offsets.Of(ending.Offset)
		if ending.Stage == CancelIndirect { // their names change
			ending.Child = ""
		}
		t.to.SetEnding(&ending)
	case deadlineList, timelineAgeList:
		timer, _ := decodeTimer(note.Name)
		timer.Of = t.offsets.Of(timer.Of)
		t.to.addToList(note.Kind, timer.name(), nil)
	case timelineNote:
		t.addTimeline(note)
	case windowEndList, windowNote:
		t.to.SetNote(tableNotes, note)
	}
}

func (t *tableTranslation) addTimeline(note Note) {
	events, _ := decodeTimeline(note.Value)
	var value []byte
	for _, e := range events {
		if e.Place != (Place{}) {
			e.Place = t.Place(e.Place)
		}
		value = e.appendTo(value)
	}
	t.to.setKey(timelineKey(t.offsets.Of(numberAt(note.Name, 0))), value)
}

func (t *tableTranslation) addOverdue(name string) {
	entry, _ := decodeOverdue(name) // checkNote has read it
	if entry.Offset = t.offsets.Of(entry.Offset); entry.Offset < NoRecord {
		t.to.AddOverdue(entry)
	}
}

func (t *tableTranslation) addLink(key, value []byte) error {
	offset, keyErr := decodeOffsetKey(key)
	link, err := decodeLink(value)
	if err := cmp.Or(keyErr, err); err != nil {
		return err
	}
	isKept, err := t.isKept(offset)
	if err != nil {
		return err
	}
	offset = t.offsets.Of(offset)
	link.Parent = t.Place(link.Parent)
	t.to.SetLink(offset, link)
	if !isKept { // if the child has ended as usual, its own report comes first
		t.to.AddReport(offset, End{Outcome: WasRemoved})
	}
	return nil
}
