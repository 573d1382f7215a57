package torture_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/intercept"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/torture/plan"
	"github.com/runnelmq/runnel/internal/torture/verdict"
	"github.com/runnelmq/runnel/stream"
)

// recordsOf returns a record in the topic "out" for each word of a text.
func recordsOf(text string) (records []stream.Record) {
	for _, value := range strings.Fields(text) {
		records = append(records, stream.Record{Topic: "out", Value: []byte(value)})
	}
	return records
}

func produce(values string, outcome verdict.Outcome) *verdict.Event {
	return &verdict.Event{Step: plan.Produce, Request: intercept.Request{Topics: []string{"out"}, Records: recordsOf(values)}, Outcome: outcome}
}

func commit(offset int64) *verdict.Event {
	offsets := []intercept.Position{{TopicPartition: stream.TopicPartition{Topic: "in"}, Offset: offset}}
	return &verdict.Event{Step: plan.Commit, Request: intercept.Request{Offsets: offsets}, Outcome: verdict.Succeeded}
}

// struck marks the event at which the fault comes.
func struck(e *verdict.Event) *verdict.Event {
	e.IsFault = true
	return e
}

// verdictCase is a run of a service whose clean runs have written "a b".
type verdictCase struct {
	name   string
	rules  verdict.Rules
	kind   plan.Kind
	events []*verdict.Event
	output string
	ending verdict.Ending // default: EndFinished
	check  error

	problem verdict.Problem // "": it passes
	cause   string          // a part of it
}

func (c verdictCase) judge() *verdict.Finding {
	c.rules.Spell = func(s verdict.Setting, _ ...string) string { return fmt.Sprint("setting ", s) }
	for i, e := range c.events {
		e.Index = i
	}
	if c.ending == verdict.NotEnded {
		c.ending = verdict.EndFinished
	}
	clean := verdict.Clean{Output: verdict.NewOutput(recordsOf("a b"), c.rules.Ignore), Commits: true}
	run := verdict.Run{
		Fault: plan.Fault{Kind: c.kind}, Events: c.events, Output: verdict.NewOutput(recordsOf(c.output), c.rules.Ignore),
		HasCommitted: c.ending == verdict.EndFinished, Ending: c.ending, CheckErr: c.check,
	}
	return verdict.Judge(&c.rules, &clean, &run)
}

func TestVerdicts(t *testing.T) {
	type events = []*verdict.Event
	once, checked := verdict.Rules{ExactlyOnce: true}, verdict.Rules{HasCheck: true}
	sentTwice := func() events {
		return events{struck(produce("a", verdict.ResponseLost)), produce("a b", verdict.Succeeded), commit(2)}
	}
	for _, c := range []verdictCase{
		{name: "another order", kind: plan.CrashAfter, events: sentTwice(), output: "b a"},
		{name: "a repeat", kind: plan.CrashAfter, events: sentTwice(), output: "a a b"},
		{name: "a further record", kind: plan.CrashAfter, events: sentTwice(), output: "a b c"},
		{name: "other values that are ignored", rules: verdict.Rules{Ignore: []string{"value"}}, events: sentTwice(), output: "c d"},
		{name: "a check that passes", rules: checked, events: sentTwice()},
		{
			name: "a repeat after a crash", rules: once, kind: plan.CrashAfter, events: sentTwice(), output: "a a b",
			problem: verdict.Repeats, cause: "at-least-once delivery",
		},
		{
			name: "a repeat after a lost response", rules: once, kind: plan.LostResponse, events: sentTwice(), output: "a a b",
			problem: verdict.Repeats, cause: "not idempotent",
		},
		{
			name: "a further record, exactly once", rules: once, kind: plan.CrashAfter, events: sentTwice(), output: "a b c",
			problem: verdict.Adds, cause: "handled some input twice",
		},
		{
			name: "a commit first", kind: plan.CrashBefore, events: events{commit(2), struck(produce("b", verdict.Unanswered))}, output: "a",
			problem: verdict.Loses, cause: "before the service produced this record",
		},
		{
			name: "an ignored refusal", kind: plan.FinalRefusal, events: events{struck(produce("b", verdict.Refused)), commit(2)}, output: "a",
			problem: verdict.Loses, cause: "ignores the error",
		},
		{
			name: "a commit beside a request", kind: plan.Stall, events: events{struck(produce("b", verdict.Unanswered)), commit(2)}, output: "a",
			problem: verdict.Loses, cause: "had no response",
		},
		{
			name: "a buffer", kind: plan.CrashAfter, events: events{produce("a", verdict.Succeeded), struck(commit(2))}, output: "a",
			problem: verdict.Loses, cause: "only in the service's memory",
		},
		{
			name: "a loop that has ended", kind: plan.Eviction, events: events{struck(commit(1))}, output: "a", ending: verdict.EndIdle,
			problem: verdict.Stuck, cause: "has done nothing",
		},
		{
			name: "a start that fails", rules: checked, kind: plan.CrashAfter, events: events{struck(commit(1))}, ending: verdict.EndExiting,
			check: errors.New("one row"), problem: verdict.Stuck, cause: "exited 10 times",
		},
		{
			name: "a check that fails", rules: checked, kind: plan.Zombie, events: sentTwice(), check: errors.New("three rows"),
			problem: verdict.FailsCheck, cause: "Two instances",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			var got verdict.Finding
			if f := c.judge(); f != nil {
				got = *f
			}
			kit.Eq(t, "problem", got.Problem, c.problem)
			kit.Contains(t, got.Cause, c.cause)
		})
	}
}
