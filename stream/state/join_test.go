package state_test

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

type (
	numberJoin = state.Join[int64, int64]
	numberPair = state.Joined[int64, int64]
)

// outerJoin takes its durations in ms.
func outerJoin(within, grace int64) numberJoin {
	return numberJoin{
		Name: "j", Within: time.Duration(within) * time.Millisecond, Grace: time.Duration(grace) * time.Millisecond,
		UnpairedLeft: true, UnpairedRight: true, RightCodec: stream.IntegerCodec[int64](),
	}
}

func printPair(_ ctxType, tx *state.Tx, j numberPair) error {
	out.Produce(tx, j.Key, fmt.Sprint(j.Left, j.Right))
	return nil
}

// startJoin runs a join whose left values are the positive events, and whose right values are the negative ones. A 0 only moves the
// clock. The program ignores the errors of Add.
func (r *rig) startJoin(j numberJoin, fn func(ctxType, *state.Tx, numberPair) error) *instance {
	r.config.Idle = -1
	return r.start(func(p *state.Processor) {
		left, right := j.Handle(p, fn)
		events.Handle(p, func(ctx ctxType, tx *state.Tx, e record) error {
			if n := e.Value.N; n > 0 {
				_ = left.Add(ctx, tx, e.Key, e.Time, n)
			} else if n < 0 {
				_ = right.Add(ctx, tx, e.Key, e.Time, n)
			}
			return nil
		})
	})
}

// joinEvent has its time in ms since 1970.
type joinEvent struct {
	key   string
	n, at int64
}

func (r *rig) feedJoin(all []joinEvent) {
	r.Helper()
	var records []stream.Record
	for _, e := range all {
		records = append(records, eventRecord(e.key, e.n, time.UnixMilli(e.at)))
	}
	streamtest.ProduceRecords(r, r.eng, events.Topic, records...)
	r.settle()
}

// joinEntries returns the stored entries of all tables and timers.
func (r *rig) joinEntries() map[string]string {
	entries := map[string]string{}
	for _, stored := range r.read(stateTopic) {
		key := string(stored.Key)
		if stored.Value == nil {
			delete(entries, key)
		} else if _, isEntry := form.UserKey(key); isEntry && form.KindOf(key) != form.KindDueKey {
			entries[key] = string(stored.Value)
		}
	}
	return entries
}

// With disorder within Grace and a restart, the results after Drain are those of two nested loops, and no value stays behind.
func TestJoinEqualsNestedLoops(t *testing.T) {
	everywhere(t, func(r *rig) {
		random := kit.Rand(r)
		within, grace := 1+random.Int64N(6), random.Int64N(10)
		keys := []string{"", "a", "ab", state.Key("a", "b"), state.Key("a", ""), "a\x00\x01@8000000000000000", "\xff"}
		var all []joinEvent
		for i := range int64(900) {
			all = append(all, joinEvent{keys[random.IntN(len(keys))], (i + 1) * (1 - 2*random.Int64N(2)), i/3 - 100 - random.Int64N(grace+1)})
		}
		var want []string
		for _, e := range all {
			isPaired := false
			at := time.UnixMilli(e.at).UTC()
			for _, other := range all {
				isPair := e.key == other.key && e.n*other.n < 0 && max(e.at-other.at, other.at-e.at) <= within
				isPaired = isPaired || isPair
				if isPair && e.n > 0 {
					want = append(want, fmt.Sprint(numberPair{
						Key: e.key, Left: e.n, LeftAt: at, HasLeft: true, Right: other.n, RightAt: time.UnixMilli(other.at).UTC(), HasRight: true,
					}))
				}
			}
			if !isPaired && e.n > 0 {
				want = append(want, fmt.Sprint(numberPair{Key: e.key, Left: e.n, LeftAt: at, HasLeft: true}))
			} else if !isPaired {
				want = append(want, fmt.Sprint(numberPair{Key: e.key, Right: e.n, RightAt: at, HasRight: true}))
			}
		}

		printAll := func(_ ctxType, tx *state.Tx, j numberPair) error {
			out.Produce(tx, "", fmt.Sprint(j))
			return nil
		}
		p := r.startJoin(outerJoin(within, grace), printAll)
		r.feedJoin(all[:400])
		p.stop()
		p = r.startJoin(outerJoin(within, grace), printAll)
		r.feedJoin(all[400:])
		kit.Check(r, p.Drain(r.Context()))

		got := r.read(out.Topic)
		slices.SortFunc(got, func(a, b stream.Record) int { return slices.Compare(a.Value, b.Value) })
		slices.Sort(want)
		streamtest.RequireValues(r, got, want...)
		kit.Eq(r, "late records", len(r.read("p.late")), 0)
		kit.Eq(r, "entries, of which each side keeps one", len(r.joinEntries()), 2)
	})
}

