// Package verdict judges the runs of a service, and gives the cause of a finding if the requests show it. It is pure: it gets the
// record of a run that is over.
package verdict

import (
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/torture/plan"
	"github.com/runnelmq/runnel/stream"
)

// Rules say what counts as right. torture.Config explains the fields.
type Rules struct {
	ExactlyOnce bool
	Ordered     bool
	Ignore      []string
	HasCheck    bool

	// These are only for the advice in messages.
	Patience time.Duration
	Spell    func(s Setting, values ...string) string
}

// Clean is what the runs without a fault have shown.
type Clean struct {
	Output Output
	Steps  plan.Steps
	Events []*Event                        // of the first
	Input  map[stream.TopicPartition]int64 // the end of each partition
	// Commits says that the group commits some of its input.
	Commits bool
}

// Run is the record of a run whose fault has fired.
type Run struct {
	Fault  plan.Fault
	Events []*Event // one of them has IsFault
	Output Output
	// HasCommitted says that the group has committed as much of its input as in the clean runs.
	HasCommitted bool
	Ending       Ending
	CheckErr     error
	Log          string // the last lines that the service has printed
}

// Ending says why a run has ended.
type Ending int8

// These are the endings.
const (
	NotEnded Ending = iota
	// EndPassed means that the fault has fired, and the output or the check has been found right while the service ran.
	EndPassed
	// EndFinished means that the service has committed its input and has come to rest, or has written too much already.
	EndFinished
	// EndIdle means that the service has rested for long, although it has not committed its input.
	EndIdle
	// EndExiting means that the service has exited again and again without committing anything new.
	EndExiting
	// EndRestless means that the service has not come to rest.
	EndRestless
	// EndLooping means that the service has read a bad record again and again without committing anything new.
	EndLooping
)

const (
	// MaxExits is the number of exits in a row that lead to EndExiting.
	MaxExits = 10
	// RunLimit times Rules.Patience is the time that leads to EndRestless.
	RunLimit = 10
)

// IsRight reports whether a run has the right output, or has passed the check.
func IsRight(rules *Rules, clean *Clean, run *Run) bool {
	if run.loopsAtBadRecord() {
		return false
	}
	if rules.HasCheck {
		return run.CheckErr == nil
	}
	d := run.difference(clean)
	isComplete := d.IsEmpty() || (!rules.ExactlyOnce && len(d.Missing) == 0)
	return isComplete && (!rules.Ordered || run.Output.swapFrom(clean.Output) == nil)
}

// HasRepeats reports whether a run has some record more often than the clean runs. With a check, that is not known.
func (r *Run) HasRepeats(rules *Rules, clean *Clean) bool {
	return !rules.HasCheck && len(r.difference(clean).Repeated) > 0
}

// Judge returns nil if a run is right.
func Judge(rules *Rules, clean *Clean, run *Run) *Finding {
	if IsRight(rules, clean, run) {
		return nil
	}
	q := &inquiry{Run: run, rules: rules, clean: clean}
	q.struck = run.Events[slices.IndexFunc(run.Events, func(e *Event) bool { return e.IsFault })]
	f := &Finding{Fault: run.Fault, Log: run.Log}
	if run.CheckErr != nil {
		f.CheckError = run.CheckErr.Error()
	}
	q.classify(f)
	switch {
	case run.Fault.Kind.IsBadRecord():
		q.named = nil
		f.Cause = q.whyBadRecordHarms(f)
	case SkipsInput(run.Events, clean.Input):
		f.Cause = startsAtTheEnd
	case f.Problem != FailsCheck && f.Problem != Loses:
	case run.Fault.Kind == plan.Deploy:
		f.Cause = q.whyAtDeploy(f.Cause)
	case run.Fault.IsAtDependency():
		q.named = nil
		f.Cause = q.whyAtDependency()
	}
	q.name(q.find(func(e *Event) bool { return e.Remark == RemarkContinues })...)
	f.Requests = excerpt(run.Events, q.named)
	return f
}

// classify sets the problem of a run that is wrong, with its records and its cause.
func (q *inquiry) classify(f *Finding) {
	d := q.difference(q.clean)
	lost := d.unreplaced()
	isRepeated := q.rules.ExactlyOnce && len(d.Repeated) > 0
	switch {
	case q.loopsAtBadRecord(), q.isStuck() && (q.rules.HasCheck || (len(d.Missing) > 0 && !isRepeated)):
		f.Problem = Stuck
		f.Symptom, f.Cause = q.describeStuck(), q.whyStuck()
		if !q.rules.HasCheck {
			f.Records = d.Missing
		}
	case q.rules.HasCheck:
		f.Problem, f.Cause = FailsCheck, q.whyCheckFails()
	case isRepeated:
		f.Problem, f.Records = Repeats, d.Repeated
		f.Cause = q.whyRepeated(d.Repeated[0])
	case len(lost) > 0:
		f.Problem, f.Records = Loses, q.struckFirst(lost)
		f.Cause = q.whyLost(f.Records[0])
	case len(d.Missing) > 0:
		f.Problem, f.Records = Differs, d.Missing
		f.Instead = inTopic(d.Foreign, d.Missing[0].Topic)
		f.Cause = q.whyForeign(f.Instead[0])
	case q.rules.ExactlyOnce && len(d.Foreign) > 0:
		f.Problem, f.Records = Adds, d.Foreign
		f.Cause = q.whyForeign(d.Foreign[0])
	default:
		s := q.Output.swapFrom(q.clean.Output)
		f.Problem, f.Records = Reorders, []stream.Record{s.late}
		f.Symptom, f.Cause = s.String()+", but after it without a fault.", q.whyReordered(s)
	}
}

// isStuck reports whether the service has not finished, although it does in the clean runs.
func (q *inquiry) isStuck() bool {
	switch q.Ending {
	case EndRestless:
		return true
	case EndIdle:
		return !q.HasCommitted && q.clean.Commits && !SkipsInput(q.Events, q.clean.Input)
	}
	return q.Ending == EndExiting && !q.HasCommitted
}

// CompareClean returns an error with advice if two runs without a fault have different outputs.
func CompareClean(rules *Rules, first, second Output) error {
	isEqual := second.DifferenceFrom(first).IsEmpty()
	if isEqual && rules.Ordered {
		return compareOrder(rules, first, second)
	}
	if isEqual || rules.HasCheck {
		return nil
	}
	text := "two runs without a fault have different outputs, so a missing record would prove nothing."
	if only := first.beyond(second); len(only) > 0 {
		text += "\nOnly one has " + quoteFirst(only) + "."
	}
	if only := second.beyond(first); len(only) > 0 {
		text += "\nOnly the other has " + quoteFirst(only) + "."
	}
	if parts := partsToIgnore(first, second, rules.Ignore); parts != nil {
		return fmt.Errorf("%s\nThey are equal with %s", text, rules.Spell(SettingIgnore, parts...))
	}
	return fmt.Errorf("%s\nJudge the runs with %s instead, for example by an id in each record. If records are late, raise %s",
		text, rules.Spell(SettingCheck), rules.Spell(SettingQuiet))
}
