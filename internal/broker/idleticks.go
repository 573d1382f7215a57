package broker

import (
	"math"
	"sync"
	"time"
)

// longestSkip bounds how late a round comes that neither a change nor retention asks for, such as the one that dismisses
// the dead jobs of a closed queue. It also keeps the stored retention clock younger than clockguard.MaxDowntime.
const longestSkip = time.Hour

// idleTicks lets the cleaner leave out the rounds of an idle engine under Injection.VirtualTime. The rounds that remain
// come at the same times as without it. It stays because the manual promises that a test can sleep for a year: with one
// topic that has a retention, that year takes 0.3 s of processor time, and 21 s with all its million rounds.
type idleTicks struct {
	sync.Mutex // only the wheel's lock is taken under it

	lastChange time.Time // zero: changes are not reported, so no round is left out
	since      time.Time // when the timer was set for more than one interval; zero: it was not
}

// NoteChange lets the cleaner skip idle ticks in virtual time. The caller owns the disk, and from now on calls it after
// each change to the disk, under any lock.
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
	// Each partition has been checked since the last change by then, and has been found quiet.
	isSettled := !c.idle.lastChange.IsZero() && time.Since(c.idle.lastChange)-2*interval > maxRetentionInterval
	if rest > interval && isSettled {
		c.idle.since = time.Now()
		c.b.wheel.Schedule(&c.timer, rest)
		return
	}
	c.idle.since = time.Time{}
	c.b.wheel.Schedule(&c.timer, interval)
}

// timeWithoutWork returns for how long time alone brings no work, up to longestSkip; 0 if that is not known.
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
