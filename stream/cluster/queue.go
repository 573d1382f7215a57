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

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// queue implements stream.Queue as a member of a share group (KIP-932). Calls change leases under mu. The sessions
// (queue_session.go) fetch as many records as callers wait for, send the acknowledgements, and renew the brokers' locks.
type queue struct {
	client   *clusterClient
	config   stream.QueueConfig
	conn     *conn
	memberID string
	events   usercode.Queue // OnCommit calls and log messages, which must not run under mu
	arrived  chan struct{}  // wakes one caller that waits for a ready record

	life       *client.QueueLife
	backoff    client.JobBackoff
	background sync.WaitGroup // the membership and the sessions
	ended      chan struct{}  // closed when Close has finished

	mu struct {
		sync.Mutex
		changed    chans.Change // wakes the sessions
		settings   shareSettings
		partitions map[int32][]sharePartition // of all topics, by leader
		assigned   map[sharePartition]bool
		fetched    map[sharePartition]fetchState
		leases     map[leaseKey]*lease
		delivered  map[*stream.Delivery]*lease // without an acknowledgement
		ready      []*lease                    // not delivered yet
		wanted     int                         // records that callers wait for
		pacer      client.Pacer
		stopping   bool             // no more records are fetched
		problems   map[string]error // what holds records back, by source
		counts     stream.QueueMetrics

		roundTrip          time.Duration // of the last heartbeat
		progressAt         time.Time     // when a slow response was last seen to arrive
		hasWarnedOfRepeats bool
	}
}

// sharePartition names a partition by topic id too, as the requests of a share group do.
type sharePartition struct {
	topicID [16]byte
	tp      stream.TopicPartition
}

// leaseKey is the first offset of a lease.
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

// lease is a broker's lock on a record, or on a run of offsets that have no records. It always has an acknowledgement and a time to
// send it. Until the caller acknowledges the record, that is a release at the lease's deadline.
type lease struct {
	leaseKey
	lastOffset  int64 // above offset only for a run without records
	leader      int32 // the broker that holds the lock
	leaderEpoch int32 // of the record
	attempt     int
	delivery    *stream.Delivery
	handler     client.HandlerContext
	run         *runDriver // nil with Receive
	runDeadline time.Time  // the end of MaxRunTime; unlike Delivery.Deadline, the handler cannot change it
	started     time.Time  // when the caller got it
	overrun     bool       // its handler has been counted for exceeding MaxRunTime

	ack               int8
	ackIsFinal        bool
	reason            error     // of a release or rejection
	due               time.Time // zero while a handler of Run has it, or its last attempt waits for a caller
	acquired, renewed time.Time
	done              chan struct{} // closed when the broker has the acknowledgement, or the lease is lost
	err               error
}

// NewQueue opens a queue with a keeper if chooseKeeper says so. Otherwise it stores the settings with the share group, and joins the
// group.
func (c *clusterClient) NewQueue(ctx context.Context, cfg stream.QueueConfig) (stream.Queue, error) {
	ctx = usercode.OrBackground(ctx)
	mayElect := backend.OpeningOf(ctx).PrefersKeeper
	hasKeeper, err := c.chooseKeeper(ctx, cfg.Group, mayElect)
	if err != nil {
		return nil, err
	}
	open := c.newShareQueue
	if hasKeeper {
		open = c.newFullQueue
	}
	q, err := open(ctx, cfg)
	if err != nil {
		return nil, err
	}

	if hasKeeper {
		c.shareQueues.Delete(cfg.Group)
	} else if _, isKnown := c.shareQueues.Swap(cfg.Group, true); !isKnown && !c.options.ShareGroups {
		c.warnOfShareGroup(ctx, cfg.Group, mayElect)
	}
	for _, topic := range cfg.Topics {
		c.readTopics.Store(queueTopic{cfg.Group, topic}, true)
	}
	c.admin().clearFittedSegmentAge(ctx, cfg)
	return q, nil
}

