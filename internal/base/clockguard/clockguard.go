// Package clockguard compares the wall clock with elapsed time, so that a forward jump does not expire a year's records or
// jobs at once.
package clockguard

import (
	"math"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

const (
	// threshold is how far the wall clock may run ahead of elapsed time before it is distrusted.
	threshold = time.Hour
	// MaxDowntime is the longest trusted gap between two runs. A longer one cannot be told from a clock jump.
	MaxDowntime = 7 * 24 * time.Hour
	// trustAfter is how much uptime, summed over restarts, a clock must run steadily to be trusted again.
	trustAfter = 24 * time.Hour
	// maxAhead is the greatest lead that counts as measured. A greater one may have been capped by the range of time.Duration.
	maxAhead = 290 * 365 * 24 * time.Hour
)

// State is what one run knows of the wall clock, and leaves to the next.
type State struct {
	Wall   int64         `json:"wall"`               // last reading in ms; 0: none
	Ahead  time.Duration `json:"aheadNs,omitempty"`  // suspected lead over elapsed time
	Lasted time.Duration `json:"lastedNs,omitempty"` // how long the clock has been distrusted
}

// UntilTrusted returns for how much longer a clock that is ahead stays distrusted, if it runs steadily.
func (s State) UntilTrusted() time.Duration { return trustAfter - s.Lasted }

// Reading is one look at all clocks.
type Reading struct {
	Wall   int64         // in ms
	At     time.Time     // with its monotonic part
	Asleep time.Duration // vfs.Asleep
}

// Detector notices jumps. It is not safe for concurrent use.
type Detector struct {
	State
	at     time.Time     // of the last reading
	asleep time.Duration // as far as it has been counted
}

// Resume initializes the detector from the state of the previous run, if there was one. A gap of more than MaxDowntime since that
// run counts as a jump. Call it before Observe.
func (d *Detector) Resume(last State, now Reading) {
	*d = Detector{State: last, at: now.At, asleep: now.Asleep}
	d.Wall = now.Wall
	if last.Wall == 0 {
		return
	}
	switch away := kafka.Elapsed(last.Wall, now.Wall); {
	case away > MaxDowntime:
		d.Ahead = kafka.SaturatingAdd(d.Ahead, away)
		d.Lasted = 0
	case away < 0: // the clock has been corrected
		d.Ahead = max(d.Ahead+away, 0)
	}
}

// HasResumed reports whether Resume has been called.
func (d *Detector) HasResumed() bool { return !d.at.IsZero() }

// Observe returns how far the wall clock may be ahead; 0 if it is trusted.
func (d *Detector) Observe(now Reading) time.Duration {
	slept := (now.Asleep - d.asleep).Round(time.Second) // readings differ a little even without sleep
	d.asleep += slept
	passed := now.At.Sub(d.at) + slept
	var gained time.Duration
	if d.Wall != 0 {
		gained = kafka.SaturatingAdd(kafka.Elapsed(d.Wall, now.Wall), -passed)
	}
	d.Wall, d.at = now.Wall, now.At
	before := d.Ahead
	d.Ahead = kafka.SaturatingAdd(d.Ahead, gained)
	switch {
	case d.Ahead <= threshold:
		d.Ahead, d.Lasted = 0, 0
	case before <= threshold || gained > threshold:
		d.Lasted = 0
	default:
		if d.Lasted += passed; d.Lasted > trustAfter {
			d.Ahead, d.Lasted = 0, 0
		}
	}
	return d.Ahead
}

// SeenJump is the wall clock in ms just after a forward jump that a running process has seen, or 0. Unlike a gap between two runs, such
// a jump cannot be time that has passed.
type SeenJump int64

// Next returns the jump to remember after a call of Detector.Observe has changed the state from before to now. A jump is remembered
// for a day by the wall clock, or until the clock is trusted.
func (j SeenJump) Next(before, now State) SeenJump {
	switch {
	case now.Ahead-before.Ahead > threshold:
		return SeenJump(now.Wall)
	case j == 0 || now.Ahead == 0 || kafka.Elapsed(int64(j), now.Wall) > trustAfter:
		return 0
	}
	return min(j, SeenJump(now.Wall)) // the clock may have gone back by a part of the jump
}

// TrustedNow returns the time in ms that has surely been reached, given that the clock shows now and may be ahead by up to ahead.
// If ahead is too large to have been measured, it returns a time so early that nothing has expired.
func TrustedNow(now int64, ahead time.Duration) int64 {
	if ahead > maxAhead {
		return math.MinInt64 / 4
	}
	return now - ahead.Milliseconds()
}
