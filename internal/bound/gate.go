package bound

import (
	"cmp"
	"context"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Reading is one measurement of a bound.
type Reading struct {
	// Room is how much more fits, in the gate's unit. It is 0 or less at the bound.
	Room int64
	// Full is the error for a record that finds the room used up. Without an estimate, its RetryAfter is 0.
	Full kafka.FullError
	// HoldsFor is how long the reading may be used. It must be positive.
	HoldsFor time.Duration
}

// Unlimited is the Room where no bound is set. It is far from an overflow.
const Unlimited = math.MaxInt64 / 4

// NoBound returns the reading of a topic or a queue without a bound.
func NoBound() Reading { return Reading{Room: Unlimited, HoldsFor: time.Second} }

// defaultRetryAfter is the advice to a refused caller if the owner has no estimate.
const defaultRetryAfter = time.Second

// stuckAfter is how long a gate may be without any room before it logs a warning.
const stuckAfter = time.Minute

// Config describes the owner of a gate.
type Config struct {
	// Measure is called by one goroutine at a time, which holds none of the engine's locks. Its error goes to that caller alone.
	Measure func(ctx context.Context) (Reading, error)
	// Queue is the name of the queue whose jobs the gate counts. With "", it counts the bytes of a partition.
	Queue string
	// Keys is the gate of that queue's keys, or nil. Its refusals and its waiting calls count as this gate's.
	Keys   *KeyGate
	Logger *slog.Logger
}

// Gate keeps one bound. It is safe for concurrent use.
type Gate struct {
	config Config

	// admitted is the sum of all loads that have passed, and settled the sum of those whose tickets are settled. A load passes while
	// admitted is below ceiling, which is 0 without a reading.
	admitted, settled, ceiling atomic.Int64

	// isUnchanged is set from the start of a measurement until the owner reports a change, unless the measurement has found room.
	isUnchanged atomic.Bool
	news        chan struct{} // capacity 1; tells one of the waiters to measure again

	refused atomic.Int64

	measuring chans.Mutex
	mu        struct {
		sync.Mutex
		full      kafka.FullError     // of the last reading
		waiters   []*waiter           // the line, oldest first
		places    map[PlaceID]*waiter // the places in the line, and those that have left it with a turn
		turns     []*waiter           // the places whose turn has come within turnCountsFor
		sweptAt   time.Time           // see dropLapsedPlaces
		expiry    *time.Timer         // of the last reading
		fullSince time.Time           // zero if the last reading has found room
		hasWarned bool                // since fullSince
	}
}

// NewGate returns a gate that measures at its first use.
func NewGate(c Config) *Gate {
	return &Gate{config: c, news: make(chan struct{}, 1), measuring: make(chans.Mutex, 1)}
}

// Changed says that there may be more room than the last measurement has found. It costs one atomic load unless the gate is full, and
// may be called under any lock.
func (g *Gate) Changed() {
	if g.isUnchanged.Load() {
		g.isUnchanged.Store(false)
		chans.Signal(g.news)
	}
}

// Outdate drops the last reading, as after a change of the bound. It may be called under any lock.
func (g *Gate) Outdate() {
	g.ceiling.Store(0)
	g.Changed()
}

// Counts says how a bound has acted on producers.
type Counts struct {
	Refused int64 // records so far
	Waiting int   // calls now, and producers that keep asking for their turn
}

// Counts returns the gate's figures. g may be nil.
func (g *Gate) Counts() Counts {
	if g == nil {
		return Counts{}
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return Counts{Refused: g.refused.Load(), Waiting: g.countWaiting() + g.config.Keys.countWaiting()}
}

// CountRefused counts records that were refused on the gate's behalf.
func (g *Gate) CountRefused(records int64) { g.refused.Add(records) }

// Read returns the room that is left for a new caller now, and takes none of it.
func (g *Gate) Read(ctx context.Context) (Reading, error) {
	if err := g.measuring.LockWithin(ctx); err != nil {
		return Reading{}, err
	}
	defer g.measuring.Unlock()
	return g.measure(ctx, nil)
}

func (g *Gate) amountOf(load Load) int64 {
	if g.config.Queue == "" {
		return load.Bytes
	}
	return load.Records
}

// take lets an amount pass if the last reading has room left.
func (g *Gate) take(amount int64) bool { return g.takeBelow(g.ceiling.Load(), amount) }

func (g *Gate) takeBelow(ceiling, amount int64) bool {
	for {
		admitted := g.admitted.Load()
		if admitted >= ceiling {
			return false
		}
		if g.admitted.CompareAndSwap(admitted, admitted+amount) {
			return true
		}
	}
}

// settle stops counting an amount that has passed.
func (g *Gate) settle(amount int64) {
	g.settled.Add(amount)
	g.Changed()
}

// try lets an amount pass, or returns a *kafka.FullError, or the error of the measurement.
func (g *Gate) try(ctx context.Context, amount int64) error {
	if err := g.measuring.LockWithin(ctx); err != nil {
		return err
	}
	defer g.measuring.Unlock()
	if g.take(amount) { // the caller before has measured
		return nil
	}
	if g.isUnchanged.Load() {
		return g.fullError()
	}
	w := &waiter{amount: amount, granted: make(chan struct{})}
	if _, err := g.measure(ctx, w); err != nil || chans.IsClosed(w.granted) {
		return err
	}
	return g.fullError()
}

func (g *Gate) fullError() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	return new(g.mu.full)
}

// measure takes a new reading. It hands the room to the waiters, then to latecomer, which may be nil, and leaves the rest to later calls
// of take. It returns the reading with that rest. Gate.measuring is held.
func (g *Gate) measure(ctx context.Context, latecomer *waiter) (Reading, error) {
	g.isUnchanged.Store(true)

	// A ticket that is settled during the measurement may count twice. Reading the sum afterwards could miss it altogether.
	settled := g.settled.Load()
	reading, err := g.config.Measure(ctx)
	if err != nil {
		g.Changed()
		return Reading{}, err
	}
	reading.Full.RetryAfter = cmp.Or(reading.Full.RetryAfter, defaultRetryAfter)
	ceiling := settled + min(reading.Room, Unlimited)

	g.mu.Lock()
	g.serveLine(ceiling)
	if latecomer != nil {
		g.grant(latecomer, ceiling)
	}
	isStuck := g.adopt(reading, ceiling)
	g.mu.Unlock()

	if isStuck {
		g.config.Logger.Warn("producers have found no room for a minute; check that the reader runs, and that it does not wait for them "+
			"in a cycle", "error", &reading.Full)
	}
	reading.Room = ceiling - g.admitted.Load()
	if reading.Room > 0 {
		g.isUnchanged.Store(false)
	}
	return reading, nil
}

// adopt makes a reading the current one until it expires. It reports whether the gate has just become stuck. mu is held.
func (g *Gate) adopt(reading Reading, ceiling int64) (isStuck bool) {
	g.mu.full = reading.Full
	g.ceiling.Store(ceiling)
	if g.mu.expiry != nil {
		g.mu.expiry.Stop()
	}
	g.mu.expiry = time.AfterFunc(reading.HoldsFor, g.expire)

	switch {
	case reading.Room > 0:
		g.mu.fullSince = time.Time{}
		g.mu.hasWarned = false
	case g.mu.fullSince.IsZero():
		g.mu.fullSince = time.Now()
	case !g.mu.hasWarned && time.Since(g.mu.fullSince) >= stuckAfter:
		g.mu.hasWarned = true
		return true
	}
	return false
}

func (g *Gate) expire() {
	g.Outdate()
	chans.Signal(g.news)
}
