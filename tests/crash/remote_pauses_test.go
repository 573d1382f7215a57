package crash

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
)

// Three instances begin a copy, hand it over, and take it from a silent writer. One of them is paused before or after any of
// its requests, for a while or until the history has moved past all that it knows. There are never two writers, the
// increments form one chain, and each writer has all that those before it have confirmed. (R2, R3, R4, R5)
func TestRemoteSurvivesEveryPause(t *testing.T) {
	r := kit.Rand(t)
	var requests [relayInstances]int
	withSite(t, func(t *testing.T, s *site) { requests = runRelay(s, relayPlan{}) })
	runs := 0
	for victim, count := range requests {
		for request := 1; request <= count; request++ {
			for _, moment := range []memstore.Moment{memstore.Before, memstore.After} {
				for _, length := range []pauseLength{aboutALease, pastTheLease, pastKeep} {
					plan := relayPlan{victim, request, moment, length, chance(r, 0.5)}
					if r.IntN(kit.OneIn(200, 12)) > 0 || t.Failed() {
						continue
					}
					runs++
					t.Run(fmt.Sprintf("%+v", plan), func(t *testing.T) {
						withSite(t, func(t *testing.T, s *site) { runRelay(s, plan) })
					})
				}
			}
		}
	}
	t.Logf("%d runs; requests %v", runs, requests)
}

const (
	relayInstances = 3
	relayLease     = 3 * time.Second

	firstContactRequests = 16 // at most so many requests read the copy's head and probe the store
)

type pauseLength string

const (
	aboutALease  pauseLength = "about a lease" // the instance races with its successor
	pastTheLease pauseLength = "past the lease"
	pastKeep     pauseLength = "past Keep"
)

// A relayPlan says which instance is paused, and how. The zero value pauses none.
type relayPlan struct {
	victim, request int
	moment          memstore.Moment
	length          pauseLength
	isSync          bool
}

// A relay is one run of TestRemoteSurvivesEveryPause.
type relay struct {
	*site
	running sync.WaitGroup
	mu      struct {
		sync.Mutex
		started  []*instance
		creators []*memstore.View // of each increment of the chain
		terms    []*relayTerm
	}
}

// relayTerm is an instance that has opened.
type relayTerm struct {
	*instance
	position         int // in the chain
	found, confirmed []int64
}

// runRelay returns how many requests each instance has made until the last takeover.
func runRelay(s *site, plan relayPlan) (requests [relayInstances]int) {
	r := &relay{site: s}
	s.store.OnChange(r.checkChange)
	// The last two are spares, so that there is a writer during any pause.
	for _, rank := range []int64{1, 1, 2, 0, 0} {
		in := s.instance(stream.Remote{Rank: rank, Lease: relayLease, Interval: relayLease / 10, Sync: plan.isSync})
		in.view.Inject(memstore.Latency(10 * time.Millisecond))
	}
	pause := s.instances[plan.victim].view.PauseAt(plan.request, plan.moment)
	defer pause.Resume()
	played := make(chan struct{})
	r.running.Go(func() {
		defer pause.Resume()
		select {
		case <-pause.Reached():
			r.sitOut(plan.length)
		case <-played:
		}
	})

	for n := range relayInstances {
		r.start(n)
		time.Sleep(relayLease / 3)
		s.skipDay()
	}
	time.Sleep(relayLease / 2)
	if _, isPaused := pause.Request(); plan.victim != 2 || !isPaused {
		s.instances[2].view.SetDown(true)
	}
	time.Sleep(3 * relayLease / 2)
	for n := range requests {
		requests[n] = s.instances[n].view.Requests()
	}
	close(played)
	r.running.Wait()
	s.instances[2].view.SetDown(false)
	r.start(4)
	time.Sleep(4 * relayLease)
	r.checkEnd(plan)
	return requests
}

// sitOut returns at the end of a pause.
func (r *relay) sitOut(length pauseLength) {
	if length == aboutALease {
		time.Sleep(relayLease)
		return
	}
	r.start(3)
	time.Sleep(4 * relayLease)
	for day := 0; length == pastKeep && day < 3; day++ {
		r.skipDay()
		time.Sleep(relayLease / 2)
	}
}

// start runs an instance. Once it is open, it confirms notes at growing intervals.
func (r *relay) start(n int) {
	in := r.instances[n].start()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.started = append(r.mu.started, in)
	go func() {
		<-in.returned
		if in.err != nil {
			return
		}
		term := r.beginTerm(in)
		for i := int64(1); ; i++ {
			note := int64(n+1)*100 + i
			if in.confirm(note) != nil {
				return
			}
			r.mu.Lock()
			term.confirmed = append(term.confirmed, note)
			r.mu.Unlock()
			kit.Pause(in.ctx, relayLease/20<<i)
		}
	}()
}

func (r *relay) beginTerm(in *instance) *relayTerm {
	term := &relayTerm{instance: in, found: in.notes()}
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, creator := range r.mu.creators {
		if creator == in.view {
			term.position = i + 1
		}
	}
	if term.position == 0 {
		r.t.Error("R2: an instance has opened without a claim in the chain")
	}
	r.mu.terms = append(r.mu.terms, term)
	return term
}

func (r *relay) checkChange(c memstore.Change) {
	r.mu.Lock()
	defer r.mu.Unlock()
	number, newest := createdIncrement(c), len(r.mu.creators)
	isOpen := slices.ContainsFunc(r.mu.terms, func(term *relayTerm) bool { return term.view == c.By })
	switch {
	case number == 0:
	case number > newest+1:
		r.t.Errorf("R2: increment %d follows %d", number, newest)
	case isOpen && r.mu.creators[min(number, newest)-1] != c.By:
		r.t.Errorf("R4: a writer that has been replaced has created increment %d", number)
	case number > newest:
		r.mu.creators = append(r.mu.creators, c.By)
		for _, term := range r.mu.terms {
			if term.view != c.By && term.holdsLease() {
				r.t.Errorf("R2: increment %d is created while another instance holds the lease", number)
			}
		}
	}
}

func (r *relay) checkEnd(plan relayPlan) {
	r.mu.Lock()
	started := r.mu.started
	var terms []relayTerm
	for _, term := range r.mu.terms {
		terms = append(terms, *term)
	}
	r.mu.Unlock()

	for _, in := range started {
		if !in.hasReturned() || in.err == nil {
			continue
		}
		// To the instance, the longest pause is a store that does not answer. Open reports that if it happens at first contact.
		mayGiveUp := in == r.instances[plan.victim] && plan.length == pastKeep && plan.request <= firstContactRequests
		if !mayGiveUp || !errors.Is(in.err, stream.ErrStorage) {
			r.t.Fatalf("R3: Open: %v", in.err)
		}
	}
	slices.SortFunc(terms, func(a, b relayTerm) int { return a.position - b.position })
	var confirmed []int64
	for i, term := range terms {
		requireNotes(r.t, fmt.Sprint("the writer of increment ", term.position), term.found, confirmed)
		confirmed = append(confirmed, term.confirmed...)
		if i < len(terms)-1 {
			term.awaitTakeover(time.Minute)
		}
	}
	kit.Check(r.t, terms[len(terms)-1].confirm(1))
	requireNotes(r.t, "the store", r.storedNotes(), append(confirmed, 1))
	verifyStore(r.t, r.store.Clone())
}
