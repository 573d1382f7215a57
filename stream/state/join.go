package state

import (
	"bytes"
	"context"
	"math"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/internal/processor/owner"
	"github.com/runnelmq/runnel/stream"
)

// maxJoinName leaves room for the endings that a join's tables and timers have in their names.
const maxJoinName = 200

// Join pairs each left value with each right value of the same key whose time is at most Within away, whichever comes first (Kafka's
// KStream.join with JoinWindows). A value waits for partners until the processor's clock is past its time plus Within plus Grace, and is
// then deleted. Both durations are whole milliseconds.
//
// A change of Within or Grace also applies to the values that are waiting, but makes no new pairs among them. Setting UnpairedLeft or
// UnpairedRight applies to the values that are added from then on.
type Join[L, R any] struct {
	// Name has 1 to 200 bytes. Joins have their own names.
	Name string
	// Within is how far apart the times of a pair may be, in either direction. It is at least 1 ms.
	Within time.Duration
	// Grace is how far a value's time may be behind the clock without being late.
	Grace time.Duration

	// UnpairedLeft also reports each left value that has found no partner, at the end of its wait (leftJoin). UnpairedRight does so for
	// the right values, and both make an outer join. A Window that gets such values at their times needs a Grace above Within plus Grace.
	UnpairedLeft, UnpairedRight bool

	// LeftCodec and RightCodec encode the values; nil: JSON.
	LeftCodec  stream.Codec[L]
	RightCodec stream.Codec[R]
}

// Joined is a pair, or a value that has found no partner. Its values are the handler's own.
type Joined[L, R any] struct {
	Key             string
	Left            L
	Right           R
	LeftAt, RightAt time.Time // in UTC, rounded down to a millisecond
	// HasLeft and HasRight are both true for a pair. A missing side has a zero value and a zero time.
	HasLeft, HasRight bool
}

// JoinSide takes the values of one side of a Join. Get it from Join.Handle.
type JoinSide[V any] struct {
	instance *instance.Instance
	// These are functions, so that the generic methods behind them are not compiled again in the packages of users.
	encode func(c *owner.Call, value V) ([]byte, bool)
	add    func(ctx context.Context, tx *Tx, key string, value joinValue) error
}

// Handle says what to do with each result, and returns the two sides, to which other handlers of p add their values. Call it before Run,
// once for a name. With wrong settings, Run returns stream.ErrInvalidConfig.
//
// fn gets a pair during the JoinSide.Add that completes it, so all pairs of that value count towards one call's MaxWrites. It gets an
// unpaired value as the handler of a timer does. To retire a join, keep its call of Handle until its values have been deleted.
func (j Join[L, R]) Handle(
	p *Processor, fn func(ctx context.Context, tx *Tx, joined Joined[L, R]) error,
) (left JoinSide[L], right JoinSide[R]) {
	if err := checkJoin(j.Name, j.Within, j.Grace, fn != nil); err != nil {
		p.inner.Refuse(err)
		return left, right
	}
	inner := newJoin(p, j.Name, j.Within, j.Grace)
	lefts := store[L]{"the left side of join", j.Name, j.LeftCodec, form.KindTimer, inner.left.expiries.Name}
	rights := store[R]{"the right side of join", j.Name, j.RightCodec, form.KindTimer, inner.right.expiries.Name}
	inner.left.fields = lefts.fields()
	inner.right.fields = rights.fields()
	inner.left.reportsUnpaired = j.UnpairedLeft
	inner.right.reportsUnpaired = j.UnpairedRight
	inner.report = func(ctx context.Context, tx *Tx, key string, l, r *joinValue) error {
		joined := Joined[L, R]{Key: key}
		if l != nil {
			joined.Left, joined.HasLeft = lefts.decode(tx.reading(), key, l.encoded)
			joined.LeftAt = l.at
		}
		if r != nil {
			joined.Right, joined.HasRight = rights.decode(tx.reading(), key, r.encoded)
			joined.RightAt = r.at
		}
		if err := tx.Err(); err != nil {
			return err
		}
		return usercode.SafeError(fn(ctx, tx, joined))
	}
	inner.handleTimers()
	in := p.inner.Instance()
	return JoinSide[L]{in, lefts.encode, inner.left.add}, JoinSide[R]{in, rights.encode, inner.right.add}
}

func checkJoin(name string, within, grace time.Duration, hasHandler bool) error {
	switch {
	case name == "" || len(name) > maxJoinName:
		return fault.Invalid("the Name of a join needs 1 to %d bytes, and %.40q has %d", maxJoinName, name, len(name))
	case !hasHandler:
		return fault.Invalid("the handler of join %q is nil", name)
	case within <= 0 || within%time.Millisecond != 0:
		return fault.Invalid("Within of join %q is %v, and must be 1 or more whole milliseconds", name, within)
	case grace < 0 || grace%time.Millisecond != 0:
		return fault.Invalid("Grace of join %q is %v, and must be 0 or more whole milliseconds", name, grace)
	case grace > math.MaxInt64-within-time.Millisecond:
		return fault.Invalid("Within and Grace of join %q add up to more than a time.Duration holds", name)
	}
	return nil
}

// Add calls the join's handler for each partner of a value, from the oldest on, and keeps a copy of the value for later partners. Pass
// the context of the call. The key may have up to MaxKey - 27 bytes. Add returns the handler's error or Tx.Err. Either fails the call.
//
// A value is late if its time is more than Grace behind the clock. It is joined like any other, but its partners may be gone, or have
// been reported as unpaired. Its record is counted as late, and copied to the topic <Name>.late. Outside the handler of an Input, the
// call fails with ErrLate instead.
func (s JoinSide[V]) Add(ctx context.Context, tx *Tx, key string, at time.Time, value V) error {
	if s.instance != tx.call.Instance() {
		tx.reading().Fail(fault.Invalid("a JoinSide must come from a call of Join.Handle for this processor"))
		return tx.Err()
	}
	encoded, ok := s.encode(tx.call, value)
	if !ok {
		return tx.Err()
	}
	added := joinValue{form.Time(form.Millis(at)), bytes.Clone(encoded)} // the next write reuses the buffer
	if err := s.add(usercode.OrBackground(ctx), tx, key, added); err != nil {
		tx.reading().Fail(err) // or a caller that ignores it would commit only some of the pairs
		return err
	}
	return tx.Err()
}
