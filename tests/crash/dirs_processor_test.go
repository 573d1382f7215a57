package crash

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"strconv"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// oldProcessor names the directory of a killed engine with the state topic of a processor, which has each kind of record. Its first archive
// has the number firstWithProcessor. It is made and read in virtual time, which begins at midnight on 1 January 2000, UTC.
const (
	oldProcessor       = "processor"
	firstWithProcessor = 18
)

const oldBinaryKey = "\x00\x01\xff"

var (
	oldAmounts = state.Input[int]{Topic: "amounts"}
	oldLines   = state.Output[string]{Topic: "lines"}
	oldTotals  = state.Table[int]{Name: "totals"}
	oldRecent  = state.Table[int]{Name: "recent", Keep: 10 * time.Minute}
	oldSilence = state.Timer[int]{Name: "silence"}
)

// runOldProcessor adds each amount to all tables and windows of its key, and puts off the key's timer. What fires becomes a line.
func runOldProcessor(t *testing.T, c stream.Client) (p *state.Processor, stop func()) {
	logger := slog.New(slog.NewTextHandler(t.Output(), nil))
	config := state.Config{Name: "meter", Idle: -1, Topic: stream.TopicConfig{Partitions: 2}, Logger: logger}
	p = kit.Must(state.New(c, config))(t)
	windows := []state.Window[int]{
		{Name: "tumbling", Size: 20 * time.Second, Grace: time.Second},
		{Name: "hopping", Size: 2 * time.Hour, Step: time.Hour, Grace: -1},
		{Name: "calendar", Size: 24 * time.Hour, Location: kit.Must(time.LoadLocation("Europe/Berlin"))(t), Grace: -1},
		{Name: "session", Gap: 3 * time.Minute, Grace: -1, Merge: func(a, b int) int { return a + b }},
	}
	oldAmounts.Handle(p, func(_ context.Context, tx *state.Tx, r state.Record[int]) error {
		if r.Key == "" { // it only moves the clock
			return nil
		}
		total, _ := oldTotals.Get(tx, r.Key)
		oldTotals.Put(tx, r.Key, total+r.Value)
		oldRecent.Put(tx, r.Key, r.Value)
		oldSilence.Set(tx, r.Key, tx.Now().Add(5*time.Minute), r.Value)
		for _, w := range windows {
			w.Add(tx, r.Key, r.Time, func(sum *int) { *sum += r.Value })
		}
		return nil
	})
	const layout = "2 15:04:05"
	for _, w := range windows {
		w.Handle(p, func(_ context.Context, tx *state.Tx, c state.Windowed[int]) error {
			oldLines.Produce(tx, "", fmt.Sprintf("%s %x %s to %s: %d", w.Name, c.Key, c.Start.Format(layout), c.End.Format(layout), c.Value))
			return nil
		})
	}
	oldSilence.Handle(p, func(_ context.Context, tx *state.Tx, due state.Due[int]) error {
		oldLines.Produce(tx, "", fmt.Sprintf("timer %x %s: %d", due.Key, due.At.Format(layout), due.Value))
		return nil
	})
	return p, streamtest.Go(t, p.Run)
}

// sendOldAmount waits until some time after midnight, sends an amount, and waits until that is handled.
func sendOldAmount(t *testing.T, p *state.Processor, at time.Duration, key string, amount int) {
	time.Sleep(time.Until(time.Date(2000, time.January, 1, 0, 0, 0, 0, time.UTC).Add(at)))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := p.Wait(ctx, kit.Must(oldAmounts.Send(ctx, p, key, amount))(t)); err != nil {
		t.Fatalf("F15: the amount of key %q is not handled: %v", key, err)
	}
}

// makeOldProcessorDir leaves a window closed, a timer and an expiry put off, a dead letter, and a record that is not handled yet.
func makeOldProcessorDir(t *testing.T, dir string) {
	makeFlowsDir(t, dir, func(t *testing.T, c stream.Client) {
		p, stop := runOldProcessor(t, c)
		sendOldAmount(t, p, time.Second, "a", 1)
		sendOldAmount(t, p, 2*time.Second, oldBinaryKey, 2)
		streamtest.Produce(t, c, oldAmounts.Topic, "no number")
		sendOldAmount(t, p, 30*time.Second, oldBinaryKey, 4)
		stop()
		streamtest.ProduceRecords(t, c, oldAmounts.Topic, stream.Record{Key: []byte("b"), Value: []byte("8")})
	})
}

func openOldProcessor(t *testing.T, dir string) {
	openFlowsDir(t, dir, func(t *testing.T, c stream.Client) {
		p, stop := runOldProcessor(t, c)
		defer stop()
		wantTable := func(table state.Table[int], want map[string]int) {
			kit.Check(t, p.View(t.Context(), func(v *state.View) error {
				kit.Eq(t, table.Name, maps.Collect(table.Scan(v, state.Range{})), want)
				return nil
			}))
		}
		sendOldAmount(t, p, 70*time.Second, "a", 16)
		wantTable(oldRecent, map[string]int{oldBinaryKey: 4, "a": 16, "b": 8})
		sendOldAmount(t, p, 10*time.Minute+15*time.Second, "", 0)
		wantTable(oldRecent, map[string]int{oldBinaryKey: 4, "a": 16, "b": 8})
		sendOldAmount(t, p, 11*time.Minute, "", 0)
		wantTable(oldRecent, map[string]int{"a": 16})
		sendOldAmount(t, p, 23*time.Hour, "", 0)
		wantTable(oldTotals, map[string]int{oldBinaryKey: 6, "a": 17, "b": 8})
		kit.Eq(t, "dead letters", c.(*stream.Engine).Metrics().Processors["meter"].Dead, 1)

		var lines []string
		for _, r := range streamtest.ReadAll(t, c, oldLines.Topic) {
			lines = append(lines, kit.Must(strconv.Unquote(string(r.Value)))(t))
		}
		kit.Eq(t, "lines", lines, []string{
			"tumbling 0001ff 1 00:00:00 to 1 00:00:20: 2",
			"tumbling 61 1 00:00:00 to 1 00:00:20: 1",
			"tumbling 0001ff 1 00:00:20 to 1 00:00:40: 4",
			"tumbling 62 1 00:00:20 to 1 00:00:40: 8",
			"tumbling 61 1 00:01:00 to 1 00:01:20: 16",
			"session 0001ff 1 00:00:02 to 1 00:03:30: 6",
			"session 62 1 00:00:30 to 1 00:03:30: 8",
			"session 61 1 00:00:01 to 1 00:04:10: 17",
			"timer 0001ff 1 00:05:30: 4",
			"timer 62 1 00:05:30: 8",
			"timer 61 1 00:06:10: 16",
			"hopping 0001ff 31 23:00:00 to 1 01:00:00: 6",
			"hopping 61 31 23:00:00 to 1 01:00:00: 17",
			"hopping 62 31 23:00:00 to 1 01:00:00: 8",
			"hopping 0001ff 1 00:00:00 to 1 02:00:00: 6",
			"hopping 61 1 00:00:00 to 1 02:00:00: 17",
			"hopping 62 1 00:00:00 to 1 02:00:00: 8",
			"calendar 0001ff 1 00:00:00 to 2 00:00:00: 6",
			"calendar 61 1 00:00:00 to 2 00:00:00: 17",
			"calendar 62 1 00:00:00 to 2 00:00:00: 8",
		})
	})
}
