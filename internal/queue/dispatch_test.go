package queue

import (
	"testing"

	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/member"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// addJobBehindDuplicates leaves a closed queue with one job that can start in f.log, at offset 201. Finding it takes many
// small budgets.
func (f *fixture) addJobBehindDuplicates() {
	f.leave()
	f.log.add(record{id: "a", due: 100 * leaseTime})
	f.log.add(append(repeat(200, withID), record{})...)
}

// joinAndAsk opens the queue, and has ask called before the queue has read anything.
func (f *fixture) joinAndAsk(ask func() []*lease.Lease) []string {
	f.engine.change(func() { f.log.durable = 0 })
	f.join()
	f.engine.change(func() { f.log.durable = f.log.end })
	return describeLeases(ask())
}

func TestPriorityHoldsWhileAPartitionIsUndecided(t *testing.T) {
	withQueue(t, meta.Queue{Topics: fakeTopics}, 0, func(f *fixture) {
		f.addJobBehindDuplicates()
		f.more.add(record{})
		f.options.Prioritize = true
		kit.Eq(f, "deliveries", f.joinAndAsk(func() []*lease.Lease { return f.acquireNow(2) }), []string{"201/1", "more0:0/1"})
	})
}

func TestLastLookWaitsForAnUndecidedPartition(t *testing.T) {
	withQueue(t, meta.Queue{}, 0, func(f *fixture) {
		f.addJobBehindDuplicates()
		order := member.Order{Partitions: map[[16]byte]map[int32]bool{{1}: {0: true}}, MaxJobs: 10, MaxBytes: 1 << 20}
		take := func() []*lease.Lease {
			return kit.Must(kit.Must(f.queue.OpenSession("m"))(f).Take(f.Context(), order))(f)
		}
		kit.Eq(f, "first look", f.joinAndAsk(take), []string{"201/1"})
		kit.Eq(f, "second look", len(take()), 0)
	})
}
