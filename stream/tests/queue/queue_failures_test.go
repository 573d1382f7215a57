package queue_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// failOps makes operations of a kind fail on files whose path has part.
func (r *queueRig) failOps(kind vfs.OpKind, part string, err error) {
	internals.Broker(r.eng).SuspendJournal(true)
	r.sim.Inject(vfs.Failing(kind, part, err))
}

// slowSyncs lets each sync take that long, until restore is called.
func (r *queueRig) slowSyncs(d time.Duration) (restore func()) {
	r.sim.Inject(func(op vfs.Op) error {
		if op.Kind == vfs.OpSync {
			time.Sleep(d)
		}
		return nil
	})
	return func() { r.sim.Inject(nil) }
}

// While the store is down nothing is delivered and no attempt is used. Answers are stored when it is back.
func TestQueueOutlastsFailedStore(t *testing.T) {
	for kind, cause := range map[vfs.OpKind]error{vfs.OpSync: syscall.EIO, vfs.OpWrite: vfs.ErrNoSpace} {
		for _, answerFirst := range []bool{true, false} {
			withEngineRig(t, aboutFiles, 3, func(t *testing.T, r *queueRig) {
				q := r.queue(stream.QueueConfig{Lease: time.Hour})
				ds := r.receive(q, 2, "0#1 1#1")
				r.failOps(kind, "/meta/", cause)
				if !answerFirst {
					r.receive(q, 0, "")
				}
				kit.Is(r.t, q.Reject(r.ctx, nil, ds[0]), stream.ErrOutcomeUnknown)
				ctx, cancel := context.WithTimeout(r.ctx, time.Second)
				defer cancel()
				_, err := q.Receive(ctx, 0)
				kit.Is(r.t, err, stream.ErrMetaFailed)
				r.explains("metadata store failed")
				r.sim.Inject(nil)
				r.receiveWithin(time.Minute, q, 0, "2#1")
				r.powerCut()
				r.receive(r.queue(stream.QueueConfig{}), 0, "1#2 2#2")
			})
		}
	}
}

// A partition that loses its end has not delivered that end, and the offsets' new records are delivered.
func TestQueueOutlastsFailedPartition(t *testing.T) {
	withRunnelRig(t, aboutFiles, 1, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{Lease: time.Hour})
		ds := r.receive(q, 1, "0#1")
		r.failOps(vfs.OpSync, "/jobs-0/", syscall.EIO)
		r.send(r.producer(), stream.Record{Value: []byte("lost"), Acks: stream.AcksWritten})
		r.receiveWithin(time.Second, q, 0, "")
		r.explains("offline")
		r.sim.Inject(nil)
		time.Sleep(time.Minute)
		r.fill(rig.Jobs0, 1, 2)
		r.ok(q.Release(r.ctx, 0, ds...))
		r.receive(q, 0, "0#2 1#1")
	})
}

// A log that fails between the read of an unsynced record and the commit of its attempt holds up all commits. The queue
// then pauses. If it tried its other jobs again and again, the virtual clock would stop too.
func TestQueuePausesForAFailedLog(t *testing.T) {
	withRunnelRig(t, aboutFiles, 0, func(t *testing.T, r *queueRig) {
		rig.Create(t, r.eng, "other", 1)
		q := r.queue(stream.QueueConfig{Topics: []string{"jobs", "other"}, Lease: time.Hour})
		r.send(r.producer(), stream.Record{Value: []byte("staged"), Acks: stream.AcksWritten})
		r.sim.Inject(func(op vfs.Op) error {
			if op.Kind == vfs.OpSync && (strings.Contains(op.Name, "/jobs-0/") || strings.Contains(op.Name, "JOURNAL")) {
				return syscall.EIO
			}
			return nil
		})
		r.receive(q, 0, "")
		r.failOps(vfs.OpSync, "/jobs-0/", syscall.EIO)
		time.Sleep(5 * time.Second) // the store recovers
		r.fill(rig.TP("other", 0), 0, 1)
		var workers sync.WaitGroup
		for range 2 { // the job that one gives back wakes the other
			workers.Go(func() { r.receiveWithin(5*time.Second, q, 0, "") })
		}
		workers.Wait()

		r.sim.Inject(nil)
		time.Sleep(time.Minute)
		ds := kit.Must(q.Receive(r.ctx, 0))(t)
		kit.Eq(t, "deliveries", len(ds), 2)
		kit.Eq(t, "attempts", []int{ds[0].Attempt, ds[1].Attempt}, []int{1, 1})
	})
}

