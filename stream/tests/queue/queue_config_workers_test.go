package queue_test

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

func (r *queueRig) settings() *stream.QueueInfo {
	r.t.Helper()
	return kit.Must(r.client().Admin().Groups(r.ctx, "q"))(r.t)[0].Queue
}

// A second worker without settings neither runs two jobs of a key at once, nor lets a duplicate in.
func TestWorkerWithoutSettingsTurnsNothingOff(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		first := r.queue(stream.QueueConfig{PerKey: 1, DedupWindow: time.Hour})
		second := r.queue(stream.QueueConfig{})
		kit.Advance(20 * time.Minute)
		r.enqueue("k", "1", stream.JobID("a"))
		r.enqueue("k", "2")
		r.ok(second.Accept(r.ctx, r.receive(second, 0, "1#1")...))
		r.enqueue("", "3", stream.JobID("a"))
		r.receive(first, 0, "2#1")
	})
}

func TestSettingsOfWorkersCombine(t *testing.T) {
	type shared struct {
		perKey, maxAttempts, maxOpenJobs             int
		ratePerKey                                   float64
		lease, maxWait, dedup, keepDead, keepHistory time.Duration
		keepValues, holdsUndos                       bool
		deadLetter                                   string
	}
	a := stream.QueueConfig{
		PerKey: 2, RatePerKey: 0.5, MaxAttempts: 3, Lease: time.Minute, MaxOpenJobs: 70, DedupWindow: time.Hour,
		KeepDead: 2 * time.Hour, KeepValues: true, DeadLetter: "dlq",
	}
	b := stream.QueueConfig{
		PerKey: 5, RatePerKey: 9, MaxAttempts: 4, Lease: time.Second, MaxOpenJobs: 50, MaxWait: time.Hour, DedupWindow: time.Minute,
		KeepDead: time.Hour, KeepFinished: 3 * time.Hour, HoldLateUndos: true,
	}
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		rig.Create(t, r.direct(), "dlq", 1)
		check := func(when string, want shared) {
			t.Helper()
			i := r.settings()
			kit.Eq(t, when, shared{i.PerKey, i.MaxAttempts, int(i.MaxOpenJobs), i.RatePerKey, i.Lease, i.MaxWait, i.DedupWindow, i.KeepDead,
				i.KeepFinished, i.KeepValues, i.HoldLateUndos, i.DeadLetter}, want)
		}
		old := r.queue(a)
		r.queue(b)
		want := shared{2, 4, 50, 0.5, time.Minute, time.Hour, time.Hour, 2 * time.Hour, 3 * time.Hour, true, true, "dlq"}
		check("with both", want)

		unlimited := r.queue(stream.QueueConfig{MaxAttempts: -1})
		kit.Eq(t, "no limit is the most attempts", r.settings().MaxAttempts, -1)
		kit.Eq(t, "for ever is the longest KeepDead", r.settings().KeepDead, 0)
		r.ok(unlimited.Close(r.ctx))
		kit.Advance(11 * time.Minute)
		check("after a third has gone", want)

		r.ok(old.Close(r.ctx))
		kit.Advance(9 * time.Minute)
		want = shared{5, 4, 50, 9, time.Second, time.Hour, time.Hour, 2 * time.Hour, 3 * time.Hour, false, true, ""}
		check("after the old one has gone", want)
		kit.Advance(2 * time.Minute)
		want.dedup = time.Minute
		want.keepDead = time.Hour
		check("ten minutes later", want)
	})
}

// After an orderly stop, new limits apply at once. Ids are remembered for ten more minutes, however often the program restarts.
func TestDeployWithAStopShortensMemoryLater(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		old := r.queue(stream.QueueConfig{PerKey: 1, DedupWindow: time.Hour})
		r.enqueue("", "1", stream.JobID("a"))
		r.ok(old.Accept(r.ctx, r.receive(old, 0, "1#1")...))
		for range 3 {
			r.restart()
			q := r.queue(stream.QueueConfig{})
			kit.Eq(t, "PerKey", r.settings().PerKey, 0)
			r.enqueue("", "2", stream.JobID("a"))
			r.receive(q, 0, "")
			kit.Advance(3 * time.Minute)
		}
		kit.Advance(2 * time.Minute)
		r.enqueue("", "3", stream.JobID("a"))
		r.receive(r.queue(stream.QueueConfig{}), 0, "3#1")
	})
}

// Neither the order in which two workers stop nor that in which they start makes the queue forget an id.
func TestRestartOfWorkersThatDifferForgetsNothing(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		config := stream.QueueConfig{DedupWindow: 24 * time.Hour}
		careful, plain := r.queue(config), r.queue(stream.QueueConfig{})
		r.enqueue("", "1", stream.JobID("a"))
		r.ok(plain.Accept(r.ctx, r.receive(plain, 0, "1#1")...))
		for range 2 {
			r.ok(careful.Close(r.ctx))
			r.restart()
			kit.Advance(20 * time.Minute)
			plain = r.queue(stream.QueueConfig{})
			kit.Advance(time.Minute)
			careful = r.queue(config)
		}
		r.enqueue("", "2", stream.JobID("a"))
		r.receive(plain, 0, "")
	})
}

// A new keeper holds to the limits of workers that have yet to come back to it, but not for ever.
func TestNewKeeperAwaitsItsWorkers(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		if r.worker == nil {
			t.Skip(crashesWithTheEngine)
		}
		r.queue(stream.QueueConfig{PerKey: 1})
		r.powerCut()
		r.queue(stream.QueueConfig{})
		kit.Advance(30 * time.Second)
		kit.Eq(t, "PerKey at first", r.settings().PerKey, 1)
		kit.Advance(time.Minute)
		kit.Eq(t, "PerKey later", r.settings().PerKey, 0)
	})
}
