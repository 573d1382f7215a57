package history

import (
	"errors"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// finish is a call of Delivery.Finish that has records.
type finish struct {
	lease    *lease
	txn      *transaction
	returned tick // never if the process has died first
}

// jobObserver hears from an engine of the calls of Delivery.Finish, Delivery.Save and Job.Continue, which no wrapper sees. Each of the
// first two is recorded as a transaction of its own, although the engine commits several together.
type jobObserver struct {
	session *Session // for a delivery that cannot be traced to a recorded queue
}

// ObserveJobCall implements the observer of package stream.
func (o jobObserver) ObserveJobCall(
	queue string, d *stream.Delivery, isFinish bool, records []stream.Record,
) (committing func([]stream.Result), returned func(error)) {
	s, l := o.sessionOf(queue, d)
	h := s.history
	name := "Save"
	if isFinish {
		name = "Finish"
	}
	c := newCall(name)
	tx := s.newTxn(nil, &stream.ProducerConfig{})
	sends := tx.begin(name, records...)
	f := &finish{lease: l, txn: tx, returned: never}
	if isFinish {
		h.note(func(tick) { h.beginFinish(queue, d, f) })
	}

	committing = func(results []stream.Result) {
		h.note(func(now tick) {
			c.began = now
			tx.commit = c
		})
		for i, result := range results {
			tx.end(sends[i], result.Receipt, result.Err)
		}
	}
	returned = func(err error) {
		err = s.noteFailure(err)
		s.noteAlive(func(now tick) {
			f.returned = now
			tx.commitErr = err
			tx.aborted = err != nil && !mayHaveHappened(err)
			if err == nil {
				tx.committed = now
				s.progress++
			}
		})
	}
	return committing, returned
}

// ObserveContinue implements the observer of package stream. The next round, and the next job of the key, may start before the handler
// returns.
func (o jobObserver) ObserveContinue(queue string, d *stream.Delivery) {
	h := o.session.history
	h.note(func(tick) {
		if g := h.groups[queue]; g != nil {
			g.endLease(d)
			entry(&g.jobs, positionOf(&d.Record)).hasSuspended = true
		}
	})
}

// sessionOf returns the session whose worker has got a delivery, and its lease if that is known.
func (o jobObserver) sessionOf(queue string, d *stream.Delivery) (s *Session, l *lease) {
	s = o.session
	s.history.note(func(tick) {
		if g := s.history.groups[queue]; g != nil && g.leases[d] != nil {
			l = g.leases[d]
			s = l.queue.session
		}
	})
	return s, l
}

// beginFinish ends the lease, since the next job of its key may start before the handler returns. The lock is held.
func (h *History) beginFinish(queue string, d *stream.Delivery, f *finish) {
	g := h.groups[queue]
	if g == nil {
		return
	}
	g.endLease(d)
	if f.lease != nil && len(f.txn.sends) > 0 {
		g.finishes = append(g.finishes, f)
	}
}

// noteReturn notes what a handler has returned for the job at a position.
func (q *queue) noteReturn(p position, err error) {
	if delayed, ok := errors.AsType[*kafka.Delayed](err); ok && delayed.IsSuspension {
		q.session.history.note(func(tick) { entry(&q.reader.group().jobs, p).hasSuspended = true })
	}
}
