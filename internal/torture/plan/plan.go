// Package plan says which faults a service is tried with, in which order, and at which of its requests. It is pure: a run counts the
// service's steps with a Counter, and the Steps of the two clean runs give the faults.
package plan

import (
	"cmp"
	"maps"
	"slices"
)

// Steps is what a run shows of the places at which a fault can come.
type Steps struct {
	Levels map[Series]int64
	Marks  map[Series][]int64 // of each step that has raised a level
	// StartLevels are the levels at which the service gets its first input. Before that it may be in no group.
	StartLevels map[Series]int64

	JoinsGroup     bool
	Refetches      bool     // it has made the step Refetch
	Unacknowledged []string // the topics to which it produces with acks=0
}

// Common returns the steps of the first clean run, as far as the second has reached them too.
func Common(first, second Steps) Steps {
	common := Steps{
		Marks: map[Series][]int64{}, StartLevels: map[Series]int64{},
		JoinsGroup:     first.JoinsGroup && second.JoinsGroup,
		Unacknowledged: slices.Concat(first.Unacknowledged, second.Unacknowledged),
	}
	for series, marks := range first.Marks {
		marks = slices.DeleteFunc(slices.Clone(marks), func(mark int64) bool { return mark > second.Levels[series] })
		if len(marks) > 0 {
			common.Marks[series] = marks
		}
	}
	if len(common.Marks) > 0 {
		common.Marks[Series{Step: Poll}] = slices.Clone(pollMarks)
		if first.Refetches && second.Refetches {
			common.Marks[Series{Step: Refetch}] = []int64{1}
		}
	}
	for _, levels := range []map[Series]int64{first.StartLevels, second.StartLevels} {
		for series, level := range levels {
			common.StartLevels[series] = max(common.StartLevels[series], level)
		}
	}
	return common
}

// Has reports whether the service makes steps of a kind.
func (s Steps) Has(step Step) bool {
	for series := range s.Marks {
		if series.Step == step {
			return true
		}
	}
	return false
}

// Faults returns all faults that apply to the service. Each kind comes at one step of each series before any comes at a second step, so a
// bounded number of runs misses steps rather than kinds.
func (s Steps) Faults(without []string) (faults []Fault) {
	allSeries := slices.SortedFunc(maps.Keys(s.Marks), func(x, y Series) int {
		return cmp.Or(cmp.Compare(x.Step, y.Step), cmp.Compare(x.Name, y.Name))
	})
	spread := map[Series][]int64{}
	rounds := 0
	for series, marks := range s.Marks {
		spread[series] = spreadOut(marks)
		rounds = max(rounds, len(marks))
	}
	for round := range rounds {
		for _, kind := range Kinds {
			for _, series := range allSeries {
				if round >= len(spread[series]) {
					continue
				}
				if fault := (Fault{kind, series, spread[series][round]}); s.applies(fault) && !fault.isAmong(without) {
					faults = append(faults, fault)
				}
			}
		}
	}
	return faults
}

// applies reports whether a fault can happen to the service.
func (s Steps) applies(f Fault) bool {
	if f.Step == Produce && slices.Contains(s.Unacknowledged, f.Name) {
		// The service has carried on by the time that such a request arrives. So only the broker's own failures can come there.
		return f.Kind == Stall || f.Kind == RetriableRefusal || f.Kind == FinalRefusal
	}
	if f.Kind.MovesPartitions() && (!s.JoinsGroup || f.Mark <= s.StartLevels[f.Series]) {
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
