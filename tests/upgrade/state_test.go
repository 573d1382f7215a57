//go:build linux

package upgrade

import (
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// newStateStories leave the flags and notes that only the checkout has, if it is the keeper and the worker.
var newStateStories = map[string]story{
	"overdue": debounceStory, "superseded": supersededStory, "signalled": signalledStory, "revived": revivedStory,
	"extended": extendedStory, "large": largeStory, "declined": declinedStory,
}

// releaseReadsNewState has the release list and finish jobs with all that the checkout stores. The checkout then takes the queue
// back, with the notes that the release has not known to remove.
func releaseReadsNewState(s *site) {
	want := tally{}
	s.passTo(checkout)
	s.work(checkout)
	var ends []func(*process)
	for id, begin := range newStateStories {
		ends = append(ends, begin(s.instances[checkout], id, want))
	}
	before := s.instances[checkout].list("")

	s.work()
	s.passTo(released)
	kit.Eq(s, "jobs under the released keeper", s.instances[released].list(""), before)
	s.work(released)
	for _, end := range ends {
		end(s.instances[released])
	}

	s.passTo(checkout)
	s.work(versions...)
	debounceStory(s.instances[checkout], "overdue-again", want)(s.instances[checkout])
	s.end()
	s.wantEffects(want)
}

// supersededStory has two dead versions of an id. The release would bring back the first, so it gets a third.
func supersededStory(p *process, id string, want tally) func(*process) {
	want.add(id, "third", "echo")
	for _, args := range []string{"first", "second"} {
		p.wantFailure(p.enqueue(Order{Kind: "fragile", ID: id, Args: args, Replaces: true}), "broken")
	}
	return func(p *process) {
		p.wantResult(p.enqueue(Order{Kind: "echo", ID: id, Args: "third", Replaces: true}), "third")
		kit.Eq(p.site, "dead versions", call[int](p, "Cancel", id), 2)
	}
}

// signalledStory has a signal that is read later, and one that never is.
func signalledStory(p *process, id string, want tally) func(*process) {
	want.add(id, "book", "reserve", "charge")
	order := p.enqueue(Order{Kind: "order", ID: id, Args: "book", Delay: time.Hour})
	p.signal(id, "go")
	p.signal(id, "unread")
	return func(p *process) {
		p.retry(id)
		p.wantResult(order, "<b>book</b> signalled")
	}
}

// revivedStory has a parent that has looked at its dead child again.
func revivedStory(p *process, id string, want tally) func(*process) {
	end := familyStory(p, id, want)
	p.retry(id)
	p.awaitJob(id, isDead)
	return end
}

// extendedStory has a job with more attempts than its queue. The release holds it to the queue's limit, and can bring it back.
func extendedStory(p *process, id string, want tally) func(*process) {
	want.add(id, "at last", "echo")
	stubborn := p.enqueue(Order{Kind: "stubborn", ID: id, Args: "at last"})
	p.awaitJob(id, func(j Job) bool { return j.Attempts == StubbornPause && j.State == "retrying" })
	return func(p *process) {
		p.repair(id)
		p.wantFailure(stubborn, "MaxAttempts was lowered to 10")
		p.retry(id)
		p.wantResult(stubborn, "at last")
	}
}

func largeStory(p *process, id string, want tally) func(*process) {
	want.add(id, "", "fetch")
	large := p.enqueue(Order{Kind: "large", ID: id})
	p.awaitJob(id, awaitsSignal)
	return func(p *process) {
		p.signal(id, "go")
		p.wantResult(large, "whole: true")
	}
}

// declinedStory has a job that has died of a step.
func declinedStory(p *process, id string, want tally) func(*process) {
	want.add(id, "paid", "card", "card")
	card := p.enqueue(Order{Kind: "card", ID: id, Args: "paid"})
	p.wantFailure(card, "declined")
	return func(p *process) {
		p.repair(id)
		p.wantResult(card, "paid")
	}
}

// releaseReadsAnnouncement has the release read a record that was announced to the checkout, so the announcement stays in the
// store. That must not hold up the job when the checkout is back, though no further record comes.
func releaseReadsAnnouncement(s *site) {
	const id = "moved"
	s.passTo(checkout)
	first := s.instances[checkout].enqueue(Order{Kind: "order", ID: id, Args: "first"})
	s.stopInstance(released)
	s.stopInstance(checkout)
	caller := s.start(checkout, Caller, s.TempDir())
	call[none](caller, "ReplaceUnread", Order{Kind: "order", ID: id, Args: "second", Replaces: true})

	s.passTo(released)
	caller.stop()
	s.instances[released].awaitJob(id, func(j Job) bool { return j.Args == "second" })
	s.work(released)
	s.instances[released].awaitJob(id, awaitsSignal)

	s.work()
	s.instances[released].signal(id, "go")
	s.passTo(checkout)
	s.work(checkout)
	kit.Await(s, hangTime, "the last step", func() bool {
		return slices.ContainsFunc(s.effects(), func(e Effect) bool { return e.Step == "charge" })
	})
	s.instances[checkout].wantResult(first, "<b>second</b> signalled")
	s.end()

	want := tally{}
	want.add(id, "second", "reserve", "charge")
	s.wantEffects(want)
}
