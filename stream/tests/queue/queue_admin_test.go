package queue_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf8"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Dead records keep reason, time and attempts in place. RunNow brings back the chosen ones, from attempt 1.
func TestDeadJobsAreKeptAndRevived(t *testing.T) {
	withQueueRig(t, 4, func(t *testing.T, r *queueRig) {
		q, died := r.queue(stream.QueueConfig{}), time.Now()
		ds := r.receive(q, 0, "0#1 1#1 2#1 3#1")
		r.ok(q.Reject(r.ctx, errors.New("bad"), ds[:3]...))
		r.ok(q.Reject(r.ctx, errors.New("\xff"+strings.Repeat("é", 1<<20)), ds[3]))
		time.Sleep(time.Minute)
		r.powerCut()
		r.dead("0#1 bad", "1#1 bad", "2#1 bad", "3#1 \uFFFD"+strings.Repeat("é", 509)+"...")
		second := stream.JobFilter{Offset: new(int64(1))}
		kit.Eq(t, "the time of its death", r.listJobs(second)[0].Ended.Equal(died), true)
		r.runNow(second, 1)
		r.powerCut()
		q = r.queue(stream.QueueConfig{})
		r.receive(q, 0, "1#1")
		r.receive(q, 0, "")
		kit.Eq(t, "revived", kit.Must(r.jobsOf("q").RunNow(r.ctx, deadJobs))(t), 3)
		r.receive(q, 0, "0#1 2#1 3#1")
		kit.Eq(t, "log end", rig.EndOf(t, r.direct(), rig.Jobs0), 4)
	})
}

// Wherever the power fails, a rejected record is delivered again or ends dead with its copy.
func TestQueueDeadLetterCopyComesFirst(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		rig.Create(t, r.direct(), "dlq", 1)
		r.fill(rig.TP("dlq", 0), 0, 1)
		r.send(r.producer(), stream.Record{Key: []byte("k"), Value: []byte("v"), Headers: []stream.Header{
			{Key: "h", Value: []byte("x")}, {Key: "__dlq.errors.group", Value: []byte("earlier")},
		}})
		q := r.queue(stream.QueueConfig{DeadLetter: "dlq"})
		ds := r.receive(q, 0, "v#1")
		r.afterEachCut(func() { r.ok(q.Reject(r.ctx, errors.New("bad"), ds...)) }, func() {
			if m := r.metrics(); m.Ready+m.InWork == 1 { // a worker's lease outlives the restart
				return
			}
			r.queue(stream.QueueConfig{DeadLetter: "dlq"}) // it writes a copy that is still owed
			time.Sleep(time.Millisecond)
			kit.Eq(t, "copied", rig.EndOf(t, r.direct(), rig.TP("dlq", 0)) > 1, true)
			c := streamtest.ReadAll(t, r.direct(), "dlq")[1]
			kit.Eq(t, "copy", fmt.Sprintf("%s %s %s", c.Key, c.Value, c.Headers), strings.ReplaceAll(
				"k v [{h x} {*topic jobs} {*partition 0} {*offset 0} {*group q} {*delivery.count 1} {*message bad}]",
				"*", "__dlq.errors."))
		})
		r.dead("v#1 bad")
	})
}

// A record whose copy fails is dead, holds up no other, and is copied when that works.
func TestQueueDeadLetterCopyIsRetried(t *testing.T) {
	withQueueRig(t, 2, func(t *testing.T, r *queueRig) {
		rig.Create(t, r.direct(), "dlq", 1)
		q := r.queue(stream.QueueConfig{DeadLetter: "dlq"})
		r.ok(r.admin().DeleteTopic(r.ctx, "dlq"))
		kit.Is(r.t, q.Reject(r.ctx, nil, r.receive(q, 1, "0#1")...), stream.ErrUnknownTopic)
		r.ok(q.Accept(r.ctx, r.receive(q, 0, "1#1")...))
		r.powerCut()
		r.counts(0, 0, 0, 1)
		time.Sleep(time.Minute)
		r.explains("dead-letter copies missing: 1, retrying after: cannot copy jobs-0 offset 0 to dead-letter topic dlq")
		r.jobs(stream.JobFilter{}, "0 dead")
		rig.Create(t, r.direct(), "dlq", 1)
		time.Sleep(11 * time.Second)
		kit.Eq(t, "copies", rig.Values(streamtest.ReadAll(t, r.direct(), "dlq")), []string{"0"})
		r.dead("0#1 rejected")
	})
}

