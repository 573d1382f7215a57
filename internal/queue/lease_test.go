package queue

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

func TestLeaseRunsOutUnlessRenewed(t *testing.T) {
	withQueue(t, meta.Queue{MaxAttempts: 5}, 2, func(f *fixture) {
		leases := f.take("0/1", "1/1")
		time.Sleep(leaseTime / 2)
		kit.Must(f.member.Renew(leases[1]))(f)

		f.takeAfter(leaseTime/2, "0/2")
		f.takeAfter(leaseTime/2, "1/2")
		kit.Eq(f, "expired", f.describe().Counts.Expired, 2)
	})
}

func TestRenewDoesNotExtendARunTime(t *testing.T) {
	withQueue(t, meta.Queue{MaxAttempts: 5}, 1, func(f *fixture) {
		lease := kit.Must(f.member.NewPool(time.Second).NewWorker().Acquire())(f)
		time.Sleep(time.Second / 2)
		kit.Eq(f, "deadline", kit.Must(f.member.Renew(lease))(f)[0], lease.FirstDeadline)
		f.takeNothing()
		kit.Eq(f, "overruns", len(f.describe().Partitions[0].Overruns), 1)
	})
}

func TestAnswersWithALostLeaseChangeNothing(t *testing.T) {
	withQueue(t, meta.Queue{MaxAttempts: 5}, 1, func(f *fixture) {
		lost := f.take("0/1")[0]
		held := f.takeAfter(leaseTime, "0/2")[0]

		_, err := f.member.Acknowledge(lease.Ack{Lease: held}, lease.Ack{Lease: lost})
		f.wantError(err, kafka.ErrLeaseLost)
		kit.Eq(f, "in work", f.describe().Partitions[0].InWork, 1)
	})
}

func TestRetriesEndWithTheLastAttempt(t *testing.T) {
	withQueue(t, meta.Queue{MaxAttempts: 2}, 1, func(f *fixture) {
		f.answer(lease.Ack{Lease: f.take("0/1")[0], Type: lease.Return})
		f.answer(lease.Ack{Lease: f.take("0/1")[0], Type: lease.Release, Delay: time.Minute})
		last := f.takeAfter(time.Minute-ledger.CommitDelay, "0/2")[0]

		f.answer(lease.Ack{Lease: last, Type: lease.Release, Reason: "no route"})
		f.takeNothing()
		kit.Eq(f, "dead", f.dead(), []string{"0: no route"})
	})
}

// Only the host's sleep counts, and not a step of the wall clock alone. (F8)
func TestSnoozeCountsTheSleepOfTheHost(t *testing.T) {
	withQueue(t, meta.Queue{}, 1, func(f *fixture) {
		f.answer(lease.Ack{Lease: f.take("0/1")[0], Type: lease.Snooze, Delay: 9 * time.Hour})
		f.skew.Add((10 * time.Hour).Milliseconds())
		time.Sleep(time.Minute)
		f.takeNothing()
		f.asleep.Add(int64(8 * time.Hour))
		f.skew.Add((8 * time.Hour).Milliseconds())
		time.Sleep(56 * time.Minute)
		f.takeNothing()
		kit.Eq(f, "jobs after it", describeLeases(kit.Must(f.acquire(1, 2*time.Minute))(f)), []string{"0/1"})

		// The host sleeps past the end of a snooze, and a worker is waiting.
		f.log.add(record{})
		f.answer(lease.Ack{Lease: f.take("1/1")[0], Type: lease.Snooze, Delay: time.Hour})
		time.AfterFunc(time.Second, func() {
			f.asleep.Add(int64(time.Hour))
			f.skew.Add(time.Hour.Milliseconds())
		})
		kit.Eq(f, "jobs after the host has woken", describeLeases(kit.Must(f.acquire(1, 3*time.Second))(f)), []string{"1/1"})
	})
}
