package cron_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const tableTopic = "_runnel_schedules.default"

func (r *rig) now() time.Time { return time.Now().Add(time.Duration(r.skew.Load())) }

// open opens a scheduler and sets jobs.
func (r *rig) open(jobs ...cron.Job) *cron.Scheduler {
	r.t.Helper()
	config := cron.SchedulerConfig{Logger: r.log.Logger(), WallClock: r.now}
	s := kit.Must(cron.Open(r.t.Context(), r.client, config))(r.t)
	r.t.Cleanup(func() { kit.Check(r.t, s.Close(r.t.Context())) })
	kit.Check(r.t, s.Set(r.t.Context(), jobs...))
	return s
}

// schedule is start for a scheduler.
func (r *rig) schedule(jobs ...cron.Job) (s *cron.Scheduler, stop func()) {
	r.t.Helper()
	s = r.open(jobs...)
	stop = streamtest.Go(r.t, s.Run)
	synctest.Wait()
	return s, stop
}

// withBoth runs a scenario with Run, and with a Scheduler.
func withBoth(t *testing.T, scenario func(r *rig, start func(...cron.Job) (stop func()))) {
	t.Run("Run", func(t *testing.T) { withRig(t, func(r *rig) { scenario(r, r.start) }) })
	t.Run("Scheduler", func(t *testing.T) {
		withRig(t, func(r *rig) {
			scenario(r, func(jobs ...cron.Job) func() {
				_, stop := r.schedule(jobs...)
				return stop
			})
		})
	})
}

func withCluster(t *testing.T, fn func(r *rig)) {
	synctest.Test(t, func(t *testing.T) {
		broker := streamtest.Kafka(t)
		client := kit.Must(cluster.Connect(t.Context(), []string{broker.Addr}, &cluster.Options{Dial: broker.Dial}))(t)
		t.Cleanup(func() { kit.Check(t, client.Close()) })
		streamtest.CreateTopic(t, client, "jobs", 2)
		fn(&rig{t: t, client: client})
	})
}

func (r *rig) count(topic string) int {
	synctest.Wait()
	return len(streamtest.ReadAll(r.t, r.client, topic))
}

// describe gives each job's scheduler, name and next tick, or the error.
func describe(list iter.Seq2[cron.Status, error]) string {
	var lines []string
	for status, err := range list {
		switch {
		case err != nil:
			lines = append(lines, "error")
		case status.Err != nil:
			lines = append(lines, fmt.Sprintf("%s/%s unusable", status.Scheduler, status.Name))
		default:
			lines = append(lines, fmt.Sprintf("%s/%s %s", status.Scheduler, status.Name, status.Next.Format("2 15:04 -07")))
		}
	}
	return strings.Join(lines, ", ")
}

func tenants(n int) []cron.Job {
	jobs := make([]cron.Job, n)
	for i := range jobs {
		jobs[i] = cron.Job{Name: fmt.Sprint("report/", i), Schedule: "@hourly", Topic: "jobs"}
	}
	return jobs
}

func TestSetChangeAndRemoveWhileRunning(t *testing.T) {
	withRig(t, func(r *rig) {
		ctx := r.t.Context()
		s, _ := r.schedule()
		time.Sleep(90 * time.Minute)
		job := hourly
		kit.Check(r.t, s.Set(ctx, job))
		time.Sleep(100 * time.Minute)
		job.Schedule = "5,30 * * * *"
		kit.Check(r.t, s.Set(ctx, job))
		time.Sleep(time.Hour)
		kit.Check(r.t, s.Remove(ctx, job.Name, "unknown"))
		time.Sleep(2 * time.Hour)
		_, err := s.Get(ctx, job.Name)
		kit.Says(r.t, err, stream.ErrUnknownJob, `"hourly"`)
		kit.Check(r.t, s.Set(ctx, job))
		time.Sleep(20 * time.Minute)
		r.requireTicks("1 02:00, 1 03:00, 1 03:30, 1 04:05, 1 06:30")
	})
}

