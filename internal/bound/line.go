package bound

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
)

// A gate's line has calls that block, and the places of producers that come back instead. When room reaches a call, the call takes it.
// When room reaches a place, the place gets a turn: its next load passes, whether or not there is room by then. No room is kept free for
// it, so a producer that never comes back stops no other.

const (
	// placeLasts is how long a place outlasts the last attempt of its producer.
	placeLasts = time.Minute
	// placeWaitsFor is how long after that attempt the producer counts as waiting.
	placeWaitsFor = 3 * time.Second
	// turnCountsFor is how long a turn that is not used yet keeps other places from getting a turn for the same room. That limits how far
	// many places exceed the bound together.
	turnCountsFor = time.Second
	// recheckInterval is how often a call that waits looks for a reason to stop; see Caller.Recheck.
	recheckInterval = time.Second
)

// PlaceID names a producer's place, in the lines of any number of gates. 0 is none.
type PlaceID int64

// NewPlaceID returns a random id, since the producers of many processes meet at one gate.
func NewPlaceID() PlaceID { return 1 + rand.N[PlaceID](1<<62) }

// waiter is a call or a place in the line.
type waiter struct {
	amount  int64
	granted chan struct{} // nil for a place

	seenAt time.Time // of a place's last attempt; zero once it is given up
	turnAt time.Time // zero before its turn
}

func (w *waiter) isPlace() bool   { return w.granted == nil }
func (w *waiter) hasLapsed() bool { return w.isPlace() && time.Since(w.seenAt) >= placeLasts }

// serveLine hands out the room below a ceiling, in the order of the line. mu is held.
func (g *Gate) serveLine(ceiling int64) {
	g.dropLapsedPlaces()
	g.mu.turns = slices.DeleteFunc(g.mu.turns, func(w *waiter) bool { return w.hasLapsed() || time.Since(w.turnAt) >= turnCountsFor })
	var promised int64
	for _, w := range g.mu.turns {
		promised += w.amount
	}

	line := g.mu.waiters
	var passedOver []*waiter
	served := 0
	for ; served < len(line) && g.admitted.Load() < ceiling; served++ {
		w := line[served]
		switch {
		case w.hasLapsed():
		case w.isPlace() && g.admitted.Load()+promised < ceiling:
			w.turnAt = time.Now()
			g.mu.turns = append(g.mu.turns, w)
			promised += w.amount
		case w.isPlace() || !g.grant(w, ceiling):
			passedOver = append(passedOver, w)
		}
	}
	gone := served - len(passedOver)
	clear(line[:gone])
	copy(line[gone:], passedOver)
	g.mu.waiters = line[gone:]
}

func (g *Gate) grant(w *waiter, ceiling int64) bool {
	isGranted := g.takeBelow(ceiling, w.amount)
	if isGranted {
		close(w.granted)
	}
	return isGranted
}

// dropLapsedPlaces frees their memory, at most once in placeLasts. mu is held.
func (g *Gate) dropLapsedPlaces() {
	if len(g.mu.places) == 0 || time.Since(g.mu.sweptAt) < placeLasts {
		return
	}
	g.mu.sweptAt = time.Now()
	g.mu.waiters = slices.DeleteFunc(g.mu.waiters, (*waiter).hasLapsed)
	maps.DeleteFunc(g.mu.places, func(_ PlaceID, w *waiter) bool { return w.hasLapsed() })
}

// countWaiting needs mu.
func (g *Gate) countWaiting() (count int) {
	for _, w := range g.mu.waiters {
		if !w.isPlace() || time.Since(w.seenAt) < placeWaitsFor {
			count++
		}
	}
	return count
}

// tryInLine is try for a producer that will come back. After a refusal it has a place in the line, which it keeps until leavePlace.
func (g *Gate) tryInLine(ctx context.Context, amount int64, id PlaceID) error {
	err := g.try(ctx, amount)
	if !errors.Is(err, kafka.ErrFull) {
		return err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	switch w := g.mu.places[id]; {
	case w == nil || w.hasLapsed():
		if g.mu.places == nil {
			g.mu.places = map[PlaceID]*waiter{}
		}
		g.mu.places[id] = &waiter{amount: amount, seenAt: time.Now()}
		g.mu.waiters = append(g.mu.waiters, g.mu.places[id])
	case !w.turnAt.IsZero():
		g.admitted.Add(amount)
		return nil
	}
	return err
}

// renewPlace keeps a place from lapsing, if the gate has it.
func (g *Gate) renewPlace(id PlaceID) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if w := g.mu.places[id]; w != nil && !w.hasLapsed() {
		w.seenAt = time.Now()
	}
}

// leavePlace gives up a place and its turn, if the gate has it.
func (g *Gate) leavePlace(id PlaceID) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if w := g.mu.places[id]; w != nil {
		w.seenAt = time.Time{}
		delete(g.mu.places, id)
	}
}

// wait lets an amount pass as soon as there is room. If ctx ends first, it returns a *kafka.FullError, and the caller adds why. An error
// of recheck ends the wait too.
func (g *Gate) wait(ctx context.Context, amount int64, recheck func() error) error {
	w := &waiter{amount: amount, granted: make(chan struct{})}
	g.mu.Lock()
	g.mu.waiters = append(g.mu.waiters, w)
	g.mu.Unlock()
	rechecks := time.NewTicker(recheckInterval)
	defer rechecks.Stop()

	for {
		if err := g.serveWaiters(ctx); err != nil && ctx.Err() == nil {
			return g.leave(w, err)
		}
		select {
		case <-w.granted:
			return nil
		case <-ctx.Done():
			return g.leave(w, g.fullError())
		case <-g.news:
		case <-rechecks.C:
			if err := recheck(); err != nil && ctx.Err() == nil {
				return g.leave(w, err)
			}
		}
	}
}

// serveWaiters measures, unless nothing has changed since a reading without room.
func (g *Gate) serveWaiters(ctx context.Context) error {
	if err := g.measuring.LockWithin(ctx); err != nil {
		return err
	}
	defer g.measuring.Unlock()
	if g.isUnchanged.Load() {
		return nil
	}
	if _, err := g.measure(ctx, nil); err != nil {
		return fmt.Errorf("cannot tell whether there is room: %w", err)
	}
	return nil
}

// leave takes a waiter out of the line and returns err. If the waiter has got its room meanwhile, it returns nil.
func (g *Gate) leave(w *waiter, err error) error {
	chans.Signal(g.news) // this waiter may have taken the news without measuring
	g.mu.Lock()
	defer g.mu.Unlock()
	i := slices.Index(g.mu.waiters, w)
	if i < 0 {
		return nil
	}
	g.mu.waiters = slices.Delete(g.mu.waiters, i, i+1)
	return err
}
