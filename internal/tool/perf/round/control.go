package round

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/stream"
)

const (
	// tick is how often the controller looks at the counters.
	tick = 20 * time.Millisecond
	// graceTime is how long after the measurement producers still send what was due, and jobs still take their time.
	graceTime = 2 * time.Second
	// lossTime is how long the readers may get nothing before the missing records count as lost.
	lossTime = 30 * time.Second
)

// ErrNoRoom means that MaxRecords were written before anything was measured.
var ErrNoRoom = errors.New("the round reached its bound on the disk before it had measured anything")

// counts are the counters of a round at one moment.
type counts struct {
	at time.Duration
	// owed is the records that were due. delivered is of the slowest group of each topic.
	owed, sent, acknowledged, delivered int64
	idle                                time.Duration // of all producers
}

func (r *round) count() counts {
	c := counts{at: r.now()}
	for _, t := range r.topics {
		slowest := int64(never)
		for _, g := range t.groups {
			slowest = min(slowest, g.ledger.total.Load())
		}
		c.delivered += slowest
	}
	for _, p := range r.producers {
		c.acknowledged += p.acknowledged.Load()
		c.sent += p.sent.Load()
		c.idle += time.Duration(p.idle.Load())
	}
	c.owed = c.sent
	if r.Workload.Rate > 0 {
		c.owed = r.backlogEach()*r.producerCount() + r.dueBefore(min(c.at, time.Duration(r.until.Load())))
	}
	return c
}

// finished returns the records that have come as far as the workload takes them.
func (r *round) finished(c counts) int64 {
	if r.Workload.Groups == 0 {
		return c.acknowledged
	}
	return min(c.acknowledged, c.delivered)
}

// backlogEach returns the records that each producer writes before the readers start.
func (r *round) backlogEach() int64 { return (r.backlog + r.producerCount() - 1) / r.producerCount() }

// control takes the round through its phases.
func (r *round) control(ctx context.Context) (Result, error) {
	if err := r.awaitGroups(ctx); err != nil {
		return Result{}, err
	}
	size := MeanSize(r.Workload, r.Values)
	if r.backlog > 0 {
		filled := r.startProducers(func(p *producer) error { return p.fill(ctx, r.backlogEach(), size) })
		r.watch(ctx, "writing the backlog", filled, nil)
		<-filled
	}
	r.start = r.now()
	warmUntil := r.start + r.Workload.Warmup()
	if r.backlog > 0 { // writing it was the warm-up, and the end depends on the readers
		warmUntil = r.start
		r.from.Store(int64(r.start))
	} else {
		r.measureFrom(warmUntil)
	}
	m := &measurement{round: r}
	m.begin()
	r.mayRead.give()
	stopped := r.startProducers(func(p *producer) error { return p.run(ctx, size) })
	if warmUntil > r.start {
		r.watchUntil(ctx, "warming up", warmUntil, r.warm.c, nil)
		m.begin()
		r.measureFrom(min(m.series[0].at, warmUntil))
	}
	m.run(ctx)

	grace := graceTime
	if r.Workload.Rate == 0 {
		grace = 0
	}
	defer time.AfterFunc(grace, r.hurry.give).Stop()
	r.watch(ctx, "sending the rest", stopped, nil)
	<-stopped
	if err := r.awaitDeliveries(ctx); err != nil {
		return Result{}, err
	}
	return m.result(size)
}

// measureFrom sets the times of the measurement. Producers know them in advance, so a late controller moves no record across them.
func (r *round) measureFrom(at time.Duration) {
	r.from.Store(int64(at))
	r.until.Store(int64(at + r.Workload.Duration))
}

// startProducers runs fn for each producer, and returns a channel that is closed when all have returned. An error ends the round.
func (r *round) startProducers(fn func(*producer) error) <-chan struct{} {
	var wg sync.WaitGroup
	for _, p := range r.producers {
		wg.Go(func() {
			if err := fn(p); err != nil {
				r.fail(err)
			}
		})
	}
	done := make(chan struct{})
	go func() {
		wg.Wait()
		close(done)
	}()
	return done
}

// watch shows the progress until ctx ends, done is closed, or isOver, which may be nil, returns true.
func (r *round) watch(ctx context.Context, phase string, done <-chan struct{}, isOver func(counts) bool) {
	r.watchUntil(ctx, phase, never, done, isOver)
}

// watchUntil is watch up to a time.
func (r *round) watchUntil(ctx context.Context, phase string, end time.Duration, done <-chan struct{}, isOver func(counts) bool) {
	pause := tick * time.Duration(1+r.producerCount()/1000)
	for ctx.Err() == nil && !chans.IsClosed(done) {
		c := r.count()
		if (isOver != nil && isOver(c)) || c.at >= end {
			return
		}
		r.progress(phase, c.acknowledged)
		chans.SleepUnless(ctx, min(pause, end-c.at), done)
	}
}

// awaitDeliveries returns when each group has all records that were sent.
func (r *round) awaitDeliveries(ctx context.Context) error {
	if r.Workload.Groups == 0 {
		if err := eachTopic(r.topics, func(t *topic) error { return r.openReaders(ctx, t) }); err != nil {
			return err
		}
	}
	var arrived int64
	lastArrival := r.now()
	r.watch(ctx, "checking the records", nil, func(c counts) bool {
		deliveries, retriesLeft := r.arrivals()
		if all := deliveries - retriesLeft; all > arrived {
			arrived, lastArrival = all, c.at
		}
		return (c.delivered == c.sent && retriesLeft == 0) || c.at-lastArrival > lossTime
	})
	if err := ctx.Err(); err != nil {
		return err
	}
	lost := "acknowledged records"
	if r.Workload.Acks == stream.AcksNone {
		lost = "records of --acks 0, which a target may drop,"
	}
	for _, t := range r.topics {
		for _, g := range t.groups {
			if loss := g.ledger.describeLoss(); loss != "" {
				return fmt.Errorf("%w: %s are lost: after %v without a delivery, %s", ErrFault, lost, lossTime, loss)
			}
			if left := g.retries.count(); left > 0 {
				return fmt.Errorf("%w: after %v without a delivery, the queue %s has not retried %d of its failed jobs", ErrFault, lossTime, g.name, left)
			}
		}
	}
	return nil
}

// arrivals returns the deliveries to all groups, and how many of those have failed and are still to be retried.
func (r *round) arrivals() (deliveries, retriesLeft int64) {
	for _, t := range r.topics {
		for _, g := range t.groups {
			deliveries += g.ledger.total.Load()
			retriesLeft += g.retries.count()
		}
	}
	return deliveries, retriesLeft
}
