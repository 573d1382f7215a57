package crash

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// oldTime names the directory of a killed engine with a processor's state of format 2. Its first archive has the number firstWithTime.
const (
	oldTime       = "time"
	firstWithTime = 20
)

var oldCodes = state.Table[int]{Name: "codes", Keep: 10 * time.Minute, WallClock: true}

// runOldTime runs a processor whose windows fail with failure, unless that is nil. It joins negative amounts with positive ones.
func runOldTime(t *testing.T, c stream.Client, failure error) (p *state.Processor, stop func()) {
	p = kit.Must(state.New(c, state.Config{Name: "meter", Strict: true, Logger: slog.New(slog.NewTextHandler(t.Output(), nil))}))(t)
	zone := kit.Must(time.LoadLocation("Asia/Kolkata"))(t)
	windows := []state.Window[int]{{Name: "hours", Size: time.Hour, Location: zone}, {Name: "quarters", Months: 3, Location: zone}}
	join := state.Join[int, int]{Name: "refunds", Within: time.Hour, UnpairedLeft: true, UnpairedRight: true}
	sales, refunds := join.Handle(p, func(_ context.Context, tx *state.Tx, j state.Joined[int, int]) error {
		oldLines.Produce(tx, "", fmt.Sprintf("join %x %d %d", j.Key, j.Left, j.Right))
		return nil
	})
	oldAmounts.Handle(p, func(ctx context.Context, tx *state.Tx, r state.Record[int]) error {
		oldCodes.Put(tx, "last", r.Value)
		oldSilence.Set(tx, "all", r.Time.Add(time.Minute), 0)
		for _, w := range windows {
			w.Add(tx, "all", r.Time, func(sum *int) { *sum += r.Value })
		}
		if r.Value < 0 {
			return refunds.Add(ctx, tx, r.Key, r.Time, r.Value)
		}
		return sales.Add(ctx, tx, r.Key, r.Time, r.Value)
	})
	for _, w := range windows {
		w.Handle(p, func(_ context.Context, tx *state.Tx, c state.Windowed[int]) error {
			oldLines.Produce(tx, "", fmt.Sprintf("%s to %s: %d", w.Name, c.End.Format("Jan 2 15:04"), c.Value))
			return failure
		})
	}
	oldSilence.Handle(p, func(_ context.Context, tx *state.Tx, due state.Due[int]) error {
		oldLines.Produce(tx, "", "timer")
		oldSilence.Set(tx, due.Key, due.At.Add(time.Hour), 1)
		return nil
	})
	return p, streamtest.Go(t, p.Run)
}

// makeOldTimeDir leaves a drain that has fired the timer, and is stuck on the first window.
func makeOldTimeDir(t *testing.T, dir string) {
	makeFlowsDir(t, dir, func(t *testing.T, c stream.Client) {
		p, stop := runOldTime(t, c, errors.New("not yet"))
		defer stop()
		sendOldAmount(t, p, time.Second, "a", 16)
		sendOldAmount(t, p, 2*time.Second, "a", -1)
		sendOldAmount(t, p, 3*time.Second, oldBinaryKey, 32)
		sendOldAmount(t, p, 4*time.Second, "b", -2)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		kit.Says(t, p.Drain(ctx), context.DeadlineExceeded, "stuck on window hours")
	})
}

func openOldTime(t *testing.T, dir string) {
	openFlowsDir(t, dir, func(t *testing.T, c stream.Client) {
		p, stop := runOldTime(t, c, nil)
		defer stop()
		var keys []int64
		for _, want := range []map[string]int{{"last": -2}, {}} {
			time.Sleep(5 * time.Minute)
			keys = append(keys, c.Metrics().Processors["meter"].Keys)
			kit.Check(t, p.View(t.Context(), func(v *state.View) error {
				kit.Eq(t, "codes", maps.Collect(oldCodes.Scan(v, state.Range{})), want)
				due, _ := oldSilence.Get(v, "all")
				kit.Eq(t, "the timer that stays", due.At.Format(time.TimeOnly), "01:01:04")
				return nil
			}))
		}
		kit.Eq(t, "records that have expired", keys[0]-keys[1], 2)
		m := c.Metrics().Processors["meter"]
		kit.Eq(t, "is drained", m.IsDrained, true)
		kit.Eq(t, "the newest record", m.Inputs[oldAmounts.Topic].Newest.Format(time.TimeOnly), "00:00:04")
		streamtest.RequireValues(t, streamtest.ReadAll(t, c, oldLines.Topic),
			`"join 61 16 -1"`, `"timer"`, `"hours to Jan 1 06:00: 45"`, `"join 0001ff 32 0"`, `"join 62 0 -2"`, `"quarters to Apr 1 00:00: 45"`)
	})
}
