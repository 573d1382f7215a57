package queue

import (
	"cmp"
	"maps"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// storedRuns stands for the keys of one queue in one partition.
type storedRuns map[int64]meta.QueueRun

func (st storedRuns) save(s *runSet) map[int64]bool {
	return s.takeChanges(func(r meta.QueueRun) { st[r.From] = r }, func(from int64) { delete(st, from) })
}

func (st storedRuns) sorted() []meta.QueueRun {
	return slices.SortedFunc(maps.Values(st), func(a, b meta.QueueRun) int { return cmp.Compare(a.From, b.From) })
}

// The stored runs are the fewest that describe each record, also after commits that failed and after a restart.
func TestRunsAgainstModel(t *testing.T) {
	rng := kit.Rand(t)
	for range kit.Size(100, 10_000) {
		s, store := newRunSet(0), storedRuns{}
		var model []meta.RecordStatus
		for range 100 {
			from := s.floor + rng.Int64N(s.next-s.floor+1)
			to, st := from+1+rng.Int64N(4), meta.RecordStatus{State: meta.RecordState(rng.IntN(5))}
			s.set(from, to, restored(st))
			model = slices.Replace(model, int(from), min(int(to), len(model)),
				slices.Repeat([]meta.RecordStatus{st}, int(to-from))...)
			switch rng.IntN(6) {
			case 0:
				s.markUnsaved(storedRuns{}.save(s))
				continue
			case 1:
				s.markUnsaved(store.save(s))
				continue
			case 2, 3:
				continue
			}
			store.save(s)
			var want []meta.QueueRun
			for i, st := range model {
				if n := len(want); n > 0 && want[n-1].RecordStatus == st {
					want[n-1].To++
				} else if n > 0 || st.State != meta.Finished {
					want = append(want, meta.QueueRun{From: int64(i), To: int64(i + 1), RecordStatus: st})
				}
			}
			if got := store.sorted(); !slices.Equal(got, want) {
				t.Fatalf("stored %v, want %v", got, want)
			}
			first := -1
			if r := s.first(takeIn); r != nil {
				first = int(r.from)
			}
			kit.Eq(t, "first available", first, slices.Index(model, meta.RecordStatus{}))
			if rng.IntN(10) == 0 {
				s = loadRunSet(s.floor, want)
				kit.Eq(t, "changed by loading", len(s.changed), 0)
			}
		}
	}
}

// Gaps that a repair has left are available, and overlaps and runs below the floor go away.
func TestLoadRepairedRuns(t *testing.T) {
	done := func(from, to int64) meta.QueueRun { return (&run{from, to, finished}).stored() }
	store := storedRuns{0: done(0, 1), 1: done(1, 4), 6: done(6, 9), 7: done(7, 8), 8: done(8, 12)}
	s := loadRunSet(2, store.sorted())
	store.save(s)
	kit.Eq(t, "floor", s.floor, 4)
	kit.Eq(t, "runs", store.sorted(), []meta.QueueRun{{From: 4, To: 6}, done(6, 12)})
}
