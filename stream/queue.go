package stream

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/queue"
)

// ErrLeaseLost: the delivery has been answered already, or its lease has run out (INVALID_RECORD_STATE).
var ErrLeaseLost error = kafka.ErrLeaseLost

// Queue hands each durable, committed record of its topics to one free worker, at least once and in no fixed order.
// Kafka calls it a share group. Queue values with the same Group share the records. It is safe for concurrent use.
//
// Accept, Release, Reject and Renew apply to all their deliveries or, with ErrLeaseLost, ErrClosed or a ctx that has
// already ended, to none. The first three return when the answer is durable. After ErrOutcomeUnknown the answer holds
// in this process and is stored as soon as possible; do not repeat it.
//
// Run and Receive wait through storage errors, and pass over damaged records until Engine.SkipCorrupt gives them up.
// Admin.Explain and the log name the cause.
type Queue interface {
	// Run calls fn for each record, on QueueConfig.Workers goroutines. If fn returns nil the record is accepted; Run
	// does not wait until that is durable. An error made by Reject makes the record dead. Any other error, a panic or
	// runtime.Goexit releases it with the backoff. fn's context has the values of ctx. fn may also answer for its
	// delivery, such as by Release with a delay; what it returns is then ignored.
	//
	// Run stops when ctx ends or the queue is closed, and returns ctx's error or ErrClosed. It first gives running
	// handlers DrainTimeout to finish. Then it ends their contexts, waits up to 100 ms for them, and returns their
	// records without using an attempt. All outcomes are durable by then, unless the error says otherwise.
	Run(ctx context.Context, fn func(ctx context.Context, d *Delivery) error) error
	// Receive blocks until there is a record or ctx ends, and returns up to max deliveries. max below 1 means 500, and
	// max is capped at 10000. Each needs an answer within QueueConfig.Lease. Errors: ErrClosed; ctx's, together with
	// any error that holds records back.
	Receive(ctx context.Context, max int) ([]*Delivery, error)
	// Accept finishes the records.
	Accept(ctx context.Context, ds ...*Delivery) error
	// Release has the records delivered again after a delay; negative: after the backoff. A record that has had its
	// last attempt is dead instead, as by Reject.
	Release(ctx context.Context, after time.Duration, ds ...*Delivery) error
	// Reject makes the records dead. They keep the first 1024 bytes of the reason, which may be nil. If the copy for
	// QueueConfig.DeadLetter fails, Reject returns that error; the rejection holds, and the copy is tried again.
	Reject(ctx context.Context, reason error, ds ...*Delivery) error
	// Renew restarts the leases and sets each Deadline. It does not extend MaxRunTime.
	Renew(ctx context.Context, ds ...*Delivery) error
	// Close stops Run and waits for it; if ctx ends first, that cuts DrainTimeout short. Records without an answer are
	// returned without using an attempt. Close is idempotent. A handler that calls it waits for DrainTimeout.
	Close(ctx context.Context) error
}

// Delivery is one attempt at a record. Its bytes belong to the caller. Changing its fields does not change which record
// an answer is for.
type Delivery struct {
	Record
	Attempt  int       // starts at 1; durable before the delivery
	Deadline time.Time // end of the lease

	lease *queue.Lease
}

// queueClient implements Queue.
type queueClient struct {
	e *Engine
	c QueueConfig
	m *queue.Member

	closing, aborted    context.Context // end when Close begins, and when its ctx ends
	beginClose, abort   context.CancelFunc
	mu                  sync.Mutex // orders additions to runs before the end of closing
	runs                sync.WaitGroup
	handlerInterceptors []HandlerInterceptor
}

// NewQueue opens a queue, and creates it durably if it is new. Errors: ErrInvalidConfig; ErrInconsistentProtocol if the
// name is a consumer group's; ErrUnknownTopic if DeadLetter does not exist; ErrReadOnly; ErrMetaFailed; ErrClosed.
func (e *Engine) NewQueue(ctx context.Context, c QueueConfig) (Queue, error) {
	if err := e.checkQueue(ctx, &c); err != nil {
		return nil, err
	}
	c.setDefaults()
	m, err := e.b.Queues().Join(ctx, c.Group, meta.Queue{
		MaxAttempts: int32(c.MaxAttempts), Lease: c.Lease, DeadLetter: c.DeadLetter, Topics: c.Topics,
	})
	if err != nil {
		return nil, err
	}
	q := &queueClient{e: e, c: c, m: m}
	q.closing, q.beginClose = context.WithCancel(context.Background())
	q.aborted, q.abort = context.WithCancel(context.Background())
	for _, i := range c.Interceptors {
		if h, ok := i.(HandlerInterceptor); ok {
			q.handlerInterceptors = append(q.handlerInterceptors, h)
		}
	}
	if err := e.register(q); err != nil {
		m.Leave()
		return nil, err
	}
	return q, nil
}

// checkQueue checks the arguments of NewQueue, and creates the topics if Options.AutoCreate is set.
func (e *Engine) checkQueue(ctx context.Context, c *QueueConfig) error {
	switch err := c.Validate(); {
	case err != nil:
		return err
	case ctx.Err() != nil:
		return kafka.ContextError(ctx)
	case e.o.ReadOnly:
		return kafka.ErrReadOnly
	case len(e.consumers(c.Group)) > 0:
		return broker.NotAQueue(c.Group)
	}
	for _, t := range c.Topics {
		if _, err := e.topic(t); err != nil && !errors.Is(err, kafka.ErrUnknownTopic) {
			return err
		}
	}
	if c.DeadLetter != "" {
		if _, err := e.topic(c.DeadLetter); err != nil {
			return fmt.Errorf("dead-letter topic: %w", err)
		}
	}
	return nil
}

