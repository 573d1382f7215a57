package small

import (
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Keys that are far from their bound share one measurement, and take no memory once they are idle.
func TestIdleKeysAreForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, silent := t.Context(), slog.New(slog.DiscardHandler)
		measurements := 0
		keys := bound.NewKeyGate(bound.KeyConfig{Queue: "q", Logger: silent, Measure: func(context.Context, bound.KeyQuery) (bound.KeyReading, error) {
			measurements++
			return bound.KeyReading{Limit: 10, Others: 5, HoldsFor: time.Second}, nil
		}})
		keys.Switch(true)
		gates := bound.NewSet(bound.NewGate(bound.Config{Queue: "q", Keys: keys, Logger: silent, Measure: func(context.Context) (bound.Reading, error) {
			return bound.NoBound(), nil
		}}))
		var caller bound.Caller
		before := kit.LiveHeap()
		var all bound.Ticket
		for i := range 100_000 {
			all.Add(kit.Must(caller.AdmitWithKey(ctx, gates, "t", fmt.Append(nil, i), bound.Load{Records: 1}, nil))(t))
		}
		kit.Eq(t, "measurements", measurements, 1)
		kit.Advance(3 * time.Second)
		all.Settle()
		kit.Advance(3 * time.Second)
		if kept := kit.LiveHeap() - before; kept > 200<<10 {
			t.Errorf("idle keys take %d bytes", kept)
		}
		runtime.KeepAlive(gates)
	})
}
