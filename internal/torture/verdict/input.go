package verdict

import (
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/intercept"
	"github.com/runnelmq/runnel/stream"
)

// This file has the rules for the faults in the input.

// RemarkAsksAgain is in the trace where the successor of a first start sends its first Fetch for the input.
const RemarkAsksAgain = "Fetch from the input"

// SkipsInput reports whether the successor of a first start has asked for the input, and has got none of it.
func SkipsInput(events []*Event, input map[stream.TopicPartition]int64) bool {
	isInput := func(p intercept.Position) bool { return input[p.TopicPartition] > 0 }
	return slices.ContainsFunc(events, func(e *Event) bool { return e.Remark == RemarkAsksAgain }) &&
		!slices.ContainsFunc(events, func(e *Event) bool { return slices.ContainsFunc(e.Delivered, isInput) })
}

const startsAtTheEnd = "The service had committed no offset when it crashed, and its successor began behind the input that had arrived " +
	"meanwhile. Set auto.offset.reset=earliest, or commit the position as soon as a partition is assigned."

// BesideBadRecord returns what counts of a difference in a run with a bad record. The service may write anything for that record. It also
// moves the offsets and counts of the later ones, so a topic is right if it has a foreign record for each that is missing.
func (d Difference) BesideBadRecord() Difference {
	shortfall := map[string]int{}
	for _, r := range d.Missing {
		shortfall[r.Topic]++
	}
	for _, r := range d.Foreign {
		shortfall[r.Topic]--
	}
	return Difference{Missing: slices.DeleteFunc(d.Missing, func(r stream.Record) bool { return shortfall[r.Topic] <= 0 })}
}

// loopsAtBadRecord reports whether a service has never got past a bad record, which is wrong even if all other records have arrived.
func (r *Run) loopsAtBadRecord() bool {
	return r.Fault.Kind.IsBadRecord() && (r.Ending == EndExiting || r.Ending == EndRestless || r.Ending == EndLooping)
}

const badRecordAdvice = "Catch the error of one record, put that record aside, and go on with the next."

// whyBadRecordHarms is the cause of any problem in a run with a bad record.
func (q *inquiry) whyBadRecordHarms(f *Finding) string {
	switch {
	case f.Problem == Stuck && len(q.redeliveries()) > 1:
		return "The service gets the bad record again and again, and never commits an offset behind it. " + badRecordAdvice
	case f.Problem == Loses && len(q.attempts(f.Records[0])) == 0:
		if commit := q.commitOfAllFetched(q.struck); commit != nil {
			q.name(commit)
			return fmt.Sprintf("The group committed %s, but the service never produced this record. It may give up a whole batch for one "+
				"bad record. %s", DescribeOffsets(commit.Request.Offsets), badRecordAdvice)
		}
	}
	return ""
}

// difference returns how the output of a run differs from the clean one, as far as that counts.
func (r *Run) difference(clean *Clean) Difference {
	d := r.Output.DifferenceFrom(clean.Output)
	if r.Fault.Kind.IsBadRecord() {
		return d.BesideBadRecord()
	}
	return d
}
