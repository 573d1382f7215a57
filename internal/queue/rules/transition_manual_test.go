package rules

import (
	"maps"
	"os"
	"regexp"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// The manual's picture has an arrow for each change of state that everyday events cause, and no other.
func TestPictureOfStates(t *testing.T) {
	guide := kit.Must(os.ReadFile("../../../docs/reference/glossary.md"))(t)
	drawn := map[string]bool{}
	for _, arrow := range regexp.MustCompile(`(?m)^ +(\S+ --> \w+)`).FindAllSubmatch(guide, -1) {
		drawn[string(arrow[1])] = true
	}

	found := map[string]bool{}
	for _, job := range []jobtable.Job{{}, {Key: 1}, {NotBefore: 1}, {Key: 1, NotBefore: 1}} {
		job.State = jobtable.Unclassified
		collectArrows(job, 7, found)
	}
	if !maps.Equal(drawn, found) {
		t.Errorf("the picture has\n%q\nbut the code has\n%q", slices.Sorted(maps.Keys(drawn)), slices.Sorted(maps.Keys(found)))
	}
}

// everydayEvents has the events that the picture shows, by the state in which they happen. The clocks stand at 0.
var everydayEvents = map[string][]Event{
	"[*]":       {{Kind: Classified}},
	"scheduled": {{Kind: TimeCame}, {Kind: Woken}, {Kind: RanNow}},
	"held":      {{Kind: GotSlot, WasHeld: true}},
	"ready":     {{Kind: Started}, {Kind: Started, IsAlone: true}},
	"in_work": {
		{Kind: Accepted}, {Kind: Rejected}, {Kind: Crashed},
		{Kind: Released}, {Kind: Released, RetryAt: 1}, {Kind: Snoozed, RetryAt: 1}, {Kind: Suspended, Until: 1},
	},
	"retrying": {{Kind: TimeCame}, {Kind: RanNow}},
	"dead":     {{Kind: RanNow}},
}

// collectArrows adds the changes of state that up to steps events can cause.
func collectArrows(job jobtable.Job, steps int, arrows map[string]bool) {
	if steps == 0 {
		return
	}
	r := Rules{MaxAttempts: 2, PerKey: 1}
	from := nameInPicture(job.State)
	for _, e := range everydayEvents[from] {
		before := job
		if e.Kind == TimeCame {
			before.NotBefore, before.RetryAt = 0, 0
		}
		results := []jobtable.Job{Transition(before, &e, r)}
		if results[0].State == jobtable.Held { // if a slot is free, the job gets it before a user sees it held
			results = append(results, Transition(results[0], &Event{Kind: GotSlot}, r))
		}
		for _, after := range results {
			arrows[from+" --> "+nameInPicture(after.State)] = true
			collectArrows(after, steps-1, arrows)
		}
	}
}

func nameInPicture(state jobtable.State) string {
	switch {
	case slices.Contains(ReadyStates, state):
		return "ready"
	case slices.Contains(DeadStates, state):
		return "dead"
	}
	return map[jobtable.State]string{
		jobtable.Unclassified: "[*]", jobtable.Scheduled: "scheduled", jobtable.Held: "held", jobtable.InWork: "in_work",
		jobtable.Retrying: "retrying", jobtable.Finished: "finished",
	}[state]
}
