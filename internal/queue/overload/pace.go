package overload

import (
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Pace estimates the time between two starts of jobs while ready jobs wait. It has two estimates, and the longer one counts:
//
//   - The recent time of a job, divided by the workers. It is known before there is a backlog.
//   - The recent time between starts for which no worker has lacked a job. It includes what the first leaves out: the syncs between quick
//     jobs, the round trips of workers, and QueueConfig.Rate.
//
// The zero value is a queue in which no job has started.
type Pace struct {
	runTime, gap average

	runs       int64   // of the histogram at the last NoteRuns
	runSeconds float64 // their sum
	lastStart  time.Time
	inWork     int64 // jobs after the last start
	hasIdled   bool  // a worker has found no job, in the round of the last start or since
}

// average is the mean of the recent samples, in seconds.
type average struct {
	mean    float64
	samples int64 // so far
}

// add adds n samples with a sum. The mean covers about the last window of samples, or all while there are fewer.
func (a *average) add(sum float64, n, window int64) {
	a.samples += n
	weight := min(float64(n)/float64(min(a.samples, window)), 1)
	a.mean += weight * (sum/float64(n) - a.mean)
}

// window returns the number of samples in a mean. Workers that run in step start together, so it covers several jobs of each.
func (p *Pace) window() int64 { return max(4*p.inWork, 16) }

// Round is what one round of the dispatcher has done.
type Round struct {
	Started  int64 // jobs
	InWork   int64 // jobs afterwards
	HasIdled bool  // a worker has found no job
}

// NoteRound counts the starts of a round. A gap counts as at most longestGap, so that one outage does not set the pace for long.
func (p *Pace) NoteRound(r Round, now time.Time, longestGap time.Duration) {
	if r.Started == 0 {
		p.hasIdled = p.hasIdled || r.HasIdled
		return
	}
	var gap time.Duration
	if !p.hasIdled && !p.lastStart.IsZero() {
		gap = min(now.Sub(p.lastStart), longestGap)
	}
	p.lastStart = now
	p.inWork = r.InWork
	p.hasIdled = r.HasIdled
	p.gap.add(gap.Seconds(), r.Started, p.window())
}

// NoteRuns counts the attempts that have ended since the last call. all has the times of all attempts so far.
func (p *Pace) NoteRuns(all *kafka.Histogram) {
	runs, seconds := all.Count(), all.Seconds()
	if runs > p.runs {
		p.runTime.add(seconds-p.runSeconds, runs-p.runs, p.window())
		p.runs, p.runSeconds = runs, seconds
	}
}

func (p *Pace) isKnown() bool { return p.runTime.samples > 0 }

// HasStalled reports whether no job has started for longer than limit, or ever.
func (p *Pace) HasStalled(limit time.Duration, now time.Time) bool {
	return p.lastStart.IsZero() || now.Sub(p.lastStart) > limit
}

// Interval returns the estimate, or 0 if no job has started yet.
func (p *Pace) Interval(c Census, now time.Time) time.Duration {
	if p.lastStart.IsZero() {
		return 0
	}
	runTime := p.runTime.mean
	if !p.isKnown() { // the first jobs are still running, and take at least this long
		runTime = now.Sub(p.lastStart).Seconds()
	}

	// A worker between two jobs is neither busy nor idle, so the number at the last start counts too.
	workers := max(c.InWork+c.Idle, p.inWork, 1)
	return time.Duration(max(runTime/float64(workers), p.gap.mean) * float64(time.Second))
}
