package queue_test

import (
	"context"
	"fmt"
	"math"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// A new queue begins at the log start, and each queue gets every record.
func TestQueueBeginsAtLogStart(t *testing.T) {
	withQueueRig(t, 4, func(t *testing.T, r *queueRig) {
		r.ok(r.admin().DeleteRecords(r.ctx, map[stream.TopicPartition]int64{rig.Jobs0: 2}))
		names := []string{"q", "q\x00", "\xff\xfe", "\xff\xfd", strings.Repeat("q", 255)}
		if r.differs(namesTopics) {
			for _, name := range names[2:] {
				_, err := r.client().NewQueue(r.ctx, stream.QueueConfig{Group: name, Topics: []string{"jobs"}})
				kit.Is(r.t, err, stream.ErrInvalidGroup)
			}
			kit.Eq(t, "groups", len(kit.Must(r.admin().Groups(r.ctx))(t)), 0)
			names = append(names[:2], "é", strings.Repeat("q", 233))
		}
		for _, name := range names {
			q := r.queue(stream.QueueConfig{Group: name})
			r.ok(q.Accept(r.ctx, r.receive(q, 0, "2#1 3#1")[1]))
		}
		r.powerCut()
		for _, name := range names {
			r.receiveWithin(time.Minute, r.queue(stream.QueueConfig{Group: name}), 0, "2#2")
		}
		kit.Eq(t, "removed", r.removedRecords(), 0)
	})
}

// A name is either a consumer group or a queue, until it is deleted.
func TestQueueNameIsNoGroupName(t *testing.T) {
	withQueueRig(t, 1, func(t *testing.T, r *queueRig) {
		offsets := stream.Offsets{rig.Jobs0: {Offset: 1}}
		r.queue(stream.QueueConfig{})
		r.ok(r.admin().SetOffsets(r.ctx, "offsets", offsets))
		r.powerCut()
		admin := r.admin()
		rig.NewConsumer(t, r.direct(), stream.ConsumerConfig{Group: "member", Topics: []string{"jobs"}})
		for _, name := range []string{"offsets", "member"} {
			_, err := r.client().NewQueue(r.ctx, stream.QueueConfig{Group: name, Topics: []string{"jobs"}})
			kit.Is(r.t, err, stream.ErrInconsistentProtocol)
			_, err = r.jobsOf(name).RunNow(r.ctx, deadJobs)
			kit.Is(r.t, err, stream.ErrInconsistentProtocol)
		}
		c, err := r.direct().NewConsumer(r.ctx, stream.ConsumerConfig{Group: "q", Topics: []string{"jobs"}})
		if err == nil && r.cluster != nil { // a cluster's consumer joins in the background
			_, err = c.Poll(r.ctx, 0)
			r.ok(c.Close(r.ctx))
		}
		kit.Is(r.t, err, stream.ErrInconsistentProtocol)
		r.deleteQueue()
		r.ok(admin.SetOffsets(r.ctx, "q", offsets))
	})
}

// An open transaction holds back what follows it. Aborted records and markers are never delivered and leave no state.
func TestQueueDeliversCommittedRecords(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		q, p := r.queue(stream.QueueConfig{}), rig.NewProducer(t, r.direct(), stream.ProducerConfig{TransactionalID: "x"})
		tx := kit.Must(p.Begin(r.ctx))(t)
		r.send(tx, stream.Record{Value: []byte("aborted")})
		r.fill(rig.Jobs0, 1, 2)
		r.receive(q, 0, "")
		if r.differs(seesPastTxns) {
			r.explains("an open transaction", `client "worker" holds 0`)
		} else {
			r.explains("open transaction x")
		}
		r.ok(tx.Abort(r.ctx))
		r.ok(q.Accept(r.ctx, r.receive(q, 0, "1#1")...))
		tx = kit.Must(p.Begin(r.ctx))(t)
		r.send(tx, stream.Record{Value: []byte("committed")})
		time.AfterFunc(time.Millisecond, func() { rig.Report(t, tx.Commit(r.ctx)) })
		r.ok(q.Accept(r.ctx, r.receive(q, 0, "committed#1")...))
		r.receive(q, 0, "")
		kit.Eq(t, "floor", kit.Must(r.client().Admin().Groups(r.ctx, "q"))(t)[0].Offsets[rig.Jobs0].Offset, 5)
		kit.Eq(t, "removed", r.removedRecords(), 0)
	})
}