func TestSchedulerKeepsItsJobs(t *testing.T) {
	withRig(t, func(r *rig) {
		ctx := r.t.Context()
		job := cron.Job{
			Name: "whole", Schedule: "0 3 * * *", Location: time.FixedZone("Mars", 5*3600+1800), Topic: "jobs",
			Key: []byte{}, Value: []byte("v"), Headers: []stream.Header{{Key: "nil"}, {Key: "h", Value: []byte("x")}},
			SkipIfOpen: true, MaxLateness: day,
		}
		s := r.open(job, hourly)
		kit.Check(r.t, s.Remove(ctx, hourly.Name))
		kit.Must(r.eng.Compact(ctx, tableTopic))(r.t)
		r.powerCut()
		time.Sleep(3 * day)
		s, _ = r.schedule()
		r.requireTicks("3 21:30")
		kit.Eq(r.t, "jobs", describe(s.List(ctx)), "default/whole 5 03:00 +05")
		got := kit.Must(s.Get(ctx, "whole"))(r.t)
		kit.Eq(r.t, "last", got.Last.Format(time.RFC3339), "2000-01-04T03:00:00+05:30")

		before := r.count(tableTopic)
		kit.Check(r.t, s.Set(ctx, job))
		kit.Check(r.t, s.Set(ctx, got.Job))
		kit.Check(r.t, s.Remove(ctx, hourly.Name))
		kit.Eq(r.t, "records after calls that change nothing", r.count(tableTopic), before)
		job.Location, got.Location = nil, nil
		kit.Eq(r.t, "job", got.Job, job)
	})
}

func TestOnlyOtherTicksMakeAJobStartAfresh(t *testing.T) {
	withRig(t, func(r *rig) {
		job := nightly
		r.open(job)
		time.Sleep(12 * time.Hour)
		job.Schedule, job.Value = "0 03 * * ?", []byte("new")
		_, stop := r.schedule(job)
		stop()
		streamtest.RequireValues(r.t, streamtest.ReadAll(r.t, r.eng, "jobs"), "new")

		time.Sleep(day)
		job.Location = time.FixedZone("", -3600)
		s, _ := r.schedule(job)
		r.requireTicks("1 03:00")

		r.skew.Store(int64(-34 * time.Hour)) // a change does not bring back a tick that has been enqueued
		kit.Check(r.t, s.Set(r.t.Context(), nightly))
		time.Sleep(26 * time.Hour)
		r.requireTicks("1 03:00, 2 03:00")
	})
}

func TestKeyChoosesThePartition(t *testing.T) {
	withRig(t, func(r *rig) {
		r.schedule(tenants(8)...)
		for _, partitions := range []int{2, 5} {
			kit.Advance(time.Hour)
			for _, record := range streamtest.ReadAll(r.t, r.eng, "jobs") {
				if tick, _ := cron.Tick(record); tick.Equal(time.Now()) {
					kit.Eq(r.t, "partition", record.Partition, stream.KeyPartitioner().Partition(&record, partitions))
				}
			}
			kit.Check(r.t, r.eng.Admin().AddPartitions(r.t.Context(), "jobs", partitions+3))
		}
		kit.Eq(r.t, "jobs", r.count("jobs"), 16)
	})
}

