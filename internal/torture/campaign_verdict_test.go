package torture_test

import (
	"cmp"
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

// recordsOf returns a record in the topic "out" for each word of a text. A word such as "k:a" has a key.
func recordsOf(text string) (records []stream.Record) {
	for value := range strings.FieldsSeq(text) {
		record := stream.Record{Topic: "out", Value: []byte(value)}
		if key, rest, hasKey := strings.Cut(value, ":"); hasKey {
			record.Key, record.Value = []byte(key), []byte(rest)
		}
		records = append(records, record)
	}
	return records
}

func produce(values string, outcome verdict.Outcome) *verdict.Event {
	request := intercept.Request{Topics: []string{"out"}, Records: recordsOf(values)}
	return &verdict.Event{Step: plan.Produce, Request: request, Outcome: outcome}
}

func commit(offset int64) *verdict.Event {
	offsets := []intercept.Position{{Topic: "in", Offset: offset}}
	return &verdict.Event{Step: plan.Commit, Request: intercept.Request{Offsets: offsets}, Outcome: verdict.Succeeded}
}

// fetch gets both records of the input.
func fetch() *verdict.Event {
	return &verdict.Event{Remark: "Fetch", Delivered: commit(2).Request.Offsets}
}

// restart stands before the events of the next instance.
func restart() *verdict.Event { return &verdict.Event{Remark: "starts"} }

func change(outcome verdict.Outcome) *verdict.Event {
	return &verdict.Event{Step: plan.Do, Outcome: outcome}
}

// inTxn makes a Produce or a commit part of a transaction.
func inTxn(e *verdict.Event) *verdict.Event {
	e.Request.TransactionalID = "t"
	if e.Step == plan.Commit {
		e.Step = plan.TxnCommit
	}
	return e
}

func endTxn(isCommit bool) *verdict.Event {
	return inTxn(&verdict.Event{Step: plan.EndTxn, Request: intercept.Request{IsCommit: isCommit}, Outcome: verdict.Succeeded})
}

func with(outcome verdict.Outcome, e *verdict.Event) *verdict.Event {
	e.Outcome = outcome
	return e
}

// struck marks the event at which the fault comes.
func struck(e *verdict.Event) *verdict.Event {
	e.IsFault = true
	return e
}

// verdictCase is a run of a service whose clean runs have written "a b", for two input records.
type verdictCase struct {
	name   string
	rules  verdict.Rules
	kind   plan.Kind
	events []*verdict.Event
	output string
	ending verdict.Ending // default: EndFinished
	check  error
	// clean changes what the clean runs have shown.
	clean func(*verdict.Clean)

	problem verdict.Problem // "": it passes
	cause   string          // a part of it; "": there is none
}

func (c verdictCase) judge() *verdict.Finding {
	c.rules.Spell = func(s verdict.Setting, _ ...string) string { return fmt.Sprint("setting ", s) }
	instance := 1
	var step plan.Step
	for i, e := range c.events {
		if e.Remark == restart().Remark {
			instance++
		}
		if e.IsFault {
			step = e.Step
		}
		e.Index, e.Instance = i, cmp.Or(e.Instance, instance)
	}
	if c.ending == verdict.NotEnded {
		c.ending = verdict.EndFinished
	}
	clean := verdict.Clean{Output: verdict.NewOutput(recordsOf("a b"), c.rules.Ignore), Commits: true}
	clean.Input = map[stream.TopicPartition]int64{{Topic: "in"}: 2}
	if c.clean != nil {
		c.clean(&clean)
	}
	run := verdict.Run{
		Fault: plan.Fault{Kind: c.kind, Series: plan.Series{Step: step}}, Events: c.events,
		Output:       verdict.NewOutput(recordsOf(c.output), c.rules.Ignore),
		HasCommitted: c.ending == verdict.EndFinished, Ending: c.ending, CheckErr: c.check,
	}
	return verdict.Judge(&c.rules, &clean, &run)
}

func (c verdictCase) verify(t *testing.T) {
	var got verdict.Finding
	if f := c.judge(); f != nil {
		got = *f
	}
	kit.Eq(t, "problem", got.Problem, c.problem)
	kit.Contains(t, got.Cause, c.cause)
	if c.cause == "" {
		kit.Eq(t, "cause", got.Cause, "")
	}
}

func TestVerdicts(t *testing.T) {
	type events = []*verdict.Event
	once, checked := verdict.Rules{ExactlyOnce: true}, verdict.Rules{HasCheck: true}
	sentTwice := func() events {
		return events{struck(produce("a", verdict.ResponseLost)), produce("a b", verdict.Succeeded), commit(2)}
	}
	readTwice := func(values string) events {
		return events{fetch(), struck(produce("a", verdict.ResponseLost)), restart(), fetch(), produce(values, verdict.Succeeded), commit(2)}
	}
	for _, c := range []verdictCase{
		{name: "another order", kind: plan.CrashAfter, events: sentTwice(), output: "b a"},
		{name: "a repeat", kind: plan.CrashAfter, events: sentTwice(), output: "a a b"},
		{name: "a further record", kind: plan.CrashAfter, events: sentTwice(), output: "a b c"},
		{name: "other values that are ignored", rules: verdict.Rules{Ignore: []string{"value"}}, events: sentTwice(), output: "c d"},
		{name: "a check that passes", rules: checked, events: sentTwice()},
		{
			name: "a repeat after a crash", rules: once, kind: plan.CrashAfter, events: readTwice("a b"), output: "a a b",
			problem: verdict.Repeats, cause: "at-least-once delivery",
		},
		{
			name: "a repeat after a lost response", rules: once, kind: plan.LostResponse, events: sentTwice(), output: "a a b",
			problem: verdict.Repeats, cause: "not idempotent",
		},
		{
			name: "a further record, exactly once", rules: once, kind: plan.CrashAfter, events: readTwice("b c"), output: "a b c",
			problem: verdict.Adds, cause: "counted a record twice",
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
			name: "a rest without an error", kind: plan.Eviction, events: events{struck(commit(1))}, output: "a", ending: verdict.EndIdle,
			problem: verdict.Stuck,
		},
		{
			name: "a rest of a service that never commits", events: events{struck(fetch())}, output: "a", ending: verdict.EndIdle,
			clean: func(c *verdict.Clean) { c.Commits = false }, problem: verdict.Loses,
		},
		{
			name: "a start that fails", rules: checked, kind: plan.CrashAfter, events: events{struck(commit(1))}, ending: verdict.EndExiting,
			check: errors.New("one row"), problem: verdict.Stuck, cause: "before it got any input",
		},
		{
			name: "a check that fails", rules: checked, kind: plan.Zombie, events: readTwice("a b"), check: errors.New("three rows"),
			problem: verdict.FailsCheck, cause: "Two instances",
		},
	} {
		t.Run(c.name, c.verify)
	}
}

// A cause is given only if the requests show it.
func TestCauses(t *testing.T) {
	type events = []*verdict.Event
	const ok, refused, unanswered, lost = verdict.Succeeded, verdict.Refused, verdict.Unanswered, verdict.ResponseLost
	once, checked, wrong := verdict.Rules{ExactlyOnce: true}, verdict.Rules{HasCheck: true}, errors.New("wrong rows")
	filters := func(c *verdict.Clean) { c.Input[stream.TopicPartition{Topic: "in", Partition: 1}] = 1 }
	changes := func(c *verdict.Clean) { c.Steps.Marks = map[plan.Series][]int64{{Step: plan.Do}: {1, 2}} }
	for _, c := range []verdictCase{
		{
			name: "a whole poll at a deploy", kind: plan.Deploy, output: "a", problem: verdict.Loses, cause: "After it was told to stop",
			events: events{fetch(), struck(produce("a", ok)), {Remark: verdict.RemarkStop}, commit(2)},
		},
		{
			name: "the same with a check", rules: checked, kind: plan.Deploy, check: wrong, problem: verdict.FailsCheck,
			events: events{fetch(), struck(&verdict.Event{Remark: verdict.RemarkStop}), commit(2)}, cause: "After it was told to stop",
		},
		{
			name: "a commit before a deploy", kind: plan.Deploy, output: "a", problem: verdict.Loses, cause: "only in the service's memory",
			events: events{fetch(), commit(2), struck(produce("a", ok)), {Remark: verdict.RemarkStop}},
		},
		{
			name: "a kill after the grace time", kind: plan.Deploy, output: "a", problem: verdict.Loses, cause: "had not ended in its grace time",
			events: events{fetch(), commit(2), struck(produce("a", ok)), {Remark: verdict.RemarkStop}, {Remark: verdict.RemarkKilled}},
		},
		{
			name: "a refusal in a transaction that commits", output: "b", problem: verdict.Loses, cause: "committed a transaction without it",
			events: events{fetch(), struck(inTxn(produce("a", refused))), inTxn(produce("b", ok)), inTxn(commit(2)), endTxn(true)},
		},
		{
			name: "the same with offsets outside", output: "b", problem: verdict.Loses, cause: "committed a transaction without it",
			events: events{fetch(), struck(inTxn(produce("a", refused))), inTxn(produce("b", ok)), endTxn(true), commit(2)},
		},
		{
			name: "an abort without a seek", output: "b", problem: verdict.Loses, cause: "read on, and committed offset 2",
			events: events{
				fetch(), inTxn(produce("a", ok)), inTxn(commit(1)), struck(with(refused, endTxn(true))),
				inTxn(produce("b", ok)), inTxn(commit(2)), endTxn(true),
			},
		},
		{
			name: "offsets before their transaction", output: "b", problem: verdict.Loses, cause: "offset 1 of in-0 outside the transaction",
			events: events{fetch(), inTxn(produce("a", ok)), struck(commit(1)), restart(), inTxn(produce("b", ok)), commit(2), endTxn(true)},
		},
		{
			name: "counting twice", output: "b c", problem: verdict.Differs, cause: "counted a record twice",
			events: events{fetch(), struck(produce("a", unanswered)), restart(), fetch(), produce("b c", ok), commit(2)},
		},
		{
			name: "a sum that lacks a record", output: "c", problem: verdict.Differs, cause: "before all output for that input",
			events: events{fetch(), struck(commit(1)), restart(), fetch(), produce("c", ok), commit(2)},
		},
		{
			name: "another result without a restart", output: "a c", problem: verdict.Differs,
			events: events{fetch(), struck(produce("a", lost)), produce("c", ok), commit(2)},
		},
		{
			name: "a note of duplicates that comes first", output: "a", problem: verdict.Loses, cause: "Instance 2 got the uncommitted input",
			events: events{fetch(), produce("a", ok), commit(1), struck(produce("b", unanswered)), restart(), fetch(), commit(2)},
		},
		{
			name: "a filter, so that no count tells", clean: filters, output: "a", problem: verdict.Loses,
			events: events{fetch(), produce("a", ok), commit(1), struck(produce("b", unanswered)), restart(), fetch(), commit(2)},
		},
		{
			name: "a filter that commits all", clean: filters, output: "a", problem: verdict.Loses, cause: "offset 2 of in-0 before",
			events: events{fetch(), produce("a", ok), commit(2), struck(produce("b", unanswered)), restart()},
		},
		{
			name: "a filter that always commits first", output: "b", problem: verdict.Loses, cause: "offset 1 of in-0 before",
			events: events{fetch(), commit(1), struck(produce("a", unanswered)), restart(), fetch(), commit(3), produce("b", ok)},
			clean: func(c *verdict.Clean) {
				c.Input[stream.TopicPartition{Topic: "in"}] = 3
				c.Events = events{commit(3), produce("a b", ok)}
			},
		},
		{
			name: "no group, and an ignored refusal", clean: func(c *verdict.Clean) { c.Commits = false }, output: "b", problem: verdict.Loses,
			kind: plan.FinalRefusal, events: events{struck(produce("a", verdict.Refused)), produce("b", verdict.Succeeded)},
			cause: "ignores the error",
		},
		{
			name: "no group", clean: func(c *verdict.Clean) { c.Commits = false }, output: "b", problem: verdict.Loses, cause: "outside of Kafka",
			events: events{fetch(), struck(produce("a", unanswered)), restart(), produce("b", ok)},
		},
		{
			name: "a repeat without a reason", rules: once, output: "a a b", problem: verdict.Repeats,
			events: events{fetch(), produce("a", ok), struck(commit(1)), produce("a b", ok), commit(2)},
		},
		{
			name: "refused offsets in a transaction that commits", rules: once, output: "a a b", problem: verdict.Repeats, cause: "Abort it",
			events: events{
				inTxn(produce("a", ok)), struck(with(refused, inTxn(commit(1)))), endTxn(true), restart(), inTxn(produce("a b", ok)), endTxn(true),
			},
		},
		{
			name: "refused offsets that are sent again", rules: once, output: "a a b", problem: verdict.Repeats,
			events: events{
				inTxn(produce("a", ok)), struck(with(refused, inTxn(commit(1)))), inTxn(commit(1)), endTxn(true),
				inTxn(produce("a b", ok)), endTxn(true),
			},
		},
		{
			name: "a transaction with an unknown outcome", rules: once, output: "a a b", problem: verdict.Repeats, cause: "unknown outcome",
			events: events{inTxn(produce("a", ok)), struck(with(lost, endTxn(true))), inTxn(produce("a b", ok)), endTxn(true)},
		},
		{
			name: "a check that may miss work or find it twice", rules: checked, check: wrong, problem: verdict.FailsCheck,
			events: events{fetch(), struck(commit(1)), restart(), fetch(), commit(2)},
		},
		{
			name: "a check after all was committed", rules: checked, check: wrong, problem: verdict.FailsCheck,
			cause:  "no input was delivered again",
			events: events{fetch(), struck(commit(2)), restart()},
		},
		{
			name: "a check after nothing was committed", rules: checked, check: wrong, problem: verdict.FailsCheck, cause: "all input was delivered",
			events: events{fetch(), struck(with(unanswered, commit(2))), restart(), fetch(), commit(2)},
		},
		{
			name: "a change that is retried", rules: checked, clean: changes, check: wrong, problem: verdict.FailsCheck,
			events: events{fetch(), struck(change(refused)), change(ok), commit(1), change(ok), commit(2)},
		},
		{
			name: "a change that is given up", rules: checked, clean: changes, check: wrong, problem: verdict.FailsCheck, cause: "was not done",
			events: events{fetch(), struck(change(refused)), commit(1), change(ok), commit(2)},
		},
		{
			name: "a loop that has ended", output: "a", ending: verdict.EndIdle, problem: verdict.Stuck, cause: "left its loop",
			events: events{fetch(), struck(produce("b", refused))},
		},
		{
			name: "a last request that may need no answer", output: "a", ending: verdict.EndIdle, problem: verdict.Stuck,
			events: events{fetch(), struck(commit(1)), exchange('a', verdict.Sent)},
		},
		{
			name: "a successor that hangs", output: "a", ending: verdict.EndIdle, problem: verdict.Stuck,
			events: events{fetch(), struck(produce("b", unanswered)), restart()},
		},
	} {
		t.Run(c.name, c.verify)
	}
}

func TestVerdictsOnOrder(t *testing.T) {
	type events = []*verdict.Event
	const ok = verdict.Succeeded
	idempotent := func(e *verdict.Event) *verdict.Event {
		e.Request.IsIdempotent = true
		return e
	}
	for _, c := range []verdictCase{
		{name: "repeats behind the first appearances", output: "k:a k:b k:a l:c d e"},
		{name: "other keys, and records without one", output: "e d l:c k:a k:b"},
		{name: "a loss comes first", output: "k:b k:a", problem: verdict.Loses},
		{name: "no requests", output: "k:b k:a k:b l:c d e", problem: verdict.Reorders},
		{name: "a pool", events: events{struck(produce("k:b", ok)), produce("k:a", ok)}, cause: "pool of workers"},
		{
			name: "a retry after a final refusal, which no client makes", kind: plan.FinalRefusal, cause: "before it tried again",
			events: events{struck(produce("k:a", verdict.Refused)), produce("k:b", ok), produce("k:a", ok)},
		},
		{
			name: "a retry", cause: "not idempotent",
			events: events{struck(produce("k:a", verdict.Refused)), produce("k:b", ok), produce("k:a", ok)},
		},
		{
			name: "a retry of the service", cause: "before it tried again",
			events: events{struck(idempotent(produce("k:a", verdict.Refused))), produce("k:b", ok), produce("k:a", ok)},
		},
		{
			name: "a restart", cause: "delivered again",
			events: events{fetch(), struck(produce("k:a", verdict.Refused)), produce("k:b", ok), restart(), fetch(), produce("k:a k:b", ok)},
		},
	} {
		c.rules.Ordered = true
		c.clean = func(clean *verdict.Clean) { clean.Output = verdict.NewOutput(recordsOf("k:a k:b l:c d e"), nil) }
		if c.events == nil {
			c.events = events{struck(fetch())}
		} else {
			c.output, c.problem = "k:b k:a l:c d e", verdict.Reorders
		}
		t.Run(c.name, c.verify)
	}
}

func TestOrderOfTheCleanRuns(t *testing.T) {
	rules := &verdict.Rules{Ordered: true, Spell: func(verdict.Setting, ...string) string { return "Ordered" }}
	// The record with the value "c" is in another partition.
	outputOf := func(text string) verdict.Output {
		records := recordsOf(text)
		for i, r := range records {
			if string(r.Value) == "c" {
				records[i].Partition = 1
			}
		}
		return verdict.NewOutput(records, nil)
	}
	for _, c := range []struct{ first, second, want string }{
		{"k:a k:b k:c", "k:c k:a k:b", "<nil>"},
		{"k:a k:b", "k:b k:a", "does not keep the order"},
		{"k:a l:b k:c", "k:a l:b k:c", "nothing to compare"},
	} {
		kit.Contains(t, fmt.Sprint(verdict.CompareClean(rules, outputOf(c.first), outputOf(c.second))), c.want)
	}
}

func TestVerdictsOnFaultsInTheInput(t *testing.T) {
	type events = []*verdict.Event
	once, checked := verdict.Rules{ExactlyOnce: true}, verdict.Rules{HasCheck: true}
	loop := func() events { return events{struck(fetch()), restart(), fetch(), restart(), fetch()} }
	skip := func() events {
		return events{struck(&verdict.Event{}), restart(), {Remark: verdict.RemarkAsksAgain}}
	}
	for _, c := range []verdictCase{
		{name: "output for the bad record", rules: once, kind: plan.Garbage, events: loop(), output: "a x a b"},
		{name: "offsets in the output", kind: plan.Garbage, events: loop(), output: "a c"},
		{
			name: "a batch that is given up", kind: plan.Tombstone, events: events{struck(fetch()), commit(3)}, output: "a",
			problem: verdict.Loses, cause: "whole batch",
		},
		{
			name: "a loop at the bad record", kind: plan.EmptyValue, events: loop(), output: "a", ending: verdict.EndExiting,
			problem: verdict.Stuck, cause: "gets the bad record again",
		},
		{
			name: "a loop although all has arrived", kind: plan.Garbage, events: loop(), output: "a b", ending: verdict.EndExiting,
			problem: verdict.Stuck, cause: "gets the bad record again",
		},
		{
			name: "a loop although the check passes", rules: checked, kind: plan.Garbage, events: loop(), ending: verdict.EndRestless,
			problem: verdict.Stuck, cause: "gets the bad record again",
		},
		{
			name: "a loop without an exit", kind: plan.Garbage, events: loop(), output: "a b", ending: verdict.EndLooping,
			problem: verdict.Stuck, cause: "gets the bad record again",
		},
		{
			name: "a loss beside output for the bad record in another topic", kind: plan.Garbage, events: loop(), output: "a b x",
			problem: verdict.Loses,
			clean: func(c *verdict.Clean) {
				c.Output = verdict.NewOutput(append(recordsOf("a b"), stream.Record{Topic: "audit"}), nil)
			},
		},
		{name: "a start at the end", kind: plan.FirstStart, events: skip(), ending: verdict.EndIdle, problem: verdict.Loses, cause: "earliest"},
		{name: "no start at all", kind: plan.FirstStart, events: skip()[:2], ending: verdict.EndIdle, problem: verdict.Stuck},
	} {
		t.Run(c.name, c.verify)
	}
}
