package overload

import (
	"math"
	"time"
)

// Pace estimates the time between two starts of jobs while ready jobs wait. It has two estimates, and the longer one counts:
//
//   - The recent time of a job, divided by the workers. It is known before there is a backlog.
//   - The recent time between starts for which no worker has lacked a job. It includes what the first leaves out: the syncs between quick
//     jobs, the round trips of workers, and QueueConfig.Rate.
//
// Refused jobs cannot correct a wrong estimate. So neither estimate rests on one sample, and both are forgotten after some minutes
// without a new one.
//
// The zero value is a queue in which no job has started.
type Pace struct {
	runTime, gap average

	fadedAt    time.Time
	lastStart  time.Time
	lostToDisk time.Duration // at the last start
	inWork     int64         // jobs after the last start
	hasIdled   bool          // a worker has found no job, in the round of the last start or since
}

// average is the mean of the recent samples but the longest, in seconds.
type average struct {
	mean    float64
	weight  float64 // the number of samples with the longest, less what has faded
	longest float64
}

// add adds n samples with a sum. The mean covers about the last window of samples, or all while there are fewer.
func (a *average) add(sum, n, window float64) {
	if sum > a.longest {
		sum, a.longest = a.longest, sum
	}
	a.weight = min(a.weight+n, window)
	a.mean += n / max(a.weight-1, n) * (sum/n - a.mean)
}

// isKnown reports whether the mean has a sample.
func (a *average) isKnown() bool { return a.mean > 0 }

// fade multiplies the weight of the samples so far by a factor below 1. The longest shrinks alike, to leave its place to a later one.
func (a *average) fade(factor float64) {
	a.weight *= factor
	a.longest *= factor
	if a.weight < leastWeight {
		*a = average{}
	}
}

// The weight of a sample halves in halfLife, or in the queue's MaxWait if that is longer. Samples that together weigh less than
// leastWeight are forgotten, which takes a few minutes.
const (
	halfLife    = 30 * time.Second
	leastWeight = 0.25
)

// Fade lets the samples age until now.
func (p *Pace) Fade(now time.Time, maxWait time.Duration) {
	age := now.Sub(p.fadedAt)
	if age < time.Second { // it would hardly change them
		return
	}
	p.fadedAt = now
	factor := math.Exp2(-age.Seconds() / max(halfLife, maxWait).Seconds())
	p.runTime.fade(factor)
	p.gap.fade(factor)
}

// window returns the number of samples in a mean. Workers that run in step start together, so it covers several jobs of each.
func (p *Pace) window() float64 { return float64(max(4*p.inWork, 16)) }

// Round is what one round of the dispatcher has done.
type Round struct {
	Started  int64 // jobs
	InWork   int64 // jobs afterwards
	HasIdled bool  // a worker has found no job
	// LostToDisk is for how long the disk has been silent so far. That time is no part of a gap.
	LostToDisk time.Duration
}

// NoteRound counts the starts of a round. A gap counts as at most longestGap, so that outages do not set the pace for long.
func (p *Pace) NoteRound(r Round, now time.Time, longestGap time.Duration) {
	if r.Started == 0 {
		p.hasIdled = p.hasIdled || r.HasIdled
		return
	}
	var gap time.Duration
	if !p.hasIdled && !p.lastStart.IsZero() {
		gap = min(max(now.Sub(p.lastStart)-(r.LostToDisk-p.lostToDisk), 0), longestGap)
	}
	p.lastStart, p.lostToDisk = now, r.LostToDisk
	p.inWork = r.InWork
	p.hasIdled = r.HasIdled
	p.gap.add(gap.Seconds(), float64(r.Started), p.window())
}

// NoteRun counts an attempt that has ended.
func (p *Pace) NoteRun(took time.Duration) { p.runTime.add(max(took, 1).Seconds(), 1, p.window()) }

// Interval returns the estimate, or 0 if there is none. busyFor is how long no worker has lacked a job.
func (p *Pace) Interval(c Census, busyFor time.Duration) time.Duration {
	runTime := p.runTime.mean
	if !p.runTime.isKnown() && !p.hasIdled && c.InWork > 0 { // the first jobs are still running, and take at least this long
		runTime = busyFor.Seconds()
	}

	// A worker between two jobs is neither busy nor idle, so the number at the last start counts too.
	workers := max(c.InWork+c.Idle, p.inWork, 1)
	return time.Duration(max(runTime/float64(workers), p.gap.mean) * float64(time.Second))
}