func TestSetIsAllOrNothing(t *testing.T) {
	withRig(t, func(r *rig) {
		ctx := r.t.Context()
		s := r.open()
		berlin := kit.Must(time.LoadLocation("Europe/Berlin"))(r.t)
		for says, change := range map[string]func(*cron.Job){
			"same Name":               func(j *cron.Job) { j.Name = hourly.Name },
			"lets the key choose":     func(j *cron.Job) { j.Partition = 1 },
			"time.Local":              func(j *cron.Job) { j.Location = time.Local },
			"a b":                     func(j *cron.Job) { j.Topic = "a b" },
			"keeps for itself":        func(j *cron.Job) { j.Topic = tableTopic },
			"MaxLateness is negative": func(j *cron.Job) { j.MaxLateness = -1 },
			"has a JobID":             func(j *cron.Job) { j.SkipIfOpen, j.Headers = true, []stream.Header{stream.JobID("x")} },
			"cannot load":             func(j *cron.Job) { j.Location = zoneWithChange(r.t, "Nowhere/Land", 3600) },
		} {
			job := nightly
			job.Location = berlin
			change(&job)
			kit.Says(r.t, s.Set(ctx, hourly, job), stream.ErrInvalidConfig, says)
		}
		large := nightly
		large.Value = make([]byte, 2<<20)
		kit.Says(r.t, s.Set(ctx, hourly, large), stream.ErrRecordTooLarge, "")
		lift := streamtest.FillDisk(r.t, r.eng)
		kit.Says(r.t, s.Set(ctx, hourly), stream.ErrDiskFull, "")
		lift()
		kit.Eq(r.t, "jobs", describe(s.List(ctx)), "")

		streamtest.UnknownNextCommit(r.t, r.eng, true)
		kit.Says(r.t, s.Set(ctx, hourly), stream.ErrOutcomeUnknown, "")
		streamtest.FailNextCommit(r.t, r.eng)
		kit.Says(r.t, s.Remove(ctx, hourly.Name), stream.ErrOutcomeUnknown, "")
		streamtest.FenceNextTxn(r.t, r.eng)
		kit.Check(r.t, s.Set(ctx, nightly))
		kit.Eq(r.t, "seconds spent waiting for a transaction that was left open", time.Now().Second(), 0)
		kit.Eq(r.t, "jobs", describe(s.List(ctx)), "default/hourly 1 01:00 +00, default/nightly 1 03:00 +00")
	})
}

func TestOpenAndClose(t *testing.T) {
	withRig(t, func(r *rig) {
		ctx := r.t.Context()
		_, err := cron.Open(ctx, nil, cron.SchedulerConfig{})
		kit.Says(r.t, err, stream.ErrInvalidConfig, "nil")
		for _, name := range []string{"a/b", strings.Repeat("n", 33)} {
			_, err = cron.Open(ctx, r.eng, cron.SchedulerConfig{Name: name})
			kit.Says(r.t, err, stream.ErrInvalidConfig, name)
		}

		ended := make(chan error)
		s := r.open(hourly)
		go func() { ended <- s.Run(ctx) }()
		synctest.Wait()
		kit.Check(r.t, s.Close(ctx))
		kit.Says(r.t, <-ended, stream.ErrClosed, "scheduler")
		kit.Says(r.t, s.Set(ctx, nightly), stream.ErrClosed, "scheduler")
		kit.Eq(r.t, "list", describe(s.List(ctx)), "error")
		kit.Eq(r.t, "memory of open producers", r.eng.Metrics().Producers[""].BufferMemory, 0)

		s = r.open()
		go func() { ended <- s.Run(ctx) }()
		synctest.Wait()
		kit.Check(r.t, r.eng.Close())
		kit.Says(r.t, <-ended, stream.ErrClosed, "")
		kit.Eq(r.t, "time until Run has returned", time.Now().Minute(), 0)
	})
}

// Each instance picks up the changes of the others, and one running instance is enough.
func TestInstancesOfAScheduler(t *testing.T) {
	scenario := func(r *rig) {
		r.schedule()
		job := cron.Job{Name: "often", Schedule: "@every 10s", Topic: "jobs"}
		second, stop := r.schedule(job)
		time.Sleep(25 * time.Second)
		stop()
		time.Sleep(10 * time.Second)
		kit.Check(r.t, second.Remove(r.t.Context(), job.Name))
		time.Sleep(10 * time.Second)
		var seconds []int
		for _, record := range streamtest.ReadAll(r.t, r.client, "jobs") {
			tick, _ := cron.Tick(record)
			seconds = append(seconds, tick.Second())
		}
		kit.Eq(r.t, "ticks", seconds, []int{10, 20, 30})
	}
	t.Run("engine", func(t *testing.T) { withRig(t, scenario) })
	t.Run("cluster", func(t *testing.T) { withCluster(t, scenario) })
}

