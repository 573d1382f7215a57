//go:build linux

package upgrade

import (
	"bytes"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// newFeaturesMeetReleasedKeeper pins what a new worker cannot do while the release is the keeper. Each of those jobs is dead with its
// notes, and RunNow completes it once the checkout is the keeper.
func newFeaturesMeetReleasedKeeper(s *site) {
	want := tally{}
	s.passTo(released)
	s.work(checkout)
	p := s.instances[checkout]

	// The keeper does not say that it has brought the job back, so Try returns the saved failure without a call.
	card := p.enqueue(Order{Kind: "card", ID: "card", Args: "paid"})
	p.wantFailure(card, "declined")
	p.repair("card")
	p.wantFailure(card, "declined")
	want.add("card", "paid", "card")

	// A step has the released limit, which shows only after its effect.
	large := p.enqueue(Order{Kind: "large", ID: "large"})
	p.wantFailure(large, "the limit is 65536")
	want.add("large", "", "fetch")

	// A kind has no more attempts than its queue.
	stubborn := p.enqueue(Order{Kind: "stubborn", ID: "stubborn", Args: "at last"})
	p.wantFailure(stubborn, "not yet")
	kit.Eq(s, "attempts", p.list("stubborn")[0].Attempts, QueueAttempts)

	checkTickets(p, want)
	s.wantEffects(want)
	s.wantKeeper()

	s.passTo(checkout)
	p.retry("card")
	p.wantResult(card, "paid")
	want.add("card", "paid", "card")

	p.signal("large", "go")
	p.retry("large")
	p.wantResult(large, "whole: true")
	want.add("large", "", "fetch")

	p.repair("stubborn")
	p.wantResult(stubborn, "at last")
	want.add("stubborn", "at last", "echo")
	s.end()
	s.wantEffects(want)
}

// checkTickets has the new client refuse another job's result by itself. It cannot learn the kind of a duplicate's job.
func checkTickets(p *process, want tally) {
	anonymous := p.enqueue(Order{Kind: "echo", Args: "anonymous"})
	p.wantResult(anonymous, "anonymous")
	p.wantFailure(bytes.Replace(anonymous, []byte(`"UnixMilli":`), []byte(`"UnixMilli":1`), 1), "another job has")
	want.add("", "anonymous", "echo")

	named := p.enqueue(Order{Kind: "echo", ID: "ann", Args: "named"})
	p.wantResult(named, "named")
	p.wantFailure(bytes.Replace(named, []byte("ann"), []byte("bob"), 1), "")
	want.add("ann", "named", "echo")

	duplicate := p.enqueue(Order{Kind: "order", ID: "ann"})
	p.wantResult(duplicate, "named")
	kit.Eq(p.site, string(duplicate)+" has no kind", bytes.Contains(duplicate, []byte(`"Kind":""`)), true)
}
