package cron

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

const (
	// dropWindow is the period over which a dropLog sums up further drops after a first line.
	dropWindow = time.Minute
	// maxNamedJobs is how many jobs get lines of their own in a window, for each cause.
	maxNamedJobs = 20
)

// dropCause says why ticks give no job.
type dropCause struct {
	level   slog.Level
	message string
}

var (
	merged      = dropCause{slog.LevelWarn, "cron: missed ticks were merged into the latest"}
	skipped     = dropCause{slog.LevelInfo, "cron: skipped ticks"}
	rescheduled = dropCause{slog.LevelWarn, "cron: missed ticks were dropped, because the schedule has changed"}
)

// drop is the ticks of a job in (after, upTo], which give no job. There may be none.
type drop struct {
	cause       dropCause
	job         string
	schedule    *Schedule
	after, upTo int64
	reason      string // of a skip
}

func skipOf(job string, schedule *Schedule, tick int64, reason string) drop {
	return drop{cause: skipped, job: job, schedule: schedule, after: tick - 1, upTo: tick, reason: reason}
}

// dropSum is what one line reports.
type dropSum struct {
	job          string
	from, to     time.Time
	count        int64 // 0: there is nothing to report
	isLowerBound bool
	reason       string // of the first drop
}

func (s *dropSum) add(other dropSum) {
	if s.count == 0 {
		*s = other
		return
	}
	if other.from.Before(s.from) {
		s.from = other.from
	}
	if other.to.After(s.to) {
		s.to = other.to
	}
	s.count += other.count
	s.isLowerBound = s.isLowerBound || other.isLowerBound
}

// dropTally is what has not been logged yet of one cause.
type dropTally struct {
	named  []dropSum // these count ticks
	others dropSum   // this counts drops, since counting the ticks of 100 000 jobs would hold them all up
}

// dropLog logs the ticks that give no job. A job's first drop in a window is logged at once, and its further ones in one
// line at the window's end. The jobs beyond maxNamedJobs share a line. It is safe for concurrent use.
type dropLog struct {
	logger *slog.Logger
	mu     struct {
		sync.Mutex
		tallies   map[dropCause]*dropTally // nil between windows
		windowEnd *time.Timer
	}
}

func (l *dropLog) add(d drop) {
	if d.after >= d.upTo {
		return
	}
	first := d.schedule.next(d.after)
	if first > d.upTo {
		return
	}
	if sum, isFirst := l.tally(d, first); isFirst {
		l.logTicks(d.cause, sum)
	}
}

// tally keeps a drop for the window's end, or returns it if it is the job's first.
func (l *dropLog) tally(d drop, first int64) (sum dropSum, isFirst bool) {
	last := d.schedule.latest(first, d.upTo)
	sum = dropSum{job: d.job, from: d.schedule.timeOf(first), to: d.schedule.timeOf(last), count: 1, reason: d.reason}

	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.tallies == nil {
		l.mu.tallies = map[dropCause]*dropTally{merged: {}, skipped: {}, rescheduled: {}}
		l.mu.windowEnd = time.AfterFunc(dropWindow, l.flush)
	}
	t := l.mu.tallies[d.cause]
	i := slices.IndexFunc(t.named, func(s dropSum) bool { return s.job == d.job })
	if i < 0 && len(t.named) == maxNamedJobs {
		t.others.add(sum)
		return sum, false
	}
	sum.count, sum.isLowerBound = d.schedule.count(first, last)
	if i >= 0 {
		t.named[i].add(sum)
		return sum, false
	}
	t.named = append(t.named, dropSum{job: d.job})
	return sum, true
}

// flush logs what has been kept, and ends the window.
func (l *dropLog) flush() {
	l.mu.Lock()
	tallies := l.mu.tallies
	l.mu.tallies = nil
	if tallies != nil {
		l.mu.windowEnd.Stop()
	}
	l.mu.Unlock()

	for cause, t := range tallies {
		for _, sum := range t.named {
			l.logTicks(cause, sum)
		}
		l.log(cause, t.others, "first_of_other_jobs", "times")
	}
}

func (l *dropLog) logTicks(cause dropCause, sum dropSum) {
	countKey := "ticks"
	if sum.isLowerBound {
		countKey = "ticks_at_least"
	}
	l.log(cause, sum, "job", countKey)
}

func (l *dropLog) log(cause dropCause, sum dropSum, jobKey, countKey string) {
	if sum.count == 0 {
		return
	}
	args := []any{jobKey, kafka.Printable(sum.job), countKey, sum.count, "from", sum.from, "to", sum.to}
	if sum.reason != "" {
		args = append(args, "reason", sum.reason)
	}
	l.logger.Log(context.Background(), cause.level, cause.message, args...)
}
