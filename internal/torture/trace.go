package torture

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/intercept"
)

// event is a step of the service, or something that the run has done to it. run.mu guards it.
type event struct {
	index    int           // among the events of its run
	at       time.Duration // since the run began
	instance int

	step    Step              // "" unless a fault can come there
	request intercept.Request // of a step other than Do
	remark  string            // describes an event that is no step

	isFault bool
	outcome outcome
	code    intercept.Code // of a refusal
}

// outcome is what has become of a step.
type outcome int8

const (
	unanswered   outcome = iota // it has had no effect so far
	succeeded                   // it has had its effect, and the service has been told
	responseLost                // it has had its effect, but the service has not been told
	refused
)

func (e *event) hasEffect() bool { return e.outcome == succeeded || e.outcome == responseLost }

// isCommit reports whether the event has stored offsets, at least inside a transaction.
func (e *event) isCommit() bool {
	return (e.step == stepCommit || e.step == stepTxnCommit) && e.hasEffect()
}

func (e *event) String() string {
	text := e.remark
	switch e.step {
	case "":
		return text
	case stepProduce:
		text = "Produce"
		if records := e.request.Records; len(records) > 0 {
			text += " " + quoteFirst(records)
		}
	case stepCommit, stepTxnCommit:
		text = fmt.Sprintf("%s %s", e.step, describeOffsets(e.request.Offsets))
	case stepEndTxn:
		text = "EndTxn abort"
		if e.request.IsCommit {
			text = "EndTxn commit"
		}
	case stepDo:
		text = "State.Do"
	}

	switch {
	case e.outcome == refused && e.step == stepDo:
		return text + ": fails"
	case e.outcome == refused:
		return fmt.Sprintf("%s: refused with %v", text, e.code)
	case e.outcome == responseLost:
		return text + ": done, but the service never learns that"
	case e.outcome == unanswered && e.step == stepDo:
		return text + ": not done"
	case e.outcome == unanswered:
		return text + ": no effect, and no response"
	}
	return text
}

// maxListed limits the partitions in a line.
const maxListed = 4

// describeOffsets returns a text such as "offset 3 of orders-0".
func describeOffsets(positions []intercept.Position) string {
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
func excerpt(events []*event, named []*event) (lines []string) {
	fault := slices.IndexFunc(events, func(e *event) bool { return e.isFault })
	isShown := func(i int) bool {
		return (fault-eventsBefore <= i && i <= fault+eventsAfter) || slices.Contains(named, events[i])
	}
	for i, e := range events {
		switch {
		case isShown(i):
			marker := " "
			if e.isFault {
				marker = ">"
			}
			lines = append(lines, fmt.Sprintf("%s %5.2f s  instance %d  %v", marker, e.at.Seconds(), e.instance, e))
		case i > 0 && isShown(i-1):
			lines = append(lines, "   …")
		}
	}
	return lines
}
