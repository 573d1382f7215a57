package elected_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/queue/mail"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/storedflows"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

var withHistory = stream.QueueConfig{KeepFinished: 24 * time.Hour, Workers: 2}

const oldJobs = 30

// finishJobs adds the jobs "old0" and so on to the history. Each has a timeline, and its id as its result.
func (in *instance) finishJobs(n int) {
	r := in.rig
	for i := range n {
		id := fmt.Sprint("old", i)
		record := job(id)
		record.Value = make([]byte, 2000)
		r.produce(record)
		d := in.receive(id + "#1")[0]
		r.ok(d.Save(r.ctx, "step", nil))
		r.ok(d.Finish(r.ctx, []byte(id)))
		time.Sleep(time.Millisecond)
	}
}

// withSlowHistory has a keeper with a history, and one other instance, whose reading of that is held back.
func withSlowHistory(t *testing.T, fn func(r *rig, keeper, other *instance, arrive func())) {
	withSlowHistoryOf(t, withHistory, fn)
}

func withSlowHistoryOf(t *testing.T, config stream.QueueConfig, fn func(r *rig, keeper, other *instance, arrive func())) {
	withRig(t, func(r *rig) {
		r.tuning.RewriteBytes = 32 << 10
		keeper, other := r.open(config), r.open(config)
		r.produce(job("later", nextYear()), job("dead"))
		r.ok(keeper.queue.Reject(r.ctx, nil, keeper.receive("dead#1")...))
		keeper.finishJobs(oldJobs)
		fn(r, keeper, other, other.holdBackHistory())
	})
}

// holdBackHistory keeps the instance from reading the start of the state topic, and from ending its term, until arrive is called.
func (in *instance) holdBackHistory() (arrive func()) {
	arrived := make(chan struct{})
	release := sync.OnceFunc(func() { close(arrived) })
	in.rig.Cleanup(release)
	in.watch(func(request []byte) {
		if in.rig.fetchesStartOfState(request) {
			<-arrived
		}
	})
	return func() {
		release()
		time.Sleep(time.Second)
	}
}

// finished returns the ids of the history, the newest first.
func (in *instance) finished() (ids []string) {
	for job, err := range in.jobs.List(in.rig.ctx, stream.JobFilter{States: []stream.JobState{stream.JobFinished}}) {
		in.rig.ok(err)
		ids = append(ids, job.ID)
	}
	return ids
}

func (in *instance) timeline(job stream.Job) (events []stream.JobEvent) {
	for event, err := range in.jobs.Timeline(in.rig.ctx, job) {
		in.rig.ok(err)
		events = append(events, event)
	}
	return events
}

// However long the history takes to read, jobs pause only for the election, and a running one keeps its lease (K5).
func TestJobsRunBeforeTheHistoryIsRead(t *testing.T) {
	withSlowHistory(t, func(r *rig, keeper, other *instance, arrive func()) {
		starts := make(chan string, 10)
		go other.queue.Run(r.ctx, func(ctx context.Context, d *stream.Delivery) error {
			starts <- d.ID
			if d.ID == "long" && !kit.Pause(ctx, time.Minute) {
				r.Errorf("the running job has ended with %v", context.Cause(ctx))
			}
			return nil
		})
		r.produce(job("long"))
		<-starts
		time.Sleep(9 * time.Second) // its renewal is nearly due

		keeper.kill()
		r.produce(job("next"))
		kit.Eq(r, "job", kit.Receive(r, 15*time.Second, "the next job", starts), "next")
		time.Sleep(time.Minute)
		other.wantJobs("later scheduled", "dead dead")
		kit.Eq(r, "histories read", r.log.Count("the history of the queue has been read"), 0)

		arrive()
		kit.Eq(r, "attempts", kit.Must(other.jobs.Get(r.ctx, "long"))(r).Attempts, 1)
		kit.Eq(r, "finished jobs", len(other.finished()), oldJobs+2)
	})
}

