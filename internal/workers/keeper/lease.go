package keeper

import (
	"bytes"
	"context"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/stream"
)

// heldJob is a worker's view of one attempt. It implements backend.Attempt.
type heldJob struct {
	worker      *Worker
	run         *run // nil: it is from Receive, and only Renew renews it
	id          lease.ID
	attempt     int
	leaderEpoch int32
	isTrial     bool
	delivery    *stream.Delivery // until takeDelivery
	handler     client.HandlerContext
	// The keeper's wall clock showed wall at some moment from repliedAfter to takenAt, by this process's clock.
	wall, repliedAfter, takenAt time.Time
	// isResent says that ack may have reached the keeper before. Only sendAcks uses it.
	isResent bool

	// Worker.mu guards the rest.
	until     time.Time               // it holds until then
	limit     time.Time               // the end of its handler's MaxRunTime; zero: no handler runs
	overran   time.Duration           // see lease.Report
	cause     error                   // why its handler must stop; nil: it need not
	interrupt context.CancelCauseFunc // of its handler's context, or nil
	ack       *lease.Ack              // nil unless the worker's goroutine has to send it
	isSaving  bool                    // a Save with records runs
	ending    int                     // running calls that end it
	memory    *client.Memory          // that came with the take; nil once it has been used or is outdated
	steps     map[string]*time.Timer  // see BeginStep
	ended     bool                    // the keeper no longer has it
}

// addLeases creates and registers a heldJob for each job in the reply to a take, and sets the alarms for their renewal and
// expiry. sent is when the take was sent. The caller holds mu.
func (w *Worker) addLeases(take *takeCall, sent time.Time, r *run) []*heldJob {
	now := time.Now()
	repliedAfter := now.Add(-take.travelTime(now.Sub(sent)))
	leases := make([]*heldJob, len(take.jobs))
	for i, j := range take.jobs {
		l := &heldJob{
			worker: w, run: r, attempt: j.attempt, leaderEpoch: j.record.LeaderEpoch, isTrial: j.isTrial, memory: j.memory,
			id:   take.leaseID(i),
			wall: time.UnixMilli(take.now), repliedAfter: repliedAfter, takenAt: now, until: sent.Add(take.grant),
		}
		l.delivery = &stream.Delivery{Record: j.record, ID: j.id, Attempt: j.attempt, Snoozed: j.hasSnoozed, Deadline: l.until}
		hidden.Of(l.delivery).Bind(l.delivery, w.config.Group, l)
		w.mu.leases[l] = struct{}{}
		leases[i] = l
	}
	leases[0].setAlarms(now)
	if take.isProvisional {
		w.mu.renewal.ringBy(now.Add(provisionalTime))
	}
	return leases
}

func (t *takeCall) leaseID(job int) lease.ID {
	r := &t.jobs[job].record
	tp := kafka.TopicPartition{Topic: r.Topic, Partition: r.Partition}
	return lease.ID{TopicPartition: tp, Offset: r.Offset, Number: t.number, Started: t.now}
}

// travelTime returns how much of a take's whole duration the call and its reply have spent in transit.
func (t *takeCall) travelTime(whole time.Duration) time.Duration {
	return whole - min(max(t.waited, 0), whole)
}

// takeDelivery returns the delivery, once. From then on the lease does not keep the record in memory.
func (l *heldJob) takeDelivery() *stream.Delivery {
	d := l.delivery
	l.delivery = nil
	return d
}

// leasesOf returns the leases of deliveries. Any worker of the queue may have received them.
func (w *Worker) leasesOf(ctx context.Context, deliveries []*stream.Delivery) ([]*heldJob, error) {
	if err := kafka.ContextError(ctx); err != nil {
		return nil, err
	}
	if w.ctx.Err() != nil {
		return nil, kafka.ErrClosed
	}
	leases := make([]*heldJob, len(deliveries))
	for i, d := range deliveries {
		if d != nil {
			leases[i], _ = hidden.Of(d).Attempt.(*heldJob)
		}
		l := leases[i]
		if l == nil || l.worker.config.Group != w.config.Group {
			return nil, fmt.Errorf("%w: the delivery is not from queue %q", kafka.ErrLeaseLost, w.config.Group)
		}
		if l.isOver() {
			return nil, l.lost()
		}
	}
	return leases, nil
}

func (l *heldJob) lost() error { return statusError(l.id, lease.Ended) }

// isOver reports whether the lease has been acknowledged or is known to be lost. It takes mu.
func (l *heldJob) isOver() bool {
	l.worker.mu.Lock()
	defer l.worker.mu.Unlock()
	return l.ended || l.ack != nil
}

// isInTime reports whether the lease cannot have run out yet. It takes mu.
func (l *heldJob) isInTime() bool {
	l.worker.mu.Lock()
	defer l.worker.mu.Unlock()
	return time.Now().Before(l.until)
}

// whileInTime is the retry policy of a call that needs the lease: it retries until the lease may have run out.
func (l *heldJob) whileInTime(stall) bool { return l.isInTime() }

