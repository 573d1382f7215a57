package plan

import (
	"fmt"
	"maps"
	"slices"
)

// These kinds of faults are in the input, and not at a request. They are tried only on request, since they can blame a correct service.
const (
	// FirstStart is a crash of a service whose group has never committed, just when its input arrives.
	FirstStart Kind = "first-start"
	// Tombstone, EmptyValue and Garbage each put one bad record into the input.
	Tombstone  Kind = "tombstone"
	EmptyValue Kind = "empty-value"
	Garbage    Kind = "garbage"
)

// BadRecordKinds are the kinds that put a bad record into the input.
var BadRecordKinds = []Kind{Tombstone, EmptyValue, Garbage}

// InputKinds are all kinds whose step is Input.
var InputKinds = append([]Kind{FirstStart}, BadRecordKinds...)

// Input is the step of those kinds. The series of a bad record is its topic, and its mark is the record of that topic which follows it.
const Input Step = "Input"

// IsBadRecord reports whether the kind puts a bad record into the input.
func (k Kind) IsBadRecord() bool { return slices.Contains(BadRecordKinds, k) }

// FirstStartFault is the only fault of its kind.
var FirstStartFault = Fault{FirstStart, Series{Step: Input}, 1}

// InputFaults returns the faults of some kinds for an input that has so many records in each topic.
func InputFaults(kinds []Kind, records map[string]int64, without []string) (faults []Fault) {
	if slices.Contains(kinds, FirstStart) {
		faults = append(faults, FirstStartFault)
	}
	for _, topic := range slices.Sorted(maps.Keys(records)) {
		// Three places leave runs for the other faults. A bad record has others on both sides, if there are two.
		last := records[topic]
		first := min(2, last)
		places := slices.Compact([]int64{first, (first + last) / 2, last})
		for _, mark := range spreadOut(places) {
			for _, kind := range kinds {
				if kind.IsBadRecord() {
					faults = append(faults, Fault{kind, Series{Input, topic}, mark})
				}
			}
		}
	}
	return slices.DeleteFunc(faults, func(f Fault) bool { return f.isAmong(without) })
}

var badRecordPhrases = map[Kind]string{Tombstone: "a tombstone", EmptyValue: "an empty value", Garbage: "garbage"}

func (f Fault) describeInput() string {
	if f.Kind == FirstStart {
		return "a first start without committed offsets, and a crash when the input arrives"
	}
	return badRecordPhrases[f.Kind] + " before " + f.Series.Describe(fmt.Sprint(f.Mark))
}