// A record that the dead-letter topic can never take is dead all the same, and says why it has no copy.
func TestQueueDeadLetterWithoutACopy(t *testing.T) {
	withQueueRig(t, 1, func(t *testing.T, r *queueRig) {
		r.ok(r.admin().CreateTopic(r.ctx, "dlq", stream.TopicConfig{Cleanup: stream.CleanupCompact}))
		r.ok(r.admin().AlterTopic(r.ctx, "jobs", map[string]string{"max.message.bytes": "4000000"}))
		p := rig.NewProducer(t, r.direct(), stream.ProducerConfig{MaxMessageBytes: 4_000_000})
		r.send(p, stream.Record{Key: []byte("k"), Value: make([]byte, 2<<20)})
		q := r.queue(stream.QueueConfig{DeadLetter: "dlq"})
		r.ok(q.Reject(r.ctx, errors.New(strings.Repeat("bad ", 500)), kit.Must(q.Receive(r.ctx, 2))(t)...))
		r.powerCut()
		r.counts(0, 0, 0, 2)
		for d, err := range r.jobsOf("q").List(r.ctx, deadJobs) {
			r.ok(err)
			why := []string{"has no key", "record is too large"}[d.Offset]
			kit.Contains(t, d.LastError, "bad bad", "dlq has no copy", why)
			kit.Eq(t, "the reason fits", len(d.LastError) <= 1024, true)
		}
	})
}

// inEveryState leaves record 0 accepted, 1 dead, 2 retrying in an hour, and 3 in work.
func (r *queueRig) inEveryState() (q stream.Queue, inWork *stream.Delivery) {
	r.t.Helper()
	q = r.queue(stream.QueueConfig{Lease: 24 * time.Hour})
	ds := r.receive(q, 4, "0#1 1#1 2#1 3#1")
	r.ok(errors.Join(q.Accept(r.ctx, ds[0]), q.Reject(r.ctx, nil, ds[1]), q.Release(r.ctx, time.Hour, ds[2])))
	return q, ds[3]
}

// Groups, Explain and metrics show a queue. DeleteGroup makes it begin again.
func TestQueueIsDescribed(t *testing.T) {
	withQueueRig(t, 6, func(t *testing.T, r *queueRig) {
		r.inEveryState()
		odd := "\xff"
		if r.differs(namesTopics) {
			odd = "é"
		}
		r.queue(stream.QueueConfig{Group: odd})
		r.ok(r.admin().SetOffsets(r.ctx, "z", stream.Offsets{rig.Jobs0: {}}))
		time.Sleep(time.Minute)
		for _, names := range [][]string{nil, {"q", "z", odd}} {
			gs := kit.Must(r.admin().Groups(r.ctx, names...))(t)
			kit.Eq(t, "names", gs[0].Group+gs[1].Group+gs[2].Group, "qz"+odd)
			kit.Eq(t, "lag", gs[0].Lag[rig.Jobs0], stream.Lag{Records: 4, Time: time.Minute})
			kit.Eq(t, "waiting", time.Until(gs[0].Queue.WaitingUntil), 59*time.Minute)
		}
		r.explains("no worker is free; 2 ready, 1 in work, 1 retrying until 2000-01-01T01:00:00", "1 dead", "1m0s old")
		var page strings.Builder
		r.ok(r.allMetrics().WritePrometheus(&page))
		kit.Contains(t, page.String(), `runnel_queue_ready_records{queue="q"} 2`,
			`runnel_queue_oldest_seconds{queue="q"} 60`, `runnel_queue_delivered_total{queue="q"} 4`)
		kit.Eq(t, "UTF-8", utf8.ValidString(page.String()), true)
		kit.Is(r.t, r.admin().DeleteGroup(r.ctx, "q"), stream.ErrGroupNotEmpty)

		r.restart()
		r.deleteQueue()
		r.powerCut()
		kit.Is(r.t, r.admin().DeleteGroup(r.ctx, "q"), stream.ErrUnknownGroup)
		r.inEveryState()
	})
}