// stopHandler ends the context of the handler, also of one that starts later. It needs mu.
func (l *heldJob) stopHandler(cause error) {
	if l.cause == nil {
		l.cause = cause
	}
	if l.interrupt != nil {
		l.interrupt(cause)
	}
}

// end notes that the keeper no longer has the lease. It needs mu.
func (l *heldJob) end() {
	l.ended = true
	for _, timer := range l.steps {
		timer.Stop()
	}
	delete(l.worker.mu.leases, l)
	l.worker.mu.changed.Broadcast()
}

// beginEnding registers a call that is about to end the lease, so that a concurrent renewal does not treat the lease as lost. It
// reports whether no other such call is running.
func (l *heldJob) beginEnding() (isFirst bool) {
	l.worker.mu.Lock()
	defer l.worker.mu.Unlock()
	l.ending++
	return l.ending == 1
}

func (l *heldJob) finishEnding(hasEnded bool) {
	l.worker.mu.Lock()
	defer l.worker.mu.Unlock()
	l.ending--
	if hasEnded {
		l.end()
	}
}

// interceptAccept calls OnCommit for an accept that is durable. Each interceptor gets a map of its own.
func (l *heldJob) interceptAccept() {
	for _, interceptor := range l.worker.config.Interceptors {
		after := stream.Offsets{l.id.TopicPartition: {Offset: l.id.Offset + 1, LeaderEpoch: l.leaderEpoch}}
		client.CallRecovering(l.worker.client.logger, func() { interceptor.OnCommit(after) })
	}
}

// send is Client.repeat for a method of the delivery.
func (l *heldJob) send(ctx context.Context, request call, shouldRetry retryPolicy) (mayHaveRun bool, err error) {
	w := l.worker
	switch {
	case w.ctx.Err() != nil:
		return false, kafka.ErrClosed
	case l.isOver():
		return false, l.lost()
	}
	return w.client.repeat(ctx, w.config.Group, request, shouldRetry)
}

func (l *heldJob) Finish(ctx context.Context, result []byte, next []stream.Record) error {
	finish := finishCall{lease: l.id, result: result, records: next}
	err := l.sendLast(ctx, &finish, &finish.wasFinished)
	if err == nil {
		l.interceptAccept()
	}
	return err
}

// sendLast sends a call that ends the lease. hadEnded points to the call's result which says that the keeper found the work already done.
func (l *heldJob) sendLast(ctx context.Context, request call, hadEnded *bool) error {
	isFirst := l.beginEnding()
	mayHaveRun, err := l.send(ctx, request, l.whileInTime)
	if *hadEnded && mayHaveRun && isFirst && l.isInTime() && !l.isOver() {
		err = nil // only an earlier copy of this call can have ended the lease
	}
	l.finishEnding(err == nil)
	return withDoubt(mayHaveRun, err)
}

func (l *heldJob) Save(ctx context.Context, note client.Note, next []stream.Record) error {
	l.noteSave(note.Name)
	save := saveCall{lease: l.id, note: note, records: next}
	if note.IsUndo || note.Message != 0 { // the queue recognizes a repeated call by the note
		return withDoubt(l.send(ctx, &save, l.whileInTime))
	}
	if len(next) > 0 {
		if err := l.worker.awaitState(ctx, l.tryBeginSave); err != nil {
			return err
		}
		defer l.endSave()
		before := savedCall{noteArguments: noteArguments{l.id, note.Name}}
		if _, err := l.send(ctx, &before, l.whileInTime); err != nil {
			return err
		}
		save.changesNote = !before.ok || !bytes.Equal(before.value, note.Value)
	}
	isRepeatable := len(next) == 0 || save.changesNote
	return withDoubt(l.send(ctx, &save, func(s stall) bool { return (isRepeatable || !s.mayHaveRun) && l.isInTime() }))
}

// tryBeginSave claims the right to run a Save with records, and reports whether it was free. Such calls must run one at a time,
// or the keeper would mistake one for a retry of another. The caller holds mu.
func (l *heldJob) tryBeginSave() bool {
	wasSaving := l.isSaving
	l.isSaving = true
	return !wasSaving
}

func (l *heldJob) endSave() {
	l.worker.mu.Lock()
	defer l.worker.mu.Unlock()
	l.isSaving = false
	l.worker.mu.changed.Broadcast()
}

func (l *heldJob) Saved(name string) (value []byte, ok bool, err error) {
	saved := savedCall{noteArguments: noteArguments{l.id, name}}
	err = l.ask(&saved)
	return saved.value, saved.ok, err
}

// Now estimates the keeper's clock, which decides when a suspended job wakes. It returns a lower and an upper bound.
func (l *heldJob) Now() (earliest, latest time.Time) {
	now := time.Now()
	return l.wall.Add(now.Sub(l.takenAt)).Truncate(time.Millisecond), l.wall.Add(now.Sub(l.repliedAfter)).Truncate(time.Millisecond)
}