// A value that is more than Grace behind is copied, and still joined with what is there.
func TestJoinCopiesLateValues(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.startJoin(outerJoin(10, 5), printPair)
		r.feedJoin([]joinEvent{{"a", 1, 100}, {"a", -2, 95}, {"a", -3, 94}, {"a", 4, 104}, {"b", 5, 50}})
		r.wantOut("1 -2", "1 -3", "4 -3", "4 -2", "5 0")
		late := r.read("p.late")
		kit.Eq(r, "late records", len(late), 2)
		kit.Eq(r, "the first", errorHeader(late[0], "offset"), "2")
		kit.Contains(r, errorHeader(late[0], "message"), "join j")
	})
}

// A very late value does not block a program that counts its results in a window.
func TestJoinFeedsAWindow(t *testing.T) {
	onEngine(t, func(r *rig) {
		counts := state.Window[int]{Name: "counts", Size: 100 * time.Millisecond, Grace: 16 * time.Millisecond}
		r.startJoin(outerJoin(10, 5), func(_ ctxType, tx *state.Tx, j numberPair) error {
			_, isLate := counts.Add(tx, j.Key, j.LeftAt, func(n *int) { *n++ })
			out.Produce(tx, "", fmt.Sprint(j.Left, isLate))
			return nil
		})
		r.feedJoin([]joinEvent{{"a", 1, 99}, {"", 0, 500}, {"a", 2, 99}, {"", 0, 600}})
		r.wantOut("1 false", "2 true")
	})
}

// New settings apply to the values that wait, and a longer Grace does not hide that a partner is gone.
func TestJoinTakesNewSettings(t *testing.T) {
	onEngine(t, func(r *rig) {
		p := r.startJoin(outerJoin(10, 0), printPair)
		r.feedJoin([]joinEvent{{"a", 1, 100}, {"b", 2, 120}})
		p.stop()

		p = r.startJoin(outerJoin(50, 100), printPair)
		r.feedJoin([]joinEvent{{"a", -3, 110}, {"c", -4, 111}, {"d", 5, 250}, {"b", -6, 170}})
		r.wantOut("1 0", "2 -6")
		kit.Eq(r, "late records", len(r.read("p.late")), 1)
		p.stop()

		leftJoin := outerJoin(1, 0)
		leftJoin.UnpairedRight = false
		r.startJoin(leftJoin, printPair)
		r.feedJoin([]joinEvent{{"", 0, 252}})
		r.wantOut("1 0", "2 -6", "5 0")
		kit.Eq(r, "entries", len(r.joinEntries()), 2)
	})
}

// Erase reaches a key and its longer keys, and no other.
func TestJoinIsErased(t *testing.T) {
	onEngine(t, func(r *rig) {
		p := r.startJoin(outerJoin(10, 0), printPair)
		r.feedJoin([]joinEvent{{"a", 1, 0}, {state.Key("a", "x"), -2, 0}, {"ab", 3, 0}, {"b", 4, 0}, {state.Key("b", ""), 5, 0}})
		kit.Check(r, p.Erase(r.Context(), "a", state.Key("b", "")))
		kit.Eq(r, "entries", len(r.joinEntries()), 2*3)
		r.feedJoin([]joinEvent{{"a", -6, 1}, {"", 0, 100}})
		r.wantOut("3 0", "4 0", "0 -6")
	})
}

