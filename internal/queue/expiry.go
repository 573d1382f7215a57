package queue

import (
	"time"

	"github.com/runnelmq/runnel/internal/clockguard"
	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/vfs"
)

// Dead jobs, remembered ids and the history expire by the wall clock: from then on no call sees them. But they are removed
// only by the trusted time, which leaves out a jump of that clock. So they are all back once a wrong clock is corrected.

// clockGuard knows how far a queue may trust the wall clock. Each queue has its own, since a keeper on Kafka inherits nothing but
// the queue's state.
type clockGuard struct {
	clockguard.Detector
	began      clockguard.Reading // when this process came to know the queue
	stored     *clockguard.State  // see meta.Queue.Clock
	observedIn int64              // the value of Queue.turns at the last reading
}

func newClockGuard(now instant, stored *clockguard.State) clockGuard {
	return clockGuard{began: readingOf(now), stored: stored, observedIn: -1}
}

func readingOf(now instant) clockguard.Reading {
	return clockguard.Reading{Wall: now.wall, At: now.Time, Asleep: vfs.Asleep()}
}

// resumeGuard continues from the last reading of an earlier process.
func (q *Queue) resumeGuard() {
	g := &q.guard
	var last clockguard.State
	if g.stored != nil {
		last = *g.stored
	} else {
		q.loadAllTables()
		last.Wall = max(q.arrivals.lastCommit, 0)
	}
	// Only the latest long pause is distrusted. Otherwise a program that runs once a month would never remove anything.
	if kafka.Elapsed(last.Wall, g.began.Wall) > clockguard.MaxDowntime {
		last.Ahead = 0
	}
	g.Resume(last, g.began)
}

// observeClock brings the guard up to this turn.
func (q *Queue) observeClock() {
	g := &q.guard
	if g.observedIn == q.turns {
		return
	}
	g.observedIn = q.turns
	wasTrusted := g.Ahead == 0
	if !g.HasResumed() {
		q.resumeGuard()
	}
	if ahead := g.Observe(readingOf(q.now)); ahead > 0 && wasTrusted && !q.readOnly {
		q.logger.Warn("wall clock jumped forward, or the queue has rested for long; its expired jobs stay on the disk for now",
			"queue", q.name, "ahead", ahead)
	}
}

// trustedNow returns the time of the wall clock that has surely been reached.
func (q *Queue) trustedNow() int64 {
	q.observeClock()
	return clockguard.TrustedNow(q.now.wall, q.guard.Ahead)
}

// isKept reports whether something that is kept for a duration, from a time of the wall clock on, may not be removed yet.
func (q *Queue) isKept(since int64, keep time.Duration) bool {
	return keep > 0 && (kafka.Elapsed(since, q.now.wall) < keep || kafka.Elapsed(since, q.trustedNow()) < keep)
}

// keptUntil returns when isKept may end, by clock.elapsed. That is in the future.
func (q *Queue) keptUntil(since int64, keep time.Duration) int64 {
	if q.guard.Ahead > 0 {
		q.observeClock()
	}
	now := clockguard.TrustedNow(q.now.wall, q.guard.Ahead)
	wait := kafka.SaturatingAdd(kafka.Elapsed(now, since), keep)
	if q.guard.Ahead > 0 {
		wait = min(wait, q.guard.UntilTrusted())
	}
	return q.elapsedIn(wait)
}

// firstKeptUntil is keptUntil for the first entry of an index, and never for an empty one.
func (p *partition) firstKeptUntil(i jobtable.Index, keep time.Duration) int64 {
	first, ok, _ := p.table.FirstEntry(i)
	if !ok {
		return never
	}
	return p.queue.keptUntil(first.At, keep)
}

// storedClockAge is how far the wall clock may move until a commit stores its reading again.
const storedClockAge = time.Minute

// updateStoredClock precedes a commit. The tables' summaries tell the next process the last reading, but not that it was
// distrusted. So from the first jump on, the settings have the guard's state.
func (q *Queue) updateStoredClock() {
	g := &q.guard
	if s := &q.settings; s.KeepDead > 0 || s.DedupWindow > 0 || s.KeepFinished > 0 {
		q.observeClock()
		isFirstJump := g.stored == nil && g.Ahead > 0
		if isFirstJump || g.stored != nil && kafka.Elapsed(g.stored.Wall, g.Wall).Abs() > storedClockAge {
			g.stored = new(g.State)
			q.settingsUnsaved = true
		}
	}
	q.settings.Clock = g.stored
}

// hasExpired reports whether a job has been dead for KeepDead, and only waits for its removal.
func (q *Queue) hasExpired(job *jobtable.Job) bool {
	keep := q.settings.KeepDead
	return job.State == jobtable.Dead && keep > 0 && kafka.Elapsed(job.Time, q.now.wall) >= keep
}

// expiredDead is dueIn for the jobs that have been dead for KeepDead. It has them all if no other job is dead.
func (p *partition) expiredDead() (dueJobs, error) {
	dead := jobtable.Dead.Index()
	latest := p.queue.now.wall - p.queue.settings.KeepDead.Milliseconds()
	due, err := p.dueIn(jobtable.Dead, latest)
	if err != nil || due.next > latest {
		return due, err
	}
	later, err := p.table.Entries(dead, jobtable.Entry{At: latest + 1}, 1)
	if err == nil && len(later) == 0 {
		due.jobs = p.table.Count(dead)
	}
	return due, err
}

// dismissDead removes the first dead jobs, if their time is over.
func (p *partition) dismissDead() (worked bool, err error) {
	keep := p.queue.settings.KeepDead
	if keep == 0 {
		return false, nil
	}
	first, ok, err := p.table.FirstEntry(jobtable.Dead.Index())
	if !ok || p.queue.isKept(first.At, keep) {
		return false, err
	}
	return p.applyToFirst(jobtable.Dead, first.At, dismissed)
}