func TestConcurrentChangesOfTwoInstances(t *testing.T) {
	withRig(t, func(r *rig) {
		a, _ := r.schedule()
		b, _ := r.schedule()
		var callers sync.WaitGroup
		for i, job := range tenants(20) {
			callers.Go(func() {
				if err := []*cron.Scheduler{a, b}[i%2].Set(r.t.Context(), job); err != nil {
					r.t.Error(err)
				}
			})
		}
		callers.Wait()
		time.Sleep(150 * time.Minute)
		kit.Eq(r.t, "jobs", r.count("jobs"), 40)
	})
}

// abortingClient has the cluster abort transactions just before their commits, as Kafka does when another instance starts.
type abortingClient struct {
	stream.Client
	t      *testing.T
	aborts *int // that are left
}

func (c abortingClient) NewProducer(ctx context.Context, config stream.ProducerConfig) (stream.Producer, error) {
	p, err := c.Client.NewProducer(ctx, config)
	return abortingProducer{p, c}, err
}

type abortingProducer struct {
	stream.Producer
	client abortingClient
}

func (p abortingProducer) Begin(ctx context.Context) (stream.Txn, error) {
	tx, err := p.Producer.Begin(ctx)
	return abortedTxn{tx, p.client}, err
}

type abortedTxn struct {
	stream.Txn
	client abortingClient
}

func (tx abortedTxn) Commit(ctx context.Context) error {
	if c := tx.client; *c.aborts > 0 {
		*c.aborts--
		open := kit.Must(c.Admin().Transactions(ctx))(c.t)[0]
		kit.Check(c.t, c.Admin().AbortTransaction(ctx, open.Partitions[0], open.ProducerID))
	}
	return tx.Txn.Commit(ctx)
}

func TestSetOutlastsAbortedTransactions(t *testing.T) {
	withRig(t, func(r *rig) {
		ctx := r.t.Context()
		aborts := 2
		r.client = abortingClient{r.client, r.t, &aborts}
		s := r.open(hourly)
		kit.Eq(r.t, "aborts left", aborts, 0)

		aborts = 100
		kit.Is(r.t, s.Set(ctx, nightly), stream.ErrTxnAborted)
		kit.Eq(r.t, "jobs", describe(s.List(ctx)), "default/hourly 1 01:00 +00")
	})
}

func TestInstanceThatDiedInATransaction(t *testing.T) {
	withRig(t, func(r *rig) {
		ctx := r.t.Context()
		s := r.open(hourly)
		dead := kit.Must(r.eng.NewProducer(ctx, stream.ProducerConfig{TransactionalID: tableTopic}))(r.t)
		tx := kit.Must(dead.Begin(ctx))(r.t)
		kit.Must(tx.ProduceSync(ctx, &stream.Record{Topic: tableTopic, Key: []byte(hourly.Name)}))(r.t)
		kit.Eq(r.t, "stored jobs", describe(cron.List(ctx, r.eng)), "default/hourly 1 01:00 +00")
		kit.Eq(r.t, "jobs", describe(s.List(ctx)), "default/hourly 1 01:00 +00")
		kit.Eq(r.t, "is before the transaction's timeout", time.Now().Minute(), 0)
	})
}

// Compaction removes the tombstone before an idle instance has read it.
func TestIdleInstanceLearnsOfARemoval(t *testing.T) {
	withRig(t, func(r *rig) {
		ctx := r.t.Context()
		idle := r.open(hourly, nightly)
		kit.Must(idle.Get(ctx, hourly.Name))(r.t)
		kit.Check(r.t, r.open().Remove(ctx, hourly.Name))
		for range 3 {
			kit.Must(r.eng.Compact(ctx, tableTopic))(r.t)
			time.Sleep(25 * time.Hour)
		}
		kit.Eq(r.t, "records", r.count(tableTopic), 1)
		kit.Eq(r.t, "jobs", describe(idle.List(ctx)), "default/nightly 1 03:00 +00")
	})
}

