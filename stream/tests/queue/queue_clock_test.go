package queue_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

const clockError = 40 * 24 * time.Hour

var keepsAWeek = stream.QueueConfig{KeepDead: 7 * 24 * time.Hour, DedupWindow: 7 * 24 * time.Hour, KeepFinished: 7 * 24 * time.Hour}

var endedJobs = stream.JobFilter{States: []stream.JobState{stream.JobDead, stream.JobFinished}}

// endTwoJobs leaves the jobs "dead" and "done", in a topic that deletes finished records.
func (r *queueRig) endTwoJobs() stream.Queue {
	if r.eng != nil {
		r.ok(r.admin().AlterTopic(r.ctx, "jobs", map[string]string{"runnel.delete.finished": "true"}))
	}
	q := r.queue(keepsAWeek)
	r.enqueue("", "dead", stream.JobID("dead"))
	r.enqueue("", "done", stream.JobID("done"))
	deliveries := r.receive(q, 0, "dead#1 done#1")
	r.ok(q.Reject(r.ctx, nil, deliveries[0]))
	r.ok(q.Accept(r.ctx, deliveries[1]))
	return q
}

// workAndCollect has the queue commit, do its maintenance, and free the records that it does not need.
func (r *queueRig) workAndCollect(q stream.Queue) {
	value := fmt.Sprintf("%04096d", 0) // enough for a keeper to rewrite its state
	r.enqueue("", value)
	r.ok(q.Accept(r.ctx, r.receive(q, 0, value+"#1")...))
	time.Sleep(10 * time.Second)
	if r.eng != nil {
		kit.Must(r.eng.Compact(r.ctx, "jobs"))(r.t)
	}
}

// What has expired by a wrong clock is out of sight, as it always was, and is back once the clock is right. (F8)
func TestQueueOutlastsAClockJump(t *testing.T) {
	for name, restarts := range map[string]struct{ before, during bool }{
		"running": {}, "at the start": {before: true}, "over a restart": {during: true},
	} {
		t.Run(name, func(t *testing.T) {
			withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
				q := r.endTwoJobs()
				if restarts.before {
					r.crash()
				}
				r.skew.Store(int64(clockError))
				if restarts.before {
					r.start()
					q = r.queue(keepsAWeek)
				}
				r.jobs(endedJobs)
				r.workAndCollect(q)
				if restarts.during {
					r.powerCut()
					q = r.queue(keepsAWeek)
					r.workAndCollect(q)
				}
				for _, id := range []string{"dead", "done"} {
					_, err := r.jobsOf("q").Get(r.ctx, id)
					kit.Is(r.t, err, stream.ErrUnknownJob)
				}
				r.counts(0, 0, 0, 0)
				r.runNow(stream.JobFilter{ID: "dead"}, 0)

				r.skew.Store(0)
				r.counts(0, 0, 0, 1)
				r.jobs(stream.JobFilter{ID: "dead"}, "dead dead")
				r.jobs(stream.JobFilter{ID: "done"}, "done finished")
				r.enqueue("", "again", stream.JobID("done"))
				r.runNow(stream.JobFilter{ID: "dead"}, 1)
				r.receive(q, 0, "dead#1")
			})
		})
	}
}

// A test that steps the clock past DedupWindow can use the id again.
func TestQueueFreesIDsByASteppedClock(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		q := r.endTwoJobs()
		r.skew.Store(int64(clockError))
		for _, want := range []string{"again#1", ""} {
			r.enqueue("", "again", stream.JobID("done"))
			r.ok(q.Accept(r.ctx, r.receive(q, 0, want)...))
		}
	})
}

// A clock that stays ahead is trusted after a day. Until then the queue rests.
func TestQueueTrustsAClockThatStaysAhead(t *testing.T) {
	withEngineRig(t, aboutTheEngine, 0, func(t *testing.T, r *queueRig) {
		var readings atomic.Int64
		wall := r.o.WallClock
		r.o.WallClock = func() time.Time {
			readings.Add(1)
			return wall()
		}
		r.o.CleanInterval = time.Hour
		r.endTwoJobs()
		r.skew.Store(int64(clockError))
		r.restart()
		r.queue(keepsAWeek)
		time.Sleep(time.Minute)
		syncs := r.metrics().Syncs
		readings.Store(0)
		time.Sleep(23 * time.Hour)
		kit.Eq(t, "few readings of the clock", readings.Load() < 1000, true)
		kit.Eq(t, "syncs", r.metrics().Syncs, syncs)
		kit.Eq(t, "dismissed in doubt", r.metrics().Dismissed, 0)

		kit.Advance(time.Hour)
		kit.Eq(t, "dismissed", r.metrics().Dismissed, 1)
		r.skew.Store(0)
		r.jobs(endedJobs)
		r.jobs(stream.JobFilter{ID: "done"})
	})
}

// A program that runs briefly once a month removes what has expired, one run late.
func TestQueueExpiresInShortRuns(t *testing.T) {
	withQueueRig(t, 0, func(t *testing.T, r *queueRig) {
		r.endTwoJobs()
		for _, dismissed := range []int64{0, 1} {
			r.crash()
			r.skew.Add(int64(clockError))
			r.start()
			r.workAndCollect(r.queue(keepsAWeek))
			kit.Eq(t, "dismissed", r.metrics().Dismissed, dismissed)
		}
	})
}

// Only a jump that a running queue has seen is a cause for a warning, and only if something is kept for it.
func TestQueueWarnsOfAJumpOnlyIfItKeepsSomething(t *testing.T) {
	withRunnelRig(t, aboutTheEngine, 0, func(t *testing.T, r *queueRig) {
		var log kit.Log
		r.o.Logger = log.Logger()
		r.ok(r.admin().AlterTopic(r.ctx, "jobs", map[string]string{"retention.ms": "31536000000", "runnel.delete.finished": "true"}))
		var q stream.Queue
		for range 3 {
			r.crash()
			r.skew.Add(int64(10 * 24 * time.Hour))
			r.start()
			q = r.queue(keepsAWeek)
			r.workAndCollect(q)
			time.Sleep(time.Minute)
		}
		kit.Eq(t, "warnings after long pauses", log.Count("level=WARN msg=\"wall clock"), 0)

		r.crash()
		r.start()
		q = r.queue(stream.QueueConfig{KeepFinished: 1000 * 24 * time.Hour})
		for warnings, jump := range []time.Duration{clockError, 1000 * 24 * time.Hour} {
			r.skew.Add(int64(jump))
			r.workAndCollect(q)
			kit.Eq(t, "warnings of the queue", log.Count("the queue's expired jobs stay"), warnings)
		}
	})
}
