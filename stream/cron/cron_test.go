package cron_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const day = 24 * time.Hour

var (
	hourly  = cron.Job{Name: "hourly", Schedule: "@hourly", Topic: "jobs"}
	nightly = cron.Job{Name: "nightly", Schedule: "0 3 * * *", Topic: "jobs"}
)

// rig runs jobs in virtual time, which begins at midnight UTC on January 1, 2000.
type rig struct {
	t      *testing.T
	eng    *stream.Engine
	client stream.Client
	skew   atomic.Int64 // of the jobs' wall clock
	log    kit.Log
}

func withRig(t *testing.T, fn func(r *rig)) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		streamtest.CreateTopic(t, eng, "jobs", 2)
		fn(&rig{t: t, eng: eng, client: eng})
	})
}

func (r *rig) start(jobs ...cron.Job) (stop func()) {
	client := r.client
	config := cron.Config{
		Jobs: jobs, Logger: r.log.Logger(),
		WallClock: func() time.Time { return time.Now().Add(time.Duration(r.skew.Load())) },
	}
	stop = streamtest.Go(r.t, func(ctx context.Context) error { return cron.Run(ctx, client, config) })
	synctest.Wait()
	return stop
}

func (r *rig) runFor(d time.Duration, jobs ...cron.Job) {
	stop := r.start(jobs...)
	kit.Advance(d)
	stop()
}

func (r *rig) powerCut() {
	r.eng = streamtest.PowerCut(r.t, r.eng)
	r.client = r.eng
}

// requireTicks compares the topic's ticks, each as its day of the month and time.
func (r *rig) requireTicks(want string) {
	r.t.Helper()
	synctest.Wait()
	var got []string
	for _, record := range streamtest.ReadAll(r.t, r.client, "jobs") {
		tick, _ := cron.Tick(record)
		got = append(got, tick.Format("2 15:04"))
	}
	kit.Eq(r.t, "ticks", strings.Join(got, ", "), want)
}

func TestRecordOfATick(t *testing.T) {
	withRig(t, func(r *rig) {
		job := hourly
		job.Partition = 1
		job.Value = []byte("value")
		job.Headers = []stream.Header{{Key: "runnel.tick", Value: []byte("1")}}
		r.runFor(time.Hour, job)
		r.requireTicks("1 01:00")
		got := streamtest.ReadAll(r.t, r.eng, "jobs")[0]
		kit.Eq(r.t, "key and value", string(got.Key)+" "+string(got.Value), "hourly value")
		kit.Eq(r.t, "partition", got.Partition, 1)
		kit.Eq(r.t, "header", got.Headers[0], job.Headers[0])
		kit.Eq(r.t, "enqueued", got.Timestamp.Unix(), time.Now().Unix())
		_, ok := cron.Tick(stream.Record{Headers: []stream.Header{{Key: "runnel.tick", Value: []byte("soon")}}})
		kit.Eq(r.t, "a tick in another record", ok, false)
	})
}

// A first start owes nothing, but is remembered: a program that is never up at the tick still gets its job.
func TestFirstStartAndMissedTicks(t *testing.T) {
	withRig(t, func(r *rig) {
		time.Sleep(12 * time.Hour)
		r.runFor(time.Hour, nightly)
		r.requireTicks("")
		r.powerCut()
		time.Sleep(day)
		r.runFor(time.Hour, nightly)
		r.requireTicks("2 03:00")
		r.runFor(time.Hour, nightly)
		time.Sleep(5 * day)
		r.runFor(day, nightly)
		r.requireTicks("2 03:00, 7 03:00, 8 03:00")
		kit.Contains(r.t, r.log.String(), "late job")
	})
}

