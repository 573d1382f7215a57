package cluster

import (
	"context"
	"errors"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

func (q *queue) Run(ctx context.Context, fn func(context.Context, *stream.Delivery) error) error {
	ctx = usercode.OrBackground(ctx)
	run := client.QueueRun[*lease, *stream.Delivery]{
		Driver: &runDriver{queue: q}, Life: q.life, Handler: fn,
		Interceptors: client.HandlerInterceptors[*stream.Delivery](q.config.Interceptors),
		Workers:      q.config.Workers, DrainTimeout: q.config.DrainTimeout, Backoff: &q.backoff,
		Logger: q.client.options.Logger, Queue: kafka.Printable(q.config.Group),
		ReturnUsesAttempt: true,
	}
	return run.Run(ctx)
}

// runDriver implements client.QueueDriver on a share group, for one call of Run. The loop is in internal/client.
type runDriver struct{ queue *queue }

// NewWorker returns the driver itself, since a worker has no state of its own.
func (d *runDriver) NewWorker() client.QueueWorker[*lease] { return d }

func (d *runDriver) Close() {}

// Drain has nothing to do: the broker counts every attempt.
func (d *runDriver) Drain() {}

func (d *runDriver) Acquire(ctx context.Context) (*lease, error) {
	leases, err := d.queue.acquire(ctx, 1, d)
	if err != nil {
		return nil, err
	}
	return leases[0], nil
}

func (d *runDriver) Job(l *lease) client.Job {
	return client.Job{Partition: l.tp, Offset: l.offset, Attempt: l.attempt}
}

// Limit returns the handler's context, which ends at MaxRunTime or when the lease is lost. A goroutine watches for an overrun,
// because the broker knows nothing of MaxRunTime: the sessions renew the lock for as long as the lease has no acknowledgement.
func (d *runDriver) Limit(parent context.Context, l *lease) (context.Context, context.CancelFunc) {
	leased, lose := context.WithCancelCause(parent)
	ctx, cancel := context.WithDeadline(leased, l.runDeadline)
	watched := usercode.Go(func() {
		select {
		case <-ctx.Done():
			d.queue.noteOverrun(l)
			if errors.Is(ctx.Err(), context.DeadlineExceeded) {
				chans.Sleep(leased, client.OverrunGrace) // the handler's return ends this
				d.queue.logOverrun(l)
			}
		case <-l.done:
			if l.err != nil { // another worker may have the record by now
				lose(l.err)
			}
		}
	})
	return ctx, func() {
		cancel()
		lose(nil)
		<-watched
	}
}

// noteOverrun counts, once, a handler that still has its record after MaxRunTime.
func (q *queue) noteOverrun(l *lease) {
	if time.Until(l.runDeadline) > 0 {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if l.overrun || q.mu.delivered[l.delivery] == nil {
		return
	}
	l.overrun = true
	q.mu.counts.Overruns++
}

// logOverrun logs a handler that has overrun, and still has its record.
func (q *queue) logOverrun(l *lease) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if l.overrun && q.mu.delivered[l.delivery] != nil {
		q.warn(client.WarnOverrun, "partition", l.tp, "offset", l.offset, "attempt", l.attempt, "limit", q.config.MaxRunTime)
	}
}

func (d *runDriver) ContextOf(l *lease) *client.HandlerContext { return &l.handler }

func (d *runDriver) Deliver(l *lease) *stream.Delivery {
	d.queue.interceptConsume(l.delivery)
	return l.delivery
}

// ackTypes translates the types of acknowledgement. Kafka cannot take a record back without counting the attempt.
var ackTypes = [...]int8{
	client.Accept: ackAccept, client.Release: ackRelease, client.Reject: ackReject, client.Return: ackRelease,
	client.Snooze: ackRelease,
}

// handlerFailure is the reason for which a handler has released or rejected a record.
type handlerFailure struct {
	text          string
	isDeathLogged bool
}

func (f handlerFailure) Error() string { return f.text }

func (d *runDriver) Acknowledge(l *lease, ack client.Ack) {
	d.queue.noteOverrun(l) // the handler may have seen its context end before Limit's goroutine has
	var reason error
	switch ack.Type {
	case client.Return:
		reason = errStopped
	case client.Snooze:
		reason = errSnoozed
	case client.Release, client.Reject:
		reason = handlerFailure{ack.Reason, ack.IsDeathLogged}
	}
	// After an error the lease is lost, or the handler has acknowledged it by itself.
	_, _ = d.queue.decide(context.Background(), ackTypes[ack.Type], ack.Delay, reason, l.delivery)
}

func (d *runDriver) Finish(ctx context.Context) error {
	defer d.queue.flushEvents(ctx)
	return awaitAcks(ctx, d.releaseAll())
}

// releaseAll releases the records of handlers that have not finished. It returns the leases whose acknowledgements are due.
func (d *runDriver) releaseAll() (due []*lease) {
	q := d.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, l := range q.mu.leases {
		if l.run != d {
			continue
		}
		if !l.ackIsFinal {
			q.setAck(l, ackRelease, 0, errStopped)
		}
		if l.isDue() {
			due = append(due, l)
		}
	}
	q.mu.changed.Broadcast()
	return due
}
