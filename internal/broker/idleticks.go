package broker

import (
	"math"
	"sync"
	"time"
)

// longestSkip is the longest time for which the cleaner skips rounds. It bounds the delay of work that neither a change nor retention
// asks for, such as expiring the dead jobs of a closed queue. It also keeps the stored retention clock younger than
// clockguard.MaxDowntime.
const longestSkip = time.Hour

// idleTicks lets the cleaner skip the rounds of an idle engine under Injection.VirtualTime. The remaining rounds run at the same times
// as they would without skipping. It is needed because the manual promises that a test can sleep for a year: with one topic that has a
// retention, that year takes 0.3 s of processor time, against 21 s with all its million rounds.
type idleTicks struct {
	sync.Mutex // only the wheel's lock is taken under it

	lastChange time.Time // zero: changes are not reported, so no round is left out
	since      time.Time // when the timer was set for more than one interval; zero: it was not
}

// NoteChange tells the cleaner that the disk has changed, so that it resumes its regular rounds. The first call also allows the cleaner
// to skip idle rounds in virtual time, so the caller must own the disk and report every later change. It may be called under any lock.
func (in *Injection) NoteChange() {
	c := &in.b.cleaner
	c.idle.Lock()
	defer c.idle.Unlock()
	c.idle.lastChange = time.Now()
	if !c.idle.since.IsZero() {
		in.b.wheel.Schedule(&c.timer, c.interval()-time.Since(c.idle.since)%c.interval())
		c.idle.since = time.Time{}
	}
}

func (c *cleaner) interval() time.Duration { return max(c.b.o.Clean.Interval, time.Second) }

// setTimer sets the timer for the next round that can find work.
func (c *cleaner) setTimer() {
	interval := c.interval()
	rest := c.timeWithoutWork().Truncate(interval)

	c.idle.Lock()
	defer c.idle.Unlock()
	// After this long without a change, each partition has been checked again and found quiet.
	isSettled := !c.idle.lastChange.IsZero() && time.Since(c.idle.lastChange)-2*interval > maxRetentionInterval
	if rest > interval && isSettled {
		c.idle.since = time.Now()
		c.b.wheel.Schedule(&c.timer, rest)
		return
	}
	c.idle.since = time.Time{}
	c.b.wheel.Schedule(&c.timer, interval)
}

// timeWithoutWork returns how long the cleaner will have no work if nothing changes, up to longestSkip. It returns 0 if that is
// unknown.
func (c *cleaner) timeWithoutWork() time.Duration {
	if !c.b.Injection.clockIsSteady() || c.jumped || c.b.o.OffsetRetention > 0 {
		return 0
	}
	topics := c.b.Catalog.sortedTopics()
	for _, t := range topics {
		if cfg := t.config.Load(); cfg.Compact && cfg.hasCompactionLag() {
			return 0
		}
	}

	now := c.b.clock.millis()
	next := int64(math.MaxInt64)
	c.forEachPartition(topics, (*topicConfig).hasRetentionChecks, func(p *Partition) {
		next = min(next, p.clean.expires)
		if p.clean.pending.Load() {
			next = now
		}
	})
	return time.Duration(min(max(next, now)-now, longestSkip.Milliseconds())) * time.Millisecond
}
