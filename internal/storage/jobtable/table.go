package jobtable

import (
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Table is the jobs of one queue in one partition.
type Table struct {
	topic     *Topic
	partition int32
	draft     draft

	next       int64
	floor      int64 // no job is below it
	sequence   int64
	unreadable int64 // jobs with the flag Unreadable
	tail       Job   // the current state of the span that Append has added last
	// unindexedFrom is the offset at which IndexKeys continues, or allIndexed.
	unindexedFrom int64
	// sharedIDsUntil is the wall-clock time of the last commit of a summary without an extension, or 0. An entry of AcceptedIDs up to that
	// time may have lost its id to a later job.
	sharedIDsUntil int64

	indexes    [indexCount]*index // created on first use
	young      map[int64]*Job     // by their last offsets
	youngNotes youngNotes
	keyQueues  keyQueues
	buffered   buffer
	chunk      openChunk

	lacksOverdue bool // it is known to have no OverdueEntry

	hasSoughtLinks, mayHaveLinks bool // see Link

	lists        [tableLists]list
	hasSeenLists bool                 // see firstListed
	totalsInWork map[int64]NoteTotals // see CacheNoteTotals

	isLost    bool    // see Topic.OpenLost
	stored    Summary // as of the last checkpoint
	isChanged bool    // it is in Topic.changed
	isYoung   bool    // it is in Topic.youngTables
}

// indexed names an entry among all indexes.
type indexed struct {
	index Index
	Entry
}

// errMismatch reports damage that no checksum has detected.
var errMismatch = fmt.Errorf("%w: the jobs of a queue do not match their index", kafka.ErrCorrupt)

// Partition returns the number of the table's partition.
func (t *Table) Partition() int32 { return t.partition }

// Next returns the first offset whose record the table knows nothing about.
func (t *Table) Next() int64 { return t.next }

// SetNext moves Next. The offsets that it skips count as finished. Next may move back only over finished offsets.
func (t *Table) SetNext(offset int64) {
	t.next = offset
	t.floor = min(t.floor, offset)
	t.Touch()
}

// Floor returns the offset of the first job, or Next if there is no job. With an error, the result may be too low.
func (t *Table) Floor() (int64, error) {
	first, ok, err := t.First(ByOffset)
	switch {
	case ok:
		t.floor = min(first.Offset, t.next)
	case err == nil:
		t.floor = t.next
	}
	return t.floor, err
}

// Sequence returns a number above all that it has returned since the table was last empty.
func (t *Table) Sequence() int64 {
	t.sequence++
	return t.sequence
}

// Count returns the number of jobs in an index. For an index whose entries are not jobs, it returns the number of entries.
func (t *Table) Count(i Index) int64 {
	if x := t.indexes[i]; x != nil {
		return x.entries + x.followers
	}
	return 0
}

// Spans returns the number of entries of an index.
func (t *Table) Spans(i Index) int64 {
	if x := t.indexes[i]; x != nil {
		return x.entries
	}
	return 0
}

// Unreadable returns the number of jobs with the flag Unreadable.
func (t *Table) Unreadable() int64 { return t.unreadable }

func (t *Table) isEmpty() bool {
	hasEntries := func(i Index) bool { return t.Spans(i) > 0 }
	return !hasEntries(ByOffset) && !slices.ContainsFunc(withoutJobs[:], hasEntries)
}

func (t *Table) index(i Index) *index {
	if t.indexes[i] == nil {
		t.indexes[i] = new(index)
	}
	return t.indexes[i]
}

// Append adds a span at Next or later, and moves Next beyond it. After an error nothing has changed.
func (t *Table) Append(job Job) error {
	if joined := t.tail; joined.Absorb(&job) {
		// Both changes may need the key queue. Read it first, so that an error leaves the table unchanged.
		if err := t.loadKeyQueue(&t.tail, &joined); err != nil {
			return err
		}
		t.change(t.tail, Job{Offset: t.tail.Offset, Followers: t.tail.Followers})
		job = joined
	} else if err := t.loadKeyQueue(&Job{}, &job); err != nil {
		return err
	}
	t.tail = t.change(Job{}, job)
	t.SetNext(job.End())
	return nil
}

// Put stores job as the new status of its offsets. old must be the whole span that contains these offsets now, or the zero Job if
// they are finished, in which case they must lie below Next. The other jobs of old keep their status. After an error nothing has
// changed.
func (t *Table) Put(old, job Job) error {
	if err := t.loadKeyQueue(&old, &job); err != nil {
		return err
	}
	t.change(old, job)
	return nil
}

// AsStored returns the job as the table holds it after Put. The argument old of the next Put must be in this form.
func (j Job) AsStored() Job {
	j.Clear(keyIndexed)
	switch {
	case j.State == Finished:
		j = Job{Offset: j.Offset, Followers: j.Followers}
	case j.State == Scheduled && j.Key != 0:
		j.Set(keyIndexed)
	}
	return j
}

// change does the work of Put, and returns the job as the table holds it. The key queue must be loaded if the change needs it.
func (t *Table) change(old, job Job) Job {
	if old.State == Finished && job.State == Finished {
		return job
	}
	job = job.AsStored()

	// Finding out whether a job waits for the slot may need a read. So if one may be waiting, the slot stays taken until FreeSlot.
	keepsSlotTaken := old.Is(HasSlot) && !job.Is(HasSlot) && t.keyQueues.mayHaveHeld(old.Key, &job)
	t.topic.delta.put(t.partition, &old, &job, keepsSlotTaken)
	t.apply(&old, &job, keepsSlotTaken)
	if keepsSlotTaken {
		t.addEntry(FreedSlots, Entry{old.Key, t.Sequence()}, nil)
	}
	if isFirstNote(&old, &job) && t.topic.askForFormat() {
		t.youngNotesOf(job.Offset)
	}
	return job
}

// apply replaces old by job in memory, and splits old if job is only a part of it. Both change and the replay of a delta call it.
func (t *Table) apply(old, job *Job, keepsSlotTaken bool) {
	t.touchYoung()
	if old.State != Finished && old.Offset < job.Offset {
		left := old.Cut(old.Offset, job.Offset)
		t.replace(&Job{}, &left, false)
	}
	if old.State != Finished && job.End() < old.End() {
		right := old.Cut(job.End(), old.End())
		t.replace(old, &right, false)
		old = &Job{}
	}
	t.replace(old, job, keepsSlotTaken)
}

// replace replaces the span old by job, which ends at the same offset, in all indexes and counts. Either span may be finished.
func (t *Table) replace(old, job *Job, keepsSlotTaken bool) {
	if old.State == Finished && job.State == Finished {
		return
	}
	before, after := old.indexes(), job.indexes()
	for n := range before {
		stays := before[n] == after[n] && old.entryIn(before[n]) == job.entryIn(after[n]) && !after[n].repeatsJobs()
		if i := before[n]; i != noIndex {
			t.index(i).followers -= old.Followers
			if !stays {
				t.remove(i, old.entryIn(i))
			}
		}
		if i := after[n]; i != noIndex {
			t.index(i).followers += job.Followers
			if !stays {
				t.add(i, job.entryIn(i))
			}
		}
	}

	t.keepYoung(old, job)
	if old.State == InWork && old.Is(HasNotes) && job.State != InWork {
		delete(t.totalsInWork, old.Offset)
	}
	if old.Is(Unreadable) {
		t.unreadable -= old.Len()
	}
	if job.Is(Unreadable) {
		t.unreadable += job.Len()
	}
	if old.State != Finished && old.last() == t.tail.last() {
		t.tail = *job
	}
	if job.State != Finished {
		t.floor = min(t.floor, job.Offset)
	}
	t.updateKeyQueue(old, job, keepsSlotTaken)
	t.topic.ids.update(t.partition, old, job)
}

func (t *Table) keepYoung(old, job *Job) {
	before := len(t.young)
	if job.State == Finished {
		delete(t.young, old.last())
	} else if known := t.young[job.last()]; known != nil {
		*known = *job
	} else {
		if t.young == nil {
			t.young = map[int64]*Job{}
		}
		t.young[job.last()] = new(*job)
	}
	t.topic.youngJobs += len(t.young) - before
}

func (t *Table) add(i Index, e Entry) {
	t.index(i).add(e)
	t.topic.youngKeys++
}

func (t *Table) remove(i Index, e Entry) {
	if wasYoung := t.index(i).remove(e); wasYoung {
		t.topic.youngKeys--
	} else {
		t.topic.youngKeys++ // its deletion
	}
}

// addEntry adds an entry that is not a job to an index. It keeps value, so the caller must not change it.
func (t *Table) addEntry(i Index, e Entry, value []byte) {
	t.topic.delta.addEntry(t.partition, i, e, value)
	t.touchYoung()
	t.add(i, e)
	if value != nil {
		x := t.indexes[i]
		if x.values == nil {
			x.values = map[Entry][]byte{}
		}
		x.values[e] = value
	}
}

// removeEntry undoes addEntry.
func (t *Table) removeEntry(i Index, e Entry) {
	t.topic.delta.removeEntry(t.partition, i, e)
	t.touchYoung()
	t.remove(i, e)
	delete(t.indexes[i].values, e)
}

// Clear forgets all jobs, and sets Next. The owners of their ids stay in the topic, so callers must check each owner against its job.
func (t *Table) Clear(next int64) { t.clear(next, false) }

// ClearButNotes is like Clear, but keeps the notes and links. It is for a queue that will read the same records again.
func (t *Table) ClearButNotes(next int64) { t.clear(next, true) }

func (t *Table) clear(next int64, keepsNotes bool) {
	t.storeAllYoungNotes()
	t.topic.jobCache = jobCache{}
	t.buffered.drop(func(c change) bool { return !keepsNotes || !isNoteOrLink(c.key) })
	t.topic.youngJobs -= len(t.young)
	t.topic.mustCheckpoint = true
	t.draft.clear(keepsNotes)
	*t = Table{
		topic: t.topic, partition: t.partition, draft: t.draft, next: next, floor: next, sequence: t.sequence,
		unindexedFrom: allIndexed, isChanged: t.isChanged, isYoung: t.isYoung, buffered: t.buffered,
	}
	t.touchYoung()
}

// IsCleared reports whether the store may still have keys from before Clear.
func (t *Table) IsCleared() bool { return t.draft.cleared }

const allIndexed = -1

// HasKeyIndex reports whether the index ScheduledByKey is complete. In a table that was stored without it, it is incomplete until
// IndexKeys has gone through all jobs.
func (t *Table) HasKeyIndex() bool {
	if t.Spans(Scheduled.Index()) == t.Spans(ScheduledByKey) {
		t.unindexedFrom = allIndexed
	}
	return t.unindexedFrom == allIndexed
}

// IndexKeys completes ScheduledByKey for up to limit further jobs.
func (t *Table) IndexKeys(limit int) error {
	jobs, err := t.Scan(ByOffset, Entry{Offset: t.unindexedFrom}, limit)
	if err != nil {
		return err
	}
	for _, job := range jobs {
		if job.State == Scheduled && job.Key != 0 && !job.Is(keyIndexed) {
			t.change(job, job)
		}
		t.unindexedFrom = job.End()
	}
	if len(jobs) < limit {
		t.unindexedFrom = allIndexed
		t.Touch()
	}
	return nil
}
