package ledger

import (
	"time"

	"github.com/runnelmq/runnel/internal/base/clockguard"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/clock"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Dead jobs, remembered ids and the history expire by the wall clock, and no call sees them once they have expired. But they are removed
// only by the trusted time, which ignores a jump of the wall clock. So they all reappear once a wrong clock is corrected.

// ForgetSlack delays the removal of an expired id, so that ids that expire close together are removed in one commit.
const ForgetSlack = time.Second

// clockGuard knows how far a queue may trust the wall clock. Each queue has its own, since a keeper on Kafka inherits nothing but
// the queue's state.
type clockGuard struct {
	clockguard.Detector
	began      clockguard.Reading // when this process came to know the queue
	stored     *clockguard.State  // see meta.Queue.Clock
	observedIn int64              // the value of Queue.Turn at the last reading

	aheadAtStart                time.Duration // what Ahead was by the earlier processes and the pause since
	isJumpLogged, isPauseLogged bool          // of the present lead
}

func readingOf(c *clock.Clock, now clock.Instant) clockguard.Reading {
	return clockguard.Reading{Wall: now.Wall, At: now.Time, Asleep: c.Asleep()}
}

// resumeGuard continues from the last reading of an earlier process.
func (q *Queue) resumeGuard() {
	g := &q.guard
	var last clockguard.State
	if g.stored != nil {
		last = *g.stored
	} else {
		q.LoadAllTables()
		last.Wall = max(q.LastCommit, 0)
	}
	// Only the latest long pause is distrusted. Otherwise a program that runs once a month would never remove anything.
	if kafka.Elapsed(last.Wall, g.began.Wall) > clockguard.MaxDowntime {
		last.Ahead = 0
	}
	g.Resume(last, g.began)
	g.aheadAtStart = g.Ahead
}

// observeClock gives the guard the current turn's reading of the clock.
func (q *Queue) observeClock() {
	g := &q.guard
	if g.observedIn == q.Turn {
		return
	}
	g.observedIn = q.Turn
	if !g.HasResumed() {
		q.resumeGuard()
	}
	if g.Observe(readingOf(q.Clock, q.Now)) == 0 {
		g.aheadAtStart = 0
		g.isJumpLogged, g.isPauseLogged = false, false
	}
}

// reportKept logs, once, that something has expired and stays because the clock is distrusted. After a long pause that is no cause for a
// warning, since a command that runs now and then removes the jobs in its next run.
func (q *Queue) reportKept() {
	g := &q.guard
	switch hasJumped := g.Ahead-g.aheadAtStart > time.Hour; {
	case q.IsReadOnly:
	case hasJumped && !g.isJumpLogged:
		g.isJumpLogged = true
		q.Logger.Warn("wall clock jumped forward; the queue's expired jobs stay on the disk for now", "queue", q.Name, "ahead", g.Ahead,
			"remedy", "if the clock is right, keep the queue open for a day in all")
	case !hasJumped && !g.isPauseLogged:
		g.isPauseLogged = true
		q.Logger.Info("the queue was unused for a long time; its expired jobs stay on the disk for now", "queue", q.Name, "ahead", g.Ahead)
	}
}

// TrustedNow returns the time of the wall clock that has surely been reached.
func (q *Queue) TrustedNow() int64 {
	q.observeClock()
	return clockguard.TrustedNow(q.Now.Wall, q.guard.Ahead)
}

// IsKept reports whether something must still be kept, if it is kept for the duration keep from the wall-clock time since.
func (q *Queue) IsKept(since int64, keep time.Duration) bool {
	if keep <= 0 || kafka.Elapsed(since, q.Now.Wall) < keep {
		return keep > 0
	}
	isKept := kafka.Elapsed(since, q.TrustedNow()) < keep
	if isKept {
		q.reportKept()
	}
	return isKept
}

// KeptUntil returns the earliest time at which IsKept may become false, by Clock.Elapsed. The result is always in the future.
func (q *Queue) KeptUntil(since int64, keep time.Duration) int64 {
	if q.guard.Ahead > 0 {
		q.observeClock()
	}
	now := clockguard.TrustedNow(q.Now.Wall, q.guard.Ahead)
	wait := kafka.SaturatingAdd(kafka.Elapsed(now, since), keep)
	if q.guard.Ahead > 0 {
		wait = min(wait, q.guard.UntilTrusted())
	}
	return q.ElapsedIn(wait)
}

// FirstKeptUntil is KeptUntil for the first entry of an index, and Never for an empty one.
func (p *Partition) FirstKeptUntil(i jobtable.Index, keep time.Duration) int64 {
	first, ok, _ := p.Table.FirstEntry(i)
	if !ok {
		return Never
	}
	return p.Queue.KeptUntil(first.At, keep)
}

// storedClockAge is how far the wall clock may move until a commit stores its reading again.
const storedClockAge = time.Minute

// UpdateStoredClock copies the state of the clock guard into the settings, from the first jump of the clock on. Call it before each
// commit. The tables' summaries tell the next process the last reading of the clock, but not that the reading was distrusted.
func (q *Queue) UpdateStoredClock() {
	g := &q.guard
	if s := &q.Settings; s.KeepDead > 0 || s.DedupWindow > 0 || s.KeepFinished > 0 {
		q.observeClock()
		isFirstJump := g.stored == nil && g.Ahead > 0
		if isFirstJump || (g.stored != nil && kafka.Elapsed(g.stored.Wall, g.Wall).Abs() > storedClockAge) {
			g.stored = new(g.State)
			q.AreSettingsUnsaved = true
		}
	}
	q.Settings.Clock = g.stored
}

// HasExpired reports whether a job has been dead for KeepDead, and only waits for its removal.
func (q *Queue) HasExpired(job *jobtable.Job) bool {
	keep := q.Settings.KeepDead
	return job.State == jobtable.Dead && keep > 0 && kafka.Elapsed(job.Time, q.Now.Wall) >= keep
}

// IsInWindow reports whether an id that was accepted at the time accepted is still within DedupWindow at the time at. Both are times of
// the wall clock.
func (q *Queue) IsInWindow(accepted, at int64) bool {
	window := q.Settings.DedupWindow
	return window > 0 && kafka.Elapsed(accepted, at) < window
}

// IsInHistory reports whether a job that has ended at that time of the wall clock is still listed.
func (q *Queue) IsInHistory(ended int64) bool {
	keep := q.Settings.KeepFinished
	return keep > 0 && kafka.Elapsed(ended, q.Now.Wall) < keep
}
