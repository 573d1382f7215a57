package history

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// job is a record in a queue.
type job struct {
	lease      *lease  // the last one
	acceptedBy *reader // durably; nil: not yet
}

// lease is a delivery of a queue.
type lease struct {
	*delivery
	queue    *queue
	run      context.Context // of Run, which returns the record some time after it ends
	attempt  int
	deadline time.Time
	answered bool
}

// holds reports whether the worker has the record for certain.
func (l *lease) holds() bool {
	return !l.answered && !l.queue.closing && l.run.Err() == nil && time.Now().Before(l.deadline)
}

// queue is a recorded Queue.
type queue struct {
	stream.Queue
	session *Session
	reader  *reader
	closing bool
}

func (s *Session) NewQueue(ctx context.Context, c stream.QueueConfig) (stream.Queue, error) {
	s.onCall()
	like := stream.ConsumerConfig{
		Group: c.Group, Topics: c.Topics, Interceptors: c.Interceptors,
		Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted, Visibility: stream.Durable,
	}
	r := s.newReader(newCall("NewQueue"), &like)
	s.history.note(func(tick) { r.isQueue = true })
	c.Interceptors = like.Interceptors
	inner, err := s.Client.NewQueue(ctx, c)
	if err != nil {
		return nil, err
	}
	return &queue{Queue: inner, session: s, reader: r}, nil
}

// deliver notes that a worker has got d, and checks its lease against the job's last one.
func (q *queue) deliver(run context.Context, d *stream.Delivery) {
	h := q.session.history
	q.session.noteAlive(func(now tick) {
		p := &poll{began: now}
		q.reader.deliver(p, []stream.Record{d.Record}, now)
		if q.reader.blind {
			return
		}
		l := &lease{delivery: p.deliveries[0], queue: q, run: run, attempt: d.Attempt, deadline: d.Deadline}
		put(&q.reader.group().leases, d, l)
		if l.holds() { // otherwise a later delivery may have overtaken it
			j := entry(&q.reader.group().jobs, l.position)
			h.checkLease(j, l)
			j.lease = l
		}
	})
}

// answer ends the leases of ds. A copy of a delivery cannot be traced, so it ends all leases of the queue.
func (q *queue) answer(ds ...*stream.Delivery) {
	q.session.onCall()
	q.session.history.note(func(tick) {
		leases := q.reader.group().leases
		for _, d := range ds {
			if l := leases[d]; l != nil {
				l.answered = true
				continue
			}
			for _, l := range leases {
				l.answered = true
			}
		}
	})
}

func (q *queue) Run(ctx context.Context, fn func(context.Context, *stream.Delivery) error) error {
	q.session.onCall()
	if fn == nil {
		return q.Queue.Run(ctx, nil)
	}
	return q.Queue.Run(ctx, func(handling context.Context, d *stream.Delivery) error {
		q.deliver(ctx, d)
		defer q.answer(d)
		return fn(handling, d)
	})
}

func (q *queue) Receive(ctx context.Context, max int) ([]*stream.Delivery, error) {
	q.session.onCall()
	ds, err := q.Queue.Receive(ctx, max)
	for _, d := range ds {
		q.deliver(context.Background(), d)
	}
	return ds, err
}

func (q *queue) Accept(ctx context.Context, ds ...*stream.Delivery) error {
	q.session.beginCommit(newCall("Accept"), q.reader.config.Group, q.reader, nil)
	q.answer(ds...)
	return q.Queue.Accept(ctx, ds...)
}

func (q *queue) Release(ctx context.Context, after time.Duration, ds ...*stream.Delivery) error {
	q.answer(ds...)
	return q.Queue.Release(ctx, after, ds...)
}

func (q *queue) Reject(ctx context.Context, reason error, ds ...*stream.Delivery) error {
	q.answer(ds...)
	return q.Queue.Reject(ctx, reason, ds...)
}

func (q *queue) Renew(ctx context.Context, ds ...*stream.Delivery) error {
	q.session.onCall()
	err := q.Queue.Renew(ctx, ds...)
	q.session.noteAlive(func(tick) {
		for _, d := range ds {
			if l := q.reader.group().leases[d]; l != nil && err == nil {
				l.deadline = d.Deadline
			}
		}
	})
	return err
}

func (q *queue) Close(ctx context.Context) error {
	q.session.history.note(func(tick) { q.closing = true })
	return q.Queue.Close(ctx)
}
