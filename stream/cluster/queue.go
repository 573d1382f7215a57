package cluster

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// queue implements stream.Queue as a member of a share group (KIP-932). Calls change leases under mu. One goroutine
// (queue_session.go) fetches as many records as callers wait for, sends the answers, and renews the broker's locks.
type queue struct {
	c        *client
	cfg      stream.QueueConfig
	conn     *conn
	memberID string
	accepted serialQueue // OnCommit calls

	closing, aborted  context.Context // end when Close begins, and when it stops waiting
	beginClose, abort func()
	runs, background  sync.WaitGroup
	ended             chan struct{} // closed when Close has finished

	mu struct {
		sync.Mutex
		changed    signal
		assignment map[int32][]sharePartition // by leader
		leases     map[leaseKey]*lease
		delivered  map[*stream.Delivery]*lease // without an answer
		ready      []*lease                    // not delivered yet
		wanted     int                         // records that callers wait for
		stopping   bool                        // no more records are fetched
		problem    error                       // of the last request that failed, until a fetch succeeds
	}
}

type sharePartition struct {
	topicID [16]byte
	tp      stream.TopicPartition
}

type leaseKey struct {
	sharePartition
	offset int64
}

// Kafka's acknowledgement types.
const (
	ackGap int8 = iota
	ackAccept
	ackRelease
	ackReject
	ackRenew
)

// lease is a broker's lock on a record, or on offsets without one. It always has an answer and a time to send it:
// until the caller gives one, a release at the deadline.
type lease struct {
	leaseKey
	last                int64 // offset
	leader, leaderEpoch int32
	attempt             int
	delivery            *stream.Delivery
	run                 *queueRun // nil with Receive

	answer  int8
	due     time.Time // zero while a handler of Run has it
	renewed time.Time
	done    chan struct{}
	err     error
}

func (c *client) NewQueue(ctx context.Context, cfg stream.QueueConfig) (stream.Queue, error) {
	cfg, err := queueDefaults(cfg)
	if err == nil {
		err = admin{c}.configureShareGroup(ctx, cfg)
	}
	if err != nil {
		return nil, err
	}
	var id [16]byte
	_, _ = rand.Read(id[:])
	q := &queue{c: c, cfg: cfg, memberID: base64.RawURLEncoding.EncodeToString(id[:]), ended: make(chan struct{})}
	q.mu.leases, q.mu.delivered = map[leaseKey]*lease{}, map[*stream.Delivery]*lease{}
	if q.conn, err = c.newConn(); err != nil {
		return nil, err
	}
	q.closing, q.beginClose = context.WithCancel(context.Background())
	q.aborted, q.abort = context.WithCancel(context.Background())
	m := &shareMember{q: q}
	if err = m.heartbeat(ctx); err == nil {
		q.background.Go(m.run)
		q.background.Go((&shareSessions{q: q, open: map[int32]*shareSession{}}).run)
		err = c.register(q)
	}
	if err != nil {
		_ = q.Close(ctx)
		return nil, err
	}
	return q, nil
}

func (q *queue) Receive(ctx context.Context, max int) ([]*stream.Delivery, error) {
	return q.receive(ctx, pollLimit(max), nil)
}

func (q *queue) receive(ctx context.Context, n int, run *queueRun) ([]*stream.Delivery, error) {
	ds, err := q.acquire(ctx, n, run)
	if err != nil || len(q.cfg.Interceptors) == 0 {
		return ds, err
	}
	var rs []stream.Record
	for _, d := range ds {
		rs = append(rs, d.Record)
	}
	for _, i := range q.cfg.Interceptors {
		q.c.callRecovering(func() { i.OnConsume(rs) })
	}
	for i := range rs {
		ds[i].Record = rs[i]
	}
	return ds, nil
}

func (q *queue) acquire(ctx context.Context, n int, run *queueRun) (ds []*stream.Delivery, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.mu.wanted += n; q.mu.wanted == n {
		q.mu.changed.broadcast()
	}
	defer func() { q.mu.wanted -= n }()
	for len(q.mu.ready) == 0 && ctx.Err() == nil && q.closing.Err() == nil {
		q.awaitChange(ctx, forever)
	}
	switch {
	case q.closing.Err() != nil:
		return nil, kafka.ErrClosed
	case ctx.Err() != nil && q.mu.problem != nil:
		return nil, fmt.Errorf("%w: %w", ctx.Err(), q.mu.problem)
	case ctx.Err() != nil:
		return nil, kafka.ContextError(ctx)
	}
	for ; len(q.mu.ready) > 0 && len(ds) < n; q.mu.ready = q.mu.ready[1:] {
		l := q.mu.ready[0]
		if l.run = run; run != nil { // Run enforces MaxRunTime
			l.due, l.delivery.Deadline = time.Time{}, time.Now().Add(q.cfg.MaxRunTime)
		} else {
			l.due = time.Now().Add(q.cfg.Lease)
			l.delivery.Deadline = l.due
		}
		q.mu.delivered[l.delivery], ds = l, append(ds, l.delivery)
	}
	return ds, nil
}

// awaitChange releases mu for up to d.
func (q *queue) awaitChange(ctx context.Context, d time.Duration) {
	changed := q.mu.changed.next()
	q.mu.Unlock()
	defer q.mu.Lock()
	awaitFor(ctx, changed, min(d, time.Hour))
}

