package keeper

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/stream"
)

// renewalsPerLease is how often a lease is renewed within its time. With three, two renewals may fail.
const renewalsPerLease = 3

// provisionalTime is how long a job with a provisional lease runs before the lease is renewed, which waits for the object store;
// see takeCall.grantFor.
const provisionalTime = time.Second

// alarm is one timer for the earliest of many deadlines. Worker.mu guards it.
type alarm struct {
	ring  func() // it must lead to clear
	at    time.Time
	timer *time.Timer // nil: it is not set
}

func (a *alarm) ringBy(at time.Time) {
	if a.timer != nil && !at.Before(a.at) {
		return
	}
	a.clear()
	a.at = at
	a.timer = time.AfterFunc(max(time.Until(at), time.Nanosecond), a.ring)
}

func (a *alarm) clear() {
	if a.timer != nil {
		a.timer.Stop()
		a.timer = nil
	}
}

// setAlarms schedules the renewal of the lease, and its expiry in case the renewal fails. The caller holds mu.
func (l *heldJob) setAlarms(now time.Time) {
	w := l.worker
	if l.cause == nil {
		w.mu.expiry.ringBy(l.until)
	}
	if l.run == nil {
		return
	}
	pause := l.until.Sub(now) / renewalsPerLease
	if pause <= 0 {
		pause = retryBackoff.Longest
	}
	w.mu.renewal.ringBy(now.Add(max(pause, time.Millisecond)))
}

var errNotRenewed = fmt.Errorf("%w: the server has not renewed it in time", kafka.ErrLeaseLost)

// expireLeases stops the handlers whose jobs may run elsewhere from now on. Their leases are still renewed if that is
// possible, so that their keys stay blocked until they have returned.
func (w *Worker) expireLeases() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.expiry.clear()
	now := time.Now()
	for l := range w.mu.leases {
		switch {
		case now.Before(l.until):
			w.mu.expiry.ringBy(l.until)
		case l.run != nil:
			l.stopHandler(errNotRenewed)
		case l.ack == nil:
			delete(w.mu.leases, l) // a keeper that has restarted may still take its acknowledgement
			w.mu.changed.Broadcast()
		}
	}
}

const warnLateRenewal = "a renewal of leases was answered too late, so jobs may run again; " +
	"if large records fill a slow link, raise QueueConfig.Lease"

// renewLeases renews all leases of Run.
func (w *Worker) renewLeases() error {
	for leases := range slices.Chunk(w.leasesToRenew(), maxReports) {
		renew := renewCall{worker: w.id, reports: w.renewalReports(leases)}
		sent := time.Now()
		if err := w.tryInSession(w.ctx, &renew); err != nil {
			return err
		}
		if took := time.Since(sent); took > max(renew.grant-renew.grant/renewalsPerLease, bypassAfter) {
			w.client.logger.Warn(warnLateRenewal, "queue", w.config.Group, "took", took, "lease", renew.grant)
		}
		w.mu.Lock()
		for i, l := range leases {
			l.noteRenewal(renew.reports[i].Status, sent.Add(renew.grant))
		}
		w.mu.Unlock()
	}
	return nil
}

func (w *Worker) leasesToRenew() (leases []*heldJob) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.renewal.clear()
	for l := range w.mu.leases {
		if l.run != nil {
			leases = append(leases, l)
		}
	}
	return leases
}

// renewalReports builds the reports of a renewCall. It also logs the handlers that have overrun MaxRunTime.
func (w *Worker) renewalReports(leases []*heldJob) []lease.Report {
	reports := make([]lease.Report, len(leases))
	var overruns []*heldJob
	w.mu.Lock()
	for i, l := range leases {
		if l.ack == nil && l.overran == 0 && !l.limit.IsZero() {
			if due := l.limit.Add(client.OverrunGrace); time.Now().Before(due) {
				w.mu.renewal.ringBy(due)
			} else {
				l.overran = w.config.MaxRunTime
				overruns = append(overruns, l)
				w.mu.changed.Broadcast()
			}
		}
		reports[i] = lease.Report{ID: l.id, Overran: l.overran}
	}
	w.mu.Unlock()

	for _, l := range overruns {
		w.client.logger.Warn(client.WarnOverrun, "queue", w.config.Group, "partition", l.id.TopicPartition,
			"offset", l.id.Offset, "attempt", l.attempt, "limit", w.config.MaxRunTime)
	}
	return reports
}

// noteRenewal applies the keeper's answer to a renewal. It extends a lease that holds, and stops the handler if the lease has
// ended or the job is cancelled. The caller holds mu.
func (l *heldJob) noteRenewal(status lease.Status, until time.Time) {
	switch {
	case l.ended:
		return
	case status.HasEnded() && l.ack == nil && l.ending == 0:
		l.stopHandler(l.lost())
		l.end()
		return
	case status == lease.Cancelled:
		l.stopHandler(kafka.ErrJobCancelled)
	}
	if status.Holds() { // a shorter time counts too: the queue may have restarted with a lower Lease
		l.until = until
		l.worker.mu.leases[l] = struct{}{}
	}
	l.setAlarms(time.Now())
}

// Renew implements stream.Queue.
func (w *Worker) Renew(ctx context.Context, deliveries ...*stream.Delivery) error {
	ctx = usercode.OrBackground(ctx)
	leases, err := w.leasesOf(ctx, deliveries)
	if err != nil {
		return err
	}
	renew := renewCall{worker: w.id, allOrNone: true}
	for _, l := range leases {
		renew.reports = append(renew.reports, lease.Report{ID: l.id})
	}
	sent := time.Now()
	if err := w.inSession(ctx, func() error { return w.client.read(ctx, w.config.Group, &renew) }); err != nil {
		return err
	}
	for _, report := range renew.reports {
		if err := statusError(report.ID, report.Status); err != nil {
			return err
		}
	}

	for i, l := range leases {
		l.worker.mu.Lock()
		l.noteRenewal(lease.Held, sent.Add(renew.grant))
		if l.run == nil {
			deliveries[i].Deadline = l.until
		}
		l.worker.mu.Unlock()
	}
	return nil
}