// A read error passes without a further call or append, for new records, retries and those that run alone.
func TestQueueRetriesFailedReads(t *testing.T) {
	withEngineRig(t, aboutFiles, 1, func(t *testing.T, r *queueRig) {
		for _, want := range []string{"0#1", "0#2", "0#3"} {
			r.powerCut()
			r.failOps(vfs.OpWindow, "/jobs-0/", syscall.EIO)
			q := r.queue(stream.QueueConfig{})
			r.receive(q, 0, "")
			r.explains("held back")
			time.AfterFunc(time.Minute, func() { r.sim.Inject(nil) })
			r.receiveWithin(2*time.Minute, q, 0, want)
			if text := kit.Must(r.eng.Admin().Explain(r.ctx, "q"))(t)[0].Text; strings.Contains(text, "held back") {
				t.Error(text)
			}
		}
	})
}

// Damaged records stay open and hold up no others, until SkipCorrupt gives them up.
func TestQueuePassesOverDamage(t *testing.T) {
	withRunnelRig(t, aboutFiles, 0, func(t *testing.T, r *queueRig) {
		const batchSize = 69
		for i := range 5 {
			r.fill(rig.Jobs0, i, i+1)
		}
		q := r.queue(stream.QueueConfig{})
		r.ok(q.Reject(r.ctx, nil, r.receive(q, 2, "0#1 1#1")...))
		r.ok(r.close())
		f := kit.Must(r.sim.Open("/data/topics/jobs-0/00000000000000000000.log", 0))(t)
		for _, offset := range []int64{0, 3} {
			kit.Must(f.WriteAt([]byte("x"), (offset+1)*batchSize-2))(t)
		}
		r.ok(errors.Join(f.Sync(), f.Close()))
		r.start()
		q = r.queue(stream.QueueConfig{})
		r.ok(q.Accept(r.ctx, r.receive(q, 0, "2#1 4#1")...))
		r.receiveWithin(time.Minute, q, 0, "")
		r.counts(0, 0, 1, 2)
		r.explains("offsets [3,4) are corrupt")
		var listed []error
		for _, err := range r.jobsOf("q").List(r.ctx, deadJobs) {
			listed = append(listed, err)
		}
		kit.Is(t, errors.Join(listed...), stream.ErrCorrupt)
		r.runNow(stream.JobFilter{Offset: new(int64(1))}, 1)
		r.ok(r.eng.SkipCorrupt(r.ctx, rig.Jobs0, 0, 5))
		synctest.Wait() // the queue reads the log again in the background
		r.counts(1, 0, 0, 0)
		r.ok(q.Accept(r.ctx, r.receive(q, 0, "1#1")...))
		r.explains("caught up")
	})
}

// Lost keys stop a queue until they are given up. Then it repeats work and skips none.
func TestQueueWithLostKeys(t *testing.T) {
	rig.WithMetaFixture(t, func(f *rig.MetaFixture) {
		r, c := &queueRig{t: f.T, ctx: f.Context(), eng: f.Eng}, stream.QueueConfig{Topics: []string{f.A.Topic}}
		q := r.queue(c)
		ds := r.receive(q, 3, "0#1 1#1 2#1")
		r.ok(errors.Join(q.Accept(r.ctx, ds[0], ds[2]), q.Reject(r.ctx, nil, ds[1])))
		f.Lose("\x08", "\x09\xff\xff\xff\xff\xff")
		f.Open()
		r.eng = f.Eng
		kit.Eq(f, "damaged places", len(f.Verify()), 1)
		f.WantCorrupt(f.Eng.Jobs("q").RunNow(r.ctx, deadJobs))
		q = r.queue(c)
		r.receive(q, 0, "")
		r.explains("metadata is corrupt")
		rig.Create(f, f.Eng, "jobs", 1)
		r.fill(rig.Jobs0, 0, 1)
		r.receive(r.queue(stream.QueueConfig{Group: "new topic"}), 0, "0#1")
		kit.Eq(f, "queues", f.SkipCorrupt().Queues, true)
		r.receive(q, 3, "1#1 2#1 3#1")
	})
}

