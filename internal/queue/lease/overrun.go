package lease

import (
	"cmp"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/queue/clock"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/queue/stats"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// RunLimit takes the place of the lease time for handlers in this process. Their leases do not run out: a job whose handler
// overruns is reported, and stays with its worker. The queue's lock guards it.
type RunLimit struct {
	set      *Set
	runTime  time.Duration
	timer    wheel.Timer // for the first deadline
	timerSet bool
}

// NewRunLimit returns a limit for handlers that may run for runTime. The caller must Close it. NewRunLimit needs no lock.
func (s *Set) NewRunLimit(runTime time.Duration) *RunLimit {
	limit := &RunLimit{set: s, runTime: min(runTime, clock.MaxDelay)}
	limit.timer.Init(limit.reportOverruns)
	return limit
}

// start sets the deadline of a lease. Each deadline is later than all earlier ones, so one timer serves all leases.
func (limit *RunLimit) start(l *Lease, now time.Time) {
	l.runTime = limit.runTime
	l.deadline = now.Add(limit.runTime)
	if !limit.timerSet {
		limit.timerSet = true
		limit.set.queue.Clock.Schedule(&limit.timer, limit.runTime)
	}
}

// reportOverruns marks the leases whose handlers have exceeded their time, and sets the timer for the next deadline. It runs on the
// limit's timer.
func (limit *RunLimit) reportOverruns() {
	q := limit.set.queue
	q.Mu.Lock()
	defer q.Mu.Unlock()
	q.Begin()
	now := q.Now.Time
	var next time.Time
	for _, l := range limit.set.byKey {
		if l.limit != limit || !l.handedOut || l.overrun {
			continue
		}
		if !now.Before(l.deadline) {
			l.noteOverrun()
		} else if next.IsZero() || l.deadline.Before(next) {
			next = l.deadline
		}
	}

	limit.timerSet = !next.IsZero()
	if limit.timerSet {
		q.Clock.Schedule(&limit.timer, next.Sub(now))
	}
}

func (l *Lease) noteOverrun() {
	l.markOverrun()
	l.timer = wheel.NewTimer(l.logOverrun)
	l.queue().Clock.Schedule(l.timer, client.OverrunGrace)
}

func (l *Lease) markOverrun() {
	q := l.queue()
	l.overrun = true
	l.set.totals.Counts.Overruns++

	// The handler may never return, so no job waits for it: neither a job that has to run alone, nor the jobs that this one excludes by
	// running alone.
	if l.job.Is(jobtable.Alone) {
		l.apply(rules.Event{Kind: rules.Overran})
		q.CommitWithin(0)
		l.set.poison.IsAlone = false
	}
	q.Wake()
}

// logOverrun warns of a handler that is still running after it has had time to notice the end of its context. It runs on the lease's
// timer.
func (l *Lease) logOverrun() {
	q := l.queue()
	q.Mu.Lock()
	defer q.Mu.Unlock()
	if !l.ended {
		q.Logger.Warn(client.WarnOverrun, "queue", q.Name, "partition", l.TopicPartition, "offset", l.Offset,
			"attempt", l.Attempt, "limit", l.limit.runTime)
	}
}

// Drain marks the jobs in work so that a crash from now on does not count against them, and starts a commit at once. The reason is that
// supervisors kill a process that takes too long to stop.
func (limit *RunLimit) Drain() {
	for _, l := range limit.set.byKey {
		if l.limit == limit && !l.overrun {
			l.apply(rules.Event{Kind: rules.DrainBegan})
			l.queue().CommitWithin(0)
		}
	}
}

// Close gives back the jobs that have no acknowledgement, and cancels the timer.
func (limit *RunLimit) Close() {
	limit.set.giveBack(func(l *Lease) bool { return l.limit == limit })
	limit.set.queue.Clock.Cancel(&limit.timer)
}

// Overruns returns the handlers that have not returned within their time, the longest first.
func (s *Set) Overruns() map[*ledger.Partition][]stats.Overrun {
	if s.totals.Counts.Overruns == 0 {
		return nil
	}
	all := map[*ledger.Partition][]stats.Overrun{}
	for _, l := range s.byKey {
		if l.overrun {
			running := s.queue.Now.Sub(s.queue.Clock.Began) - l.started
			all[l.partition] = append(all[l.partition], stats.Overrun{Offset: l.Offset, Running: running})
		}
	}
	for _, overruns := range all {
		slices.SortFunc(overruns, func(a, b stats.Overrun) int {
			return cmp.Or(cmp.Compare(b.Running, a.Running), cmp.Compare(a.Offset, b.Offset))
		})
	}
	return all
}
