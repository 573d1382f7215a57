package wait

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// call is a running call of Wait.
type call struct {
	waits   *Waits
	watch   watch
	handler *lease.Lease  // of the caller, if that is a handler of this queue
	ticket  *Ticket       // nil unless it still waits for the record of a ticket
	at      *ledger.Place // nil: it waits for the job that Get returns

	isForTicket bool // if so, it must not move on to an unrelated job with the same id
}

// Wait returns the job of a ticket once the job is durably finished or dead. If a job with an id is replaced, Wait waits for its
// successor. Errors: kafka.ErrUnknownJob, ErrJobCancelled; ErrReadOnly for an open job; ErrInvalidConfig if ctx is a handler's, and all
// workers are blocked in such waits.
func (ws *Waits) Wait(ctx context.Context, t Ticket) (query.Job, error) {
	w := &call{waits: ws, watch: watch{key: watchKey{id: t.ID}}, at: t.At, isForTicket: t.At != nil}
	if t.At != nil {
		w.ticket = &t
	}
	if t.At != nil && t.ID == "" {
		w.watch.key.at = *t.At
	}
	if l, ok := client.LeaseOf[*lease.Lease](ctx); ok && l.Key().Partition.Queue == ws.queue {
		w.handler = l
	}
	ws.addWatch(&w.watch)
	defer ws.removeWatch(&w.watch)

	for {
		job, hasEnded, err := w.awaitEnd(ctx)
		switch {
		case err != nil:
			return query.Job{}, err
		case !hasEnded:
		case job.End.Outcome != jobtable.WasReplaced || t.ID == "":
			return ws.completeWait(ctx, job)
		default:
			if err := w.followSuccessor(ctx, &job); err != nil {
				return query.Job{}, err
			}
		}
	}
}

// awaitEnd looks the job up once, and waits for its end. If hasEnded is false and there is no error, the caller has to call it again.
func (w *call) awaitEnd(ctx context.Context) (job query.Job, hasEnded bool, err error) {
	q := w.waits.queue
	job, err = w.look(ctx)
	if (err != nil && !errors.Is(err, kafka.ErrUnknownJob)) || errors.Is(err, errOtherRecord) {
		return job, false, err
	}

	q.Mu.Lock()
	defer q.Mu.Unlock()
	at := w.at
	if err == nil && job.Status.IsOpen() {
		at = new(job.Place())
	} else if l := w.waits.leaseOfEnded(&w.watch, at, &job); l != nil && l.MaySucceed() {
		at = new(l.Place())
	} else if l != nil {
		ended := rules.EndInWork(l.Job())
		return query.FinishedJob(l.Key().Partition, &ended, jobtable.Finished), true, nil
	} else if ended, ok := w.watch.take(at); ok {
		return ended, true, nil
	} else {
		return job, true, err
	}
	if l := w.handler; l != nil && !l.HasEnded() && l.Job().Is(jobtable.Replaced) && l.JobID() == w.watch.key.id {
		return job, false, fmt.Errorf("%w: a handler cannot wait for the job that replaces it, which starts only after the handler",
			kafka.ErrInvalidConfig)
	}
	if q.IsReadOnly {
		return job, false, fmt.Errorf("%w: the job is open, and nothing runs it", kafka.ErrReadOnly)
	}
	return w.sleep(ctx, at)
}

// look returns the job as it is now.
func (w *call) look(ctx context.Context) (query.Job, error) {
	id := w.watch.key.id
	if w.at == nil {
		return w.waits.reader.GetBy(ctx, query.Query{ID: id, NoRecords: true})
	}

	job, err := w.lookAtPlace(ctx)
	if w.ticket == nil || w.ticket.Timestamp == 0 || id == "" || !errors.Is(err, kafka.ErrUnknownJob) {
		return job, err
	}
	moved, isMoved, moveErr := w.waits.findMoved(ctx, w.ticket)
	if !isMoved || moved == *w.at {
		return job, cmp.Or(moveErr, err)
	}
	w.at = &moved
	return w.lookAtPlace(ctx)
}

