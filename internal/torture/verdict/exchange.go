package verdict

import (
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/torture/plan"
)

func (e *Event) describeExchange() string {
	text := fmt.Sprintf("exchange %d with %q", e.Mark, e.Dependency)
	switch e.Outcome {
	case Unanswered:
		return text + ": the request never arrives"
	case Sent:
		return text + ": no answer"
	case ResponseLost:
		return text + ": answered, but the service never gets that"
	}
	return text
}

// whyAtDependency returns the cause of a wrong result after a fault at an exchange, or "". The proxy cannot tell which record a request is
// for, or a write from a ping. So a cause needs an order of events that leaves no other reading.
func (q *inquiry) whyAtDependency() string {
	struck := q.struck
	answered := q.find(func(e *Event) bool { return e.Dependency == struck.Dependency && e.Outcome == Succeeded })
	isAnsweredBefore := func(later *Event) bool { // and after the fault
		return slices.ContainsFunc(answered, func(e *Event) bool { return struck.Index < e.Index && e.Index < later.Index })
	}
	// The work for a record may be at another dependency, or in a topic.
	isWork := func(e *Event) bool {
		return (e.Step == plan.Exchange || e.Step == plan.Produce) && e.Outcome == Succeeded
	}
	isDeliveredAgain := q.next(struck, func(e *Event) bool { return len(e.Delivered) > 0 && e.Instance != struck.Instance }) != nil
	commits := slices.DeleteFunc(q.commits(), func(e *Event) bool { return e.Instance != struck.Instance })
	next := slices.IndexFunc(commits, func(e *Event) bool { return e.Index > struck.Index })
	advice := fmt.Sprintf("Commit an offset only after %q has confirmed the work for all records before it.", struck.Dependency)
	name := func(commit *Event) string {
		q.name(commit)
		return DescribeOffsets(commit.Request.Offsets)
	}

	switch {
	case q.Fault.Kind != plan.Hold && next >= 0 && !isDeliveredAgain && !isAnsweredBefore(commits[next]):
		return fmt.Sprintf("The connection to %q was cut, and the group committed %s before any other request there had an answer. "+
			"The service ignores the error, gives up, or does not wait for its write. %s", struck.Dependency, name(commits[next]), advice)
	case q.Fault.Kind == plan.CutAnswer:
		return q.whyDoneTwice(answered, isDeliveredAgain)
	case len(commits) > 0 && !slices.ContainsFunc(q.Events[:commits[0].Index], isWork):
		return fmt.Sprintf("The group committed %s before %q had answered any request for the input. The service or its client commits "+
			"before the work is done. %s", name(commits[0]), struck.Dependency, advice)
	case q.Fault.Kind == plan.Hold && len(commits) > 0 && !isDeliveredAgain:
		return fmt.Sprintf("The group had committed %s while a request to %q was still on its way, so no input came again after the crash. %s",
			name(commits[len(commits)-1]), struck.Dependency, advice)
	}
	return ""
}

// whyDoneTwice is for an answer that was cut.
func (q *inquiry) whyDoneTwice(answered []*Event, isDeliveredAgain bool) string {
	const advice = "If the result has some work twice, make that work idempotent, for example with a unique key."
	struck := q.struck
	// A request that has also come before, such as a login or BEGIN, is not the work for one record.
	if i := slices.IndexFunc(answered, func(e *Event) bool { return e.Digest == struck.Digest }); i >= 0 && answered[i].Index > struck.Index {
		q.name(answered[i])
		return fmt.Sprintf("%q had answered exchange %d, but the service never learned that, and sent the same request again in exchange %d. %s",
			struck.Dependency, struck.Mark, answered[i].Mark, advice)
	}
	if isDeliveredAgain && len(answered) > 0 && answered[len(answered)-1].Instance != struck.Instance {
		return fmt.Sprintf("%q had answered exchange %d, but the service never learned that. It was started again, and got the input "+
			"that it had not committed once more. %s", struck.Dependency, struck.Mark, advice)
	}
	return ""
}
