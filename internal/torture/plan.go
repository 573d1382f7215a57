package torture

import (
	"cmp"
	"maps"
	"slices"
)

// baseline is what the clean runs have shown.
type baseline struct {
	output multiset
	// marks has a mark for each step of the first clean run, as far as the second has reached it too.
	marks map[Series][]int64
	habits
}

func newBaseline(first, second *result) *baseline {
	b := &baseline{output: first.output, marks: map[Series][]int64{}, habits: first.habits.merge(second.habits)}
	for series, marks := range first.marks {
		marks = slices.DeleteFunc(slices.Clone(marks), func(mark int64) bool { return mark > second.levels[series] })
		if len(marks) > 0 {
			b.marks[series] = marks
		}
	}
	return b
}

// plan returns all faults that apply to the service. Each kind comes at one step of each series before any comes at a second step, so a
// bounded number of runs misses steps rather than kinds.
func (b *baseline) plan(without []string) (faults []Fault) {
	allSeries := slices.SortedFunc(maps.Keys(b.marks), func(x, y Series) int {
		return cmp.Or(cmp.Compare(x.Step, y.Step), cmp.Compare(x.Name, y.Name))
	})
	spread := map[Series][]int64{}
	rounds := 0
	for series, marks := range b.marks {
		spread[series] = spreadOut(marks)
		rounds = max(rounds, len(marks))
	}
	for round := range rounds {
		for _, kind := range Kinds {
			for _, series := range allSeries {
				if round >= len(spread[series]) {
					continue
				}
				if fault := (Fault{kind, series, spread[series][round]}); b.applies(fault) && !fault.isAmong(without) {
					faults = append(faults, fault)
				}
			}
		}
	}
	return faults
}

// applies reports whether a fault can happen to the service.
func (b *baseline) applies(f Fault) bool {
	if b.isUnacknowledged(f.Series) {
		// The service has carried on by the time that such a request arrives. So only the broker's own failures can come there.
		return f.Kind == Stall || f.Kind == RetriableRefusal || f.Kind == FinalRefusal
	}
	if f.Kind.movesPartitions() && (!b.joinsGroup || f.Mark <= b.startLevels[f.Series]) {
		return false
	}
	return slices.Contains(kindsAt[f.Step], f.Kind)
}

// spreadOut orders marks so that each prefix covers them evenly: the first, the last, the middle one, and then the middles of the halves.
func spreadOut(marks []int64) []int64 {
	last := len(marks) - 1
	if last < 1 {
		return marks
	}
	ordered := []int64{marks[0], marks[last]}
	for gaps := [][2]int{{0, last}}; len(gaps) > 0; gaps = gaps[1:] {
		low, high := gaps[0][0], gaps[0][1]
		if middle := (low + high) / 2; middle > low {
			ordered = append(ordered, marks[middle])
			gaps = append(gaps, [2]int{low, middle}, [2]int{middle, high})
		}
	}
	return ordered
}