// withLeases calls fn for the leases of all deliveries, or of none.
func (q *queue) withLeases(ctx context.Context, ds []*stream.Delivery, fn func(i int, l *lease)) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.mu.stopping {
		return kafka.ErrClosed
	}
	if ctx.Err() != nil {
		return kafka.ContextError(ctx)
	}
	ls := make([]*lease, len(ds))
	for i, d := range ds {
		if ls[i] = q.mu.delivered[d]; ls[i] == nil || ls[i].isDue() {
			return kafka.ErrLeaseLost
		}
	}
	for i, l := range ls {
		fn(i, l)
	}
	q.mu.changed.broadcast()
	return nil
}

func (l *lease) isDue() bool { return !l.due.IsZero() && time.Until(l.due) <= 0 }

// decide records an answer, and returns the leases for which it is sent at once. Kafka has no delays, so the record
// stays locked until its delay is over. A negative delay means the backoff.
func (q *queue) decide(
	ctx context.Context, answer int8, delay time.Duration, reason error, ds ...*stream.Delivery,
) (sent []*lease, err error) {
	attempts, delays := make([]int, len(ds)), slices.Repeat([]time.Duration{delay}, len(ds))
	if delay < 0 {
		if err := q.withLeases(ctx, ds, func(i int, l *lease) { attempts[i] = l.attempt }); err != nil {
			return nil, err
		}
		for i := range ds {
			delays[i] = q.backoff(attempts[i])
		}
	}
	var dead []leaseKey
	err = q.withLeases(ctx, ds, func(i int, l *lease) {
		if l.answer = answer; answer == ackReject || answer == ackRelease && l.attempt >= q.cfg.MaxAttempts {
			l.answer, delays[i], dead = ackReject, 0, append(dead, l.leaseKey)
		}
		if l.due = time.Now().Add(delays[i]); delays[i] <= 0 {
			sent = append(sent, l)
		}
		delete(q.mu.delivered, ds[i])
	})
	for _, l := range dead { // Kafka does not keep the reason
		q.c.o.Logger.Warn("queue record is dead", "queue", kafka.Printable(q.cfg.Group), "partition", l.tp,
			"offset", l.offset, "reason", reason)
	}
	return sent, err
}

// awaitAnswers returns the first error of the leases' answers.
func awaitAnswers(ctx context.Context, ls []*lease) (first error) {
	for _, l := range ls {
		if err := await(ctx, l.done); err != nil {
			return kafka.OutcomeUnknown(err)
		}
		first = cmp.Or(first, l.err)
	}
	return first
}

func (q *queue) Accept(ctx context.Context, ds ...*stream.Delivery) error {
	sent, err := q.decide(ctx, ackAccept, 0, nil, ds...)
	if err = cmp.Or(err, awaitAnswers(ctx, sent)); !q.accepted.runner.isCurrent() {
		_ = q.accepted.flush(ctx)
	}
	return err
}

func (q *queue) Release(ctx context.Context, after time.Duration, ds ...*stream.Delivery) error {
	sent, err := q.decide(ctx, ackRelease, after, nil, ds...)
	return cmp.Or(err, awaitAnswers(ctx, sent))
}

func (q *queue) Reject(ctx context.Context, reason error, ds ...*stream.Delivery) error {
	sent, err := q.decide(ctx, ackReject, 0, reason, ds...)
	return cmp.Or(err, awaitAnswers(ctx, sent))
}

func (q *queue) Renew(ctx context.Context, ds ...*stream.Delivery) error {
	return q.withLeases(ctx, ds, func(i int, l *lease) {
		if l.run == nil {
			l.due = time.Now().Add(q.cfg.Lease)
			ds[i].Deadline = l.due
		}
	})
}

// withdraw keeps a lease from being delivered or answered; mu is held.
func (q *queue) withdraw(l *lease) {
	delete(q.mu.delivered, l.delivery)
	q.mu.ready = slices.DeleteFunc(q.mu.ready, func(other *lease) bool { return other == l })
}

// finish ends a lease; mu is held.
func (q *queue) finish(l *lease, err error) {
	if q.mu.leases[l.leaseKey] != l {
		return
	}
	delete(q.mu.leases, l.leaseKey)
	q.withdraw(l)
	if l.err = err; err == nil && l.answer == ackAccept {
		for _, i := range q.cfg.Interceptors {
			o := stream.Offsets{l.tp: {Offset: l.offset + 1, LeaderEpoch: l.leaderEpoch}}
			q.accepted.add(func() { q.c.callRecovering(func() { i.OnCommit(o) }) })
		}
	}
	close(l.done)
}

func (q *queue) Close(ctx context.Context) error {
	q.mu.Lock()
	first := q.closing.Err() == nil
	q.beginClose()
	q.mu.changed.broadcast()
	q.mu.Unlock()
	defer context.AfterFunc(ctx, q.abort)()
	if !first {
		return await(ctx, q.ended)
	}
	defer close(q.ended)
	defer q.c.unregister(q)
	defer q.conn.Close()
	q.runs.Wait()
	q.mu.Lock()
	var final []*lease
	for _, l := range q.mu.leases {
		if l.due = time.Now(); l.answer != ackRelease {
			final = append(final, l)
		}
	}
	q.mu.stopping = true
	q.mu.changed.broadcast()
	q.mu.Unlock()
	q.background.Wait()
	return awaitAnswers(ctx, final)
}
