package keeper

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/stream"
)

// maxReports keeps a call of the worker's goroutines below 1 MiB.
const maxReports = 512

// Accept implements stream.Queue.
func (w *Worker) Accept(ctx context.Context, deliveries ...*stream.Delivery) error {
	return w.acknowledge(ctx, lease.Ack{Type: lease.Accept}, deliveries)
}

// Release implements stream.Queue.
func (w *Worker) Release(ctx context.Context, after time.Duration, deliveries ...*stream.Delivery) error {
	return w.acknowledge(ctx, lease.Ack{Type: lease.Release, Delay: after}, deliveries)
}

// Reject implements stream.Queue.
func (w *Worker) Reject(ctx context.Context, reason error, deliveries ...*stream.Delivery) error {
	return w.acknowledge(ctx, lease.Ack{Type: lease.Reject, Reason: clip(kafka.Reject(reason).Error())}, deliveries)
}

// clip shortens a reason to one byte more than the keeper stores, so that the keeper can still see that it was too long.
func clip(reason string) string { return reason[:min(len(reason), rules.MaxReason+1)] }

// acknowledge gives all deliveries the same acknowledgement, and waits until it is durable.
func (w *Worker) acknowledge(ctx context.Context, ack lease.Ack, deliveries []*stream.Delivery) error {
	ctx = usercode.OrBackground(ctx)
	leases, err := w.leasesOf(ctx, deliveries)
	if err != nil {
		return err
	}
	request := ackCall{wait: untilConfirmed, reports: make([]lease.Report, len(leases))}
	for i, l := range leases {
		request.reports[i] = lease.Report{ID: l.id, Ack: ack}
		if ack.Delay < 0 {
			request.reports[i].Delay = w.backoff.Delay(l.attempt)
		}
	}
	for _, l := range leases {
		l.beginEnding()
	}
	mayHaveRun, err := w.client.repeat(ctx, w.config.Group, &request, w.client.isBrief)
	refusal := refusalOf(request.reports, leases, mayHaveRun)
	isInDoubt := err != nil && mayHaveRun

	for i, l := range leases {
		if isInDoubt { // the caller must not repeat it
			l.ackLater(request.reports[i].Ack)
		}
		l.finishEnding(refusal == nil && !isInDoubt)
	}
	if err == nil {
		err = refusal
	}
	for i, l := range leases {
		if err == nil && ack.Type == lease.Accept && request.reports[i].Status != lease.Cancelled {
			l.interceptAccept()
		}
	}
	return withDoubt(mayHaveRun, err)
}

// refusalOf returns nil if the keeper has applied all reports, in this call or in an earlier copy of it.
func refusalOf(reports []lease.Report, leases []*heldJob, mayHaveRun bool) error {
	wasApplied := mayHaveRun
	for i, l := range leases {
		wasApplied = wasApplied && looksApplied(reports[i]) && l.isInTime()
	}
	for _, r := range reports {
		if !r.Status.Holds() && !wasApplied {
			return statusError(r.ID, r.Status)
		}
	}
	return nil
}

// looksApplied reports whether the keeper is in the state that an acknowledgement would have left.
func looksApplied(r lease.Report) bool {
	return r.Status == lease.Finished || (r.Status == lease.Ended && r.Type != lease.Accept)
}

// ackLater has the worker's goroutine send an acknowledgement, unless the lease has one. It takes mu.
func (l *heldJob) ackLater(ack lease.Ack) {
	w := l.worker
	w.mu.Lock()
	defer w.mu.Unlock()
	if l.ended || l.ack != nil {
		return
	}
	if !l.limit.IsZero() && !time.Now().Before(l.limit) {
		l.overran = w.config.MaxRunTime
	}
	l.ack = &ack
	w.mu.unsent = append(w.mu.unsent, l)
	w.mu.unconfirmed++
	chans.Signal(w.sendNow)
}

// sendAcks sends the oldest acknowledgements, and gives back the numbers of unanswered takes.
func (w *Worker) sendAcks() error {
	err := w.sendOldestAcks(maxReports)
	for n := maxReports / 2; n > 0 && errors.Is(err, kafka.ErrRecordTooLarge); n /= 2 {
		err = w.sendOldestAcks(n)
	}
	return err
}