// warnOfShareGroup logs that a queue is a share group, although the program has not asked for one.
func (c *clusterClient) warnOfShareGroup(ctx context.Context, queue string, mayElect bool) {
	// Deleting the group is no remedy: a keeper would run all records of its topics again.
	remedy := "open a queue with a new name and a new topic, and let this one drain"
	if isRunnel, _ := c.isRunnel(ctx); isRunnel {
		remedy = "upgrade the server"
	} else if !mayElect {
		remedy = "set cluster.Options.FullQueues, " + remedy
	}
	c.options.Logger.Warn("the queue is a share group: it has at most 10 attempts, a snooze uses one, and dead jobs cannot be listed or retried",
		"queue", kafka.Printable(queue),
		"remedy", "for a queue with a keeper, "+remedy+"; to keep the share group without this warning, set cluster.Options.ShareGroups")
}

type queueTopic struct{ queue, topic string }

// readersOf reports which kinds of queue the client has opened with a topic.
func (c *clusterClient) readersOf(topic string) (hasKeeper, hasShareGroup bool) {
	for key := range c.readTopics.Range {
		if read := key.(queueTopic); read.topic == topic {
			isShareGroup := c.isShareQueue(read.queue)
			hasKeeper = hasKeeper || !isShareGroup
			hasShareGroup = hasShareGroup || isShareGroup
		}
	}
	return hasKeeper, hasShareGroup
}

// newShareQueue opens a queue that is a share group.
func (c *clusterClient) newShareQueue(ctx context.Context, cfg stream.QueueConfig) (stream.Queue, error) {
	var settings shareSettings
	cfg, err := queueDefaults(cfg)
	if err == nil {
		settings, err = c.admin().configureShareGroup(ctx, cfg)
	}
	if err != nil {
		return nil, err
	}

	var id [16]byte
	_, _ = rand.Read(id[:])
	q := &queue{client: c, config: cfg, memberID: base64.RawURLEncoding.EncodeToString(id[:]), ended: make(chan struct{})}
	q.mu.leases = map[leaseKey]*lease{}
	q.mu.delivered = map[*stream.Delivery]*lease{}
	q.mu.fetched = map[sharePartition]fetchState{}
	q.mu.problems = map[string]error{}
	q.mu.settings = settings
	q.mu.pacer = client.NewPacer(cfg.Rate)
	q.arrived = make(chan struct{}, 1)
	// By this name stream/wire knows that the queue renews its leases and waits out its backoff by itself.
	if q.conn, err = c.newConn(kgo.SoftwareNameAndVersion(kafka.RunnelClient, "1"), kgo.Dialer(q.dial)); err != nil {
		return nil, err
	}
	q.life = client.NewQueueLife()
	q.backoff = client.JobBackoff{Custom: cfg.Backoff, Logger: c.options.Logger, Queue: kafka.Printable(cfg.Group)}

	// The first heartbeat shows whether the group accepts the member. The member leaves only after the sessions have sent the last
	// acknowledgements.
	m := &shareMember{queue: q, settingsRead: time.Now()}
	if err = m.heartbeat(ctx); err == nil {
		membership, leave := context.WithCancel(q.life.Aborted)
		q.background.Go(func() { m.run(membership) })
		q.background.Go(func() {
			defer leave()
			(&shareSessions{queue: q, all: map[int32]*shareSession{}}).run()
		})
		err = c.register(q)
	}
	if err != nil {
		_ = q.Close(client.WithoutGrace(ctx))
		return nil, err
	}
	return q, nil
}

func (q *queue) Receive(ctx context.Context, max int) ([]*stream.Delivery, error) {
	ctx = usercode.OrBackground(ctx)
	ls, err := q.acquire(ctx, client.PollLimit(max), nil)
	var ds []*stream.Delivery
	for _, l := range ls {
		ds = append(ds, l.delivery)
	}
	q.interceptConsume(ds...)
	return ds, err
}

// interceptConsume calls OnConsume, which may change the records of the deliveries.
func (q *queue) interceptConsume(deliveries ...*stream.Delivery) {
	recordOf := func(d *stream.Delivery) *stream.Record { return &d.Record }
	client.InterceptDeliveries(q.client.options.Logger, q.config.Interceptors, deliveries, recordOf, internals.Locate)
}