// Only the calls that need a job from before the takeover wait, and none gets a wrong answer.
func TestCallsBeforeTheHistoryIsRead(t *testing.T) {
	withSlowHistory(t, func(r *rig, keeper, other *instance, arrive func()) {
		old := kit.Must(keeper.jobs.Get(r.ctx, "old0"))(r)
		timeline := keeper.timeline(old)
		want := append([]string{"new"}, keeper.finished()...)
		r.ok(keeper.Close())
		time.Sleep(settleTime)

		r.produce(job("new"))
		r.ok(other.receive("new#1")[0].Finish(r.ctx, []byte("result")))
		kit.Eq(r, "result of a new job", string(kit.Must(other.jobs.Wait(r.ctx, "new"))(r).Result), "result")
		kit.Eq(r, "an open job", kit.Must(other.jobs.Get(r.ctx, "later"))(r).State, stream.JobScheduled)
		r.ok(other.jobs.Signal(r.ctx, "later", "go", nil))
		kit.Is(r, other.jobs.Signal(r.ctx, "old1", "go", nil), stream.ErrUnknownJob)

		calls := []func(){
			func() { kit.Eq(r, "an old job", kit.Must(other.jobs.Get(r.ctx, "old0"))(r), old) },
			func() { kit.Eq(r, "its timeline", other.timeline(old), timeline) },
			func() { kit.Eq(r, "the list", other.finished(), want) },
			func() {
				_, err := other.jobs.Get(r.ctx, "none")
				kit.Is(r, err, stream.ErrUnknownJob)
			},
		}
		returned := make(chan struct{}, len(calls))
		for _, call := range calls {
			go func() {
				call()
				returned <- struct{}{}
			}()
		}
		time.Sleep(20 * time.Second)
		kit.Eq(r, "calls that have not waited", len(returned), 0)
		arrive()
		kit.Eq(r, "calls that have returned", len(returned), len(calls))
	})
}

// A keeper that lacks the history finishes jobs whose offsets lie between its pages, and writes pages of its own. No job gets lost.
func TestPagesBeforeTheHistoryIsRead(t *testing.T) {
	const jobs, gapEvery = 120, 8
	withRig(t, func(r *rig) {
		r.tuning.RewriteBytes = 32 << 10
		keeper, other := r.open(withHistory), r.open(withHistory)
		var ids, early, late []string
		for offset := range jobs {
			id := fmt.Sprint("job", offset)
			r.produce(job(id, nextYear()))
			ids = append(ids, id)
			if offset < jobs/2 && offset%gapEvery != gapEvery/2 {
				early = append(early, id)
			} else {
				late = append(late, id)
			}
		}
		historyPages := func() int {
			return storedflows.CountPages(r.contentsOf(r.engine.Load()), "q")[storedflows.IndexOfHistory]
		}
		keeper.finishInOneCheckpoint(early)
		kit.Eq(r, "the first keeper has pages", historyPages() > 0, true)
		for range 4 { // until an extract
			r.produce(stream.Record{Topic: "jobs", Value: make([]byte, 32<<10), Headers: []stream.Header{nextYear()}})
			time.Sleep(time.Second)
		}

		arrive := other.holdBackHistory()
		r.ok(keeper.Close())
		time.Sleep(settleTime)
		kit.Eq(r, "pages of the history at the takeover", historyPages(), 0)
		kit.Rand(r).Shuffle(len(late), func(i, j int) { late[i], late[j] = late[j], late[i] })
		other.finishInOneCheckpoint(late)
		kit.Eq(r, "the second keeper has pages", historyPages() > 0, true)
		kit.Eq(r, "histories read", r.log.Count("the history of the queue has been read"), 0)

		wantHistory := func(in *instance) {
			kit.Eq(r, "finished jobs", slices.Sorted(slices.Values(in.finished())), slices.Sorted(slices.Values(ids)))
			for _, id := range ids {
				storedflows.WantFinished(r.T, in.jobs, id)
			}
		}
		arrive()
		wantHistory(other)
		r.ok(other.Close())
		wantHistory(r.open(withHistory))
	})
}

