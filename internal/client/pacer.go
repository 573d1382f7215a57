package client

import "time"

// Pacer spaces the starts of jobs, for QueueConfig.Rate. The zero value has no limit. Not safe for concurrent use.
type Pacer struct {
	interval time.Duration
	next     time.Time
}

// Timers and syncs are too coarse to space starts by less than evenInterval. At higher rates jobs start in bursts, and a burst
// makes up for at most maxBurst of elapsed time.
const (
	evenInterval = 10 * time.Millisecond
	maxBurst     = 50 * time.Millisecond
)

// NewPacer returns a pacer that allows rate starts a second. A rate of 0 means no limit.
func NewPacer(rate float64) Pacer {
	if rate <= 0 {
		return Pacer{}
	}
	const longest = 100 * 365 * 24 * time.Hour
	return Pacer{interval: time.Duration(min(float64(time.Second)/rate, float64(longest)))}
}

// Next returns the earliest time of the next start.
func (p *Pacer) Next() time.Time { return p.next }

// Start notes a start at a time that is not before Next.
func (p *Pacer) Start(now time.Time) {
	if p.interval == 0 {
		return
	}
	from := now
	if p.interval < evenInterval && !p.next.IsZero() {
		from = now.Add(-min(now.Sub(p.next), maxBurst))
	}
	p.next = from.Add(p.interval)
}

// Undo takes back the last start, whose job has reached no caller. The next job can then start in its place.
func (p *Pacer) Undo() { p.next = p.next.Add(-p.interval) }