// acquire waits for records, and starts the leases of up to n. run is nil for Receive. Records are fetched only while a
// caller waits here, because each fetched record uses an attempt.
func (q *queue) acquire(ctx context.Context, n int, run *runDriver) (ls []*lease, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	defer q.wakeCaller()
	q.mu.wanted += n
	q.mu.changed.Broadcast()
	for !q.mayStart() && ctx.Err() == nil && !q.life.IsClosing() {
		q.awaitStart(ctx)
	}

	q.mu.wanted -= n
	if q.life.IsClosing() {
		return nil, kafka.ErrClosed
	}
	if err := kafka.ContextError(ctx); err != nil {
		// Name what has held the records back, or the caller would take the queue for empty.
		for _, source := range slices.Sorted(maps.Keys(q.mu.problems)) {
			err = fmt.Errorf("%w; %w", err, q.mu.problems[source])
		}
		return nil, err
	}

	for q.mayStart() && len(ls) < n {
		q.mu.pacer.Start(time.Now())
		l := q.mu.ready[0]
		q.mu.ready = q.mu.ready[1:]
		l.run = run
		if run != nil { // the handler keeps the record, also beyond MaxRunTime
			l.due = time.Time{}
			l.runDeadline = time.Now().Add(q.config.MaxRunTime)
			l.delivery.Deadline = l.runDeadline
		} else {
			l.due = time.Now().Add(q.mu.settings.lease)
			l.delivery.Deadline = l.due
		}
		q.mu.delivered[l.delivery] = l
		ls = append(ls, l)
		q.mu.counts.Delivered++
		l.started = time.Now()
		if produced := l.delivery.Timestamp; l.attempt == 1 && !produced.IsZero() { // brokers keep no time of a release
			q.mu.counts.WaitTimes.Observe(l.started.Sub(produced))
		}
	}
	return ls, nil
}

// mayStart reports whether a record is ready, and Rate allows its start; mu is held.
func (q *queue) mayStart() bool { return len(q.mu.ready) > 0 && time.Until(q.mu.pacer.Next()) <= 0 }

// awaitStart releases mu until mayStart may have become true, ctx has ended or the queue closes.
func (q *queue) awaitStart(ctx context.Context) {
	var paced <-chan time.Time
	if len(q.mu.ready) > 0 {
		wait := time.Until(q.mu.pacer.Next())
		if wait <= 0 {
			return
		}
		paced = time.After(wait)
	}
	q.mu.Unlock()
	defer q.mu.Lock()
	select {
	case <-q.arrived:
	case <-paced:
	case <-ctx.Done():
	case <-q.life.Closing.Done():
	}
}

// wakeCaller wakes one waiting caller if a record is ready; mu is held.
func (q *queue) wakeCaller() {
	if len(q.mu.ready) > 0 && len(q.arrived) == 0 {
		q.arrived <- struct{}{}
	}
}

// withLeases calls fn for the lease of each delivery. If any of the leases is lost, it returns ErrLeaseLost and does not call fn at
// all.
func (q *queue) withLeases(ctx context.Context, ds []*stream.Delivery, fn func(i int, l *lease)) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.mu.stopping {
		return kafka.ErrClosed
	}
	if ctx.Err() != nil {
		return kafka.ContextError(ctx)
	}

	// All deliveries are checked before any is changed. A lease that is due may be on its way to the broker already.
	ls := make([]*lease, len(ds))
	for i, d := range ds {
		ls[i] = q.mu.delivered[d]
		if ls[i] == nil || ls[i].isDue() {
			return kafka.ErrLeaseLost
		}
	}

	for i, l := range ls {
		fn(i, l)
	}
	q.mu.changed.Broadcast()
	return nil
}

// isDue reports whether the lease's acknowledgement is to be sent now.
func (l *lease) isDue() bool { return !l.due.IsZero() && time.Until(l.due) <= 0 }

