package plan

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/runnelmq/runnel/internal/intercept"
)

// Kind is a kind of fault. Its value is its name on the command line.
type Kind string

// These are the kinds of faults. streamtest.Fault explains them.
const (
	CrashBefore      Kind = "crash-before"
	CrashAfter       Kind = "crash-after"
	LostResponse     Kind = "lost-response"
	Stall            Kind = "stall"
	RetriableRefusal Kind = "retriable-refusal"
	FinalRefusal     Kind = "final-refusal"
	Eviction         Kind = "eviction"
	Rebalance        Kind = "rebalance"
	Zombie           Kind = "zombie"
)

// Kinds lists the kinds that are tried by default, in their order. Those that find the most mistakes come first.
var Kinds = slices.Concat(exchangeKinds, requestKinds)

// AllKinds also has those that the user has to ask for.
var AllKinds = slices.Concat(InputKinds, Kinds)

var requestKinds = []Kind{CrashAfter, FinalRefusal, Stall, CrashBefore, Deploy, LostResponse, RetriableRefusal, Eviction, Rebalance, Zombie}

// SecondInstanceKinds are the kinds that start a second instance.
var SecondInstanceKinds = []string{string(Rebalance), string(Zombie)}

// kindPhrases are followed by the name of a step.
var kindPhrases = map[Kind]string{
	CrashBefore:      "a crash before",
	CrashAfter:       "a crash after",
	Deploy:           "a deploy at",
	LostResponse:     "a lost response to",
	Stall:            "a long wait, and then a crash, at",
	RetriableRefusal: "a retriable refusal of",
	FinalRefusal:     "a final refusal of",
	Eviction:         "an eviction from the group before",
	Rebalance:        "a rebalance with a second instance before",
	Zombie:           "a pause in which a second instance takes over, before",
	CutRequest:       "a cut connection before the request of",
	CutAnswer:        "a cut connection before the answer of",
	Hold:             "a long wait, and then a crash, at",
	Outage:           "an outage that begins at",
}

// MovesPartitions reports whether the kind takes partitions from a member of a group.
func (k Kind) MovesPartitions() bool { return k == Eviction || k == Rebalance || k == Zombie }

// CheckWithout returns an error unless text can be an entry of torture.Config.Without.
func CheckWithout(text string) error {
	if kind, _, _ := strings.Cut(text, ":"); !slices.Contains(AllKinds, Kind(kind)) {
		return fmt.Errorf("there is no fault named %q; the faults are %v", kind, AllKinds)
	}
	return nil
}

// Step is a kind of step at which a fault can come: the name of a request, or that of the call that changes the service's state.
type Step string

// These are the kinds of steps.
const (
	Produce   Step = "Produce"
	Commit    Step = "OffsetCommit"
	TxnCommit Step = "TxnOffsetCommit"
	EndTxn    Step = "EndTxn"
	Do        Step = "Do"
)

// StepOf returns the step that a request of a kind is, or "" if no fault comes there.
func StepOf(kind intercept.Kind) Step {
	if step := Step(kind.String()); kindsAt[step] != nil {
		return step
	}
	return ""
}

// kindsAt has the faults that can tell a wrong service from a correct one, at each kind of step.
var kindsAt = map[Step][]Kind{
	Exchange:  slices.Concat(exchangeKinds, []Kind{Deploy}),
	Input:     InputKinds,
	Poll:      {Deploy},
	Refetch:   {Deploy},
	Produce:   requestKinds,
	Commit:    {CrashAfter, CrashBefore, Deploy, LostResponse, RetriableRefusal, Eviction, Rebalance, Zombie},
	TxnCommit: {CrashAfter, FinalRefusal, CrashBefore, Deploy, LostResponse, RetriableRefusal, Eviction, Rebalance, Zombie},
	EndTxn:    {CrashAfter, FinalRefusal, CrashBefore, Deploy, LostResponse, RetriableRefusal, Eviction, Zombie},
	Do:        {CrashAfter, FinalRefusal, Stall, CrashBefore, Deploy, LostResponse, Eviction, Rebalance, Zombie},
}