// A changed job starts afresh, so moving it to a later hour does not run it a second time that day.
func TestChangedJob(t *testing.T) {
	withRig(t, func(r *rig) {
		r.runFor(12*time.Hour, nightly)
		job := nightly
		job.Schedule = "0 5 * * *"
		r.runFor(day, job)
		r.requireTicks("1 03:00, 2 05:00")

		time.Sleep(day)
		job.Schedule = "0 05 * * ?" // no change
		job.Value = []byte("nor is this")
		r.runFor(time.Hour, job)
		job.Partition = 1
		r.runFor(time.Hour, job)
		job.Location = time.FixedZone("west", -3600)
		r.runFor(time.Hour, job)
		r.requireTicks("1 03:00, 2 05:00, 3 05:00")
	})
}

// The hash is stored, so a release must not change it.
func TestStoredStart(t *testing.T) {
	withRig(t, func(r *rig) {
		began := time.Now().Unix()
		r.runFor(time.Second, nightly)
		r.runFor(time.Second, nightly)
		streamtest.RequireValues(r.t, streamtest.ReadAll(r.t, r.eng, "_runnel_cron"), "0 3 * * * (UTC) to jobs-0")
		p := kit.Must(r.eng.NewProducer(r.t.Context(), stream.ProducerConfig{Name: "cron.nightly"}))(r.t)
		mark := kit.Must(p.LastSequence(r.t.Context(), stream.TopicPartition{Topic: "_runnel_cron"}))(r.t)
		kit.Eq(r.t, "mark", mark, began<<24|0xebd17d)
	})
}

func TestStateOutlastsTheRecords(t *testing.T) {
	withRig(t, func(r *rig) {
		r.runFor(90*time.Minute, hourly, nightly)
		all := map[stream.TopicPartition]int64{{Topic: "jobs"}: -1, {Topic: "_runnel_cron"}: -1}
		kit.Check(r.t, r.eng.Admin().DeleteRecords(r.t.Context(), all))
		r.powerCut()
		r.runFor(time.Minute, hourly)
		r.requireTicks("")
		time.Sleep(2 * time.Hour)
		r.runFor(time.Minute, nightly)
		r.requireTicks("1 03:00")
	})
}

// To a timer, a host's sleep looks like the step forward.
func TestClockSteps(t *testing.T) {
	withRig(t, func(r *rig) {
		r.start(nightly)
		r.skew.Store(int64(3*day + 4*time.Hour))
		time.Sleep(time.Minute)
		r.requireTicks("4 03:00")
		r.skew.Add(int64(-2 * day))
		time.Sleep(2 * day)
		r.requireTicks("4 03:00")
		kit.Contains(r.t, r.log.String(), "the clock moved back")
		time.Sleep(day)
		r.requireTicks("4 03:00, 5 03:00")
	})
}

func TestFullDisk(t *testing.T) {
	withRig(t, func(r *rig) {
		lift := streamtest.FillDisk(r.t, r.eng) // not even the first start can be stored
		r.start(hourly)
		time.Sleep(90 * time.Minute)
		lift()
		time.Sleep(time.Hour)
		lift = streamtest.FillDisk(r.t, r.eng)
		time.Sleep(3 * time.Hour)
		lift()
		time.Sleep(time.Minute)
		r.requireTicks("1 01:00, 1 02:00, 1 05:00")
		kit.Contains(r.t, r.log.String(), stream.ErrDiskFull.Error())
	})
}

// A full queue delays only its own jobs, whose ticks merge meanwhile.
func TestFullQueue(t *testing.T) {
	withBoth(t, func(r *rig, start func(...cron.Job) func()) {
		streamtest.CreateTopic(r.t, r.eng, "other", 1)
		start(hourly, cron.Job{Name: "other", Schedule: "@hourly", Topic: "other"})
		time.Sleep(90 * time.Minute)
		lift := streamtest.FillTopic(r.t, r.eng, "jobs")
		time.Sleep(2 * time.Hour)
		kit.Eq(r.t, "other jobs", r.count("other"), 3)
		lift()
		time.Sleep(time.Minute)
		r.requireTicks("1 01:00, 1 03:00")
		kit.Contains(r.t, r.log.String(), "is full")
	})
}

