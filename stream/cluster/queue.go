package cluster

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// queue implements stream.Queue as a member of a share group (KIP-932). Calls change leases under mu. The sessions
// (queue_session.go) fetch as many records as callers wait for, send the answers, and renew the brokers' locks.
type queue struct {
	c        *client
	cfg      stream.QueueConfig
	conn     *conn
	memberID string
	events   serialQueue   // OnCommit calls and log messages, which must not run under mu
	arrived  chan struct{} // wakes one caller that waits for a ready record

	closing, aborted  context.Context // end when Close begins, and when it stops waiting
	beginClose, abort func()
	runs, background  sync.WaitGroup
	ended             chan struct{} // closed when Close has finished

	mu struct {
		sync.Mutex
		changed    signal // wakes the sessions
		settings   shareSettings
		partitions map[int32][]sharePartition // of all topics, by leader
		assigned   map[sharePartition]bool
		fetched    map[sharePartition]fetchState
		leases     map[leaseKey]*lease
		delivered  map[*stream.Delivery]*lease // without an answer
		ready      []*lease                    // not delivered yet
		wanted     int                         // records that callers wait for
		stopping   bool                        // no more records are fetched
		problems   map[string]error            // what holds records back, by source
		counts     stream.QueueMetrics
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

	answer            int8
	answered          bool      // the answer is final
	reason            error     // of a release or rejection
	due               time.Time // zero while a handler of Run has it, or its last attempt waits for a caller
	acquired, renewed time.Time
	done              chan struct{}
	err               error
}

func (c *client) NewQueue(ctx context.Context, cfg stream.QueueConfig) (stream.Queue, error) {
	var settings shareSettings
	cfg, err := queueDefaults(cfg)
	if err == nil {
		settings, err = admin{c}.configureShareGroup(ctx, cfg)
	}
	if err != nil {
		return nil, err
	}
	var id [16]byte
	_, _ = rand.Read(id[:])
	q := &queue{c: c, cfg: cfg, memberID: base64.RawURLEncoding.EncodeToString(id[:]), ended: make(chan struct{})}
	q.mu.leases, q.mu.delivered = map[leaseKey]*lease{}, map[*stream.Delivery]*lease{}
	q.mu.fetched, q.mu.problems = map[sharePartition]fetchState{}, map[string]error{}
	q.mu.settings, q.arrived = settings, make(chan struct{}, 1)
	if q.conn, err = c.newConn(); err != nil {
		return nil, err
	}
	q.closing, q.beginClose = context.WithCancel(context.Background())
	q.aborted, q.abort = context.WithCancel(context.Background())
	m := &shareMember{q: q, settingsRead: time.Now()}
	if err = m.heartbeat(ctx); err == nil {
		membership, leave := context.WithCancel(q.aborted)
		q.background.Go(func() { m.run(membership) })
		q.background.Go(func() {
			defer leave()
			(&shareSessions{q: q, all: map[int32]*shareSession{}}).run()
		})
		err = c.register(q)
	}
	if err != nil {
		_ = q.Close(ctx)
		return nil, err
	}
	return q, nil
}

func (q *queue) Receive(ctx context.Context, max int) ([]*stream.Delivery, error) {
	ls, err := q.acquire(ctx, pollLimit(max), nil)
	var ds []*stream.Delivery
	for _, l := range ls {
		ds = append(ds, l.delivery)
	}
	q.interceptConsume(ds...)
	return ds, err
}

func (q *queue) interceptConsume(ds ...*stream.Delivery) {
	if len(ds) == 0 || len(q.cfg.Interceptors) == 0 {
		return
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
}

func (q *queue) acquire(ctx context.Context, n int, run *queueRun) (ls []*lease, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	defer q.wakeCaller()
	q.mu.wanted += n
	q.mu.changed.broadcast()
	for len(q.mu.ready) == 0 && ctx.Err() == nil && q.closing.Err() == nil {
		q.mu.Unlock()
		select {
		case <-q.arrived:
		case <-ctx.Done():
		case <-q.closing.Done():
		}
		q.mu.Lock()
	}
	if q.mu.wanted -= n; q.closing.Err() != nil {
		return nil, kafka.ErrClosed
	}
	if err := kafka.ContextError(ctx); err != nil {
		for _, source := range slices.Sorted(maps.Keys(q.mu.problems)) {
			err = fmt.Errorf("%w; %w", err, q.mu.problems[source])
		}
		return nil, err
	}
	for ; len(q.mu.ready) > 0 && len(ls) < n; q.mu.ready = q.mu.ready[1:] {
		l := q.mu.ready[0]
		if l.run = run; run != nil { // Run enforces MaxRunTime
			l.due, l.delivery.Deadline = time.Time{}, time.Now().Add(q.cfg.MaxRunTime)
		} else {
			l.due = time.Now().Add(q.mu.settings.lease)
			l.delivery.Deadline = l.due
		}
		q.mu.delivered[l.delivery], ls = l, append(ls, l)
		q.mu.counts.Delivered++
	}
	return ls, nil
}

// wakeCaller passes on the news of ready records; mu is held.
func (q *queue) wakeCaller() {
	if len(q.mu.ready) > 0 && len(q.arrived) == 0 {
		q.arrived <- struct{}{}
	}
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
	err = q.withLeases(ctx, ds, func(i int, l *lease) {
		if q.setAnswer(l, answer, delays[i], reason); l.isDue() {
			sent = append(sent, l)
		}
	})
	return sent, err
}

// setAnswer makes a lease's answer final; mu is held.
func (q *queue) setAnswer(l *lease, answer int8, delay time.Duration, reason error) {
	if answer == ackRelease && q.isLastAttempt(l) {
		answer, delay = ackReject, 0
	} else if answer == ackRelease && q.mu.delivered[l.delivery] != nil {
		q.mu.counts.Released++
	}
	l.answer, l.answered, l.reason, l.due = answer, true, reason, time.Now().Add(delay)
	q.withdraw(l)
}

func (q *queue) isLastAttempt(l *lease) bool { return l.attempt >= q.mu.settings.maxAttempts }

// Reasons for a release that no caller has asked for.
var (
	errLeaseOver = errors.New("the lease ran out")
	errStopped   = errors.New("the queue stopped")
)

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

func (q *queue) answer(ctx context.Context, kind int8, delay time.Duration, reason error, ds []*stream.Delivery) error {
	defer q.flushEvents(ctx)
	sent, err := q.decide(ctx, kind, delay, reason, ds...)
	return cmp.Or(err, awaitAnswers(ctx, sent))
}

func (q *queue) flushEvents(ctx context.Context) {
	if !q.events.runner.isCurrent() {
		_ = q.events.flush(ctx)
	}
}

func (q *queue) Accept(ctx context.Context, ds ...*stream.Delivery) error {
	return q.answer(ctx, ackAccept, 0, nil, ds)
}

func (q *queue) Release(ctx context.Context, after time.Duration, ds ...*stream.Delivery) error {
	return q.answer(ctx, ackRelease, after, errors.New("released at its last attempt"), ds)
}

func (q *queue) Reject(ctx context.Context, reason error, ds ...*stream.Delivery) error {
	return q.answer(ctx, ackReject, 0, kafka.Reject(reason), ds)
}

func (q *queue) Renew(ctx context.Context, ds ...*stream.Delivery) error {
	return q.withLeases(ctx, ds, func(i int, l *lease) {
		if l.run == nil {
			l.due = time.Now().Add(q.mu.settings.lease)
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
	switch l.err = err; {
	case err != nil && l.delivery != nil && q.isLastAttempt(l):
		q.warn("lease lost at the last attempt; the record may be dead",
			"partition", l.tp, "offset", l.offset, "error", err)
	case err != nil:
	case l.answer == ackReject: // Kafka does not keep the reason
		q.mu.counts.Died += l.last - l.offset + 1
		q.warn("record is dead", "partition", l.tp, "offset", l.offset, "records", l.last-l.offset+1,
			"attempts", l.attempt, "reason", l.reason)
	case l.answer == ackAccept:
		q.mu.counts.Accepted++
		for _, i := range q.cfg.Interceptors {
			o := stream.Offsets{l.tp: {Offset: l.offset + 1, LeaderEpoch: l.leaderEpoch}}
			q.events.add(func() { q.c.callRecovering(func() { i.OnCommit(o) }) })
		}
	}
	close(l.done)
}

// warn logs a message; mu may be held.
func (q *queue) warn(message string, args ...any) {
	q.events.add(func() { q.c.o.Logger.With("queue", kafka.Printable(q.cfg.Group)).Warn(message, args...) })
}

// setProblem keeps an error for Receive, and logs it unless it repeats the source's last one. nil ends the problem. mu
// is held.
func (q *queue) setProblem(source string, err error) {
	if last := q.mu.problems[source]; err == nil {
		delete(q.mu.problems, source)
	} else if q.mu.problems[source] = err; last == nil || last.Error() != err.Error() {
		q.warn("records of the queue are held back", "error", err)
	}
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
		if l.answer == ackAccept || l.answer == ackReject {
			final = append(final, l)
		}
	}
	q.mu.stopping = true
	q.mu.changed.broadcast()
	q.mu.Unlock()
	q.background.Wait()
	q.flushEvents(ctx)
	return awaitAnswers(ctx, final)
}
