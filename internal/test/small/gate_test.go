package small

import (
	"context"
	"errors"
	"log/slog"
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