func TestTopicOfTheSchedulerIsDeleted(t *testing.T) {
	withRig(t, func(r *rig) {
		ctx := r.t.Context()
		idle := r.open(tenants(3)...)
		kit.Must(idle.Get(ctx, "report/0"))(r.t)
		r.schedule()
		kit.Check(r.t, r.eng.Admin().DeleteTopic(ctx, tableTopic))
		time.Sleep(time.Minute)
		kit.Contains(r.t, r.log.String(), stream.ErrUnknownTopic.Error())
		other := r.open(hourly)
		kit.Eq(r.t, "jobs", describe(idle.List(ctx)), "default/hourly 1 01:00 +00")
		kit.Check(r.t, other.Set(ctx, nightly))
		time.Sleep(time.Hour)
		r.requireTicks("1 01:00")
	})
}

func TestFailingJobsDelayNoOthers(t *testing.T) {
	withRig(t, func(r *rig) {
		ctx := r.t.Context()
		kit.Check(r.t, r.eng.Admin().AlterTopic(ctx, "jobs", map[string]string{"max.message.bytes": "2000"}))
		jobs := tenants(10)
		inFirst := 0
		for _, job := range jobs {
			if stream.KeyPartitioner().Partition(&stream.Record{Key: []byte(job.Name)}, 2) == 0 {
				inFirst++
			}
		}
		large := cron.Job{Name: "large", Schedule: "@hourly", Topic: "jobs", Value: make([]byte, 5000)}
		missing := cron.Job{Name: "missing", Schedule: "@hourly", Topic: "later"}
		removed := cron.Job{Name: "removed", Schedule: "@hourly", Topic: "later"}
		s, _ := r.schedule(append(jobs, large, missing, removed)...)
		time.Sleep(time.Hour)
		kit.Eq(r.t, "jobs at the tick", r.count("jobs"), 10)
		kit.Contains(r.t, r.log.String(), "first=large")

		lift := streamtest.TakeOffline(r.t, r.eng, "jobs", 1)
		kit.Advance(time.Hour)
		onTime := 0
		for status, err := range s.List(ctx) {
			kit.Check(r.t, err)
			if status.Last.Hour() == 2 {
				onTime++
			}
		}
		kit.Eq(r.t, "jobs beside an offline partition", onTime, inFirst)
		lift()
		kit.Check(r.t, s.Remove(ctx, removed.Name))
		streamtest.CreateTopic(r.t, r.eng, "later", 1)
		time.Sleep(time.Minute)
		kit.Eq(r.t, "jobs", r.count("jobs"), 20)
		kit.Eq(r.t, "jobs in the late topic", r.count("later"), 1)
	})
}

func TestSchedulerOnAFullDisk(t *testing.T) {
	withRig(t, func(r *rig) {
		r.schedule(hourly)
		time.Sleep(90 * time.Minute)
		lift := streamtest.FillDisk(r.t, r.eng)
		time.Sleep(2 * time.Hour)
		lift()
		time.Sleep(time.Minute)
		r.requireTicks("1 01:00, 1 03:00")
		kit.Contains(r.t, r.log.String(), stream.ErrDiskFull.Error())
	})
}

func TestCommitOfATickFails(t *testing.T) {
	for name, fault := range map[string]func(r *rig){
		"failed":      func(r *rig) { streamtest.FailNextCommit(r.t, r.eng) },
		"applied":     func(r *rig) { streamtest.UnknownNextCommit(r.t, r.eng, true) },
		"not applied": func(r *rig) { streamtest.UnknownNextCommit(r.t, r.eng, false) },
		"fenced":      func(r *rig) { streamtest.FenceNextTxn(r.t, r.eng) },
		"sync":        func(r *rig) { streamtest.FailNextSync(r.t, r.eng, "jobs") },
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, func(r *rig) {
				r.schedule(hourly)
				fault(r)
				time.Sleep(time.Hour + 30*time.Second)
				r.requireTicks("1 01:00")
				time.Sleep(time.Hour)
				r.requireTicks("1 01:00, 1 02:00")
			})
		})
	}
}

