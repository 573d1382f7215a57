package jobtable

import (
	"cmp"
	"maps"
	"slices"
)

// stageCheckpoint adds a checkpoint to a batch.
func (t *Topic) stageCheckpoint(b Batch) (err error) {
	tables := t.youngTables
	t.checkpoint()
	for _, table := range tables {
		err = cmp.Or(err, table.draft.stage(b, t))
		table.stored = table.summarize()
	}
	for n := range t.deltas {
		b.Delete(t.ids.draft.storedKey(deltaKey(n)))
	}
	return cmp.Or(err, t.ids.draft.stage(b, t))
}

// checkpoint moves all that is young to the drafts and the buffers.
func (t *Topic) checkpoint() {
	for _, table := range t.withKeyQueues {
		table.keyQueues.dropUnused()
	}
	t.withKeyQueues = nil
	for _, table := range t.youngTables {
		table.checkpoint()
		table.isYoung = false
		table.Touch()
		if len(table.keyQueues.loaded) > 0 {
			t.withKeyQueues = append(t.withKeyQueues, table)
		}
	}
	t.ids.checkpoint()

	t.jobCache = jobCache{}
	t.youngTables = nil
	t.replayedWithNotes = nil
	t.youngJobs = 0
	t.youngKeys = 0
	t.deltaBytes = 0
	t.hasOldNotes = false
	t.mustCheckpoint = false
}

func (t *Table) checkpoint() {
	for i, x := range t.indexes {
		if x != nil {
			t.draft.changeEntries(Index(i), mergeChanges(x.deletions(), t.youngEntries(Index(i))))
			x.makeStored(t.topic.headLength())
		}
	}
	t.keyQueues.checkpoint(&t.draft)
	t.draft.sort()
	t.storeAllYoungNotes()
	t.young = nil
}

// deletions returns the changes for the stored entries that are gone, in order.
func (x *index) deletions() []entryChange {
	if len(x.deleted) == 0 {
		return nil
	}
	changes := make([]entryChange, 0, len(x.deleted))
	for _, e := range slices.SortedFunc(maps.Keys(x.deleted), compareEntries) {
		changes = append(changes, entryChange{storedEntry{Entry: e}, true})
	}
	return changes
}

// youngEntries returns the changes for the young entries of an index, in order.
func (t *Table) youngEntries(i Index) []entryChange {
	if i == ByOffset { // a job can change while its entry stays
		return t.youngJobs()
	}
	x := t.indexes[i]
	changes := make([]entryChange, 0, x.young.len())
	repeatsJobs := i.repeatsJobs() && t.topic.store.HasRaisedFormat()
	x.young.each(func(e Entry) bool {
		value := x.values[e]
		if repeatsJobs {
			if job := t.young[e.Offset]; job != nil && len(job.ID)+len(job.Reason) <= maxRepeatedText {
				value = job.appendTo(make([]byte, 0, usualJobBytes))
			}
		}
		changes = append(changes, entryChange{storedEntry: storedEntry{e, value}})
		return true
	})
	return changes
}

// usualJobBytes is enough for a stored job with a short id.
const usualJobBytes = 64

func (t *Table) youngJobs() []entryChange {
	changes := make([]entryChange, 0, len(t.young))
	values := make([]byte, 0, usualJobBytes*len(t.young))
	for _, last := range slices.Sorted(maps.Keys(t.young)) {
		from := len(values)
		values = t.young[last].appendTo(values)
		changes = append(changes, entryChange{storedEntry: storedEntry{Entry{Offset: last}, values[from:]}})
	}
	return changes
}

// summarize returns the part of the summary that describes a checkpoint which has just been staged.
func (t *Table) summarize() Summary {
	s := Summary{unreadable: t.unreadable, keyQueues: t.keyQueues.onlyStored + int64(len(t.keyQueues.loaded))}
	for i, x := range t.indexes {
		if x == nil || x.entries == 0 {
			continue
		}
		s.indexes = append(s.indexes, indexSummary{Index(i), x.entries, x.followers, x.firstStored()})
		if stored := t.draft.indexes[i]; stored != nil && stored.hasPages {
			s.lastPages = append(s.lastPages, indexed{Index(i), stored.lastPage})
		}
	}
	return s
}

// checkpointSaved frees the changes of a checkpoint, and forgets the pages of the indexes that it has emptied.
func (t *Table) checkpointSaved() {
	t.draft.saved()
	for i, x := range t.draft.indexes {
		if x != nil && x.hasPages && !slices.ContainsFunc(t.stored.lastPages, func(last indexed) bool { return last.index == Index(i) }) {
			t.draft.indexes[i] = nil
		}
	}
}