func (w *call) lookAtPlace(ctx context.Context) (job query.Job, err error) {
	q := w.waits.queue
	err = w.waits.reader.WithPartition(ctx, *w.at, func(p *ledger.Partition) error {
		job, err = query.JobAt(p, w.at.Offset, w.watch.key.id)
		if w.ticket != nil && !mayHold(p, w.ticket, w.at.Offset, &job) {
			return fmt.Errorf("%w: %w", q.UnknownPlace(*w.at), errOtherRecord)
		}
		if err == nil && rules.IsUnread(&job.Status) {
			w.waits.watchesOfUnread[&w.watch] = *w.at
		}
		return err
	})
	return job, err
}

// sleep blocks until the watch reports the end of an open job, becomes stale or is stalled, or until ctx ends. It releases the lock
// meanwhile.
func (w *call) sleep(ctx context.Context, at *ledger.Place) (job query.Job, hasEnded bool, err error) {
	q := w.waits.queue
	if w.handler != nil {
		w.waits.addHandlerWait(w.handler, &w.watch)
		defer w.waits.stalls.Remove(&w.watch)
	}

	for {
		if w.watch.isStale {
			w.watch.isStale = false
			return job, false, nil
		}
		if ended, ok := w.watch.take(at); ok {
			return ended, true, nil
		}
		if w.watch.isStalled {
			return job, false, w.waits.stallError()
		}

		q.Mu.Unlock()
		select {
		case <-w.watch.changed:
		case <-ctx.Done():
		}
		q.Mu.Lock()
		if err := kafka.ContextError(ctx); err != nil {
			return job, false, err
		}
	}
}

// leaseOfEnded returns the lease of the watched job if the job has been cancelled, replaced or removed while its handler is still
// running. Such a job can be found neither by its id nor in the history. known is the job that such a lookup found, if any.
func (ws *Waits) leaseOfEnded(w *watch, at *ledger.Place, known *query.Job) *lease.Lease {
	if at != nil {
		if l := ws.leases.At(ws.queue.Partition(at.TopicPartition).Key(at.Offset)); l != nil && l.Job().Is(jobtable.Cancelled) {
			return l
		}
		return nil
	}
	for l := range ws.leases.All() {
		isLast := !l.Job().Is(jobtable.Replaced) && (known.Home == nil || l.Job().Time > known.Status.Time)
		if l.JobID() == w.key.id && l.Job().Is(jobtable.Cancelled) && isLast {
			return l
		}
	}
	return nil
}

// completeWait makes the end of a job durable, and adds the job's record.
func (ws *Waits) completeWait(ctx context.Context, job query.Job) (query.Job, error) {
	q := ws.queue
	if err := q.Flush(ctx); err != nil {
		return query.Job{}, kafka.Certain(err)
	}
	switch job.End.Outcome {
	case jobtable.WasRemoved:
		return query.Job{}, fmt.Errorf("%w: its record has left the log", q.UnknownPlace(job.Place()))
	case jobtable.WasDuplicate:
		return query.Job{}, fmt.Errorf("%w: it was a duplicate", q.UnknownPlace(job.Place()))
	}

	if err := q.LockWithin(ctx); err != nil {
		return query.Job{}, err
	}
	defer q.Unlock()
	job.AddRecord()
	job.Record.Round = nil // a caller in another process compares the record with its ticket, which is that of the first round
	if job.End.Outcome == jobtable.WasCancelled || job.End.Outcome == jobtable.WasReplaced {
		err := fmt.Errorf("%w: %s offset %d in queue %q", kafka.ErrJobCancelled, job.TopicPartition, job.Status.Offset, q.Name)
		if cause := rules.CauseOf(job.Status.Reason); cause != "" {
			err = fmt.Errorf("%w: %s", err, cause)
		}
		return job, err
	}
	return job, nil
}
