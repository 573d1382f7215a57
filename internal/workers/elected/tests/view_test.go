package elected_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

// watcher is a process with a monitor. It counts its requests that could make it a keeper, or could write.
type watcher struct {
	*instance
	*cluster.Monitor
	joins, writes atomic.Int64
}

func (r *rig) newWatcher() *watcher {
	w := &watcher{instance: r.connect()}
	w.Monitor = cluster.NewMonitor(w.instance.Client)
	w.watch(func(request []byte) {
		switch kmsg.Key(binary.BigEndian.Uint16(request[4:])) {
		case kmsg.JoinGroup:
			w.joins.Add(1)
		case kmsg.Produce, kmsg.InitProducerID, kmsg.DeleteRecords, kmsg.OffsetCommit, kmsg.CreateTopics:
			w.writes.Add(1)
		}
	})
	return w
}

func (w *watcher) measure() stream.QueueMetrics {
	w.rig.Helper()
	m := w.Monitor.Metrics()
	w.rig.ok(m.Err)
	return m.Queues["q"]
}

func textOf(m stream.Metrics) string {
	var text strings.Builder
	_ = m.WritePrometheus(&text)
	return text.String()
}

// A monitor follows a queue from no worker to one and back, and never stands for election.
func TestMonitorThroughScalingToZero(t *testing.T) {
	withRig(t, func(r *rig) {
		r.ok(r.open(plain).Close())
		w := r.newWatcher()
		kit.Eq(r, "empty", w.measure().QueueStats, stream.QueueStats{})

		due := time.Now().Add(10 * time.Minute).Truncate(time.Millisecond)
		r.produce(job("now"), job("now"), job("later", stream.NotBefore(due)))
		time.Sleep(2 * time.Minute)
		m := w.measure()
		kit.Eq(r, "ready and scheduled", []int64{m.Ready, m.Scheduled}, []int64{1, 1})
		kit.Eq(r, "oldest ready", m.OldestReady, 2*time.Minute)
		kit.Eq(r, "next due", m.NextDue.Equal(due), true)
		time.Sleep(9 * time.Minute)
		m = w.measure()
		kit.Eq(r, "once it is due", []int64{m.Ready, m.Scheduled}, []int64{2, 0})
		kit.Eq(r, "writes without a keeper", w.writes.Load(), 0)

		worker := r.open(plain)
		taken := worker.receive("now#1 later#1")
		r.ok(worker.queue.Accept(r.ctx, taken[0]))
		r.ok(worker.queue.Reject(r.ctx, nil, taken[1]))
		r.produce(job("next"))
		time.Sleep(time.Second)
		m = w.measure()
		kit.Eq(r, "with a worker", []int64{m.Ready, m.Dead, int64(m.Clients)}, []int64{1, 1, 1})
		kit.Eq(r, "oldest ready at the keeper", m.OldestReady, time.Second)

		r.ok(worker.Close())
		time.Sleep(time.Second)
		m = w.measure()
		kit.Eq(r, "after the worker", []int64{m.Ready, m.Dead, int64(m.Clients)}, []int64{1, 1, 0})
		kit.Eq(r, "joins", w.joins.Load(), 0)
	})
}

// While a dead keeper counts as a member, the figures are left out. Then its job is seen to come back.
func TestMonitorAfterTheLastWorkerIsKilled(t *testing.T) {
	withRig(t, func(r *rig) {
		worker, w := r.open(plain), r.newWatcher()
		r.produce(job("a"))
		worker.receive("a#1")
		kit.Eq(r, "in work", w.measure().InWork, 1)
		worker.kill()
		began := time.Now()
		text := textOf(w.Monitor.Metrics())
		kit.Eq(r, "time of a scrape", time.Since(began), 5*time.Second)
		kit.Eq(r, "it has figures of the queue", strings.Contains(text, "runnel_queue_"), false)
		kit.Contains(r, text, "runnel_metrics_incomplete 1")

		for range 8 {
			time.Sleep(15 * time.Second)
			w.measure()
		}
		m := w.measure()
		kit.Eq(r, "ready and in work", []int64{m.Ready, m.InWork}, []int64{1, 0})
		kit.Eq(r, "joins", w.joins.Load(), 0)
	})
}