// A job that this host cannot read stays stored, and can be replaced.
func TestUnusableJobs(t *testing.T) {
	withRig(t, func(r *rig) {
		ctx := r.t.Context()
		abroad := nightly
		abroad.Location = kit.Must(time.LoadLocation("Europe/Berlin"))(r.t)
		r.open(abroad)
		record := streamtest.ReadAll(r.t, r.eng, tableTopic)[0]
		record.Value = []byte(strings.Replace(string(record.Value), "Berlin", "Nobody", 1))
		streamtest.ProduceRecords(r.t, r.eng, tableTopic, record, stream.Record{Key: []byte("junk"), Value: []byte("?")})

		s, _ := r.schedule(hourly)
		time.Sleep(3 * time.Hour)
		r.requireTicks("1 01:00, 1 02:00, 1 03:00")
		kit.Contains(r.t, r.log.String(), "time/tzdata")
		kit.Eq(r.t, "jobs", describe(s.List(ctx)), "default/hourly 1 04:00 +00, default/junk unusable, default/nightly unusable")
		kit.Check(r.t, s.Set(ctx, abroad))
		kit.Check(r.t, s.Remove(ctx, "junk"))
		kit.Eq(r.t, "jobs", describe(s.List(ctx)), "default/hourly 1 04:00 +00, default/nightly 2 03:00 +01")
	})
}

func TestDamagedTopicOfAScheduler(t *testing.T) {
	withRig(t, func(r *rig) {
		ctx := r.t.Context()
		s := r.open()
		kit.Check(r.t, r.open(hourly).Close(ctx))
		other := kit.Must(cron.Open(ctx, r.eng, cron.SchedulerConfig{Name: "other"}))(r.t)
		kit.Check(r.t, other.Set(ctx, nightly))
		lift := streamtest.FlipBit(r.t, r.eng, tableTopic, 0, 0)
		open := r.eng.Metrics().Producers[""].BufferMemory
		_, err := cron.Open(ctx, r.eng, cron.SchedulerConfig{})
		kit.Says(r.t, err, stream.ErrCorrupt, "")
		kit.Eq(r.t, "memory of open producers", r.eng.Metrics().Producers[""].BufferMemory, open)
		limited, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		for range 2 {
			kit.Says(r.t, s.Set(limited, hourly), stream.ErrCorrupt, "")
		}
		kit.Eq(r.t, "stored jobs", describe(cron.List(ctx, r.eng)), "error, other/nightly 1 03:00 +00")
		lift()
		kit.Eq(r.t, "jobs", describe(s.List(ctx)), "default/hourly 1 01:00 +00")
	})
}

func TestClockOfASchedulerWasAhead(t *testing.T) {
	withRig(t, func(r *rig) {
		s, _ := r.schedule(hourly)
		r.skew.Store(int64(20 * day))
		time.Sleep(time.Minute)
		r.requireTicks("21 00:00")
		r.skew.Store(0)
		time.Sleep(2 * time.Hour)
		kit.Contains(r.t, r.log.String(), "the clock moved back")
		kit.Check(r.t, s.Remove(r.t.Context(), hourly.Name))
		kit.Check(r.t, s.Set(r.t.Context(), hourly))
		time.Sleep(time.Hour)
		r.requireTicks("21 00:00, 1 03:00")
	})
}

// More jobs than one transaction takes need no more goroutines or series than one job.
func TestManyJobsOfAScheduler(t *testing.T) {
	withRig(t, func(r *rig) {
		s, _ := r.schedule(tenants(1)...)
		time.Sleep(90 * time.Minute)
		goroutines, series := runtime.NumGoroutine(), countSeries(r.eng)
		kit.Check(r.t, s.Set(r.t.Context(), tenants(5000)...))
		time.Sleep(time.Hour)
		kit.Eq(r.t, "jobs", r.count("jobs"), 5001)
		kit.Eq(r.t, "series", countSeries(r.eng), series)
		kit.Eq(r.t, "has few more goroutines", runtime.NumGoroutine() < goroutines+100, true)
	})
}