const defaultReceive, maxReceive = 500, 10_000

func (q *queueClient) Receive(ctx context.Context, max int) ([]*Delivery, error) {
	if q.closing.Err() != nil {
		return nil, kafka.ErrClosed
	}
	if max < 1 {
		max = defaultReceive
	}
	ls, err := q.m.Acquire(ctx, queue.Request{Max: min(max, maxReceive)})
	if err != nil {
		return nil, err
	}
	ds := make([]*Delivery, len(ls))
	for i, l := range ls {
		ds[i] = newDelivery(l)
	}
	q.interceptConsume(ds...)
	return ds, nil
}

func newDelivery(l *queue.Lease) *Delivery {
	return &Delivery{ownRecord(new(l.TakeRecord())), int(l.Attempt), l.FirstDeadline, l}
}

// ownRecord copies a record out of its batch, which later attempts read again.
func ownRecord(r *queue.Record) Record {
	out := Record{
		Topic: r.Topic, Partition: r.Partition, Offset: r.Offset, LeaderEpoch: r.Batch.LeaderEpoch(),
		Timestamp: time.UnixMilli(r.Timestamp), Headers: r.AppendHeaders(nil),
	}
	size := len(r.Key) + len(r.Value)
	for _, h := range out.Headers {
		size += len(h.Value)
	}
	buf := make([]byte, size)
	own := func(b []byte) []byte {
		if b != nil {
			n := copy(buf, b)
			b, buf = buf[:n:n], buf[n:]
		}
		return b
	}
	out.Key, out.Value = own(r.Key), own(r.Value)
	for i, h := range out.Headers {
		out.Headers[i].Value = own(h.Value)
	}
	return out
}

// leaseOrNil lets the queue refuse a nil delivery like any other that it has not made.
func (d *Delivery) leaseOrNil() *queue.Lease {
	if d == nil {
		return nil
	}
	return d.lease
}

func (q *queueClient) Accept(ctx context.Context, ds ...*Delivery) error {
	if err := q.answer(ctx, queue.Answer{Verdict: queue.Accept}, ds); err != nil {
		return err
	}
	for _, d := range ds {
		q.interceptAccept(d.lease)
	}
	return nil
}

func (q *queueClient) Release(ctx context.Context, after time.Duration, ds ...*Delivery) error {
	return q.answer(ctx, queue.Answer{Verdict: queue.Release, Delay: after, Reason: "released at its last attempt"}, ds)
}

func (q *queueClient) Reject(ctx context.Context, reason error, ds ...*Delivery) error {
	return q.answer(ctx, queue.Answer{Verdict: queue.Reject, Reason: Reject(reason).Error()}, ds)
}

// answer gives all deliveries the same answer, and waits until it is durable.
func (q *queueClient) answer(ctx context.Context, a queue.Answer, ds []*Delivery) error {
	if err := kafka.ContextError(ctx); err != nil {
		return err
	}
	as := make([]queue.Answer, len(ds))
	for i, d := range ds {
		a.Lease = d.leaseOrNil()
		if as[i] = a; a.Delay < 0 && a.Lease != nil {
			as[i].Delay = q.backoff(int(a.Lease.Attempt))
		}
	}
	commit, err := q.m.Answer(as...)
	if err != nil {
		return err
	}
	shared := q.m.Queue()
	if a.Verdict == queue.Accept {
		shared.Hurry(commit)
		return commit.Wait(ctx)
	}
	return errors.Join(shared.AwaitCopies(ctx, as), shared.Flush(ctx))
}

// backoff calls QueueConfig.Backoff. If that panics, the default applies.
func (q *queueClient) backoff(attempt int) (d time.Duration) {
	defer func() {
		if v := recover(); v != nil {
			q.e.o.Logger.Error("queue backoff panicked; using the default", "queue", q.c.Group, "panic", v)
			d = defaultQueueBackoff(attempt)
		}
	}()
	return q.c.Backoff(attempt)
}

func (q *queueClient) Renew(ctx context.Context, ds ...*Delivery) error {
	if err := kafka.ContextError(ctx); err != nil {
		return err
	}
	ls := make([]*queue.Lease, len(ds))
	for i, d := range ds {
		ls[i] = d.leaseOrNil()
	}
	deadlines, err := q.m.Renew(ls...)
	for i, t := range deadlines {
		ds[i].Deadline = t
	}
	return err
}

func (q *queueClient) Close(ctx context.Context) error {
	q.mu.Lock()
	first := q.closing.Err() == nil
	q.beginClose()
	q.mu.Unlock()
	q.m.StopAcquiring()
	defer context.AfterFunc(ctx, q.abort)()
	q.runs.Wait()
	q.m.Leave()
	defer q.e.unregister(q)
	if err := q.m.Queue().Drain(ctx); first {
		return err
	}
	return q.e.errIfKilled()
}

// closeQueues closes the queues among clients, all at once. It comes first in Engine.Close, because handlers may still
// need their producers.
func (e *Engine) closeQueues(clients []closer) {
	ctx, cancel := context.WithTimeout(context.Background(), e.o.CloseTimeout)
	defer cancel()
	var all sync.WaitGroup
	for _, c := range clients {
		if q, ok := c.(*queueClient); ok {
			all.Go(func() { _ = q.Close(ctx) }) // the broker stores the rest, and reports if it cannot
		}
	}
	all.Wait()
}