// The group loses its last member after the monitor has decided to ask that, and before it connects.
func TestMonitorFindsTheGroupEmpty(t *testing.T) {
	withRig(t, func(r *rig) {
		worker, in := r.open(plain), r.connect()
		worker.kill()
		var looks atomic.Int64
		in.watch(func(request []byte) {
			if kmsg.Key(binary.BigEndian.Uint16(request[4:])) == kmsg.OffsetFetch && looks.Add(1) == 1 {
				time.Sleep(4 * time.Second) // the answer on the members has come
			}
		})
		time.Sleep(7 * time.Second)
		cluster.NewMonitor(in.Client).Metrics()
		time.Sleep(10 * time.Second)
		kit.Eq(r, "the monitor has become the keeper", r.keeper.Load() == in, false)
	})
}

// Jobs that die or pass their deadline in a view leave no trace, and the keeper deals with them later.
func TestViewWritesNothing(t *testing.T) {
	withRig(t, func(r *rig) {
		config := stream.QueueConfig{DeadLetter: "out"}
		r.ok(r.open(config).Close())
		r.produce(job("invalid", stream.Header{Key: stream.HeaderDue, Value: []byte("soon")}),
			job("expires", stream.NotAfter(time.Now().Add(time.Minute))))
		w := r.newWatcher()
		w.measure()
		time.Sleep(2 * time.Minute)
		kit.Eq(r, "dead", w.measure().Dead, 1)
		dead := kit.Must(w.jobs.Get(backend.OnlyLooking(r.ctx), "invalid"))(r)
		kit.Eq(r, "state", dead.State, stream.JobDead)
		kit.Eq(r, "joins and writes", w.joins.Load()+w.writes.Load(), 0)

		r.open(config).receive("")
		kit.Eq(r, "dead letters", len(r.read("out")), 1)
	})
}

// A change is never left to a view. The client stands in for it, and resigns although it goes on looking.
func TestChangeBesideAView(t *testing.T) {
	withRig(t, func(r *rig) {
		r.ok(r.open(plain).Close())
		r.produce(job("a"), job("b"))
		w := r.newWatcher()
		kit.Eq(r, "ready", w.measure().Ready, 2)
		kit.Eq(r, "cancelled", kit.Must(w.jobs.Cancel(backend.OnlyLooking(r.ctx), stream.JobFilter{ID: "a"}))(r), 1)
		for range 6 {
			kit.Eq(r, "ready afterwards", w.measure().Ready, 1)
			time.Sleep(15 * time.Second)
		}
		kit.Eq(r, "members of the group", len(kit.Must(r.kafka.Admin().Groups(r.ctx, "q"))(r)[0].Members), 0)
		r.open(plain).accept("b#1")
	})
}

// A look shows the client's own change, even if the view has not yet noticed that the state topic has grown.
func TestLookFollowsAChange(t *testing.T) {
	withRig(t, func(r *rig) {
		r.ok(r.open(plain).Close())
		r.produce(job("a"), job("b"))
		state := stream.TopicPartition{Topic: stateTopic}
		end := kit.Must(r.kafka.Admin().EndOffsets(r.ctx, state))(r)[state].Offset

		w := r.newWatcher()
		var isHeld atomic.Bool
		release := make(chan struct{})
		defer close(release)
		w.watch(func(request []byte) {
			if offset, found := r.fetchedOffsetOfState(request); found && offset == end && !isHeld.Swap(true) {
				<-release // With this fetch, the view watches for a keeper.
			}
		})
		kit.Eq(r, "ready", w.measure().Ready, 2)
		synctest.Wait()
		kit.Eq(r, "the view's fetch is held", isHeld.Load(), true)

		kit.Eq(r, "cancelled", kit.Must(w.jobs.Cancel(r.ctx, stream.JobFilter{ID: "a"}))(r), 1)
		kit.Eq(r, "ready afterwards", w.measure().Ready, 1)
	})
}