// A read-only engine shows a queue, and refuses to change it.
func TestQueueOfAReadOnlyEngine(t *testing.T) {
	withEngineRig(t, aboutFiles, 6, func(t *testing.T, r *queueRig) {
		r.inEveryState()
		r.o.ReadOnly = true
		beside := kit.Must(stream.Open("/data", &r.o))(t)
		_, err := beside.Jobs("q").RunNow(r.ctx, deadJobs)
		r.ok(beside.Close())
		kit.Is(r.t, err, stream.ErrLocked)
		r.powerCut()
		r.dead("1#1 rejected") // first: only an open log knows its end after a crash
		r.counts(3, 0, 1, 1)
		_, err = r.jobsOf("q").RunNow(r.ctx, deadJobs)
		kit.Is(r.t, err, stream.ErrReadOnly)
		_, err = r.eng.NewQueue(r.ctx, stream.QueueConfig{Group: "q", Topics: []string{"jobs"}})
		kit.Is(r.t, err, stream.ErrReadOnly)
		kit.Is(r.t, r.admin().DeleteGroup(r.ctx, "q"), stream.ErrReadOnly)
	})
}

// Records that leave the log count as finished in whatever state they were, and are reported once.
func TestQueueRemovedRecords(t *testing.T) {
	for _, how := range []string{"DeleteRecords", "retention", "compaction"} {
		withEngineRig(t, removesRecords, 6, func(t *testing.T, r *queueRig) {
			q, inWork := r.inEveryState()
			admin := r.eng.Admin()
			switch how {
			case "DeleteRecords":
				r.ok(admin.DeleteRecords(r.ctx, map[stream.TopicPartition]int64{rig.Jobs0: -1}))
			case "retention":
				r.ok(admin.AlterTopic(r.ctx, "jobs", map[string]string{"retention.ms": "60000"}))
			case "compaction": // it removes records without a key
				r.ok(admin.AlterTopic(r.ctx, "jobs", map[string]string{"cleanup.policy": "compact", "segment.ms": "1"}))
			}
			time.Sleep(10 * time.Minute)
			kit.Eq(t, how+" is reported unasked", r.removedRecords() >= 3, true)
			r.ok(q.Release(r.ctx, 0, inWork))
			r.counts(0, 0, 0, 0)
			r.send(r.producer(), stream.Record{Key: []byte("k"), Value: []byte("new")})
			r.receive(q, 0, "new#1")
			kit.Eq(t, how, r.metrics().Removed, 5)
			r.receive(r.queue(stream.QueueConfig{Group: "later"}), 0, "new#1")
			r.powerCut()
			r.counts(1, 0, 0, 0)
			kit.Eq(t, how, r.removedRecords(), 5)
		})
	}
}

// A queue cannot read its own dead letters through a second Queue value: one bad record would fill the disk.
func TestQueueRefusesDeadLetterLoop(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		first, c := r.queue(stream.QueueConfig{}), stream.QueueConfig{Group: "q", Topics: []string{"other"}}
		c.DeadLetter = "jobs"
		_, err := r.client().NewQueue(r.ctx, c)
		kit.Is(r.t, err, stream.ErrInvalidConfig)
		r.ok(first.Close(r.ctx))
		r.queue(c)
	})
}

// Removed records are also reported for topics and partitions that were created while the queue was not open.
func TestQueueReportsRemovalsInUnseenPartitions(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		r.queue(stream.QueueConfig{Topics: []string{"later"}})
		r.restart()
		rig.Create(t, r.direct(), "later", 1)
		r.fill(rig.TP("later", 0), 0, 5)
		r.ok(r.admin().DeleteRecords(r.ctx, map[stream.TopicPartition]int64{rig.TP("later", 0): 3}))
		r.noticeTopics()
		r.counts(2, 0, 0, 0)
		r.receive(r.queue(stream.QueueConfig{Group: "new", Topics: []string{"later"}}), 0, "3#1 4#1")
		kit.Eq(t, "removed", r.removedRecords(), 3)
	})
}

// A panic in the event neither ends the process nor leaves the queue locked.
func TestQueueOutlastsPanicInEvent(t *testing.T) {
	withRunnelRig(t, aboutTheEngine, 2, func(t *testing.T, r *queueRig) {
		r.o.Events.QueueRecordsRemoved = func(string, stream.TopicPartition, int64) { panic("event") }
		r.restart()
		q := r.queue(stream.QueueConfig{})
		r.ok(r.eng.Admin().DeleteRecords(r.ctx, map[stream.TopicPartition]int64{rig.Jobs0: 1}))
		r.receive(q, 0, "1#1")
	})
}

