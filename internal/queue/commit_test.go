package queue

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// failStore makes the disk refuse all changes, until repair is called.
func (f *fixture) failStore() (repair func()) {
	synctest.Wait() // the store's own work must not meet the fault first
	var broken atomic.Bool
	broken.Store(true)
	f.disk.Inject(func(op vfs.Op) error {
		if broken.Load() && op.Kind < vfs.OpRead {
			return errors.New("the disk is broken")
		}
		return nil
	})
	return func() {
		broken.Store(false)
		kit.Check(f, f.store.Recover(f.store.Err()))
	}
}

func TestNoDeliveryWithoutADurableAttempt(t *testing.T) {
	withQueue(t, meta.Queue{MaxAttempts: 5}, 1, func(f *fixture) {
		repair := f.failStore()
		_, err := f.acquire(1, time.Minute)
		f.wantError(err, context.DeadlineExceeded)
		f.wantError(err, kafka.ErrMetaFailed)

		repair()
		f.take("0/1")
	})
}

func TestAnswerOfAFailedCommitIsInTheNext(t *testing.T) {
	withQueue(t, meta.Queue{MaxAttempts: 5}, 2, func(f *fixture) {
		leases := f.take("0/1", "1/1")
		repair := f.failStore()
		commit := kit.Must(f.member.Acknowledge(lease.Ack{Lease: leases[1]}))(f)
		f.wantError(commit.Wait(f.Context()), kafka.ErrOutcomeUnknown)

		repair()
		time.Sleep(2 * time.Second)
		f.crash()
		f.take("0/2")
	})
}

// The number of keys in the store grows with the open records, not with the finished ones.
func TestFinishedRecordsLeaveNoRuns(t *testing.T) {
	withQueue(t, meta.Queue{MaxAttempts: 5}, 100, func(f *fixture) {
		var acks []lease.Ack
		for _, l := range f.acquireNow(100) {
			answer := lease.Ack{Lease: l}
			if 10 <= l.Offset && l.Offset < 20 {
				answer.Type = lease.Release
			}
			acks = append(acks, answer)
		}
		f.answer(acks...)

		floor, runs, err := f.store.QueueState(meta.PartitionID{Topic: meta.TopicID{1}}, "q")
		kit.Check(f, err)
		kit.Eq(f, "floor", floor.Offset, 10)
		kit.Eq(f, "runs", len(runs), 0)
		kit.Eq(f, "runs begin at", floor.Next(), 100)
	})
}

func TestPauseOfAFailedCommitIsInTheNext(t *testing.T) {
	withQueue(t, meta.Queue{}, 0, func(f *fixture) {
		f.engine.change(func() {
			f.log.mayStage = true
			f.log.syncErr = errBroken
		})
		f.log.write(record{})
		_, err := f.acquire(1, time.Minute)
		f.wantError(err, errBroken)
		kit.Eq(f, "commits have backed off", f.describe().Counts.Syncs < 100, true)
		f.wantError(f.queue.Operator.SetPaused(f.Context(), true), errBroken)

		f.engine.change(func() { f.log.syncErr = nil })
		time.Sleep(2 * time.Second)
		kit.Eq(f, "durable end", kit.Must(f.log.Bounds())(f).Durable, 1)
		f.crash()
		f.takeNothing()
		kit.Check(f, f.queue.Operator.SetPaused(f.Context(), false))
		f.take("0/1")
	})
}

// The commit fails before it reaches the store, which therefore cannot have a part of it.
func TestAcknowledgementsOutliveACommitThatALogFails(t *testing.T) {
	withQueue(t, meta.Queue{}, 3, func(f *fixture) {
		leases := f.take("0/1", "1/1", "2/1")
		f.engine.change(func() {
			f.second.mayStage = true
			f.second.syncErr = errBroken
		})
		f.second.write(record{})
		kit.Must(f.member.Acknowledge(lease.Ack{Lease: leases[1]}))(f)
		f.wantDrained()

		f.engine.change(func() { f.second.syncErr = nil })
		time.Sleep(2 * time.Second)
		f.crash()
		f.wantDrained("0/2", "2/2", "jobs1:0/1")
	})
}

func TestFailedStoreStopsClassifying(t *testing.T) {
	withLimits(t, ledger.TinyLimits(3), meta.Queue{}, 0, func(f *fixture) {
		repair := f.failStore()
		f.log.add(distinctIDs(100)...)
		time.Sleep(time.Minute)
		kit.Eq(f, "few jobs are in memory", f.classified() < 10, true)
		repair()
		kit.Eq(f, "first job", kit.Must(f.acquire(1, time.Minute))(f)[0].Offset, 0)
		kit.Eq(f, "other jobs", len(f.acquireNow(100)), 99)
	})
}

// A transaction that the engine's Close has given up on ends later, and its change finds no commit.
func TestFlushAfterTheLastCommit(t *testing.T) {
	withQueue(t, meta.Queue{}, 1, func(f *fixture) {
		pin := kit.Must(f.take("0/1")[0].PinFinish(f.Context(), nil))(f)
		closed := f.queue
		f.close()
		kit.Check(f, pin.Resolve(false))
		f.wantError(closed.Flush(f.Context()), kafka.ErrClosed)
		f.start(false)
	})
}
