package jobtable

import (
	"cmp"
	"math"
	"slices"
)

// Index is one order in which a table lists entries. Each State has one, and shares its stored number.
type Index uint8

const (
	// ByOffset has all jobs.
	ByOffset Index = 9
	// ByAge has the jobs that are due and neither in work nor dead, ordered by Since. It leaves out Fresh jobs, since their order
	// by offset is nearly the same.
	ByAge Index = 10
	// UndatedByOffset has the Undated jobs that would otherwise be in ByAge.
	UndatedByOffset Index = 21
	// ScheduledByKey has the scheduled jobs with a Key, ordered by Key.
	ScheduledByKey Index = 18

	// AcceptedIDs has the remembered ids of accepted jobs, ordered by the time of acceptance.
	AcceptedIDs = Index(Accepted)
	// FreedIDs has the ids that are free again, but still block the records that arrived before they were freed. It is ordered by
	// Owner.Event.
	FreedIDs Index = 19
	// FreedSlots has an entry for each slot that a job has released and that its KeyQueue still counts as taken, ordered by key.
	FreedSlots Index = 12
	// Arrivals has the Arrival marks, by Event.
	Arrivals Index = 20

	// Reports has the Report entries, in the order in which they were added.
	Reports Index = 22
	// History has the chunks of finished jobs, the newest first. HistoryByAge has them the other way round.
	History      Index = 23
	HistoryByAge Index = 24
	// HistoryByOffset has the offsets of those jobs, as runs.
	HistoryByOffset Index = 25

	indexCount Index = 26
)

// withoutJobs are the indexes whose entries are not jobs.
var withoutJobs = [...]Index{AcceptedIDs, FreedIDs, FreedSlots, Arrivals, Reports, History, HistoryByAge, HistoryByOffset}

// repeatsJobs reports whether the stored entries of the index may have a copy of their jobs as their values. Jobs come due in any order
// of their offsets, so reading each from ByOffset would cost a random read.
func (i Index) repeatsJobs() bool { return i == Scheduled.Index() || i == Retrying.Index() }

// maxRepeatedText limits the bytes of the id and the error in such a copy. A long error is not worth storing twice.
const maxRepeatedText = 400

// Entry is a position in an index.
type Entry struct {
	At int64 // what the index is ordered by; 0 if that is only the offset
	// Offset is the last offset of a span, so that taking the first job of a span moves no entry.
	Offset int64
}

// Start comes before all entries, and end after them.
var (
	Start = Entry{At: math.MinInt64}
	end   = Entry{At: math.MaxInt64, Offset: math.MaxInt64}
)

// Next returns the position after e.
func (e Entry) Next() Entry { return Entry{e.At, e.Offset + 1} }

func (e Entry) before(other Entry) bool {
	return e.At < other.At || (e.At == other.At && e.Offset < other.Offset)
}

func compareEntries(a, b Entry) int {
	if a.At != b.At {
		return cmp.Compare(a.At, b.At)
	}
	return cmp.Compare(a.Offset, b.Offset)
}

// Entry returns the job's position in the index of its state.
func (j *Job) Entry() Entry { return j.entryIn(j.State.Index()) }

func (j *Job) entryIn(index Index) Entry {
	e := Entry{Offset: j.last()}
	switch index {
	case Ready.Index():
		e.At = j.ReadyBatch
	case Scheduled.Index():
		e.At = j.NotBefore
	case Held.Index(), ScheduledByKey:
		e.At = j.Key
	case Retrying.Index(), CopyPending.Index(), CopyFailed.Index():
		e.At = j.RetryAt
	case Dead.Index(), AcceptedIDs:
		e.At = j.Time
	case ByAge:
		e.At = j.Since
	}
	return e
}

// noIndex fills the gaps in the result of indexes.
const noIndex Index = 0

// indexes returns the indexes that have the job.
func (j *Job) indexes() [3]Index {
	third := noIndex
	switch j.State {
	case Finished:
		return [3]Index{}
	case Fresh, InWork, Uncommitted, CopyFailed, Dead:
	case Scheduled:
		if j.Is(keyIndexed) {
			third = ScheduledByKey
		}
	default:
		third = ByAge
		if j.Is(Undated) {
			third = UndatedByOffset
		}
	}
	return [3]Index{ByOffset, j.State.Index(), third}
}

// index is the in-memory state of one Index. The index consists of the young entries, and the stored entries that are not deleted.
type index struct {
	entries   int64
	followers int64 // of the jobs in it

	young   entrySet
	values  map[Entry][]byte   // of the young entries that are not jobs
	deleted map[Entry]struct{} // stored entries that are gone, or are young again

	// head caches the first stored entries, so that neither finding nor removing the first entry reads the store. In the store
	// each removal leaves a tombstone, which a scan would have to skip.
	head   []Entry
	unread Entry // head has all stored entries before this one

	prefetched map[Entry]string // the values of the first stored entries: ids, or copies of jobs
}

func (x *index) storedEntries() int64 { return x.entries - int64(x.young.len()) }

func (x *index) hasWholeHead() bool { return x.storedEntries() == int64(len(x.head)) }

// firstStored returns a position that no stored entry comes before.
func (x *index) firstStored() Entry {
	if len(x.head) > 0 {
		return x.head[0]
	}
	return x.unread
}

func (x *index) isDeleted(e Entry) bool {
	_, isDeleted := x.deleted[e]
	return isDeleted
}

func (x *index) add(e Entry) {
	x.young.add(e)
	x.entries++
}

// remove removes an entry, and reports whether it was young.
func (x *index) remove(e Entry) (wasYoung bool) {
	x.entries--
	if x.young.remove(e) {
		return true
	}

	if x.deleted == nil {
		x.deleted = map[Entry]struct{}{}
	}
	x.deleted[e] = struct{}{}
	delete(x.prefetched, e)
	switch i, found := slices.BinarySearchFunc(x.head, e, compareEntries); {
	case found && i == 0:
		x.head = x.head[1:]
	case found:
		x.head = slices.Delete(x.head, i, i+1)
	}
	return false
}

// youngIn returns the young entries in [from, to), up to limit.
func (x *index) youngIn(from, to Entry, limit int) (entries []Entry) {
	x.young.eachIn(from, to, func(e Entry) bool {
		entries = append(entries, e)
		return len(entries) < limit
	})
	return entries
}

// makeStored treats all young entries as stored, once a checkpoint has moved them to the draft. The first of them join the head,
// which is cut back to headLength if it grows beyond twice that.
func (x *index) makeStored(headLength int) {
	if x.young.len() > 0 {
		if x.hasWholeHead() {
			x.unread = end
		}
		limit := 2 * headLength
		x.head = slices.Concat(x.head, x.youngIn(Start, x.unread, limit+1))
		slices.SortFunc(x.head, compareEntries)
		if len(x.head) > limit {
			x.unread = x.head[headLength]
			x.head = slices.Clone(x.head[:headLength])
		}
		x.young.clear()
	}
	x.values = nil
	x.deleted = nil
}

// dropCache frees the index's caches. It keeps the changes since the last checkpoint, and the first entry of the head.
func (x *index) dropCache() {
	if len(x.head) > 1 {
		x.unread = x.head[1]
	}
	x.head = slices.Clone(x.head[:min(len(x.head), 1)])
	x.prefetched = nil
	if x.young.len() == 0 {
		x.young = entrySet{}
	}
}