func countSeries(eng *stream.Engine) (n int) {
	for _, family := range internals.FamiliesOf(eng.Metrics()) {
		n += len(family.Samples)
	}
	return n
}

func TestList(t *testing.T) {
	withRig(t, func(r *rig) {
		ctx := r.t.Context()
		kit.Eq(r.t, "without jobs", describe(cron.List(ctx, r.eng)), "")
		kit.Eq(r.t, "without a client", describe(cron.List(ctx, nil)), "error")
		west := nightly
		r.runFor(time.Minute, west)
		west.Location, west.Partition = time.FixedZone("(west)", -2*3600), 1
		r.runFor(time.Minute, west, hourly)
		streamtest.ProduceRecords(r.t, r.eng, "_runnel_cron", stream.Record{Key: []byte("junk")})
		r.open(nightly)
		kit.Eq(r.t, "jobs", describe(cron.List(ctx, r.eng)),
			"/hourly 1 01:00 +00, /junk unusable, /nightly 1 03:00 -02, default/nightly 1 03:00 +00")
	})
}

// A wrapper does not hide that time is virtual, so no timer is set only to read the clock.
func TestWrappedClientWaitsWithOneTimer(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		streamtest.CreateTopic(t, eng, "jobs", 1)
		client := struct{ stream.Client }{eng}
		yearly := cron.Job{Name: "yearly", Schedule: "@yearly", Topic: "jobs"}
		s := kit.Must(cron.Open(t.Context(), client, cron.SchedulerConfig{}))(t)
		streamtest.Go(t, s.Run)
		streamtest.Go(t, func(ctx context.Context) error { return cron.Run(ctx, client, cron.Config{Jobs: []cron.Job{yearly}}) })
		time.Sleep(time.Hour)
		kit.Check(t, s.Set(t.Context(), yearly))

		// Each wait allocates a timer, and a year has half a million minutes.
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		time.Sleep(366 * day)
		runtime.ReadMemStats(&after)
		kit.Eq(t, "jobs", len(streamtest.ReadAll(t, eng, "jobs")), 2)
		if allocations := after.Mallocs - before.Mallocs; allocations > 500_000 {
			t.Fatalf("the year took %d allocations", allocations)
		}
	}, streamtest.WithOptions(stream.Options{CleanInterval: day}))
}

// A partition that does not answer holds up the other jobs only until its record times out.
func TestSlowPartition(t *testing.T) {
	withRig(t, func(r *rig) {
		streamtest.CreateTopic(r.t, r.eng, "slow", 1)
		r.schedule(hourly, cron.Job{Name: "slow", Schedule: "@hourly", Topic: "slow"})
		streamtest.SlowRecord(r.t, r.eng, "slow", 1, day)
		time.Sleep(time.Hour + 45*time.Second)
		r.requireTicks("1 01:00")
		time.Sleep(time.Hour - 20*time.Second) // the slow job now has transactions of its own
		r.requireTicks("1 01:00, 1 02:00")
	})
}

// The jobs behind the first record of a transaction wait only briefly for an instance that has stopped in it.
func TestTransactionOfASchedulerTimesOut(t *testing.T) {
	withRig(t, func(r *rig) {
		streamtest.CreateTopic(r.t, r.eng, "slow", 1)
		streamtest.CreateTopic(r.t, r.eng, "shared", 1)
		r.schedule(cron.Job{Name: "a", Schedule: "@hourly", Topic: "shared"}, cron.Job{Name: "b", Schedule: "@hourly", Topic: "slow"})
		streamtest.SlowRecord(r.t, r.eng, "slow", 1, day)
		time.Sleep(time.Hour + time.Second)
		streamtest.Produce(r.t, r.eng, "shared", "behind")
		kit.Eq(r.t, "jobs at first", r.count("shared"), 0)
		time.Sleep(10 * time.Second)
		kit.Eq(r.t, "jobs after the timeout", r.count("shared"), 1)
	})
}