// When compaction has removed aborted records and their markers, committed records keep their state and no aborted one
// is delivered.
func TestQueueOutlastsMarkerRemoval(t *testing.T) {
	withRunnelRig(t, removesRecords, 0, func(t *testing.T, r *queueRig) {
		q, p := r.queue(stream.QueueConfig{}), rig.NewProducer(t, r.eng, stream.ProducerConfig{TransactionalID: "x"})
		for i := range 6 {
			tx, v := kit.Must(p.Begin(r.ctx))(t), fmt.Append(nil, i)
			r.send(tx, stream.Record{Key: v, Value: v})
			if i%2 == 0 {
				r.ok(tx.Abort(r.ctx))
			} else {
				r.ok(tx.Commit(r.ctx))
			}
		}
		r.ok(q.Reject(r.ctx, nil, r.receive(q, 2, "1#1 3#1")...))
		r.ok(r.eng.Admin().AlterTopic(r.ctx, "jobs", map[string]string{
			"cleanup.policy": "compact", "segment.ms": "1", "delete.retention.ms": "1", "min.cleanable.dirty.ratio": "0",
		}))
		for range 3 {
			r.send(r.producer(), stream.Record{Key: []byte("k"), Value: []byte("last")})
			time.Sleep(10 * time.Minute)
		}
		f := kit.Must(kit.Must(internals.Broker(r.eng).Catalog.Partition(rig.Jobs0))(t).Log())(t)
		marker := f.NewCursor(1)
		kit.Eq(t, "the first marker is gone", kit.Must(marker.Next(2))(t).Empty(), true)
		marker.Close()
		r.dead("1#1 rejected", "3#1 rejected")
		kit.Eq(t, "removed", r.removedRecords(), 2) // the earlier values of "k"
		kit.Must(r.jobsOf("q").RunNow(r.ctx, deadJobs))(t)
		r.receive(q, 0, "1#1 3#1 5#1 last#1")
	})
}

// A queue that is being created is unknown or there. No call takes its name for a consumer group's.
func TestAdminCallsWhileAQueueIsCreated(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		ctx, admin := t.Context(), eng.Admin()
		for round := range 20 {
			name := fmt.Sprint("q", round)
			var callers sync.WaitGroup
			call := func(fn func() error) {
				callers.Go(func() {
					for range 20 {
						if err := fn(); err != nil && !errors.Is(err, stream.ErrUnknownGroup) {
							t.Error(err)
						}
					}
				})
			}
			call(func() error {
				_, err := eng.Jobs(name).RunNow(ctx, deadJobs)
				return err
			})
			call(func() error {
				_, err := admin.Explain(ctx, name)
				return err
			})
			q := kit.Must(eng.NewQueue(ctx, stream.QueueConfig{Group: name, Topics: []string{"a"}}))(t)
			callers.Wait()
			kit.Check(t, q.Close(ctx))
		}
	})
}

// A call that has had to wait for the creation of a queue finds that queue.
func TestAdminCallsWaitForAQueueThatIsBeingCreated(t *testing.T) {
	withRunnelRig(t, aboutFiles, 0, func(t *testing.T, r *queueRig) {
		resumed := make(chan struct{})
		internals.Broker(r.eng).SuspendJournal(true)
		r.sim.Inject(func(op vfs.Op) error {
			if op.Kind == vfs.OpSync && strings.Contains(op.Name, "/meta/") {
				<-resumed
			}
			return nil
		})
		var calls sync.WaitGroup
		start := func(call func() error) {
			calls.Go(func() { rig.Report(t, call()) })
			synctest.Wait()
		}
		start(func() error { // with FromGroup, the name is held during a sync
			_, err := r.client().NewQueue(r.ctx, stream.QueueConfig{Group: "q", Topics: []string{"jobs"}, FromGroup: "q"})
			return err
		})
		start(func() error {
			_, err := r.jobsOf("q").RunNow(r.ctx, deadJobs)
			return err
		})
		start(func() error {
			_, err := r.client().Admin().Explain(r.ctx, "q")
			return err
		})
		close(resumed)
		calls.Wait()
	})
}
