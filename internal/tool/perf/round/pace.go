package round

import (
	"context"
	"math"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/tool/host"
)

// This file decides when a producer sends. With a rate, each record has its time, however late the earlier ones are. Without one, a window
// keeps the producer just ahead of the readers, so that the measured rate is one that lasts.

const (
	// leastSleep keeps a high rate from spending its CPU time on waking up.
	leastSleep = 50 * time.Microsecond
	// mostSleep is how soon a slow producer notices the end.
	mostSleep = 100 * time.Millisecond
	// maxAlarms limits the file descriptors of a round.
	maxAlarms = 256
)

func (r *round) newAlarm() *host.Alarm {
	if !r.IsRealTime || r.producerCount() > maxAlarms {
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

// A window limits a producer's records that are not yet acknowledged and read. It has room for those that were finished lately, and some
// more. So it grows until the target or the readers are busy.
type window struct {
	least   int64
	allowed int64 // the producer may send up to so many without another look

	// The finished records are noted once in each lead.
	noted, notedBefore int64
	notedAt            time.Duration
}

const (
	// leastLead is how far a producer may be ahead, in time, beyond a round trip to the target and one back to the reader.
	leastLead = 250 * time.Millisecond
	// leastWindowBytes, for all producers together, takes about 15 s at 128 kbit/s.
	leastWindowBytes = 256 << 10
)

func (p *producer) newWindow(size float64) window {
	w := p.round.Workload
	least := int64(leastWindowBytes/size) / p.round.producerCount()
	if w.IsQueue() {
		least = 4 * int64(w.Workers) * int64(w.Members) / int64(w.Producers)
	}
	return window{least: max(least, 2*p.burstSize, 2*int64(w.Transaction), int64(2*float64(w.BatchSize)/size))}
}

// awaitRoom waits until the window has room. It returns the present time twice, or false at the end of the round.
//
// It does not wait within a transaction, since that would keep the readers from the records for which other producers wait.
func (p *producer) awaitRoom(ctx context.Context, now time.Duration) (due, woke time.Duration, ok bool) {
	pause := time.Millisecond * time.Duration(1+p.round.producerCount()/100)
	for ; !p.mustStop(ctx, now); now = p.round.now() {
		if p.txn != nil || p.hasRoom(now) {
			return now, now, true
		}
		chans.Sleep(ctx, pause)
	}
	return 0, 0, false
}

func (p *producer) hasRoom(now time.Duration) bool {
	w := &p.window
	if p.sent.Load() < w.allowed {
		return true
	}
	finished := p.finished()
	lead := leastLead
	if quickest := p.round.meters.quickest.Load(); quickest != never {
		lead += 2 * time.Duration(quickest)
	}
	if now-w.notedAt >= lead {
		w.notedBefore, w.noted = w.noted, finished
		w.notedAt = now
	}
	w.allowed = finished + (finished - w.notedBefore) + w.least
	return p.sent.Load() < w.allowed
}

// finished returns how many of the producer's records are acknowledged, and read by each group.
func (p *producer) finished() int64 {
	finished := p.acknowledged.Load()
	for _, g := range p.topic.groups[:p.round.Workload.Groups] {
		finished = min(finished, g.ledger.countFrom(p.generator.stamp.producer))
	}
	return finished
}