// A waiting worker starts the sync of a written record, and Accept is durable and never ahead of the log.
func TestQueueAcceptFollowsTheLog(t *testing.T) {
	withQueueRig(t, 1, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{})
		r.ok(q.Accept(r.ctx, r.receive(q, 1, "0#1")...))
		r.send(r.producer(), stream.Record{Value: []byte("1"), Acks: stream.AcksWritten})
		began := time.Now()
		r.ok(q.Accept(r.ctx, r.receive(q, 1, "1#1")...))
		kit.Eq(t, "time", time.Since(began), 0)
		r.powerCut()
		kit.Eq(t, "log end", rig.EndOf(t, r.direct(), rig.Jobs0), 2)
		r.receive(r.queue(stream.QueueConfig{}), 0, "")
	})
}

// A lease can be renewed and runs out on time. A call with a late or foreign delivery changes nothing.
func TestQueueLease(t *testing.T) {
	withQueueRig(t, 2, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{MaxAttempts: 2})
		ds := r.receive(q, 0, "0#1 1#1")
		time.Sleep(20 * time.Second)
		r.skew.Store(int64(time.Hour))
		r.ok(q.Renew(r.ctx, ds[1]))
		kit.Eq(t, "renewed for", time.Until(ds[1].Deadline), 30*time.Second)
		r.receiveWithin(time.Minute, q, 0, "0#2")
		kit.Eq(t, "late by", time.Since(ds[0].Deadline), 0)
		foreign := r.receive(r.queue(stream.QueueConfig{Group: "other"}), 1, "0#1")[0]
		for _, d := range []*stream.Delivery{ds[0], foreign, {}, nil} {
			kit.Is(r.t, q.Accept(r.ctx, ds[1], d), stream.ErrLeaseLost)
			kit.Is(r.t, q.Release(r.ctx, -1, d), stream.ErrLeaseLost)
			kit.Is(r.t, q.Reject(r.ctx, nil, d), stream.ErrLeaseLost)
			kit.Is(r.t, q.Renew(r.ctx, d), stream.ErrLeaseLost)
		}
		r.counts(0, 2, 0, 0)
		r.ok(q.Accept(r.ctx, ds[1], ds[1]))
		kit.Is(r.t, q.Accept(r.ctx, ds[1]), stream.ErrLeaseLost)
		time.Sleep(time.Minute)
		r.dead("0#2 the lease ran out")
	})
}

// An attempt is durable before the delivery. Closing the queue or the engine gives it back.
func TestQueueAttemptsAreDurable(t *testing.T) {
	withQueueRig(t, 1, func(t *testing.T, r *queueRig) {
		r.receive(r.queue(stream.QueueConfig{}), 0, "0#1")
		r.powerCut()
		q := r.queue(stream.QueueConfig{})
		ds := r.receive(q, 0, "0#2")
		r.ok(q.Close(r.ctx))
		kit.Is(r.t, q.Accept(r.ctx, ds...), stream.ErrClosed)
		r.powerCut()
		r.receive(r.queue(stream.QueueConfig{}), 0, "0#2")
		r.restart()
		r.receive(r.queue(stream.QueueConfig{}), 0, "0#2")
	})
}

// A step of the wall clock does not move a delay, and a restart keeps what is left of it.
func TestQueueDelayAndClockSteps(t *testing.T) {
	const year = 365 * 24 * time.Hour
	for _, c := range []struct {
		step, left time.Duration
		restart    bool
	}{
		{year, 40 * time.Second, false}, {-year, 40 * time.Second, false},
		{0, 40 * time.Second, true}, {year, 0, true}, {-year, time.Minute, true},
	} {
		withQueueRig(t, 2, func(t *testing.T, r *queueRig) {
			q := r.queue(stream.QueueConfig{Lease: math.MaxInt64})
			ds := r.receive(q, 0, "0#1 1#1")
			r.ok(q.Release(r.ctx, time.Minute, ds[0]))
			r.ok(q.Release(r.ctx, math.MaxInt64, ds[1]))
			time.Sleep(20 * time.Second)
			r.skew.Store(int64(c.step))
			if c.restart {
				r.powerCut()
				q = r.queue(stream.QueueConfig{})
			}
			began := time.Now()
			r.receiveWithin(time.Hour, q, 0, "0#2")
			kit.Eq(t, fmt.Sprint(c), time.Since(began), c.left)
		})
	}
}

// Attempts, lease and dead-letter topic apply to all values. Topics and backoff stay with each.
func TestQueueSettingsOfNameAndValue(t *testing.T) {
	withQueueRig(t, 1, func(t *testing.T, r *queueRig) {
		rig.Create(t, r.direct(), "more", 1)
		rig.Create(t, r.direct(), "dlq", 1)
		r.fill(rig.TP("more", 0), 7, 8)
		first := r.queue(stream.QueueConfig{MaxAttempts: 1, Backoff: func(int) time.Duration { return 0 }})
		last := r.queue(stream.QueueConfig{
			Topics: []string{"more"}, MaxAttempts: 2, Lease: time.Hour, DeadLetter: "dlq",
		})
		ds := r.receive(first, 0, "0#1")
		kit.Eq(t, "lease", time.Until(ds[0].Deadline), time.Hour)
		r.ok(first.Release(r.ctx, -1, ds...))
		r.receive(last, 0, "7#1")
		r.ok(first.Release(r.ctx, -1, r.receive(first, 0, "0#2")...))
		r.powerCut()
		r.dead("0#2 released at its last attempt")
		kit.Eq(t, "copies", rig.EndOf(t, r.direct(), rig.TP("dlq", 0)), 1)
		i := kit.Must(r.client().Admin().Groups(r.ctx))(t)[0].Queue
		kit.Eq(t, "stored", fmt.Sprintln(i.MaxAttempts, i.Lease, i.DeadLetter, i.Topics),
			"2 1h0m0s dlq [jobs more]\n")
	})
}

