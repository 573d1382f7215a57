//go:build linux

package upgrade

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// A story begins some jobs through one instance, and leaves them waiting. It returns the function that ends them through another.
// Each adds the effects that it expects.
type story func(p *process, id string, want tally) (end func(p *process))

var stories = map[string]story{
	"order": orderStory, "family": familyStory, "poll": pollStory, "reminder": reminderStory, "debounce": debounceStory,
}

// workflowsCrossVersions passes the queue to the other version three times. Under each keeper, the released workers run alone, then
// the new ones, and then both. Each story begins in one of those turns, and ends in the next through the other version's calls.
// Chains keep the workers busy during each change of the keeper. No effect is repeated.
func workflowsCrossVersions(s *site) {
	want := tally{}
	var ends []func(*process)
	caller := checkout
	for term, keeper := range []version{released, checkout, released, checkout} {
		s.passTo(keeper)
		turns := [][]version{{keeper}, {keeper.other()}, versions}
		for turn, workers := range turns {
			s.work(workers...)
			caller = caller.other()
			for _, end := range ends {
				end(s.instances[caller])
			}
			ends = nil
			for name, begin := range stories {
				ends = append(ends, begin(s.instances[caller], fmt.Sprintf("%s-%d-%d", name, term, turn), want))
			}
		}
		ends = append(ends, chainsStory(s.instances[caller], fmt.Sprint("chain-", term), want))
		s.wantKeeper()
	}
	for _, end := range ends {
		end(s.instances[caller.other()])
	}
	s.end()
	s.wantEffects(want)
	s.logCrossings()
}

func (s *site) logCrossings() {
	effects := s.effects()
	firstVersion, crossed := map[string]string{}, map[string]bool{}
	for _, e := range effects {
		if firstVersion[e.ID] == "" {
			firstVersion[e.ID] = e.Version
		}
		if firstVersion[e.ID] != e.Version {
			crossed[e.ID] = true
		}
	}
	s.Logf("%d effects of %d ids; %d ids had effects in both versions", len(effects), len(firstVersion), len(crossed))
}

// orderStory has steps, a sleep and a signal. It is enqueued again while it waits, and after its end.
func orderStory(p *process, id string, want tally) func(*process) {
	want.add(id, "book", "reserve", "charge")
	first := p.enqueue(Order{Kind: "order", ID: id, Args: "book"})
	p.awaitJob(id, awaitsSignal)
	return func(p *process) {
		again := Order{Kind: "order", ID: id, Args: "again"}
		early := p.enqueue(again)
		p.signal(id, "go")
		p.wantResult(first, "<b>book</b> signalled")
		for _, duplicate := range []ticket{early, p.enqueue(again)} {
			kit.Eq(p.site, string(duplicate)+" is a duplicate", bytes.Contains(duplicate, []byte(`"Duplicate":true`)), true)
			for _, waiter := range p.site.instances {
				waiter.wantResult(duplicate, "<b>book</b> signalled")
			}
		}
	}
}

// familyStory has a parent that dies of its child. The release needs the child's success before the parent comes back.
func familyStory(p *process, id string, want tally) func(*process) {
	want.add(id+"/echo", "echo", "echo")
	want.add(id+"/fragile", "fragile", "echo")
	parent := p.enqueue(Order{Kind: "parent", ID: id, Args: "parent"})
	p.wantFailure(parent, "broken")
	return func(p *process) {
		p.repair(id + "/fragile")
		p.awaitJob(id, func(j Job) bool { return slices.Equal(j.Children, []string{"accepted", "accepted"}) })
		p.retry(id)
		p.wantResult(parent, "parent echo fragile")
	}
}

// pollStory has three rounds, and waits in the second.
func pollStory(p *process, id string, want tally) func(*process) {
	for _, round := range []string{"i", "ii", "iii"} {
		want.add(id, round, "poll")
	}
	first := p.enqueue(Order{Kind: "poll", ID: id, Args: "i"})
	p.awaitJob(id, awaitsSignal)
	return func(p *process) {
		p.signal(id, "go")
		kit.Await(p.site, hangTime, "the last round of "+id, func() bool { return call[string](p, "ResultOf", id) == "iii" })
		p.wantResult(first, "i")
	}
}

// reminderStory replaces a scheduled job.
func reminderStory(p *process, id string, want tally) func(*process) {
	want.add(id, "today", "echo")
	first := p.enqueue(Order{Kind: "echo", ID: id, Args: "tomorrow", Delay: 24 * time.Hour})
	return func(p *process) {
		p.wantResult(p.enqueue(Order{Kind: "echo", ID: id, Args: "today", Replaces: true}), "today")
		p.wantResult(first, "today")
	}
}

// debounceStory has a job that is held behind another of its key, and whose limit has run out.
func debounceStory(p *process, id string, want tally) func(*process) {
	blocker := id + "/blocker"
	want.add(blocker, "", "echo")
	want.add(id, "last", "echo")
	p.enqueue(Order{Kind: "blocker", ID: blocker, Key: id})
	first := p.enqueue(Order{Kind: "echo", ID: id, Key: id, Args: "first", Replaces: true, Limit: time.Millisecond})
	p.awaitJob(blocker, isSnoozing)
	p.awaitJob(id, func(j Job) bool { return j.State == "held" })
	p.enqueue(Order{Kind: "echo", ID: id, Key: id, Args: "last", Replaces: true, Limit: time.Millisecond, Delay: time.Hour})
	p.awaitJob(id, func(j Job) bool { return j.Args == "last" && j.State == "held" })
	return func(p *process) {
		p.repair(blocker)
		p.wantResult(first, "last")
	}
}

// chainsStory is the one story that does not wait.
func chainsStory(p *process, prefix string, want tally) func(*process) {
	const chains = 24
	tickets := map[string]ticket{}
	for n := range chains {
		id := fmt.Sprint(prefix, "-", n)
		for step := range ChainSteps {
			want.add(id, id, strconv.Itoa(step))
		}
		tickets[id] = p.enqueue(Order{Kind: "chain", ID: id, Args: id})
	}
	return func(p *process) {
		for id, t := range tickets {
			p.wantResult(t, id+strings.Repeat(".", ChainSteps))
		}
	}
}

// savedValueCrossesVersions has each version replay a step that the other has saved, and whose value has a type of the library. The
// release refuses a value with a field that its type lacks.
func savedValueCrossesVersions(s *site, kind string) {
	s.passTo(checkout)
	p := s.instances[checkout]
	for _, saver := range versions {
		id := "saved by " + string(saver)
		s.work(saver)
		t := p.enqueue(Order{Kind: kind, ID: id, Args: id})
		p.awaitJob(id, awaitsSignal)
		s.work(saver.other())
		p.signal(id, "go")
		p.wantResult(t, id)
	}
	s.end()
}
