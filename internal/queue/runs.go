package queue

import (
	"math"

	"github.com/google/btree"

	"github.com/runnelmq/runnel/internal/meta"
)

// status is what a run says of its records.
type status struct {
	meta.RecordStatus
	plain    bool  // it is available, and intake has found nothing for the book
	surplus  bool  // it is plain, but there are too many runs
	crashed  bool  // it was in work when the last process ended
	draining bool  // it is in work, and a crash does not count
	due      int64 // by clock.elapsed; if not 0, it is damaged, and is read again then
}

var finished = status{RecordStatus: meta.RecordStatus{State: meta.Finished}}

// run is the offsets [from, to), which have the same status.
type run struct {
	from, to int64
	status
}

func (r *run) stored() meta.QueueRun {
	if r.draining {
		return meta.QueueRun{From: r.from, To: r.to}
	}
	return meta.QueueRun{From: r.from, To: r.to, RecordStatus: r.RecordStatus}
}

// task is what a run waits for.
type task int8

const (
	noTask  task = iota // in work or finished
	adopt               // it has a history or is surplus, so it belongs into the book
	takeIn              // available, and not read in this process
	deliver             // available and plain
)

func (s *status) task() task {
	switch {
	case s.State == meta.Finished, s.State == meta.InWork && !s.crashed:
		return noTask
	case s.RecordStatus != meta.RecordStatus{}, s.surplus:
		return adopt
	case s.plain:
		return deliver
	}
	return takeIn
}

// runSet is the runs of a queue in one partition. They cover [floor, next) without gaps. Offsets from next on have
// never been read.
type runSet struct {
	floor, next int64
	byOffset    *btree.BTreeG[*run]
	byDue       [deliver + 1]*btree.BTreeG[*run] // by task; created on first use
	// changed holds the first offsets of runs that the store does not have yet, or still has. The value says whether
	// it may have that key: a run that comes and goes between two commits needs no tombstone.
	changed map[int64]bool
	pivot   run // for searches, which would allocate it
}

const treeDegree = 16

func newRunSet(floor int64) *runSet {
	return &runSet{
		floor: floor, next: floor, changed: map[int64]bool{},
		byOffset: btree.NewG(treeDegree, func(a, b *run) bool { return a.from < b.from }),
	}
}

// restored returns the status of a stored run in a new process. A clean close returns all leases, so one that is in
// work has seen a crash.
func restored(s meta.RecordStatus) status {
	if s.State == meta.Finished {
		return finished
	}
	return status{RecordStatus: s, crashed: s.State == meta.InWork}
}

// loadRunSet builds the set from stored runs.
func loadRunSet(floor int64, stored []meta.QueueRun) *runSet {
	s := newRunSet(floor)
	for _, r := range stored {
		s.set(s.next, r.From, status{}) // a gap is available
		s.set(s.next, r.To, restored(r.RecordStatus))
	}

	// Only runs that loading has changed need to be written.
	for _, r := range stored {
		if loaded := s.at(r.From); loaded != nil && loaded.stored() == r {
			delete(s.changed, r.From)
		} else {
			s.changed[r.From] = true
		}
	}
	return s
}

// at returns the run that holds offset, or nil. Runs are valid until the next set.
func (s *runSet) at(offset int64) (found *run) {
	if offset < s.floor || offset >= s.next {
		return nil
	}
	s.pivot.from = offset
	s.byOffset.DescendLessOrEqual(&s.pivot, func(r *run) bool {
		found = r
		return false
	})
	return found
}

// from yields copies of the runs from offset on, cut to begin no earlier. The loop may change the set.
func (s *runSet) from(offset int64) func(yield func(run) bool) {
	return func(yield func(run) bool) {
		for offset = max(offset, s.floor); offset < s.next; offset = max(offset, s.floor) {
			r := *s.at(offset)
			r.from = offset
			offset = r.to
			if !yield(r) {
				return
			}
		}
	}
}

// first returns the run that is due first for a task, or nil.
func (s *runSet) first(t task) (r *run) {
	if s.byDue[t] != nil {
		r, _ = s.byDue[t].Min()
	}
	return r
}

// count returns the number of runs that wait for a task.
func (s *runSet) count(t task) int {
	if s.byDue[t] == nil {
		return 0
	}
	return s.byDue[t].Len()
}

// never is a time that does not come.
const never = math.MaxInt64

// due returns when a task is next due.
func (s *runSet) due(t task) int64 {
	if r := s.first(t); r != nil {
		return r.due
	}
	return never
}

// set gives the offsets [from, to) a status, as far as they are not below the floor. from must not exceed s.next.
func (s *runSet) set(from, to int64, st status) {
	from = max(from, s.floor)
	if from >= to {
		return
	}

	// Clear the range. Runs that reach out of it are cut, and one on the right with the same status is taken in.
	left := s.at(from - 1)
	for at := from; at <= to && at < s.next; {
		r := s.at(at)
		end := r.to
		if r.status == st {
			to = max(to, end)
		} else if at == to {
			break
		}
		if r == left {
			s.resize(r, from)
		} else {
			s.remove(r)
		}
		if end > to {
			s.insert(&run{to, end, r.status})
		}
		at = end
	}
	s.next = max(s.next, to)

	// Fill it, by moving the floor or growing the left neighbour if possible.
	switch {
	case left == nil && st.State == meta.Finished:
		s.floor = to
	case left != nil && left.status == st:
		s.resize(left, to)
	default:
		s.insert(&run{from, to, st})
	}
}

// insert adds a run to the trees. It overlaps no other.
func (s *runSet) insert(r *run) {
	s.touch(r.from, false)
	s.byOffset.ReplaceOrInsert(r)
	t := r.task()
	if t == noTask {
		return
	}
	if s.byDue[t] == nil {
		s.byDue[t] = btree.NewG(treeDegree, func(a, b *run) bool {
			return a.due < b.due || a.due == b.due && a.from < b.from
		})
	}
	s.byDue[t].ReplaceOrInsert(r)
}

func (s *runSet) remove(r *run) {
	stored := s.touch(r.from, true)
	if !stored {
		delete(s.changed, r.from) // it needs no tombstone
	}
	s.byOffset.Delete(r)
	if t := r.task(); t != noTask {
		s.byDue[t].Delete(r)
	}
}

func (s *runSet) resize(r *run, to int64) {
	s.touch(r.from, true)
	r.to = to
}

// touch notes a change of the key from, and reports whether the store may have that key.
func (s *runSet) touch(from int64, existed bool) (stored bool) {
	if stored, ok := s.changed[from]; ok {
		return stored
	}
	s.changed[from] = existed
	return existed
}

// takeChanges reports each changed key, and returns them all for markUnsaved.
func (s *runSet) takeChanges(put func(meta.QueueRun), remove func(from int64)) map[int64]bool {
	keys := s.changed
	s.changed = map[int64]bool{}
	for from := range keys {
		if r := s.at(from); r != nil && r.from == from {
			put(r.stored())
		} else {
			remove(from)
		}
	}
	return keys
}

// markUnsaved notes that the store may or may not have these keys.
func (s *runSet) markUnsaved(keys map[int64]bool) {
	for from := range keys {
		s.changed[from] = true
	}
}

// markAllUnsaved has the next commit write every run.
func (s *runSet) markAllUnsaved() {
	for r := range s.from(0) {
		s.changed[r.from] = true
	}
}
