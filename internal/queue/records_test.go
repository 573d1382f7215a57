package queue

import (
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

func (f *fixture) cachedBytes() int {
	return inspect(f, func(*partition) int { return f.coordinator.cache.Bytes() })
}

func TestBatchIsReadOnceAndDroppedWhenIdle(t *testing.T) {
	withQueue(t, meta.Queue{}, 0, func(f *fixture) {
		f.log.add(repeat(100, record{})...)
		for range 50 {
			f.accept(f.acquireNow(1)...)
			time.Sleep(ledger.IdleAfter / 10)
		}
		kit.Eq(f, "reads", f.log.readCount(), 1)
		time.Sleep(3 * ledger.IdleAfter)
		kit.Eq(f, "cached bytes of an idle queue", f.cachedBytes(), 0)
		kit.Eq(f, "it has a timer", inspect(f, func(*partition) bool { return f.queue.ledger.HasIdleTimer() }), false)
		kit.Eq(f, "other jobs", len(f.drain()), 50)
	})
}

// The retries come due across the batches, of which the cache holds few.
func TestCacheKeepsTheRecordsOfUpcomingRetries(t *testing.T) {
	const batches, size = 8, 200
	limits := ledger.DefaultLimits
	limits.CacheBytes = 10_000
	withLimits(t, limits, meta.Queue{}, 0, func(f *fixture) {
		for range batches {
			f.log.add(repeat(size, record{})...)
		}
		var acks []lease.Ack
		for _, l := range f.acquireNow(batches * size) {
			acks = append(acks, lease.Ack{Lease: l, Type: lease.Release, Delay: time.Duration(1+l.Offset%size) * 2 * time.Second})
		}
		f.answer(acks...)
		f.reopen(time.Hour)

		before := f.log.readCount()
		for range batches * size {
			l := f.acquireNow(1)[0]
			kit.Eq(f, "value", string(l.TakeRecord().Value), fmt.Sprint("job ", l.Offset))
			kit.Eq(f, "the cache is within its limit", f.cachedBytes() <= limits.CacheBytes, true)
		}
		if reads := f.log.readCount() - before; reads > batches*size/4 {
			f.Fatalf("%d batches were read for %d jobs", reads, batches*size)
		}
	})
}

func TestDamagedBatchHoldsUpNoOthers(t *testing.T) {
	for _, wasRead := range []bool{false, true} {
		withQueue(t, meta.Queue{}, 0, func(f *fixture) {
			f.leave()
			f.log.add(record{}, record{})
			f.log.add(record{})
			if wasRead {
				f.find(query.Filter{})
			}
			f.log.failRead(0, &kafka.CorruptError{To: 2, Reason: errBroken})
			f.reopen(0)
			f.accept(f.take("2/1")...)
			_, err := f.acquire(1, time.Minute)
			f.wantError(err, kafka.ErrCorrupt)

			f.log.failRead(0, nil)
			f.take("0/1", "1/1")
			kit.Check(f, f.describe().Partitions[0].Err)
		})
	}
}

func TestIdleQueueStoresItsYoungJobs(t *testing.T) {
	withLimits(t, ledger.DefaultLimits, meta.Queue{}, 0, func(f *fixture) {
		f.log.add(distinctIDs(ledger.IdleYoungKeys)...)
		time.Sleep(4 * ledger.IdleAfter)
		kit.Eq(f, "young keys", inspect(f, func(p *partition) int { return p.Topic.Jobs.YoungKeys() }), 0)
	})
}
