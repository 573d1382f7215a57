package queue

import (
	"context"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/queue/intake"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

func TestProducerStaysCloseToAnOpenQueue(t *testing.T) {
	withLimits(t, ledger.TinyLimits(3), meta.Queue{}, 0, func(f *fixture) {
		kit.Check(f, f.queue.Operator.SetPaused(f.Context(), true))
		f.log.change(func() { f.log.syncTime = time.Millisecond })
		began := time.Now()
		for written, r := range distinctIDs(100) {
			f.coordinator.Throttle(f.Context(), jobs.Topic, 1)
			f.log.write(r)
			if ahead := int64(written) - f.classified(); ahead > 4*f.limits.Credit {
				f.Fatalf("the producer is %d records ahead", ahead)
			}
		}
		kit.Eq(f, "rounds have ended all waits", time.Since(began) < intake.MaxThrottleWait, true)
	})
}

// The log does not finish its sync, so the queue cannot catch up.
func TestWaitForAStalledQueueEnds(t *testing.T) {
	withLimits(t, ledger.TinyLimits(3), meta.Queue{}, 0, func(f *fixture) {
		f.log.change(func() { f.log.syncTime = time.Hour })
		f.log.write(withID)
		waitOf := func(timeout time.Duration, topic string, records int64) time.Duration {
			ctx, cancel := context.WithTimeout(f.Context(), timeout)
			defer cancel()
			began := time.Now()
			f.coordinator.Throttle(ctx, topic, records)
			return time.Since(began)
		}
		f.classified()
		kit.Eq(f, "wait within the credit", waitOf(time.Hour, "jobs", 3), 0)
		kit.Eq(f, "wait of one record", waitOf(time.Hour, "jobs", 1), intake.MaxThrottleWait)
		kit.Eq(f, "wait of many", waitOf(time.Hour, "jobs", 3+12), 4*intake.MaxThrottleWait)
		kit.Eq(f, "wait in another topic", waitOf(time.Hour, "more", 1000), 0)
		kit.Eq(f, "wait up to a near deadline", waitOf(intake.MinThrottleDeadline+intake.MaxThrottleWait/2, "jobs", 1000), intake.MaxThrottleWait)

		ctx, cancel := context.WithCancel(f.Context())
		time.AfterFunc(time.Millisecond, cancel)
		began := time.Now()
		f.coordinator.Throttle(ctx, "jobs", 1000)
		kit.Eq(f, "wait until the context ends", time.Since(began), time.Millisecond)

		time.AfterFunc(time.Millisecond, f.member.Leave)
		kit.Eq(f, "wait until the queue is closed", waitOf(time.Hour, "jobs", 1000), time.Millisecond)
		kit.Eq(f, "wait for a closed queue", waitOf(time.Hour, "jobs", 1000), 0)
	})
}

// Each watch of an id learns of its duplicates until it is closed, whichever of the others are closed before.
func TestWatchesOfOneID(t *testing.T) {
	for closed := range 3 {
		withLimits(t, ledger.TinyLimits(3), meta.Queue{}, 0, func(f *fixture) {
			var watches []*intake.Watch
			for range 3 {
				watches = append(watches, f.queue.Intake.WatchID("a"))
			}
			watches[closed].Close()
			f.log.add(repeat(2, record{id: "a"})...)
			for i, w := range watches {
				job := kit.Must(w.JobOf(f.Context(), ledger.Place{TopicPartition: jobs, Offset: 1}))(f)
				kit.Eq(f, "it knows of the duplicate", job.Offset == 0, i != closed)
				w.Close()
			}
		})
	}
}