// A call whose context ends before its commit has no effect, and one that waits for its turn gives up.
func TestContextEndsDuringAChange(t *testing.T) {
	withRig(t, func(r *rig) {
		s := r.open()
		lift := streamtest.SlowRecord(r.t, r.eng, tableTopic, 1, day)
		first := make(chan error)
		for _, patience := range []time.Duration{10 * time.Second, time.Second} {
			ctx, cancel := context.WithTimeout(r.t.Context(), patience)
			defer cancel()
			go func() { first <- s.Set(ctx, hourly) }()
			synctest.Wait()
		}
		for _, second := range []int{1, 10} {
			err := <-first
			kit.Says(r.t, err, context.DeadlineExceeded, "")
			kit.Eq(r.t, "second of the error", time.Now().Second(), second)
			kit.Eq(r.t, "outcome is unknown", errors.Is(err, stream.ErrOutcomeUnknown), false)
		}
		lift()

		ctx, cancel := context.WithCancel(r.t.Context())
		defer cancel()
		cancelling := func() time.Time { // Set reads the clock just before it writes
			cancel()
			return time.Now()
		}
		other := kit.Must(cron.Open(ctx, r.eng, cron.SchedulerConfig{WallClock: cancelling}))(r.t)
		kit.Says(r.t, other.Set(ctx, hourly), context.Canceled, "")

		kit.Check(r.t, s.Set(r.t.Context(), nightly))
		kit.Eq(r.t, "jobs", describe(s.List(r.t.Context())), "default/nightly 1 03:00 +00")
	})
}

// Each tick of a year is on time, although the transactional id is unused for longer than it is kept.
func TestAYearOfAScheduler(t *testing.T) {
	kit.Slow(t)
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		streamtest.CreateTopic(t, eng, "jobs", 1)
		s := kit.Must(cron.Open(t.Context(), eng, cron.SchedulerConfig{}))(t)
		kit.Check(t, s.Set(t.Context(), cron.Job{Name: "invoice", Schedule: "0 9 L * *", Topic: "jobs"}))
		streamtest.Go(t, s.Run)
		time.Sleep(366 * day)
		records := streamtest.ReadAll(t, eng, "jobs")
		kit.Eq(t, "jobs", len(records), 12)
		for _, record := range records {
			tick, _ := cron.Tick(record)
			kit.Eq(t, "delay", record.Timestamp.Sub(tick), 0)
		}
	}, streamtest.WithOptions(stream.Options{CleanInterval: time.Hour}))
}

// A job that has failed is tried again after a second, and then only in a transaction of its own.
func TestRetryOfAJob(t *testing.T) {
	withRig(t, func(r *rig) {
		r.schedule(cron.Job{Name: "missing", Schedule: "@hourly", Topic: "later"})
		failedAfter := func(d time.Duration) int64 {
			kit.Advance(d)
			return r.eng.Metrics().Producers[""].Failed
		}
		inTwoAttempts := failedAfter(time.Hour)
		kit.Eq(r.t, "records have failed", inTwoAttempts > 0, true)
		kit.Eq(r.t, "failed records", failedAfter(time.Second), inTwoAttempts/2*3)
	})
}

// After a signal, a deferred Close waits for the write that is under way.
func TestCloseWithAnEndedContext(t *testing.T) {
	withRig(t, func(r *rig) {
		s := r.open()
		streamtest.SlowNextSync(r.t, r.eng, "", time.Second/2)
		isSet := make(chan error)
		go func() { isSet <- s.Set(r.t.Context(), nightly) }()
		synctest.Wait()
		ended, cancel := context.WithCancel(r.t.Context())
		cancel()
		err := s.Close(ended)
		kit.Check(r.t, errors.Join(err, <-isSet))
		kit.Is(r.t, s.Set(r.t.Context(), nightly), stream.ErrClosed)
	})
}
