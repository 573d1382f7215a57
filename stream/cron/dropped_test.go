package cron_test

import (
	"context"
	"fmt"
	"regexp"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var ticksOfLine = regexp.MustCompile(` ticks=(\d+)`)

func (r *rig) sumOfTicks(lines []string) (sum int) {
	for _, line := range lines {
		sum += kit.Must(strconv.Atoi(ticksOfLine.FindStringSubmatch(line)[1]))(r.t)
	}
	return sum
}

// starters start jobs with Run, and with a Scheduler.
var starters = map[string]func(*rig, ...cron.Job) (stop func()){
	"Run": (*rig).start,
	"Scheduler": func(r *rig, jobs ...cron.Job) func() {
		_, stop := r.schedule(jobs...)
		return stop
	},
}

func TestMergedTicksOnEachBackend(t *testing.T) {
	job := cron.Job{Name: "minutely", Schedule: "* * * * *", Topic: "jobs"}
	for name, start := range starters {
		t.Run(name, func(t *testing.T) {
			withEachBackend(t, func(r *rig) {
				stop := start(r, job)
				time.Sleep(90 * time.Second)
				stop()
				r.skew.Store(int64(10 * time.Minute))
				start(r, job)
				time.Sleep(time.Minute)
				r.requireTicks("1 00:01, 1 00:11, 1 00:12")
				kit.Contains(r.t, r.log.String(), "job=minutely ticks=9 from=2000-01-01T00:02:00.000Z to=2000-01-01T00:10:00.000Z")
				kit.Eq(r.t, "lines", len(r.takeLines("merged")), 1)
			})
		})
	}
}

// A restart is no reason for a line, nor is a single missed tick, which is enqueued.
func TestNoTickIsMerged(t *testing.T) {
	withBoth(t, func(r *rig, start func(...cron.Job) func()) {
		for range 3 {
			start(hourly)()
			start(hourly)()
			time.Sleep(61 * time.Minute)
		}
		r.requireTicks("1 01:00, 1 02:00")
		kit.Eq(r.t, "lines", r.takeLines("merged"), nil)
	})
}

func TestTicksOfAYearAreMerged(t *testing.T) {
	withBoth(t, func(r *rig, start func(...cron.Job) func()) {
		jobs := []cron.Job{
			{Name: "secondly", Schedule: "@every 1s", Topic: "jobs"},
			{Name: "minutely", Schedule: "* * * * *", Topic: "jobs"},
			hourly,
		}
		time.Sleep(time.Second / 2)
		start(jobs...)()
		r.skew.Store(int64(366 * day))
		start(jobs...)
		kit.Contains(r.t, r.log.String(), "job=secondly ticks=31622399 from=2000-01-01T00:00:01.000Z to=2000-12-31T23:59:59.000Z")
		kit.Contains(r.t, r.log.String(), "job=minutely ticks_at_least=10000 from=2000-01-01T00:01:00.000Z to=2000-12-31T23:59:00.000Z")
		kit.Contains(r.t, r.log.String(), "job=hourly ticks=8783 ")
	})
}

// The ticks before a skipped one are logged too, and once, however many writes have failed meanwhile.
func TestTicksMissedOnAFullDisk(t *testing.T) {
	withBoth(t, func(r *rig, start func(...cron.Job) func()) {
		late := cron.Job{Name: "late", Schedule: "@hourly", Topic: "jobs", MaxLateness: time.Minute}
		start(hourly, late)
		time.Sleep(90 * time.Minute)
		lift := streamtest.FillDisk(r.t, r.eng)
		time.Sleep(3 * time.Hour)
		lift()
		time.Sleep(10 * time.Minute)
		kit.Eq(r.t, "jobs", r.count("jobs"), 3)
		kit.Contains(r.t, r.log.String(), "job=late ticks=1 from=2000-01-01T04:00:00.000Z")
		kit.Eq(r.t, "merged ticks", r.sumOfTicks(r.takeLines("merged")), 4)
	})
}

// Each skipped tick is counted, also in the minute in which the jobs stop.
func TestSkipsAreSummedUp(t *testing.T) {
	withBoth(t, func(r *rig, start func(...cron.Job) func()) {
		r.queue(stream.QueueConfig{Group: "pool"})
		stop := start(cron.Job{Name: "secondly", Schedule: "@every 1s", Topic: "jobs", SkipIfOpen: true})
		time.Sleep(150*time.Second + time.Second/2)
		kit.Contains(r.t, r.log.String(), "from=2000-01-01T00:00:03.000Z to=2000-01-01T00:01:0")
		stop()
		lines := r.takeLines("skipped ticks")
		kit.Eq(r.t, "lines", len(lines), 6)
		kit.Eq(r.t, "skipped ticks", r.sumOfTicks(lines), 149)
	})
}

func TestMergedTicksOfManyJobs(t *testing.T) {
	withRig(t, func(r *rig) {
		r.open(tenants(500)...)
		time.Sleep(210 * time.Minute)
		r.schedule()
		time.Sleep(2 * time.Minute)
		kit.Contains(r.t, r.log.String(), "times=480 from=2000-01-01T01:00:00.000Z to=2000-01-01T02:00:00.000Z")
		kit.Eq(r.t, "lines", len(r.takeLines("merged")), 21)
	})
}

func TestChangeDropsMissedTicks(t *testing.T) {
	changed := hourly
	changed.Schedule = "30 * * * *"
	withRig(t, func(r *rig) {
		s := r.open(hourly)
		time.Sleep(3 * time.Hour)
		kit.Check(r.t, s.Set(r.t.Context(), changed))
		kit.Contains(r.t, r.log.String(), "job=hourly ticks=3 from=2000-01-01T01:00:00.000Z to=2000-01-01T03:00:00.000Z")
		kit.Check(r.t, s.Set(r.t.Context(), hourly))
		kit.Check(r.t, s.Close(r.t.Context()))
		kit.Eq(r.t, "lines", len(r.takeLines("has changed")), 1)
	})
	withRig(t, func(r *rig) {
		for _, job := range []cron.Job{hourly, changed, changed} {
			r.runFor(time.Minute, job)
		}
		kit.Eq(r.t, "lines", len(r.takeLines("has changed")), 1)
	})
}

// An instance that has slept does not report the ticks that another one has enqueued or skipped meanwhile.
func TestTicksOfAnotherInstanceAreNotMissed(t *testing.T) {
	for name, start := range starters {
		for _, skips := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", SkipIfOpen ", skips), func(t *testing.T) {
				withRig(t, func(r *rig) {
					r.queue(stream.QueueConfig{Group: "pool"})
					job := hourly
					job.SkipIfOpen = skips
					start(r, job)
					other := &rig{t: r.t, client: r.client}
					stop := start(other, job)
					for range 4 {
						other.skew.Add(int64(time.Hour))
						time.Sleep(2 * time.Minute)
					}
					stop()
					r.skew.Store(int64(5 * time.Hour))
					time.Sleep(5 * time.Minute)
					kit.Eq(r.t, "lines", r.takeLines("merged"), nil)
				})
			})
		}
	}
}

