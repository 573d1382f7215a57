package queue

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

func TestUnsyncedRecordIsSyncedBeforeItsDelivery(t *testing.T) {
	withQueue(t, meta.Queue{MaxAttempts: 5}, 0, func(f *fixture) {
		time.AfterFunc(time.Minute, func() { f.log.write(record{}) })
		record := f.takeAfter(time.Minute, "0/1")[0].TakeRecord()
		kit.Eq(f, "value", string(record.Value), "job 0")
		kit.Eq(f, "durable end", kit.Must(f.log.Bounds())(f).Durable, 1)
	})
}

// Closing gives back the attempts of open leases, and keeps those that have failed with what is left of their delays.
func TestAttemptsAndDelaysSurviveAReopen(t *testing.T) {
	withQueue(t, meta.Queue{MaxAttempts: 5}, 3, func(f *fixture) {
		leases := f.take("0/1", "1/1", "2/1")
		f.answer(lease.Ack{Lease: leases[0]}, lease.Ack{Lease: leases[1], Type: lease.Release, Delay: time.Minute})

		f.reopen(50*time.Second - ledger.CommitDelay)
		f.take("2/1")
		f.takeAfter(10*time.Second, "1/2")
	})
}

// Jobs that were in work during two crashes run a few at a time. Only one that then crashes alone dies.
func TestCrashesCountAndSingleOutTheirCause(t *testing.T) {
	withQueue(t, meta.Queue{MaxAttempts: 3}, 2, func(f *fixture) {
		f.take("0/1", "1/1")
		f.crash()
		f.take("0/2", "1/2")
		f.crash()
		f.take("0/3")
		f.crash()
		kit.Eq(f, "dead after a crash that it had not to itself", f.dead(), nil)

		f.answer(lease.Ack{Lease: f.take("1/3")[0]})
		f.take("0/4")
		f.crash()
		kit.Eq(f, "dead", f.dead(), []string{"0: the process crashed while only this record was in work"})
	})
}

// A notification is enough: no worker has to ask for a record.
func TestRetentionReachesAnIdleQueue(t *testing.T) {
	withQueue(t, meta.Queue{MaxAttempts: 5}, 3, func(f *fixture) {
		leases := f.take("0/1", "1/1", "2/1")
		f.answer(lease.Ack{Lease: leases[0], Type: lease.Reject}, lease.Ack{Lease: leases[1]})
		f.member.Leave()
		time.Sleep(time.Second)

		f.log.add(record{}, record{})
		f.log.change(func() { f.log.start = 4 })
		f.coordinator.LogChanged(jobs, 0)
		time.Sleep(time.Second)

		floor, runs, err := f.store.QueueState(meta.PartitionID{Topic: meta.TopicID{1}}, "q")
		kit.Check(f, err)
		kit.Eq(f, "stored floor", floor.Offset, 4)
		kit.Eq(f, "stored runs", len(runs), 0)
		kit.Eq(f, "removed: one dead, one returned, one new", f.describe().Counts.Removed, 3)
	})
}

func TestRetentionDuringARead(t *testing.T) {
	withQueue(t, meta.Queue{}, 0, func(f *fixture) {
		f.leave()
		f.log.add(record{})
		f.log.add(record{})
		f.engine.change(func() { f.log.trimOnRead = 1 })
		kit.Eq(f, "jobs", f.find(query.Filter{}), []string{"1 fresh"})
		kit.Eq(f, "removed", f.describe().Counts.Removed, 1)
	})
}

// No notification says that the log works again.
func TestQueueTriesAFailedLogAgain(t *testing.T) {
	for _, fail := range []func(*fakeLog, error){
		func(l *fakeLog, err error) { l.boundsErr = err },
		func(l *fakeLog, err error) { l.syncErr = err },
	} {
		withQueue(t, meta.Queue{}, 0, func(f *fixture) {
			f.engine.change(func() { fail(f.log, errBroken) })
			f.log.write(record{})
			time.AfterFunc(time.Minute, func() { f.engine.change(func() { fail(f.log, nil) }) })
			f.take("0/1")
		})
	}
}

func TestRecordThatCannotBeReadAtItsStartIsTriedAgain(t *testing.T) {
	withQueue(t, meta.Queue{}, 1, func(f *fixture) {
		f.find(query.Filter{})
		f.log.failRead(0, errBroken)
		f.reopen(0)
		_, err := f.acquire(1, time.Minute)
		f.wantError(err, errBroken)
		time.AfterFunc(time.Minute, func() { f.log.failRead(0, nil) })
		f.take("0/1")
	})
}

// Partitions with unsynced records stay in the list for classifying. If none can be read, the dispatcher still sleeps.
func TestUnreadablePartitionsAreTriedWithPauses(t *testing.T) {
	withLimits(t, ledger.TinyLimits(1), meta.Queue{}, 0, func(f *fixture) {
		f.close()
		for _, l := range []*fakeLog{f.log, f.second} {
			l.add(record{})
			l.write(record{})
			l.failRead(0, errBroken)
		}

		// Virtual time stands still while the dispatcher spins, so the reads have to end the failure.
		const tooMany = 1000
		f.engine.change(func() { f.log.maxFailedReads = tooMany })
		f.open()
		time.Sleep(time.Minute)
		if reads := f.log.readCount(); reads >= tooMany {
			f.Fatalf("%d reads in a minute", reads)
		}

		f.log.failRead(0, nil)
		f.second.failRead(0, nil)
		time.Sleep(time.Minute)
		kit.Eq(f, "classified", f.classified(), int64(1))
	})
}

func TestLogThatCannotBeOpenedLosesNoJob(t *testing.T) {
	withQueue(t, meta.Queue{}, 0, func(f *fixture) {
		f.second.add(withID)
		f.find(query.Filter{})
		f.engine.change(func() { f.second.boundsErr = errBroken })
		f.reopen(0)
		f.log.add(withID)
		_, err := f.acquire(1, time.Minute)
		f.wantError(err, errBroken)

		f.engine.change(func() { f.second.boundsErr = nil })
		time.Sleep(time.Minute)
		f.wantDrained("jobs1:0/1")
	})
}