func (w *Worker) sendOldestAcks(limit int) error {
	w.mu.Lock()
	leases := slices.Clone(w.mu.unsent[:min(len(w.mu.unsent), limit)])
	request := ackCall{unanswered: w.mu.unanswered, reports: make([]lease.Report, len(leases))}
	for i, l := range leases {
		request.reports[i] = lease.Report{ID: l.id, Ack: *l.ack, Overran: l.overran}
	}
	w.mu.Unlock()
	if len(leases) == 0 && len(request.unanswered) == 0 {
		return nil
	}

	err := w.client.try(w.ctx, w.config.Group, &request)
	for i, r := range request.reports {
		// A partition that stays unreadable must not hold up the others for ever.
		if err == nil && r.Status == lease.Unreadable && leases[i].isInTime() {
			err = kafka.OutcomeUnknown(statusError(r.ID, r.Status))
		}
	}
	if errors.Is(err, kafka.ErrUnknownGroup) { // the queue has been deleted with its leases
		err = nil
	}
	for i, l := range leases {
		if err == nil {
			l.reportAccept(request.reports[i].Status)
		}
		l.isResent = l.isResent || errors.Is(err, kafka.ErrOutcomeUnknown)
	}
	if err != nil {
		return err
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	for _, l := range leases {
		l.end()
	}
	w.mu.unsent = slices.Delete(w.mu.unsent, 0, len(leases))
	w.mu.unanswered = w.mu.unanswered[len(request.unanswered):]
	w.mu.unconfirmed -= len(leases) + len(request.unanswered)
	w.mu.changed.Broadcast()
	if w.mu.unconfirmed > 0 {
		chans.Signal(w.sendNow)
	}
	return nil
}

// reportAccept reports the keeper's answer to an accept. It queues the interceptors' OnCommit if the accept was applied, and logs a
// warning if not. It ignores other acknowledgements, and cancelled jobs.
func (l *heldJob) reportAccept(status lease.Status) {
	w := l.worker
	isApplied := status == lease.Held || (status == lease.Finished && l.isResent && l.isInTime())
	switch {
	case l.ack.Type != lease.Accept || status == lease.Cancelled:
	case !isApplied:
		w.client.logger.Warn("the server has not confirmed the success of a job, so it may run again", "queue", w.config.Group,
			"partition", l.id.TopicPartition, "offset", l.id.Offset, "attempt", l.attempt)
	case len(w.config.Interceptors) > 0:
		w.count(&w.mu.unreported, 1)
		w.callbacks.Add(func() {
			defer w.count(&w.mu.unreported, -1)
			l.interceptAccept()
		})
	}
}

// drain gives back the jobs of the chosen leases that have no acknowledgement, and waits until all acknowledgements so far are
// durable. It gives up after the client's timeout, so that an outage cannot keep a program from stopping. It does not wait for a
// keeper that refuses the worker.
func (w *Worker) drain(ctx context.Context, chosen func(*heldJob) bool) error {
	var leases []*heldJob
	w.mu.Lock()
	for l := range w.mu.leases {
		if chosen(l) {
			leases = append(leases, l)
		}
	}
	w.mu.Unlock()
	for _, l := range leases {
		l.ackLater(lease.Ack{Type: lease.Return})
	}

	limited, cancel := context.WithTimeout(ctx, w.client.timeout)
	defer cancel()
	defer context.AfterFunc(w.lost, cancel)()
	var refusal error
	hasOutcome := false // of a job, and the keeper lacks it
	err := w.awaitState(limited, func() bool {
		leases = slices.DeleteFunc(leases, func(l *heldJob) bool { return l.ended })
		refusal = w.mu.refusal
		if refusal != nil {
			hasOutcome = slices.ContainsFunc(leases, func(l *heldJob) bool { return l.ack.Type != lease.Return })
			return true
		}
		return len(leases) == 0 && len(w.mu.unanswered) == 0
	})
	switch {
	case hasOutcome:
		err = fmt.Errorf("%w: the last acknowledgements are not confirmed: %v", kafka.ErrTimeout, refusal)
	case err == nil && refusal == nil:
		_, err = w.client.repeat(limited, w.config.Group, &ackCall{wait: untilDrained}, forEver)
	}
	w.callbacks.Settle()
	if err != nil && w.lost.Err() != nil {
		err = context.Cause(w.lost)
	}
	switch {
	case err == nil || errors.Is(err, kafka.ErrUnknownGroup):
		return nil
	case errors.Is(err, ErrLost):
		return err
	case limited.Err() != nil && ctx.Err() == nil:
		err = fmt.Errorf("%w: the server has not confirmed the last acknowledgements within %v", kafka.ErrTimeout, w.client.timeout)
	}
	return withDoubt(true, err)
}