// doubter is a client whose next write of a tick has an unknown outcome, once it is armed.
type doubter struct {
	stream.Client
	isArmed     atomic.Bool
	takesEffect bool
}

func (d *doubter) write(do func() error) error {
	if !d.isArmed.Swap(false) {
		return do()
	}
	if d.takesEffect {
		_ = do()
	}
	return stream.ErrOutcomeUnknown
}

type doubtingProducer struct {
	stream.Producer
	doubter *doubter
}

type doubtingTxn struct {
	stream.Txn
	doubter *doubter
}

func (d *doubter) NewProducer(ctx context.Context, c stream.ProducerConfig) (stream.Producer, error) {
	p, err := d.Client.NewProducer(ctx, c)
	return doubtingProducer{p, d}, err
}

func (p doubtingProducer) ProduceSync(ctx context.Context, r *stream.Record) (receipt stream.Receipt, err error) {
	err = p.doubter.write(func() (err error) {
		receipt, err = p.Producer.ProduceSync(ctx, r)
		return err
	})
	return receipt, err
}

func (p doubtingProducer) Begin(ctx context.Context) (stream.Txn, error) {
	tx, err := p.Producer.Begin(ctx)
	return doubtingTxn{tx, p.doubter}, err
}

func (tx doubtingTxn) Commit(ctx context.Context) error {
	return tx.doubter.write(func() error { return tx.Txn.Commit(ctx) })
}

// Missed ticks are logged once, whether or not a write in doubt has taken effect.
func TestMergeInDoubt(t *testing.T) {
	for _, takesEffect := range []bool{false, true} {
		t.Run(fmt.Sprint("takes effect ", takesEffect), func(t *testing.T) {
			withBoth(t, func(r *rig, start func(...cron.Job) func()) {
				client := &doubter{Client: r.client, takesEffect: takesEffect}
				r.client = client
				start(hourly)
				client.isArmed.Store(true)
				r.skew.Store(int64(4 * time.Hour))
				time.Sleep(5 * time.Minute)
				r.requireTicks("1 04:00")
				kit.Contains(r.t, r.log.String(), "cannot enqueue")
				kit.Eq(r.t, "merged ticks", r.sumOfTicks(r.takeLines("merged")), 3)
			})
		})
	}
}