// redirectingClient has its producers write the records for "alias" to "jobs".
type redirectingClient struct {
	stream.Client
	producers atomic.Int64
}

type redirectingProducer struct{ stream.Producer }

func (c *redirectingClient) NewProducer(ctx context.Context, config stream.ProducerConfig) (stream.Producer, error) {
	if c.producers.Add(1) > 1000 {
		return nil, stream.ErrClosed // a loop that spins would keep virtual time from passing
	}
	p, err := c.Client.NewProducer(ctx, config)
	return redirectingProducer{p}, err
}

func (p redirectingProducer) ProduceSync(ctx context.Context, record *stream.Record) (stream.Receipt, error) {
	redirected := *record
	redirected.Topic = strings.Replace(record.Topic, "alias", "jobs", 1)
	return p.Producer.ProduceSync(ctx, &redirected)
}

// A program's wrapper may give topics other names, such as those of a tenant.
func TestFullTopicUnderAnotherName(t *testing.T) {
	withRig(t, func(r *rig) {
		client := &redirectingClient{Client: r.eng}
		r.client = client
		lift := streamtest.FillTopic(r.t, r.eng, "jobs")
		r.start(cron.Job{Name: "hourly", Schedule: "@hourly", Topic: "alias"})
		time.Sleep(90 * time.Minute)
		kit.Eq(r.t, "few sessions", client.producers.Load() < 100, true)
		lift()
		time.Sleep(time.Minute)
		r.requireTicks("1 01:00")

		streamtest.FillTopic(r.t, r.eng, "jobs") // the turn is used up
		time.Sleep(time.Hour)
		r.requireTicks("1 01:00")
	})
}

func TestMissingTopicDelaysOnlyItsJob(t *testing.T) {
	withRig(t, func(r *rig) {
		r.start(hourly, cron.Job{Name: "other", Schedule: "@hourly", Topic: "later"})
		time.Sleep(150 * time.Minute)
		r.requireTicks("1 01:00, 1 02:00")
		kit.Contains(r.t, r.log.String(), "cannot enqueue")
		streamtest.CreateTopic(r.t, r.eng, "later", 1)
		kit.Advance(time.Minute)
		kit.Eq(r.t, "jobs", len(streamtest.ReadAll(r.t, r.eng, "later")), 1)
	})
}

// Instances share the work, and either can do without the other.
func TestTwoInstances(t *testing.T) {
	scenario := func(r *rig) {
		r.start(hourly)
		time.Sleep(time.Minute)
		r.runFor(2*time.Hour, hourly)
		r.runFor(time.Minute, hourly) // leaves the first instance fenced
		time.Sleep(2 * time.Hour)
		r.requireTicks("1 01:00, 1 02:00, 1 03:00, 1 04:00")
	}
	t.Run("engine", func(t *testing.T) { withRig(t, scenario) })
	t.Run("cluster", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			broker := streamtest.Kafka(t)
			client := kit.Must(cluster.Connect(t.Context(), []string{broker.Addr}, &cluster.Options{Dial: broker.Dial}))(t)
			t.Cleanup(func() { kit.Check(t, client.Close()) })
			streamtest.CreateTopic(t, client, "jobs", 2)
			scenario(&rig{t: t, client: client})
		})
	})
}