// decide records an acknowledgement for each delivery, and returns the leases whose acknowledgement is sent at once. Kafka cannot
// delay a redelivery, so the client keeps the record locked until the delay is over. A negative delay selects the backoff.
func (q *queue) decide(
	ctx context.Context, ack int8, delay time.Duration, reason error, ds ...*stream.Delivery,
) (sent []*lease, err error) {
	// QueueConfig.Backoff is the application's code, so it is called without the lock.
	attempts := make([]int, len(ds))
	delays := slices.Repeat([]time.Duration{delay}, len(ds))
	if delay < 0 {
		if err := q.withLeases(ctx, ds, func(i int, l *lease) { attempts[i] = l.attempt }); err != nil {
			return nil, err
		}
		for i := range ds {
			delays[i] = q.backoff.Delay(attempts[i])
		}
	}

	err = q.withLeases(ctx, ds, func(i int, l *lease) {
		q.setAck(l, ack, delays[i], reason)
		if l.isDue() {
			sent = append(sent, l)
		}
	})
	return sent, err
}

// setAck makes a lease's acknowledgement final; mu is held.
func (q *queue) setAck(l *lease, ack int8, delay time.Duration, reason error) {
	// The broker would give the record up after the delay anyway. A rejection does that at once, and is logged as a
	// death.
	switch {
	case ack != ackRelease:
	case q.isLastAttempt(l):
		ack, delay = ackReject, 0
		if reason == errSnoozed {
			q.logLastSnooze(l)
		}
	case reason == errSnoozed:
		q.mu.counts.Snoozed++
	case q.mu.delivered[l.delivery] != nil:
		q.mu.counts.Released++
	}

	if q.mu.delivered[l.delivery] != nil {
		q.mu.counts.RunTimes.Observe(time.Since(l.started))
	}
	l.ack = ack
	l.ackIsFinal = true
	l.reason = reason
	l.due = time.Now().Add(delay)
	q.withdraw(l)
}

// logLastSnooze logs a job that dies although its handler has not failed.
func (q *queue) logLastSnooze(l *lease) {
	q.events.Add(func() {
		q.client.options.Logger.Error("a job is dead because it has snoozed in its last attempt; a share group counts each snooze as one",
			"queue", kafka.Printable(q.config.Group), "partition", l.tp, "offset", l.offset, "attempt", l.attempt,
			"remedy", "use a queue with a keeper; see cluster.Options.FullQueues")
	})
}

// isLastAttempt reports whether a release would make the record dead; mu is held.
func (q *queue) isLastAttempt(l *lease) bool { return l.attempt >= q.mu.settings.maxAttempts }

// Reasons for a release that no caller has asked for.
var (
	errLeaseOver = errors.New("the lease ran out")
	errStopped   = errors.New("the queue stopped")
)

// errSnoozed is the reason for the release after a Snooze. It shows only if the record dies of it.
var errSnoozed = errors.New("snoozed at its last attempt; in a share group, a snooze uses one")

// awaitAcks returns the first error of the leases' acknowledgements.
func awaitAcks(ctx context.Context, ls []*lease) (first error) {
	for _, l := range ls {
		if err := chans.Await(ctx, l.done); err != nil {
			return kafka.OutcomeUnknown(err)
		}
		first = cmp.Or(first, l.err)
	}
	return first
}

// decideAndWait decides, and waits for the broker and for OnCommit. It does not wait for a release with a delay.
func (q *queue) decideAndWait(ctx context.Context, kind int8, delay time.Duration, reason error, ds []*stream.Delivery) error {
	defer q.flushEvents(ctx)
	sent, err := q.decide(ctx, kind, delay, reason, ds...)
	return cmp.Or(err, awaitAcks(ctx, sent))
}

// flushEvents waits for the OnCommit calls and log messages so far, so that they seem part of the call that caused
// them.
func (q *queue) flushEvents(ctx context.Context) { _ = q.events.Flush(ctx) }

func (q *queue) Accept(ctx context.Context, ds ...*stream.Delivery) error {
	ctx = usercode.OrBackground(ctx)
	return q.decideAndWait(ctx, ackAccept, 0, nil, ds)
}

func (q *queue) Release(ctx context.Context, after time.Duration, ds ...*stream.Delivery) error {
	ctx = usercode.OrBackground(ctx)
	return q.decideAndWait(ctx, ackRelease, after, errors.New(client.ReasonLastRelease), ds)
}

func (q *queue) Reject(ctx context.Context, reason error, ds ...*stream.Delivery) error {
	ctx = usercode.OrBackground(ctx)
	return q.decideAndWait(ctx, ackReject, 0, kafka.Reject(reason), ds)
}