// State past the log end hides no new record. Verify reports a value that does not decode; DeleteGroup removes it.
func TestQueueWithForeignState(t *testing.T) {
	rig.WithMetaFixture(t, func(f *rig.MetaFixture) {
		r, c := &queueRig{t: f.T, ctx: f.Context(), eng: f.Eng}, stream.QueueConfig{Topics: []string{f.A.Topic}}
		r.queue(c)
		setFloor := func(v []byte) {
			f.WithStore(func(db *pebble.DB) { r.ok(db.Set([]byte("\x09"+f.Prefix[f.A][1:]+"\x01q"), v, nil)) })
			f.Open()
			r.eng = f.Eng
		}
		setFloor([]byte{7: 99, 15: 0})
		r.fill(f.A, 20, 21)
		r.receive(r.queue(c), 0, "20#1")
		kit.Eq(f, "clamped", f.Eng.Metrics().OffsetsClamped, 1)
		setFloor([]byte("short"))
		kit.Eq(f, "reports", len(f.Verify()), 1)
		r.explains("corrupt")
		r.ok(f.Eng.Admin().DeleteGroup(r.ctx, "q"))
		kit.Eq(f, "reports", len(f.Verify()), 0)
	})
}

// A SetOffsets that fails for one topic leaves the jobs of the others as they were.
func TestFailedQueueOffsetsChangeNoOtherTopic(t *testing.T) {
	rig.WithMetaFixture(t, func(f *rig.MetaFixture) {
		r, c := &queueRig{t: f.T, ctx: f.Context(), eng: f.Eng}, stream.QueueConfig{Topics: []string{f.A.Topic}}
		q := r.queue(c)
		r.ok(q.Accept(r.ctx, r.receive(q, 2, "0#1 1#1")...))
		r.queue(stream.QueueConfig{Topics: []string{f.B.Topic}})
		topicOfB := f.Prefix[f.B][1 : len(f.Prefix[f.B])-4]
		delta := "\x0b" + topicOfB + "\xff\xff\xff\xff\x01qy" + strings.Repeat("\x00", 8)
		f.WithStore(func(db *pebble.DB) { r.ok(db.Set([]byte(delta), []byte{0xff}, nil)) })
		f.Open()
		r.eng = f.Eng

		for range 40 { // the topics are loaded in any order
			kit.Is(r.t, f.Eng.Admin().SetOffsets(r.ctx, "q", stream.Offsets{f.A: {Offset: 9}, f.B: {Offset: 9}}), stream.ErrCorrupt)
		}
		r.receive(r.queue(c), 1, "2#1")
	})
}

// DeleteGroup removes a queue's state even if its list of topics is lost. A new queue of that name skips nothing.
func TestQueueIsDeletedWithoutItsSettings(t *testing.T) {
	rig.WithMetaFixture(t, func(f *rig.MetaFixture) {
		r, c := &queueRig{t: f.T, ctx: f.Context(), eng: f.Eng}, stream.QueueConfig{Topics: []string{f.A.Topic}}
		other := stream.QueueConfig{Group: "qq", Topics: c.Topics}
		for _, q := range []stream.Queue{r.queue(c), r.queue(other)} {
			r.ok(q.Accept(r.ctx, r.receive(q, 1, "0#1")...))
		}
		f.WithStore(func(db *pebble.DB) { r.ok(db.Set([]byte("\x08q"), []byte("{"), nil)) })
		f.Open()
		r.eng = f.Eng
		r.ok(f.Eng.Admin().DeleteGroup(r.ctx, "q"))
		r.receive(r.queue(c), 1, "0#1")
		r.receive(r.queue(other), 1, "1#1")
	})
}

// A Run whose last outcomes cannot be stored does not look like one that has stopped cleanly.
func TestQueueRunReportsFailedLastStore(t *testing.T) {
	withRunnelRig(t, aboutFiles, 1, func(t *testing.T, r *queueRig) {
		ctx, cancel := context.WithCancel(r.ctx)
		defer cancel()
		err := r.queue(stream.QueueConfig{}).Run(ctx, func(context.Context, *stream.Delivery) error {
			r.failOps(vfs.OpSync, "/meta/", syscall.EIO)
			cancel()
			return nil
		})
		r.sim.Inject(nil)
		time.Sleep(time.Minute)
		kit.Is(r.t, err, stream.ErrOutcomeUnknown)
		kit.Eq(t, "matches context.Canceled", errors.Is(err, context.Canceled), false)
	})
}

// failStoreDuring runs fn while the store cannot write, and waits until it has recovered.
func (r *queueRig) failStoreDuring(fn func()) {
	r.failOps(vfs.OpWrite, "/meta/", syscall.EIO)
	fn()
	r.sim.Inject(nil)
	time.Sleep(time.Minute)
}

// A pause whose commit has failed holds, and is stored once that is possible.
func TestPauseOutlastsAFailedCommit(t *testing.T) {
	withRunnelRig(t, aboutFiles, 1, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{})
		r.failStoreDuring(func() { kit.Is(r.t, r.jobsOf("q").Pause(r.ctx), stream.ErrOutcomeUnknown) })
		r.receive(q, 0, "")
		r.powerCut()
		r.receive(r.queue(stream.QueueConfig{}), 0, "")
		r.explains("paused")
	})
}

