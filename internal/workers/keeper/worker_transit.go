package keeper

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/gauge"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
)

// A lease begins before its job crosses the link. So a worker behind a slow link takes few jobs at a time, has the keeper hold the
// leases of those that are in transit, and renews them before it starts a job that has arrived late.

// takeGauge learns how many jobs cross the link in gauge.Target. It limits their number, since a take has no argument for bytes.
type takeGauge struct {
	gauge.Gauge
	jobBytes atomic.Int64 // the mean of the last take; 0 before the first
}

func (g *takeGauge) maxJobs() int {
	jobBytes := int(g.jobBytes.Load())
	switch limit := g.Limit(); {
	case limit >= maxReplyBytes:
		return gauge.Unlimited
	case jobBytes == 0:
		return 1
	default:
		return 1 + limit/jobBytes
	}
}

func (g *takeGauge) arrived(jobs []takenJob, took time.Duration) {
	bytes := 0
	for i := range jobs {
		bytes += jobs[i].size()
	}
	g.jobBytes.Store(int64(bytes / len(jobs)))
	g.Completed(bytes, took)
}

// size returns about how many bytes the job has in a reply.
func (j *takenJob) size() int {
	const numbers = 24
	size := numbers + len(j.id) + len(j.record.Topic) + len(j.record.Key) + len(j.record.Value)
	for _, h := range j.record.Headers {
		size += len(h.Key) + len(h.Value)
	}
	if j.memory != nil {
		for _, n := range j.memory.Notes {
			size += len(n.Name) + len(n.Value)
		}
	}
	return size
}

// sendTake sends a take, whose grant counts from sent. After kafka.ErrOutcomeUnknown, the caller must give its number back.
func (w *Worker) sendTake(ctx context.Context, take *takeCall, sent time.Time) error {
	if w.gauge.IsSlow() { // the reply to an abandoned take may still fill the link
		if err := w.awaitState(ctx, func() bool { return len(w.mu.unanswered) == 0 }); err != nil {
			return err
		}
	}
	take.maxJobs = min(take.maxJobs, w.gauge.maxJobs())

	wasDelayed := false
	heldAt := sent
	var holding sync.Mutex // a renewal may wait on two connections
	onDelay := func() {
		holding.Lock()
		defer holding.Unlock()
		wasDelayed = true
		if time.Since(heldAt) >= w.config.Lease/renewalsPerLease {
			heldAt = time.Now()
			// Whether or not the call gets through, renewLate finds out what has become of the leases.
			w.goroutines.Go(func() { _ = w.client.try(ctx, w.config.Group, &holdCall{worker: w.id, number: take.number}) })
		}
	}
	watched := context.WithValue(ctx, delayKey{}, onDelay)
	err := w.tryInSession(watched, take)
	if err != nil && wasDelayed {
		w.gauge.TimedOut()
	}
	if err != nil || len(take.jobs) == 0 {
		return err
	}

	took := take.travelTime(time.Since(sent))
	if !wasDelayed {
		took = min(took, gauge.Target/2) // the keeper was slow and not the link, so takes may grow
	}
	w.gauge.arrived(take.jobs, took)
	if wasDelayed && took > w.config.Lease/renewalsPerLease {
		return w.renewLate(watched, take, sent, took)
	}
	return nil
}

// renewLate renews the leases of a take, and removes the jobs whose leases have ended in transit.
func (w *Worker) renewLate(ctx context.Context, take *takeCall, sent time.Time, took time.Duration) error {
	renew := renewCall{worker: w.id}
	for i := range take.jobs {
		renew.reports = append(renew.reports, lease.Report{ID: take.leaseID(i)})
	}
	elapsed := time.Since(sent)
	if err := w.tryInSession(ctx, &renew); err != nil {
		return kafka.OutcomeUnknown(kafka.Certain(err))
	}

	var held []takenJob
	for i, report := range renew.reports {
		if report.Status.Holds() {
			held = append(held, take.jobs[i])
		}
	}
	if lost := len(take.jobs) - len(held); lost > 0 {
		w.client.logger.Warn("leases have run out while their jobs crossed a slow link; if this repeats, raise QueueConfig.Lease",
			"queue", w.config.Group, "jobs", lost, "took", took)
	}
	take.jobs = held
	take.grant = kafka.SaturatingAdd(elapsed, renew.grant)
	return nil
}

// holdCall restarts the leases of a take whose reply is still in transit. It grants nothing that the worker could rely on.
type holdCall struct {
	worker string
	number int64
	noResults
}

func (h *holdCall) arguments(c *codec) {
	c.text(&h.worker)
	number(c, &h.number)
	c.require(h.number > 0)
}

func (h *holdCall) serve(_ context.Context, in *incoming) error {
	session, err := in.session(h.worker)
	if err == nil {
		session.member.RenewInTransit(h.number)
	}
	return err
}
