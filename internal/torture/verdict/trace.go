package verdict

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/torture/plan"

	"github.com/runnelmq/runnel/internal/intercept"
)

// Event is a step of the service, or something that the run has done to it.
type Event struct {
	Index    int           // among the events of its run
	At       time.Duration // since the run began
	Instance int

	Step    plan.Step         // "" unless a fault can come there
	Request intercept.Request // of a step other than Do
	Remark  string            // describes an event that is no step
	// Delivered has the offset after the last record that a Fetch has got, for each partition.
	Delivered []intercept.Position

	// These are of an exchange. Digest is equal for equal requests, and is set once there is an answer.
	Dependency string
	Mark       int64
	Digest     uint64

	IsFault bool
	Outcome Outcome
	Code    intercept.Code // of a refusal
}

// RemarkContinues is in the trace where the step of a zombie has its effect.
const RemarkContinues = "continues with the marked step"

// Outcome is what has become of a step.
type Outcome int8

// These are the outcomes.
const (
	Unanswered   Outcome = iota // it has had no effect so far
	Succeeded                   // it has had its effect, and the service has been told
	ResponseLost                // it has had its effect, but the service has not been told
	Refused
	Sent // a dependency has got the request, and has not answered
)

func (e *Event) hasEffect() bool { return e.Outcome == Succeeded || e.Outcome == ResponseLost }

func (e *Event) String() string {
	text := e.Remark
	switch e.Step {
	case "":
		return text
	case plan.Exchange:
		return e.describeExchange()
	case plan.Produce:
		text = "Produce"
		if records := e.Request.Records; len(records) > 0 {
			text += " " + quoteFirst(records)
		}
	case plan.Commit, plan.TxnCommit:
		text = fmt.Sprintf("%s %s", e.Step, DescribeOffsets(e.Request.Offsets))
	case plan.EndTxn:
		text = "EndTxn abort"
		if e.Request.IsCommit {
			text = "EndTxn commit"
		}
	case plan.Do:
		text = "State.Do"
	}

	switch {
	case e.Outcome == Refused && e.Step == plan.Do:
		return text + ": fails"
	case e.Outcome == Refused:
		return fmt.Sprintf("%s: refused with %v", text, e.Code)
	case e.Outcome == ResponseLost:
		return text + ": done, but the service never learns that"
	case e.Outcome == Unanswered && e.Step == plan.Do:
		return text + ": not done"
	case e.Outcome == Unanswered:
		return text + ": no effect, and no response"
	}
	return text
}

// maxListed limits the partitions in a line.
const maxListed = 4

// DescribeOffsets returns a text such as "offset 3 of orders-0".
func DescribeOffsets(positions []intercept.Position) string {
	positions = slices.SortedFunc(slices.Values(positions), func(a, b intercept.Position) int { return a.Compare(b.TopicPartition) })
	var parts []string
	for _, p := range positions[:min(len(positions), maxListed)] {
		parts = append(parts, fmt.Sprintf("offset %d of %v", p.Offset, p.TopicPartition))
	}
	if more := len(positions) - maxListed; more > 0 {
		parts = append(parts, fmt.Sprintf("and %d more", more))
	}
	return strings.Join(parts, ", ")
}

// An excerpt has so many events before the fault, and after it.
const (
	eventsBefore = 3
	eventsAfter  = 6
)

// excerpt returns a line for each event around the fault, and for those that the cause names. ">" marks the fault.
func excerpt(events []*Event, named []*Event) (lines []string) {
	fault := slices.IndexFunc(events, func(e *Event) bool { return e.IsFault })
	isShown := func(i int) bool {
		return (fault-eventsBefore <= i && i <= fault+eventsAfter) || slices.Contains(named, events[i])
	}
	for i, e := range events {
		switch {
		case isShown(i):
			marker := " "
			if e.IsFault {
				marker = ">"
			}
			lines = append(lines, fmt.Sprintf("%s %5.2f s  instance %d  %v", marker, e.At.Seconds(), e.Instance, e))
		case i > 0 && isShown(i-1):
			lines = append(lines, "   …")
		}
	}
	return lines
}
