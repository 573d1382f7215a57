package torture_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/torture/plan"
	"github.com/runnelmq/runnel/internal/torture/verdict"
)

// exchange has a request that is equal to those with the same letter.
func exchange(request byte, outcome verdict.Outcome) *verdict.Event {
	return &verdict.Event{Step: plan.Exchange, Dependency: "db", Digest: uint64(request), Outcome: outcome}
}

func TestCausesAtADependency(t *testing.T) {
	type events = []*verdict.Event
	const ok, dropped, lost = verdict.Succeeded, verdict.Unanswered, verdict.ResponseLost
	for _, c := range []verdictCase{
		{
			name: "an ignored error", kind: plan.CutRequest, cause: "ignores the error",
			events: events{fetch(), struck(exchange('a', dropped)), commit(1), exchange('b', ok), commit(2)},
		},
		{
			name: "a request that may have been repeated", kind: plan.Outage,
			events: events{fetch(), struck(exchange('a', dropped)), exchange('b', ok), commit(2)},
		},
		{
			name: "a late commit of earlier work", kind: plan.CutRequest,
			events: events{fetch(), exchange('a', ok), struck(exchange('b', dropped)), commit(1), restart(), fetch(), exchange('b', ok), commit(2)},
		},
		{
			name: "a commit first", kind: plan.Hold, cause: `offset 1 of in-0 before "db" had answered any request`,
			events: events{fetch(), struck(exchange('a', dropped)), commit(1), restart(), fetch(), exchange('b', ok), commit(2)},
		},
		{
			name: "a commit of work at another dependency", kind: plan.Hold,
			events: events{
				fetch(), {Step: plan.Exchange, Dependency: "cache", Outcome: ok}, commit(1), struck(exchange('b', dropped)),
				restart(), fetch(), commit(2),
			},
		},
		{
			name: "a commit beside a request", kind: plan.Hold, cause: "still on its way",
			events: events{fetch(), exchange('a', ok), struck(exchange('b', dropped)), commit(2), restart()},
		},
		{
			name: "a crash that may have lost or repeated work", kind: plan.Hold,
			events: events{fetch(), exchange('a', ok), commit(1), struck(exchange('b', dropped)), restart(), fetch(), exchange('b', ok), commit(2)},
		},
		{
			name: "a retry", kind: plan.CutAnswer, cause: "sent the same request again",
			events: events{fetch(), struck(exchange('a', lost)), exchange('a', ok), commit(2)},
		},
		{
			name: "a request that always comes", kind: plan.CutAnswer,
			events: events{fetch(), exchange('a', ok), commit(1), struck(exchange('a', lost)), exchange('a', ok), commit(2)},
		},
		{
			name: "a restart", kind: plan.CutAnswer, cause: "It was started again",
			events: events{fetch(), struck(exchange('a', lost)), restart(), fetch(), exchange('A', ok), commit(2)},
		},
	} {
		c.rules.HasCheck = true
		c.check, c.problem = errors.New("wrong rows"), verdict.FailsCheck
		t.Run(c.name, c.verify)
	}
}

func TestReplaysTryTheNeighboursOfAnExchange(t *testing.T) {
	for text, want := range map[string]string{
		"cut-answer:db:3":     "[cut-answer:db:3 cut-answer:db:2 cut-answer:db:4 cut-answer:db:1 cut-answer:db:5]",
		"hold:db:1":           "[hold:db:1 hold:db:2 hold:db:3]",
		"stall:Produce:out:3": "[stall:Produce:out:3]",
	} {
		kit.Eq(t, "replays", fmt.Sprint(kit.Must(plan.ParseFault(text))(t).Replays()), want)
	}
	for _, text := range []string{"hold", "hold:db", "hold:db:0", "hold:3", "stall:db:3", "stall:Exchange:db:3"} {
		_, err := plan.ParseFault(text)
		kit.Contains(t, fmt.Sprint(err), "is not a fault")
	}
}
