package crash

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// cronPeriod is the time between two ticks of the job under test.
const cronPeriod = 10 * time.Minute

// cronWorld is an engine with instances of one recurring job, on a clock that steps.
type cronWorld struct {
	t      *testing.T
	random *rand.Rand
	eng    *stream.Engine
	skew   atomic.Int64 // of the wall clock
	stops  []func()     // of the running instances
	began  time.Time    // the job's first start
	peak   time.Time    // the highest time that the clock has shown
	seen   []time.Time  // the ticks in the topic when the instances last had time to finish

	usesScheduler bool // and not cron.Run
}

// Over kills, power cuts, failing disks, clock steps and rival instances, ticks only rise, none is early, none that was
// stored is lost, and the latest is always made up for. (C5)
func TestCronAsAModel(t *testing.T) {
	seed := kit.Seed(t)
	for round := range uint64(kit.Rounds(8, 200)) {
		synctest.Test(t, func(t *testing.T) {
			t.Logf("history of seed %d", seed+round)
			w := &cronWorld{t: t, random: rand.New(rand.NewPCG(seed+round, 0)), usesScheduler: round%2 == 1}
			w.eng = streamtest.New(t, streamtest.WithOptions(stream.Options{
				WallClock: w.now, Logger: slog.New(slog.DiscardHandler),
			}))
			streamtest.CreateTopic(t, w.eng, "jobs", 1)
			w.began = w.now()
			w.settle()
			for range 40 {
				w.act()
			}
			w.settle()
		})
	}
}

func (w *cronWorld) now() time.Time { return time.Now().Add(time.Duration(w.skew.Load())) }

func (w *cronWorld) notePeak() {
	if now := w.now(); now.After(w.peak) {
		w.peak = now
	}
}

func (w *cronWorld) upTo(d time.Duration) time.Duration {
	return time.Duration(w.random.Int64N(int64(d)))
}

func (w *cronWorld) startInstance() {
	eng := w.eng
	config := cron.Config{
		Jobs:      []cron.Job{{Name: "job", Schedule: "*/10 * * * *", Topic: "jobs"}},
		WallClock: w.now, Logger: slog.New(slog.DiscardHandler),
	}
	run := cron.Run
	if w.usesScheduler {
		run = runScheduler
	}
	w.stops = append(w.stops, streamtest.Go(w.t, func(ctx context.Context) error { return run(ctx, eng, config) }))
}

// runScheduler is cron.Run with a Scheduler. Like a program that is restarted, it tries again if its start fails.
func runScheduler(ctx context.Context, client stream.Client, c cron.Config) error {
	for ctx.Err() == nil {
		s, err := cron.Open(ctx, client, cron.SchedulerConfig{Logger: c.Logger, WallClock: c.WallClock})
		if err == nil {
			if err = s.Set(ctx, c.Jobs...); err == nil {
				return s.Run(ctx)
			}
		}
		if errors.Is(err, stream.ErrClosed) {
			return err
		}
		time.Sleep(time.Second)
	}
	return ctx.Err()
}

// crash stops the engine with its instances, which stay down for a while.
func (w *cronWorld) crash() {
	if w.random.IntN(2) == 0 {
		w.eng = streamtest.Restart(w.t, w.eng)
	} else {
		w.eng = streamtest.PowerCut(w.t, w.eng)
	}
	for _, stop := range w.stops {
		stop()
	}
	w.stops = nil
	time.Sleep(w.upTo(2 * cronPeriod))
}

func (w *cronWorld) act() {
	switch w.random.IntN(9) {
	case 0:
		w.crash()
		w.startInstance()
	case 1: // the crash races with the tick
		now := w.now()
		time.Sleep(now.Truncate(cronPeriod).Add(cronPeriod).Sub(now))
		w.crash()
		w.startInstance()
	case 2:
		w.notePeak()
		w.skew.Add(int64(w.upTo(6*cronPeriod) - 3*cronPeriod))
	case 3:
		w.suffer(streamtest.FillDisk(w.t, w.eng))
	case 4:
		w.suffer(streamtest.FailNextSync(w.t, w.eng, "jobs"))
	case 5:
		w.startInstance()
	case 6:
		partitions := kit.Must(w.eng.Admin().Topics(w.t.Context(), "jobs"))(w.t)[0].Partitions
		kit.Check(w.t, w.eng.Admin().AddPartitions(w.t.Context(), "jobs", partitions+1))
	default:
		w.settle()
	}
}

// suffer leaves a fault in place for a while, and sometimes crashes before it is lifted.
func (w *cronWorld) suffer(lift func()) {
	time.Sleep(w.upTo(3 * cronPeriod))
	if w.random.IntN(2) == 0 {
		w.crash()
	}
	lift()
}

// settle gives an instance the time to catch up, and checks the topic.
func (w *cronWorld) settle() {
	if len(w.stops) == 0 {
		w.startInstance()
	}
	time.Sleep(w.upTo(cronPeriod))
	owed := w.now().Truncate(cronPeriod)
	kit.Advance(5 * time.Minute)
	w.notePeak()

	var ticks []time.Time
	last := w.began
	records := streamtest.ReadAll(w.t, w.eng, "jobs")
	if w.usesScheduler { // its records move to other partitions when the topic grows
		slices.SortStableFunc(records, func(a, b stream.Record) int {
			first, _ := cron.Tick(a)
			second, _ := cron.Tick(b)
			return first.Compare(second)
		})
	}
	for _, r := range records {
		tick, _ := cron.Tick(r)
		if !tick.After(last) {
			w.t.Fatalf("C5: the tick %v is enqueued after that of %v", tick, last)
		}
		if tick.After(w.peak) || !tick.Equal(tick.Truncate(cronPeriod)) {
			w.t.Fatalf("C5: %v is no tick up to %v", tick, w.peak)
		}
		ticks = append(ticks, tick)
		last = tick
	}
	if last.Before(owed) {
		w.t.Fatalf("C5: the last tick is %v, and %v is owed", last, owed)
	}
	if len(ticks) < len(w.seen) || !slices.Equal(ticks[:len(w.seen)], w.seen) {
		w.t.Fatalf("C5: the ticks were %v, and are %v", w.seen, ticks)
	}
	w.seen = ticks
}