// Far more records than one look reads are known for what they are, so that scheduled jobs wake no worker.
func TestMonitorReadsABacklog(t *testing.T) {
	withRig(t, func(r *rig) {
		r.ok(r.open(plain).Close())
		records := make([]stream.Record, kit.Rounds(10_000, 200_000))
		for i := range records {
			records[i] = stream.Record{Topic: "jobs", Headers: []stream.Header{nextYear()}}
		}
		r.produce(records...)
		m := r.newWatcher().measure()
		kit.Eq(r, "ready and scheduled", []int64{m.Ready, m.Scheduled}, []int64{0, int64(len(records))})
	})
}

// A view does not outlive its queue, and a state that is cut is an error and no empty queue.
func TestMonitorOfALostQueue(t *testing.T) {
	withRig(t, func(r *rig) {
		r.ok(r.open(plain).Close())
		w := r.newWatcher()
		w.measure()
		r.ok(r.connect().Admin().DeleteGroup(r.ctx, "q"))
		kit.Eq(r, "queues after the deletion", len(w.Monitor.Metrics().Queues), 0)

		r.produce(job("a"))
		r.ok(r.open(plain).Close())
		kit.Eq(r, "ready in the new queue", w.measure().Ready, 1)

		r.cut(stateTopic)
		m := r.newWatcher().Monitor.Metrics()
		kit.Eq(r, "error and queues", []bool{errors.Is(m.Err, stream.ErrCorrupt), len(m.Queues) == 0}, []bool{true, true})
	})
}

// Only the keeper has counters. Another instance leaves them out, and also the backlog while no keeper answers.
func TestInstancesLeaveOutWhatTheyDoNotKnow(t *testing.T) {
	withRig(t, func(r *rig) {
		keeper, other := r.open(plain), r.open(plain)
		if r.keeper.Load() != keeper {
			keeper, other = other, keeper
		}
		r.produce(job("a"))
		has := func(in *instance, names ...string) (found []bool) {
			text := textOf(in.Metrics())
			for _, name := range names {
				found = append(found, strings.Contains(text, "\nrunnel_"+name))
			}
			return found
		}
		names := []string{"queue_ready_records", "queue_oldest_ready_seconds", "queue_accepted_total", "topics", "log_syncs_total"}
		kit.Eq(r, "the keeper's", has(keeper, names...), []bool{true, true, true, false, false})
		kit.Eq(r, "the other's", has(other, names...), []bool{true, false, false, false, false})
		kit.Eq(r, "its count of workers", other.Metrics().Queues["q"].Clients, 2)
		keeper.kill()
		kit.Eq(r, "without a keeper", has(other, "queue_ready_records", "metrics_incomplete 1"), []bool{false, true})

		ctx, cancel := context.WithTimeout(r.ctx, time.Minute)
		defer cancel()
		r.ok(other.queue.Close(ctx))
	})
}

// A view reads the records that have come since the last keeper, and shows each id as one job from its first answer on.
func TestViewCountsEachIDOnce(t *testing.T) {
	const ids = 5000 // more than counts read of any backlog
	withRig(t, func(r *rig) {
		r.ok(r.open(plain).Close())
		var records []stream.Record
		for i := range 2 * ids {
			records = append(records, job(fmt.Sprint(i%ids), stream.Replace(0)))
		}
		r.produce(records...)
		w := r.newWatcher()
		groups := kit.Must(w.Admin().Groups(backend.OnlyLooking(r.ctx), "q"))(r)
		kit.Eq(r, "ready", groups[0].Queue.Ready, ids)
		kit.Eq(r, "writes", w.writes.Load(), 0)
	})
}