// finishInOneCheckpoint runs scheduled jobs in the given order. Each gets its own entry in the history.
func (in *instance) finishInOneCheckpoint(ids []string) {
	r := in.rig
	for range 2 { // without a young job, each commit would be a checkpoint. A new keeper's first commit is one anyway
		r.produce(stream.Record{Topic: "jobs", Headers: []stream.Header{nextYear()}})
		kit.Advance(2 * time.Second)
	}
	for i, id := range ids {
		kit.Must(in.jobs.RunNow(r.ctx, stream.JobFilter{ID: id}))(r)
		d := in.receive(id + "#1")[0]
		if i == len(ids)-1 { // the notes of a finished job make an idle queue write a checkpoint
			r.ok(d.Save(r.ctx, "step", nil))
		}
		r.ok(d.Finish(r.ctx, []byte(id)))
		time.Sleep(time.Millisecond)
	}
	kit.Advance(2 * time.Second)
}

// pausingProducer calls afterwards between the storing of a record and its receipt.
type pausingProducer struct {
	stream.Producer
	afterwards func()
}

func (p pausingProducer) ProduceSync(ctx context.Context, record *stream.Record) (stream.Receipt, error) {
	defer p.afterwards()
	return p.Producer.ProduceSync(ctx, record)
}

// The ids of the window come with the extract, so the calls that run or change jobs need no history for them.
func TestRememberedIDsBeforeTheHistoryIsRead(t *testing.T) {
	config := withHistory
	config.DedupWindow = time.Hour
	withSlowHistoryOf(t, config, func(r *rig, keeper, other *instance, arrive func()) {
		promptly := func(what string, want error, call func(ctx context.Context) error) {
			ctx, cancel := context.WithTimeout(r.ctx, 10*time.Second)
			defer cancel()
			if err := call(ctx); !errors.Is(err, want) || ctx.Err() != nil {
				r.Errorf("%s has returned %v", what, err)
			}
		}
		enqueue := func(p stream.Producer, id string, isDuplicate bool) {
			promptly("Enqueue of "+id, nil, func(ctx context.Context) error {
				ticket, err := other.jobs.Enqueue(ctx, p, new(job(id)))
				if err == nil {
					kit.Eq(r, id+" is a duplicate", ticket.Duplicate, isDuplicate)
				}
				return err
			})
		}
		p := kit.Must(other.NewProducer(r.ctx, stream.ProducerConfig{}))(r)
		enqueue(pausingProducer{p, func() { // one keeper reads the record, and the next is asked about it
			time.Sleep(time.Second)
			kit.Must(keeper.jobs.Get(r.ctx, "old0"))(r)
			r.ok(keeper.Close())
			time.Sleep(settleTime)
		}}, "old0", true)
		kit.Eq(r, "the other has taken over", r.keeper.Load() == other, true)
		enqueue(p, "old1", true)
		enqueue(p, "new", false)

		promptly("Signal", stream.ErrUnknownJob, func(ctx context.Context) error { return other.jobs.Signal(ctx, "old2", "go", nil) })
		promptly("Send", stream.ErrUnknownJob, func(ctx context.Context) error {
			return kit.Must(internals.BackendOfJobs(other.jobs))(r).SendMessage(ctx, "q", mail.Letter{ID: "old2", Box: "box"})
		})
		promptly("Cancel", nil, func(ctx context.Context) error {
			cancelled, err := other.jobs.Cancel(ctx, stream.JobFilter{ID: "old2"})
			kit.Eq(r, "cancelled jobs", cancelled, 0)
			return err
		})
		promptly("Finish", nil, func(ctx context.Context) error { return other.receive("new#1")[0].Finish(ctx, nil, job("new")) })
		other.accept("new#1")
		kit.Eq(r, "histories read", r.log.Count("the history of the queue has been read"), 0)
		arrive()
	})
}