func TestErrorsThatEndRun(t *testing.T) {
	withRig(t, func(r *rig) {
		requireError := func(want error, says string, jobs ...cron.Job) {
			r.t.Helper()
			err := cron.Run(r.t.Context(), r.eng, cron.Config{Jobs: jobs})
			if !errors.Is(err, want) || !strings.Contains(err.Error(), says) {
				r.t.Errorf("got %v, want %v with %q", err, want, says)
			}
		}
		requireError(stream.ErrInvalidConfig, "Jobs is empty")
		requireError(stream.ErrInvalidConfig, "same Name", hourly, hourly)
		requireError(stream.ErrInvalidConfig, "more than 200", cron.Job{Name: strings.Repeat("n", 201)})
		requireError(stream.ErrInvalidConfig, "keeps for itself", cron.Job{Topic: "_runnel_cron"})
		for _, says := range []string{"Name is empty", "Topic is empty", "Partition is negative", `schedule ""`} {
			requireError(stream.ErrInvalidConfig, says, cron.Job{Partition: -1})
		}
		large := cron.Job{Name: "large", Schedule: "@hourly", Topic: "jobs", Value: make([]byte, 2<<20)}
		requireError(stream.ErrRecordTooLarge, `"large"`, nightly, large)
		kit.Check(r.t, r.eng.Close())
		requireError(stream.ErrClosed, `"nightly"`, nightly)
	})
}

// A queue gets each tick of a year, on time, while retention removes the old ones.
func TestAYearOfSchedules(t *testing.T) {
	kit.Slow(t)
	berlin := kit.Must(time.LoadLocation("Europe/Berlin"))(t)
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		topic := stream.TopicConfig{Config: map[string]string{"retention.ms": "604800000"}}
		kit.Check(t, eng.Admin().CreateTopic(t.Context(), "jobs", topic))
		jobs := []cron.Job{
			{Name: "nightly", Schedule: "30 2 * * *", Location: berlin, Topic: "jobs"},
			{Name: "weekly", Schedule: "@weekly", Topic: "jobs"},
			{Name: "monthly", Schedule: "@monthly", Topic: "jobs"},
		}
		want := map[string]int{"nightly": 366, "weekly": 53, "monthly": 12}
		if kit.Long() {
			jobs = append(jobs, hourly)
			want["hourly"] = 366 * 24
		}
		streamtest.Go(t, func(ctx context.Context) error { return cron.Run(ctx, eng, cron.Config{Jobs: jobs}) })

		config := stream.QueueConfig{Group: "workers", Topics: []string{"jobs"}, Workers: 1}
		q := kit.Must(eng.NewQueue(t.Context(), config))(t)
		got := map[string]int{}
		stop := streamtest.Go(t, func(ctx context.Context) error {
			return q.Run(ctx, func(_ context.Context, d *stream.Delivery) error {
				if tick, _ := cron.Tick(d.Record); time.Since(tick) < 0 || time.Since(tick) > time.Second {
					t.Errorf("%s for %v starts at %v", d.Key, tick, time.Now())
				}
				got[string(d.Key)]++
				return nil
			})
		})
		time.Sleep(366*day + time.Minute)
		stop()
		kit.Eq(t, "jobs", got, want)
	}, streamtest.WithOptions(stream.Options{CleanInterval: time.Hour, Logger: slog.New(slog.DiscardHandler)}))
}

// withoutConsumers is a fake of a client. Its other methods panic.
type withoutConsumers struct {
	stream.Client
	eng *stream.Engine
}

func (c withoutConsumers) NewProducer(ctx context.Context, config stream.ProducerConfig) (stream.Producer, error) {
	return c.eng.NewProducer(ctx, config)
}

func (c withoutConsumers) Admin() stream.Admin { return c.eng.Admin() }

func TestRunNeedsOnlyProducersAndAnAdmin(t *testing.T) {
	withRig(t, func(r *rig) {
		r.runFor(time.Minute, hourly)
		client := withoutConsumers{eng: r.eng}
		config := cron.Config{Jobs: []cron.Job{hourly}}
		stop := streamtest.Go(r.t, func(ctx context.Context) error { return cron.Run(ctx, client, config) })
		time.Sleep(time.Hour)
		stop()
		kit.Eq(r.t, "ticks", len(streamtest.ReadAll(r.t, r.eng, "jobs")), 1)
	})
}
