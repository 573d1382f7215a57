package round

import (
	"context"
	"math"
	"time"

	"github.com/runnelmq/runnel/internal/tool/host"
)

// This file paces a producer that has a rate. Each record has its time, however late the earlier ones are.

const (
	// leastSleep keeps a high rate from spending its CPU time on waking up.
	leastSleep = 250 * time.Microsecond
	// mostSleep is how soon a slow producer notices the end.
	mostSleep = 100 * time.Millisecond
	// maxAlarms limits the file descriptors of a round.
	maxAlarms = 256
	// maxWakeUps is how often in a second all alarms together may wake a producer. Each time can take 50 µs of CPU, which the target
	// would lack. Go's timers are less exact, but share their wake-ups.
	maxWakeUps = 5000
)

func (r *round) newAlarm() *host.Alarm {
	wakeUps := min(r.Workload.Rate, float64(r.producerCount())/leastSleep.Seconds())
	if !r.IsRealTime || r.producerCount() > maxAlarms || wakeUps > maxWakeUps {
		return nil
	}
	return host.NewAlarm()
}

// dueAt returns when a record is due. The producers take turns, and number counts one's records after the backlog.
func (p *producer) dueAt(number int64) time.Duration {
	r := p.round
	return r.start + time.Duration(float64(number*r.producerCount()+int64(p.turn))/r.Workload.Rate*1e9)
}

func (p *producer) nextDue() time.Duration { return p.dueAt(p.sent.Load() - p.filled) }

// dueBefore returns how many records of all producers are due before a time, without the backlog.
func (r *round) dueBefore(at time.Duration) int64 {
	return int64(math.Ceil((at - r.start).Seconds() * r.Workload.Rate))
}

// awaitDue waits for the time of the next record. It returns that time and the present one, or false at the end of the round.
func (p *producer) awaitDue(ctx context.Context, now time.Duration) (due, woke time.Duration, ok bool) {
	due = p.nextDue()
	mustSleep := now < due
	for ; now < due && !p.mustStop(ctx, due); now = p.round.now() {
		p.alarm.Sleep(min(max(due-now, leastSleep), mostSleep))
	}
	if p.mustStop(ctx, due) {
		return 0, 0, false
	}
	if mustSleep && p.round.isMeasured(due) {
		p.meter.Lock()
		p.meter.oversleep.Add(now - due)
		p.meter.Unlock()
	}
	return due, now, true
}

// countUnsent gives the measured records that the producer has given up the latency that they have reached so far. Leaving them out would
// hide the worst of an overload.
func (p *producer) countUnsent() {
	r := p.round
	if r.Workload.Rate == 0 {
		return
	}
	now := r.now()
	ownBefore := func(at time.Duration) int64 {
		return (r.dueBefore(at) + r.producerCount() - 1 - int64(p.turn)) / r.producerCount()
	}
	first := max(p.sent.Load()-p.filled, ownBefore(time.Duration(r.from.Load())))
	end := ownBefore(min(now, time.Duration(r.until.Load())))
	const slices = 1000 // as fine as the percentiles are
	step := max((end-first)/slices, 1)
	p.meter.Lock()
	defer p.meter.Unlock()
	for number := first; number < end; number += step {
		records := min(step, end-number)
		waited := max(now-p.dueAt(number), 0)
		p.meter.ack.AddTimes(waited, records)
		if r.Workload.Groups > 0 {
			p.meter.delivery.AddTimes(waited, records*int64(r.Workload.Groups))
		}
	}
}