// Without a keeper, the figures of a queue need no history. It is read for the first call that does.
func TestViewBeforeTheHistoryIsRead(t *testing.T) {
	withSlowHistory(t, func(r *rig, keeper, other *instance, _ func()) {
		r.ok(other.Close())
		r.ok(keeper.Close())
		tool := r.connect()
		var hasRead atomic.Bool
		tool.watch(func(request []byte) { hasRead.CompareAndSwap(false, r.fetchesStartOfState(request)) })
		kit.Eq(r, "scheduled jobs", cluster.NewMonitor(tool.Client).Metrics().Queues["q"].Scheduled, 1)
		time.Sleep(time.Second)
		kit.Eq(r, "the monitor has read the history", hasRead.Load(), false)
		kit.Eq(r, "result", string(kit.Must(tool.jobs.Get(backend.OnlyLooking(r.ctx), "old0"))(r).Result), "old0")
		kit.Eq(r, "it has not become the keeper", r.keeper.Load() != tool, true)
	})
}

// A keeper that lacks the history neither rewrites the state nor lets jobs expire. Both happen once it has arrived.
func TestHistoryOutlastsKeepersThatLackIt(t *testing.T) {
	kit.Slow(t)
	withSlowHistory(t, func(r *rig, keeper, other *instance, arrive func()) {
		r.ok(keeper.Close())
		for range 40 {
			r.produce(stream.Record{Topic: "jobs", Value: make([]byte, 5000)})
			other.accept("#1")
		}
		other.kill()
		arrive()
		third := r.open(withHistory)
		kit.Eq(r, "finished jobs", len(third.finished()), oldJobs+40)

		fourth := r.open(stream.QueueConfig{KeepFinished: 5 * time.Second})
		r.ok(third.Close())
		time.Sleep(12 * time.Minute) // the history shortens ten minutes after its worker has gone

		for range 100 { // until a rewrite
			r.produce(stream.Record{Topic: "jobs", Value: make([]byte, 5000)})
			fourth.accept("#1")
			time.Sleep(time.Second)
		}
		synctest.Wait()
		for _, record := range r.read(stateTopic) {
			if bytes.Contains(record.Value, []byte("old1")) || bytes.Contains(record.Value, []byte("step")) {
				r.Fatalf("offset %d still has a job of the first history", record.Offset)
			}
		}
	})
}

// The jobs run again, and no record or outcome of their first run comes back with the history.
func TestSetOffsetsBeforeTheHistoryIsRead(t *testing.T) {
	withSlowHistory(t, func(r *rig, keeper, other *instance, _ func()) {
		r.ok(other.Close())
		r.ok(keeper.Close())
		other = r.connect()
		arrive := other.holdBackHistory()
		r.ok(other.Admin().SetOffsets(r.ctx, "q", stream.Offsets{{Topic: "jobs"}: {Offset: oldJobs + 1}}))
		r.ok(other.tryOpen(withHistory))
		last := fmt.Sprint("old", oldJobs-1)
		other.accept(last + "#1")
		kit.Eq(r, "histories read", r.log.Count("the history of the queue has been read"), 0)
		arrive()
		kit.Eq(r, "finished jobs", other.finished(), []string{last})
		r.ok(other.Close())
		kit.Eq(r, "finished jobs of the next keeper", r.open(withHistory).finished(), []string{last})
	})
}

// A finished job whose record Kafka has lost leaves the history, also if the keepers begin with extracts.
func TestLostRecordLeavesTheHistory(t *testing.T) {
	withSlowHistory(t, func(r *rig, keeper, other *instance, _ func()) {
		r.ok(other.Close())
		want := append([]string{"next"}, keeper.finished()...)
		unsynced := job("lost")
		unsynced.Acks = stream.AcksWritten
		r.produce(unsynced)
		keeper.accept("lost#1")
		r.ok(keeper.Close())

		r.restartOn(r.disk.Cut(vfs.Cut{}))
		r.produce(job("next"))
		in := r.open(withHistory)
		in.accept("next#1")
		kit.Contains(r, r.log.String(), "has lost offsets")
		kit.Eq(r, "finished jobs", in.finished(), want)
	})
}