// Renew extends the deadline that this client keeps for each delivery. It sends no request, since the sessions renew the broker's
// lock by themselves.
func (q *queue) Renew(ctx context.Context, ds ...*stream.Delivery) error {
	ctx = usercode.OrBackground(ctx)
	return q.withLeases(ctx, ds, func(i int, l *lease) {
		if l.run == nil {
			l.due = time.Now().Add(q.mu.settings.lease)
			ds[i].Deadline = l.due
		}
	})
}

// withdraw keeps a lease from being delivered or acknowledged; mu is held.
func (q *queue) withdraw(l *lease) {
	delete(q.mu.delivered, l.delivery)
	q.mu.ready = slices.DeleteFunc(q.mu.ready, func(other *lease) bool { return other == l })
}

// finish ends a lease; mu is held.
func (q *queue) finish(l *lease, err error) {
	// The lease may have ended already, and a newer one may have its offset.
	if q.mu.leases[l.leaseKey] != l {
		return
	}
	delete(q.mu.leases, l.leaseKey)
	q.withdraw(l)
	l.err = err
	switch {
	case err != nil && l.delivery != nil && q.isLastAttempt(l):
		q.warn("lease lost at the last attempt; the record may be dead",
			"partition", l.tp, "offset", l.offset, "error", err)
	case err != nil:
	case l.ack == ackReject: // Kafka does not keep the reason
		q.mu.counts.Died += l.lastOffset - l.offset + 1
		if failure, _ := l.reason.(handlerFailure); !failure.isDeathLogged && l.reason != errSnoozed { // see logLastSnooze
			q.warn("record is dead", "partition", l.tp, "offset", l.offset, "records", l.lastOffset-l.offset+1,
				"attempts", l.attempt, "reason", l.reason)
		}
	case l.ack == ackAccept:
		q.mu.counts.Accepted++
		for _, i := range q.config.Interceptors {
			o := stream.Offsets{l.tp: {Offset: l.offset + 1, LeaderEpoch: l.leaderEpoch}}
			q.events.Add(func() { q.client.callRecovering(func() { i.OnCommit(o) }) })
		}
	}
	close(l.done)
}

// warn logs a message; mu may be held.
func (q *queue) warn(message string, args ...any) {
	q.events.Add(func() { q.client.options.Logger.With("queue", kafka.Printable(q.config.Group)).Warn(message, args...) })
}

// setProblem stores a source's error for Receive to report, and logs the error unless it repeats that source's last one. A nil
// error clears the problem. mu is held.
func (q *queue) setProblem(source string, err error) {
	last := q.mu.problems[source]
	if err == nil {
		delete(q.mu.problems, source)
		return
	}
	q.mu.problems[source] = err
	if last == nil || last.Error() != err.Error() {
		q.warn("records of the queue are held back", "error", err)
	}
}

func (q *queue) insideCallback() bool { return q.events.IsCurrent() }

// Close stops Run, sends the acknowledgements, releases all other records, and leaves the group.
func (q *queue) Close(ctx context.Context) error {
	ctx, done := q.client.grace.ExtendForQueue(usercode.OrBackground(ctx))
	defer done()
	first := q.life.BeginClose()
	q.mu.Lock()
	q.mu.changed.Broadcast()
	q.mu.Unlock()
	stopAborting := context.AfterFunc(ctx, q.life.Abort)
	defer stopAborting()
	if !first {
		return chans.Await(ctx, q.ended)
	}
	defer close(q.ended)
	defer q.client.unregister(q)
	defer q.conn.Close()
	q.life.AwaitRuns()

	// Close fails if a record that counts as finished may come again. A lost release only costs time.
	q.mu.Lock()
	var final []*lease
	for _, l := range q.mu.leases {
		if l.ack == ackAccept || l.ack == ackReject {
			final = append(final, l)
		}
	}

	q.mu.stopping = true
	q.mu.changed.Broadcast()
	q.mu.Unlock()
	q.background.Wait()
	q.flushEvents(ctx)
	return awaitAcks(ctx, final)
}