// A rejected pair undoes its whole call. The dead letter of an unpaired value has that value, and leaves nothing in the state.
func TestJoinMakesDeadLetters(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.startJoin(outerJoin(10, 0), func(ctx ctxType, tx *state.Tx, j numberPair) error {
			if j.Left == 2 {
				return stream.Reject(errBroken)
			}
			return printPair(ctx, tx, j)
		})
		longest := strings.Repeat("k", state.MaxKey-27)
		r.feedJoin([]joinEvent{{"a", 1, 0}, {"a", 2, 0}, {"a", -3, 0}, {longest, 4, 0}, {longest + "k", 5, 0}, {"", 0, 100}})
		r.wantOut("1 0", "4 0")
		dead := r.read("p.dead")
		kit.Eq(r, "dead letters", len(dead), 3)
		streamtest.RequireValues(r, dead[2:], "2")
		kit.Eq(r, "entries", len(r.joinEntries()), 1)
	})
}

// Run refuses wrong settings, and names them.
func TestJoinRefusesWrongSettings(t *testing.T) {
	onEngine(t, func(r *rig) {
		for want, j := range map[string]numberJoin{
			"the Name of a join":       {Within: day},
			"has 201":                  {Name: strings.Repeat("j", 201), Within: day},
			`Within of join "j" is 0s`: {Name: "j"},
			"is 15ns":                  {Name: "j", Within: 15},
			`Grace of join "j" is -1s`: {Name: "j", Within: day, Grace: -time.Second},
			"is 5ns":                   {Name: "j", Within: day, Grace: 5},
			"add up":                   outerJoin(math.MaxInt64/1_000_000, 0),
		} {
			kit.Says(r, r.startJoin(j, printPair).wait(), stream.ErrInvalidConfig, want)
		}
		kit.Says(r, r.startJoin(outerJoin(1, 0), nil).wait(), stream.ErrInvalidConfig, "is nil")
		twice := r.start(func(p *state.Processor) {
			outerJoin(1, 0).Handle(p, printPair)
			outerJoin(2, 0).Handle(p, printPair)
		})
		kit.Says(r, twice.wait(), stream.ErrInvalidConfig, "join")
	})
}

// An Update can add values, unless they are late, or the side is not the processor's.
func TestJoinInUpdate(t *testing.T) {
	onEngine(t, func(r *rig) {
		var left, right, unhandled state.JoinSide[int64]
		foreign, _ := outerJoin(10, 0).Handle(kit.Must(state.New(r.client, r.config))(r), printPair)
		p := r.start(func(p *state.Processor) { left, right = outerJoin(1000, 0).Handle(p, printPair) })
		add := func(side state.JoinSide[int64], n int64) error {
			return p.Update(r.Context(), func(ctx ctxType, tx *state.Tx) error { return side.Add(ctx, tx, "a", epoch.Add(time.Hour), n) })
		}
		kit.Check(r, add(left, 1))
		kit.Check(r, add(right, 2))
		kit.Says(r, add(unhandled, 3), stream.ErrInvalidConfig, "Join.Handle")
		kit.Says(r, add(foreign, 4), stream.ErrInvalidConfig, "Join.Handle")
		time.Sleep(day)
		kit.Is(r, add(right, 5), state.ErrLate)
		r.wantOut("1 2")
	})
}

// A value that a handler adds during Drain ends its wait too, as when one left join feeds another.
func TestJoinsInAChainAreDrained(t *testing.T) {
	onEngine(t, func(r *rig) {
		p := r.start(func(p *state.Processor) {
			next := outerJoin(10, 11)
			next.Name = "next"
			second, _ := next.Handle(p, printPair)
			first, _ := outerJoin(10, 0).Handle(p, func(ctx ctxType, tx *state.Tx, j numberPair) error {
				return second.Add(ctx, tx, j.Key, j.LeftAt, j.Left)
			})
			events.Handle(p, func(ctx ctxType, tx *state.Tx, e record) error { return first.Add(ctx, tx, e.Key, e.Time, e.Value.N) })
		})
		r.feedJoin([]joinEvent{{"a", 1, 0}})
		kit.Check(r, p.Drain(r.Context()))
		r.wantOut("1 0")
		kit.Eq(r, "entries", len(r.joinEntries()), 2)
	})
}