// A queue picks up added partitions and new topics. An answer for a deleted topic does not touch its successor.
func TestQueueFollowsTopics(t *testing.T) {
	withQueueRig(t, 1, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{})
		old := r.receive(q, 0, "0#1")
		var later sync.WaitGroup
		later.Go(func() { r.receive(q, 0, "5#1") })
		time.Sleep(time.Millisecond)
		r.ok(r.admin().AddPartitions(r.ctx, "jobs", 2))
		r.noticeTopics()
		r.fill(rig.TP("jobs", 1), 5, 6)
		later.Wait()
		r.ok(r.admin().DeleteTopic(r.ctx, "jobs"))
		r.explains("no topic of this name")
		rig.Create(t, r.direct(), "jobs", 2)
		r.noticeTopics()
		r.fill(rig.Jobs0, 10, 12)
		r.fill(rig.TP("jobs", 1), 20, 22)
		r.ok(q.Accept(r.ctx, old...))
		r.receive(q, 0, "10#1 20#1 11#1 21#1")
	})
}

// A caller that changes a delivery changes neither the next attempt nor what its answer is for.
func TestQueueDeliveryOwnsItsBytes(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		rec := stream.Record{Topic: "jobs", Key: []byte{}, Value: []byte("v"), Headers: []stream.Header{{Key: "h"}}}
		kit.Must(r.producer().ProduceAll(r.ctx, []stream.Record{rec, rec}, nil))(t)
		q := r.queue(stream.QueueConfig{})
		d := r.receive(q, 1, "v#1")[0]
		d.Value[0], d.Offset = 'x', 1
		r.ok(q.Release(r.ctx, 0, d))
		d = r.receive(q, 1, "v#2")[0]
		kit.Eq(t, "offset, nil key, nil header", fmt.Sprint(d.Offset, d.Key == nil, d.Headers[0].Value == nil),
			"0 false true")
	})
}

// NewQueue names every bad setting, and creates nothing.
func TestQueueConfigIsChecked(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		_, err := r.client().NewQueue(r.ctx, stream.QueueConfig{
			Group: strings.Repeat("g", 256), Topics: []string{"a/b", "d"}, DeadLetter: "d", Workers: math.MaxInt,
			Lease: -1, MaxRunTime: -1, DrainTimeout: -1, Interceptors: []stream.ConsumerInterceptor{nil},
		})
		kit.Is(r.t, err, stream.ErrInvalidConfig)
		kit.Contains(t, err.Error(), "Group", "a/b", "DeadLetter", "Workers", "Lease", "MaxRunTime", "DrainTimeout",
			"Interceptors")
		_, err = r.client().NewQueue(r.ctx, stream.QueueConfig{Group: "q", Topics: []string{"jobs"}, DeadLetter: "none"})
		kit.Is(r.t, err, stream.ErrUnknownTopic)
		_, err = r.client().Admin().Groups(r.ctx, "q")
		kit.Is(r.t, err, stream.ErrUnknownGroup)
	})
}

// A Receive that is cancelled or closed while its attempt is being stored loses no record and uses no attempt.
func TestQueueReceiveEndsDuringSync(t *testing.T) {
	for _, want := range []error{context.Canceled, stream.ErrClosed} {
		withRunnelRig(t, aboutFiles, 1, func(t *testing.T, r *queueRig) {
			q, returned := r.queue(stream.QueueConfig{}), make(chan struct{})
			ctx, cancel := context.WithCancel(r.ctx)
			defer cancel()
			interrupt := sync.OnceFunc(func() {
				if want == stream.ErrClosed {
					go func() { rig.Report(t, q.Close(r.ctx)) }()
				} else {
					cancel()
				}
				<-returned
			})
			r.sim.OnOp(func(vfs.Op) { interrupt() })
			_, err := q.Receive(ctx, 0)
			close(returned)
			kit.Is(r.t, err, want)
			time.Sleep(time.Second)
			r.powerCut()
			r.receive(r.queue(stream.QueueConfig{}), 0, "0#1")
		})
	}
}
