package bound

import (
	"context"
	"errors"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Load is what some records add to a backlog.
type Load struct{ Records, Bytes int64 }

// recordOverhead is about what a record takes in a batch beside its key, value and headers.
const recordOverhead = 8

// LoadOf estimates the load of one record, before compression.
func LoadOf(key, value []byte, headers []kafka.Header) Load {
	bytes := recordOverhead + len(key) + len(value)
	for _, h := range headers {
		bytes += len(h.Key) + len(h.Value)
	}
	return Load{Records: 1, Bytes: int64(bytes)}
}

// Set is the gates that a record must pass: that of its partition, or those of its topic's queues. It never changes. Sets that share
// gates must list them in the same order, since a caller keeps its room in one gate while it waits at the next.
type Set struct{ gates []*Gate }

// NewSet returns a set that keeps the slice.
func NewSet(gates ...*Gate) *Set { return &Set{gates} }

// Gates returns the set's gates, which must not be changed. s may be nil.
func (s *Set) Gates() []*Gate {
	if s == nil {
		return nil
	}
	return s.gates
}

// Take lets a load pass if the last readings of all gates have room left. It neither measures nor waits.
func (s *Set) Take(load Load) (_ Ticket, ok bool) {
	for i, g := range s.gates {
		if !g.take(g.amountOf(load)) {
			settle(s.gates[:i], load)
			return Ticket{}, false
		}
	}
	return Ticket{set: s, load: load}, true
}

// Force lets a load pass whatever room is left.
func (s *Set) Force(load Load) Ticket {
	for _, g := range s.gates {
		g.admitted.Add(g.amountOf(load))
	}
	return Ticket{set: s, load: load}
}

// Try lets a load pass if there is room now. Otherwise it counts the refusal, and returns a *kafka.FullError. Any other error is that of a
// measurement.
func (s *Set) Try(ctx context.Context, load Load) (Ticket, error) {
	t, _, err := s.pass(load, func(g *Gate, amount int64) error { return g.try(ctx, amount) })
	return t, err
}

// TryInLine is Try for a producer that will try again within a minute. A refusal gives it a place in the line, and once its turn has come,
// its next load passes.
func (s *Set) TryInLine(ctx context.Context, load Load, id PlaceID) (Ticket, error) {
	t, refuser, err := s.enterInLine(ctx, load, id)
	if refuser != nil {
		refuser.CountRefused(load.Records)
	}
	return t, err
}

// AskForTurn is TryInLine without a record, and counts no refusal. After nil, the producer may take one load past the gates. s may be nil.
func (s *Set) AskForTurn(ctx context.Context, id PlaceID) error {
	if s == nil {
		return nil
	}
	t, _, err := s.enterInLine(ctx, Load{Records: 1, Bytes: 1}, id)
	t.Settle()
	return err
}

// enterInLine keeps a turn at one gate until the others let the load pass too.
func (s *Set) enterInLine(ctx context.Context, load Load, id PlaceID) (_ Ticket, refuser *Gate, _ error) {
	for _, g := range s.gates {
		g.renewPlace(id)
	}
	t, refuser, err := s.enterEach(load, func(g *Gate, amount int64) error { return g.tryInLine(ctx, amount, id) })
	if err == nil {
		for _, g := range s.gates {
			g.leavePlace(id)
		}
	}
	return t, refuser, err
}

// pass is enterEach, and counts a refusal.
func (s *Set) pass(load Load, enter func(g *Gate, amount int64) error) (_ Ticket, refuser *Gate, _ error) {
	t, refuser, err := s.enterEach(load, enter)
	if refuser != nil {
		refuser.CountRefused(load.Records)
	}
	return t, refuser, err
}

// enterEach takes a load through each gate with enter. After a refusal, refuser is the gate that was full.
func (s *Set) enterEach(load Load, enter func(g *Gate, amount int64) error) (_ Ticket, refuser *Gate, _ error) {
	for i, g := range s.gates {
		err := enter(g, g.amountOf(load))
		if err == nil {
			continue
		}
		settle(s.gates[:i], load)
		if errors.Is(err, kafka.ErrFull) {
			refuser = g
		}
		return Ticket{}, refuser, err
	}
	return Ticket{set: s, load: load}, nil, nil
}

// Read returns the reading of the gate with the least room. s may be nil.
func (s *Set) Read(ctx context.Context) (tightest Reading, _ error) {
	tightest = NoBound()
	for _, g := range s.Gates() {
		reading, err := g.Read(ctx)
		if err != nil {
			return Reading{}, err
		}
		if reading.Full.Bound != "" && (tightest.Full.Bound == "" || reading.Room < tightest.Room) {
			tightest = reading
		}
	}
	return tightest, nil
}

func settle(gates []*Gate, load Load) {
	for _, g := range gates {
		g.settle(g.amountOf(load))
	}
}

// Ticket stands for records that have passed their gates, and are not in the log yet. The zero value stands for none.
type Ticket struct {
	set  *Set
	load Load
	keys *heldKey
}

// IsZero reports whether the ticket stands for no record.
func (t *Ticket) IsZero() bool { return t.set == nil }

// Settle says that the records are in the log, or have failed. The ticket is zero afterwards.
func (t *Ticket) Settle() {
	if t.set != nil {
		settle(t.set.gates, t.load)
		t.keys.settle()
		*t = Ticket{}
	}
}

// ampleFactor is how many times an amount must fit into the room for Reserve. The rest is left for exact counting.
const ampleFactor = 8

// Reserve adds bytes to the ticket in advance, if its gate has ample room. It returns the gates, or nil if it has not. Only the gate of a
// partition reserves: a queue's room can shrink by itself, and its jobs cost far more than their counting.
func (t *Ticket) Reserve(bytes int64) *Set {
	for _, g := range t.set.gates {
		if g.config.Queue != "" || g.ceiling.Load()-g.admitted.Load() < ampleFactor*bytes {
			return nil
		}
	}
	t.Add(t.set.Force(Load{Bytes: bytes}))
	return t.set
}

// Trim gives back the bytes that the ticket has beyond some.
func (t *Ticket) Trim(bytes int64) {
	surplus := max(t.load.Bytes-bytes, 0)
	settle(t.set.Gates(), Load{Bytes: surplus})
	t.load.Bytes -= surplus
}

// Add moves the records of other into t, as a batch collects the tickets of its records. If the gates have changed in between, the
// earlier records stop counting.
func (t *Ticket) Add(other Ticket) {
	if t.set != other.set {
		t.Settle()
		t.set = other.set
	}
	t.load.Records += other.load.Records
	t.load.Bytes += other.load.Bytes
	t.keys = other.keys.before(t.keys)
}