// RefusalCode returns the error with which a refusal of this kind answers a request.
func RefusalCode(kind Kind, request intercept.Request) intercept.Code {
	step := StepOf(request.Kind)
	switch {
	case kind == RetriableRefusal && request.AwaitsReplicas:
		return intercept.NotEnoughReplicas
	case kind == RetriableRefusal && step == Produce:
		return intercept.NotLeaderOrFollower
	case kind == RetriableRefusal:
		return intercept.CoordinatorLoadInProgress
	case step == Produce:
		return intercept.TopicAuthorizationFailed
	case step == EndTxn:
		return intercept.TransactionalIDAuthorizationFailed
	}
	return intercept.GroupAuthorizationFailed
}

// Series is the steps of one kind for one topic or group. A series has a *level* that only rises:
//
//	Produce                         the records that have been sent to the topic
//	OffsetCommit, TxnOffsetCommit   the sum of the highest offsets that have been sent for the group
//	EndTxn                          the records and offsets that have been sent in transactions
//	Do                              the calls
//
// A client forms its batches differently in each run, so a run may lack a third Produce request. But each run sends a third record.
type Series struct {
	Step Step
	Name string // of the topic, the group or the dependency; "" for the other steps
}

// Fault is a kind of fault at the first step of a series that takes its level to Mark or above.
type Fault struct {
	Kind Kind
	Series
	Mark int64
}

// String returns the text that ParseFault reads.
func (f Fault) String() string {
	if slices.Contains(exchangeKinds, f.Kind) {
		return fmt.Sprintf("%s:%s:%d", f.Kind, f.Name, f.Mark)
	}
	return fmt.Sprintf("%s:%s:%s:%d", f.Kind, f.Step, f.Name, f.Mark)
}

// ParseFault reads a text such as "stall:Produce:invoices:3" or "cut-answer:db:3".
func ParseFault(text string) (Fault, error) {
	if text == string(FirstStart) {
		return FirstStartFault, nil
	}
	kind, rest, _ := strings.Cut(text, ":")
	step := string(Exchange)
	if !slices.Contains(exchangeKinds, Kind(kind)) {
		step, rest, _ = strings.Cut(rest, ":")
	}
	end := strings.LastIndexByte(rest, ':') // the name of a group may have colons
	mark, err := strconv.ParseInt(rest[end+1:], 10, 64)
	if err != nil || end < 0 || mark < 1 || !slices.Contains(kindsAt[Step(step)], Kind(kind)) {
		return Fault{}, fmt.Errorf("%q is not a fault as a report prints it, such as stall:Produce:invoices:3 or cut-answer:db:3", text)
	}
	return Fault{Kind(kind), Series{Step(step), rest[:end]}, mark}, nil
}

// InSeries returns the entry of torture.Config.Without that leaves out the fault's kind only in its series.
func (f Fault) InSeries() string { return string(f.Kind) + ":" + f.Name }

// isAmong reports whether an entry of torture.Config.Without leaves the fault out.
func (f Fault) isAmong(without []string) bool {
	return slices.Contains(without, string(f.Kind)) || slices.Contains(without, f.InSeries())
}

// Describe returns the fault in words.
func (f Fault) Describe() string {
	if f.Step == Input {
		return f.describeInput()
	}
	return kindPhrases[f.Kind] + " " + f.Series.Describe(strconv.FormatInt(f.Mark, 10))
}

// Describe names the steps of the series at some marks.
func (s Series) Describe(marks string) string {
	switch s.Step {
	case Produce:
		return fmt.Sprintf("the Produce request with record %s for %q", marks, s.Name)
	case Commit, TxnCommit:
		return fmt.Sprintf("the %s request of %q that covers input record %s", s.Step, s.Name, marks)
	case Input:
		return fmt.Sprintf("record %s of %q", marks, s.Name)
	case Exchange:
		return fmt.Sprintf("exchange %s with %q", marks, s.Name)
	case Refetch:
		return "the next Fetch request after the first input"
	case Poll:
		return fmt.Sprintf("millisecond %s after the first input", marks)
	case EndTxn:
		return fmt.Sprintf("the EndTxn request that covers record or offset %s of all transactions", marks)
	}
	return fmt.Sprintf("call %s of State.Do", marks)
}
