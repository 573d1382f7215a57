package small

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// gateWith returns a gate that has room for so many records, unless *failure is set.
func gateWith(room int64, failure *error) *bound.Gate {
	measure := func(context.Context) (bound.Reading, error) {
		return bound.Reading{Room: room, HoldsFor: time.Hour}, *failure
	}
	return bound.NewGate(bound.Config{Measure: measure, Queue: "q", Logger: slog.New(slog.DiscardHandler)})
}

// The error of a measurement goes to one caller, and the next measures again. A refusal by one gate leaves nothing counted in another.
func TestGatesAfterFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		failure := errors.New("no answer")
		wide, full := gateWith(5, &failure), gateWith(0, &failure)
		both, one := bound.NewSet(wide, full), bound.Load{Records: 1}
		_, err := both.Try(t.Context(), one)
		kit.Is(t, err, failure)

		failure = nil
		_, err = both.Try(t.Context(), one)
		kit.Is(t, err, kafka.ErrFull)
		_, ok := both.Take(one)
		kit.Eq(t, "a record has passed", ok, false)
		kit.Eq(t, "room in the other gate", kit.Must(wide.Read(t.Context()))(t).Room, 5)
		kit.Eq(t, "refusals", []int64{wide.Counts().Refused, full.Counts().Refused}, []int64{0, 1})
	})
}

// A place gets its turn in the order of the line, for one load. It keeps no room from the calls behind it, and lapses if it is left.
func TestPlacesInLine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, one := t.Context(), bound.Load{Records: 1}
		var room atomic.Int64
		gate := bound.NewGate(bound.Config{Queue: "q", Measure: func(context.Context) (bound.Reading, error) {
			return bound.Reading{Room: room.Swap(0), HoldsFor: time.Hour}, nil
		}, Logger: slog.New(slog.DiscardHandler)})
		gates := bound.NewSet(gate)
		var caller bound.Caller
		caller.Init(ctx, false, func() bool { return false }, func() {})
		wait := func() {
			go func() {
				ticket, _ := caller.Admit(ctx, gates, "t", one, nil)
				ticket.Settle()
			}()
			synctest.Wait()
		}
		makeRoom := func() {
			room.Store(1)
			gate.Changed()
			synctest.Wait()
		}
		hasTurn := func(id bound.PlaceID) bool { return gates.AskForTurn(ctx, id) == nil }

		wait()
		kit.Eq(t, "turns without room", []bool{hasTurn(1), hasTurn(2), hasTurn(3)}, []bool{false, false, false})
		wait()
		wait()
		kit.Eq(t, "counts", gate.Counts(), bound.Counts{Waiting: 6})
		makeRoom()
		kit.Eq(t, "a turn before the first call", hasTurn(1), false)
		makeRoom()
		kit.Eq(t, "waiting after a turn and the second call", gate.Counts().Waiting, 3)
		kit.Eq(t, "turns", []bool{hasTurn(2), hasTurn(1), hasTurn(1)}, []bool{false, true, false})

		time.Sleep(40 * time.Second)
		hasTurn(3)
		time.Sleep(40 * time.Second)
		makeRoom()
		kit.Eq(t, "turns after one place has lapsed", []bool{hasTurn(2), hasTurn(3)}, []bool{false, true})
	})
}