// New offsets whose commit has failed still replace all that the queue had stored.
func TestQueueOffsetsOutlastAFailedCommit(t *testing.T) {
	withRunnelRig(t, aboutFiles, 4, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{})
		ds := r.receive(q, 0, "0#1 1#1 2#1 3#1")
		r.ok(errors.Join(q.Accept(r.ctx, ds[1]), q.Reject(r.ctx, nil, ds[3]), q.Close(r.ctx)))
		r.failStoreDuring(func() {
			kit.Is(r.t, r.eng.Admin().SetOffsets(r.ctx, "q", stream.Offsets{rig.Jobs0: {}}), stream.ErrOutcomeUnknown)
		})
		r.powerCut()
		r.receive(r.queue(stream.QueueConfig{}), 0, "0#1 1#1 2#1 3#1")
	})
}

// A NewQueue that has failed does not keep the queue open.
func TestFailedNewQueueLeavesNoMember(t *testing.T) {
	withRunnelRig(t, aboutFiles, 0, func(t *testing.T, r *queueRig) {
		r.ok(r.queue(stream.QueueConfig{}).Close(r.ctx))
		r.failStoreDuring(func() {
			_, err := r.client().NewQueue(r.ctx, stream.QueueConfig{Group: "q", Topics: []string{"jobs"}})
			kit.Is(r.t, err, stream.ErrMetaFailed)
		})
		r.ok(r.eng.Admin().DeleteGroup(r.ctx, "q"))
	})
}

// A queue whose deletion has not reached the disk goes on with its state.
func TestQueueOutlastsAFailedDeletion(t *testing.T) {
	withRunnelRig(t, aboutFiles, 2, func(t *testing.T, r *queueRig) {
		q := r.queue(stream.QueueConfig{})
		r.ok(errors.Join(q.Accept(r.ctx, r.receive(q, 1, "0#1")...), q.Close(r.ctx)))
		r.failStoreDuring(func() { kit.Is(r.t, r.eng.Admin().DeleteGroup(r.ctx, "q"), stream.ErrMetaFailed) })
		r.receive(r.queue(stream.QueueConfig{}), 0, "1#1")
	})
}

// A topic that is added again right after the failed commit of its removal begins anew, and keeps what is done then.
func TestTopicReturnsAfterAFailedRemoval(t *testing.T) {
	withRunnelRig(t, aboutFiles, 2, func(t *testing.T, r *queueRig) {
		c := stream.QueueConfig{Group: "q", Topics: []string{"jobs"}}
		q := r.queue(c)
		r.ok(errors.Join(q.Accept(r.ctx, r.receive(q, 1, "0#1")...), q.Close(r.ctx)))
		r.failOps(vfs.OpWrite, "/meta/", syscall.EIO)
		kit.Is(r.t, r.eng.Admin().DeleteOffsets(r.ctx, "q", rig.Jobs0), stream.ErrOutcomeUnknown)
		time.Sleep(1234 * time.Millisecond) // the store and the queue then try again at different times
		r.sim.Inject(nil)

		q, err := r.client().NewQueue(r.ctx, c)
		for began := time.Now(); errors.Is(err, stream.ErrMetaFailed) && time.Since(began) < time.Minute; {
			time.Sleep(10 * time.Millisecond)
			q, err = r.client().NewQueue(r.ctx, c)
		}
		r.ok(err)
		r.ok(q.Accept(r.ctx, r.receive(q, 0, "0#1 1#1")...))
		r.powerCut()
		r.receive(r.queue(c), 0, "")
	})
}

// Only crashes in a row make the queue run jobs in smaller sets. An attempt that ends in order begins the count again.
func TestAnswerResetsTheCountOfCrashes(t *testing.T) {
	withEngineRig(t, crashesWithTheEngine, 4, func(t *testing.T, r *queueRig) {
		r.receive(r.queue(stream.QueueConfig{}), 0, "0#1 1#1 2#1 3#1")
		r.powerCut()
		q := r.queue(stream.QueueConfig{})
		r.ok(q.Release(r.ctx, 0, r.receive(q, 0, "0#2 1#2 2#2 3#2")...))
		r.receive(q, 0, "0#3 1#3 2#3 3#3")
		r.powerCut()
		r.receive(r.queue(stream.QueueConfig{}), 0, "0#4 1#4 2#4 3#4")
		r.powerCut()
		r.receive(r.queue(stream.QueueConfig{}), 0, "0#5")
	})
}
