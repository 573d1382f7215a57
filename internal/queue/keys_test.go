package queue

import (
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/queue/keys"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

var keyA, keyB = record{key: "a"}, record{key: "b"}

func TestSlotPassesOnWhenItsJobEnds(t *testing.T) {
	withQueue(t, meta.Queue{PerKey: 1}, 0, func(f *fixture) {
		f.log.add(append(repeat(50, keyA), keyB, record{}, record{})...)
		leases := f.take("0/1", "50/1", "51/1", "52/1")
		kit.Eq(f, "held spans", f.entries(jobtable.Held.Index()), 1)
		f.accept(leases[1:]...)

		f.answer(lease.Ack{Lease: leases[0], Type: lease.Release, Delay: time.Minute})
		f.crash()
		f.answer(lease.Ack{Lease: f.take("0/2")[0], Type: lease.Reject})
		running := f.take("1/1")
		kit.Eq(f, "cancelled", f.cancel(query.Filter{Offset: new(int64(1))})+f.cancel(query.Filter{Offset: new(int64(2))}), 2)
		f.wantDrained()
		f.accept(running...)
		f.take("3/1")
		kit.Eq(f, "freed slots", f.entries(jobtable.FreedSlots), 0)
	})
}

func TestNewLimitAppliesToWaitingJobs(t *testing.T) {
	withQueue(t, meta.Queue{}, 0, func(f *fixture) {
		f.log.add(keyA, keyA, keyA, keyA, keyA, keyA, keyA)
		f.find(query.Filter{})
		setLimit := func(perKey int32) {
			f.settings.PerKey = perKey
			f.reopen(0)
		}
		setLimit(2)
		f.take("0/1", "1/1")
		setLimit(1)
		f.accept(f.take("0/1")...)
		setLimit(3)
		f.accept(f.take("1/1", "2/1", "3/1")...)
		setLimit(0)
		f.take("4/1", "5/1", "6/1")
	})
}

// The job dies while the queue needs no keys, and no job waits when the limit is set.
func TestNewLimitAppliesToARevivedJob(t *testing.T) {
	withQueue(t, meta.Queue{}, 0, func(f *fixture) {
		f.log.add(keyA)
		f.answer(lease.Ack{Lease: f.take("0/1")[0], Type: lease.Reject})
		f.settings.PerKey = 1
		f.reopen(0)
		f.wantDrained()
		f.log.add(record{key: "a", due: time.Second})
		f.find(query.Filter{})
		time.Sleep(time.Minute)
		f.find(query.Filter{})
		kit.Eq(f, "revived", kit.Must(f.queue.Operator.RunNow(f.Context(), query.Filter{Offset: new(int64(0))}))(f), 1)
		kit.Eq(f, "order", f.drain(), []string{"0/1", "1/1"})
	})
}

// Records with the same bad header die unread, and share a span although their keys differ.
func TestRevivedJobsOfOneSpanGetTheirOwnKeys(t *testing.T) {
	withQueue(t, meta.Queue{}, 0, func(f *fixture) {
		tooLong := strings.Repeat("x", 256)
		f.log.add(record{key: "b", id: tooLong}, record{key: "a", id: tooLong}, record{key: "a", id: tooLong})
		f.wantDrained()
		kit.Eq(f, "dead spans", f.entries(jobtable.Dead.Index()), 1)
		f.settings.PerKey = 1
		f.reopen(0)
		f.wantDrained()
		f.log.add(record{key: "a", due: time.Second})
		f.find(query.Filter{})
		time.Sleep(time.Minute)
		f.find(query.Filter{})
		kit.Eq(f, "revived", kit.Must(f.queue.Operator.RunNow(f.Context(), query.Filter{}))(f), 3)
		f.take("0/1", "1/1")
	})
}

// The later jobs of the key are due first, but all are due before a worker asks.
func TestJobsThatAreDueTogetherKeepTheOrderOfTheirKey(t *testing.T) {
	withQueue(t, meta.Queue{PerKey: 1}, 0, func(f *fixture) {
		for i := range 8 {
			f.log.add(record{key: "a", due: time.Minute - time.Duration(i)*time.Second})
		}
		f.find(query.Filter{})
		f.reopen(time.Hour)
		kit.Eq(f, "order", f.drain(), []string{"0/1", "1/1", "2/1", "3/1", "4/1", "5/1", "6/1", "7/1"})
	})
}

// The clock jumps while a worker waits. Maintenance reaches the first due job of the key last. Jobs that are not due may
// lie before it.
func TestStartLooksForDueJobsOfItsKey(t *testing.T) {
	for _, notDue := range []int64{0, keys.MaxScheduledBefore} {
		withQueue(t, meta.Queue{PerKey: 1}, 0, func(f *fixture) {
			for i := range notDue {
				f.log.add(record{key: "a", due: time.Duration(10+i) * time.Hour})
			}
			f.log.add(record{key: "a", due: 3 * time.Hour}, record{key: "a", due: time.Hour})
			for i := range 20 {
				f.log.add(record{key: "b", due: 2*time.Hour + time.Duration(i)*time.Second})
			}
			time.AfterFunc(time.Second, func() {
				f.skew.Store(4 * time.Hour.Milliseconds())
				f.log.change(func() {})
			})
			first := kit.Must(f.acquire(1, time.Minute))(f)
			for _, l := range append(first, f.acquireNow(10)...) {
				kit.Eq(f, "the second due job of the key has started", l.Offset == notDue+1, false)
			}
		})
	}
}
