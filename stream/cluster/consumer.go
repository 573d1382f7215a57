package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// consumer implements stream.Consumer. Fetches and the group's member run in the background and leave their results
// under mu. Polls apply them, so the group changes the assignment only inside a call, unless the member is lost.
type consumer struct {
	client *clusterClient
	config stream.ConsumerConfig
	eager  bool // an assignor expects every member to give up all partitions before it joins
	// forProcess says that the consumer belongs to Process, whose transactions commit its progress. The consumer itself commits
	// only changes of position that pass no input; see commitResets.
	forProcess bool
	fetchBytes int32 // the limit of a response
	conn       *conn
	turn       chans.Mutex    // held to change the assignment, and by a poll except while it waits; taken before mu
	callback   usercode.Mark  // the holder of turn, while it is in a listener or in OnConsume
	commits    usercode.Queue // sends the commits, one at a time and in order
	callbacks  usercode.Queue // reports the commits' outcomes; it is separate, so that a slow callback holds up no commit
	ended      chan struct{}  // closed when Close has finished

	closedByPanic atomic.Bool // a Close of the consumer or the client runs because of a panic
	hasTxnOffsets atomic.Bool // a transaction has had offsets of its group; see mayHaveExpired

	mu struct {
		sync.Mutex
		closing      bool                    // Close has begun
		closed       bool                    // Close has left the group
		changed      chans.Change            // wakes polls
		subscription *subscription           // nil: there is none, and no assignment
		member       *member                 // nil outside the group
		classic      bool                    // the next member speaks the classic protocol
		watchers     int                     // goroutines of members and placeholders that still run
		fenced       error                   // another instance of the static member has joined
		failures     []error                 // errors that polls have yet to return
		lost         []stream.TopicPartition // lost partitions that the listener has not been told of

		partitions     map[stream.TopicPartition]*partitionConsumer
		ready          []*partitionConsumer   // those with buffered records
		unfinished     []*partitionConsumer   // those with records that the application has not finished
		hasPolled      bool                   // those records are from Poll, and not from a loop
		crashed        bool                   // see abandonLastPoll
		needsPositions bool                   // some may have no position
		fetching       map[int32]bool         // by leader
		sessions       map[int32]fetchSession // by leader; a running fetch works on a copy
		bookmarks      client.Bookmarks

		polls         int // the number of running polls
		lastPoll      time.Time
		lastCommit    time.Time
		expiry        expiryGuard
		lastPartition stream.TopicPartition // of the last delivered record
		lastOffset    int64
		oldStarts     client.OldStarts
	}
}

func consumerDefaults(c stream.ConsumerConfig) stream.ConsumerConfig {
	if c.Reset == stream.ResetDefault && c.Group == "" {
		c.Reset = stream.ResetNearest
	}
	c.CommitInterval = cmp.Or(c.CommitInterval, client.DefaultCommitInterval)
	c.MaxPollInterval = cmp.Or(c.MaxPollInterval, client.DefaultMaxPollInterval)
	c.SessionTimeout = cmp.Or(c.SessionTimeout, client.DefaultSessionTimeout)
	c.MaxWait = cmp.Or(c.MaxWait, client.DefaultMaxWait)
	c.MaxBytes = cmp.Or(c.MaxBytes, client.DefaultMaxBytes)
	c.Assignors = slices.Clone(c.Assignors)
	c.Interceptors = slices.Clone(c.Interceptors)
	if len(c.Assignors) == 0 {
		c.Assignors = []stream.Assignor{stream.CooperativeStickyAssignor()}
	}
	return c
}

func (c *clusterClient) NewConsumer(ctx context.Context, cfg stream.ConsumerConfig) (stream.Consumer, error) {
	return c.newConsumer(usercode.OrBackground(ctx), cfg, false)
}

func (c *clusterClient) newConsumer(ctx context.Context, cfg stream.ConsumerConfig, forProcess bool) (stream.Consumer, error) {
	err := errors.Join(ctx.Err(), cfg.Validate(), checkLength("Group or InstanceID", cfg.Group, cfg.InstanceID))
	if err != nil {
		return nil, err
	}
	if cfg.Visibility == stream.Durable {
		return nil, fmt.Errorf("%w: Visibility is Durable, but a cluster shows a record once it is replicated, not synced",
			kafka.ErrUnsupported)
	}

	co := &consumer{client: c, config: consumerDefaults(cfg), turn: make(chans.Mutex, 1), ended: make(chan struct{})}
	co.forProcess = forProcess
	co.fetchBytes = fetchBytes(ctx, co.config.MaxBytes)
	co.mu.partitions = map[stream.TopicPartition]*partitionConsumer{}
	co.eager = slices.ContainsFunc(cfg.Assignors, func(a stream.Assignor) bool { return !a.Cooperative() })
	co.mu.classic = needsClassic(cfg)
	co.mu.sessions = map[int32]fetchSession{}
	co.mu.fetching = map[int32]bool{}
	co.mu.lastCommit = time.Now()
	co.mu.lastOffset = -1
	if co.conn, err = c.newConn(); err != nil {
		return nil, err
	}

	// From here on Close cleans up, also if the subscription fails.
	if err = c.register(co); err == nil && len(cfg.Topics) > 0 {
		err = co.subscribe(ctx, cfg.Topics)
	}
	if err != nil {
		_ = co.Close(client.WithoutGrace(ctx))
		return nil, err
	}
	return co, nil
}

// withTurn runs fn with turn and mu held. A callback already has the turn.
func (c *consumer) withTurn(ctx context.Context, fn func() error) error {
	if c.callback.IsCurrent() {
		c.mu.Lock()
		defer c.mu.Unlock()
		return fn()
	}
	if err := c.turn.LockWithin(ctx); err != nil {
		return err
	}
	return c.finishTurn(fn)
}

// finishTurn runs fn with mu held, and then releases the turn, which the caller has acquired.
func (c *consumer) finishTurn(fn func() error) error {
	defer c.turn.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	return fn()
}

// unlocked releases mu while fn runs. The caller must check afterwards that what it read still holds.
func (c *consumer) unlocked(fn func()) {
	c.mu.Unlock()
	defer c.mu.Lock()
	fn()
}

// callApplication runs a listener or OnConsume; turn and mu are held. A nested call does nothing. records may be nil; see
// client.CallOnRecords.
func (c *consumer) callApplication(records func() client.Spans, fn func()) {
	if c.callback.IsCurrent() {
		return
	}
	unmark := c.callback.Set()
	defer unmark()
	c.mu.lastPoll = time.Now()
	c.unlocked(func() { client.CallOnRecords(c.client.options.Logger, records, fn) })
}

// report queues an error for a poll; mu is held.
func (c *consumer) report(err error) {
	c.mu.failures = append(c.mu.failures, err)
	c.mu.changed.Broadcast()
}

func (c *consumer) Assignment() []stream.TopicPartition {
	c.mu.Lock()
	defer c.mu.Unlock()
	return partitionsOf(c.mu.partitions)
}

// orAssignment returns tps, or all assigned partitions if there are none.
func (c *consumer) orAssignment(tps []stream.TopicPartition) []stream.TopicPartition {
	if len(tps) == 0 {
		return c.Assignment()
	}
	return tps
}

// Close commits, calls the listener and leaves the group.
func (c *consumer) Close(ctx context.Context) error {
	ctx, done := c.client.grace.Extend(usercode.OrBackground(ctx))
	defer done()
	if c.callbacks.IsCurrent() {
		return errInCallback
	}
	if usercode.Unwinding() {
		c.closedByPanic.Store(true)
	}
	return c.close(ctx)
}

func (c *consumer) insideCallback() bool { return c.callback.IsCurrent() || c.callbacks.IsCurrent() }

// close is Close, but is also allowed in a callback of CommitAsync.
func (c *consumer) close(ctx context.Context) error {
	c.mu.Lock()
	closing := c.mu.closing
	c.mu.closing = true
	c.mu.changed.Broadcast()
	c.mu.Unlock()
	if closing && c.insideCallback() { // the first Close waits for this callback
		return nil
	}
	if closing {
		return chans.Await(ctx, c.ended)
	}
	defer c.leaveAndFree() // even if the listener calls runtime.Goexit
	err := c.withTurn(ctx, func() error {
		if c.closedByPanic.Load() {
			c.abandonLastPoll() // only now, because another goroutine may have polled meanwhile
		}
		return c.revoke(ctx, partitionsOf(c.mu.partitions))
	})
	return cmp.Or(err, c.commits.Flush(ctx), c.callbacks.Flush(ctx))
}

// leaveAndFree leaves the group and frees what the consumer holds.
func (c *consumer) leaveAndFree() {
	defer close(c.ended)
	defer c.client.unregister(c)
	defer c.conn.Close()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.closed = true
	c.remove(partitionsOf(c.mu.partitions))
	for leader, s := range c.mu.sessions {
		if s.id != 0 {
			go closeFetchSession(c.client.conn.Context(), c.client.conn.Broker(int(leader)), s.id)
		}
	}

	c.leave(c.announcesLeave())

	// The wait has a limit, because an application's assignor may be stuck.
	ctx, cancel := context.WithTimeout(context.Background(), leaveTimeout)
	defer cancel()
	for c.mu.watchers > 0 && ctx.Err() == nil {
		changed := c.mu.changed.Next()
		c.unlocked(func() { _ = chans.Await(ctx, changed) })
	}
}

// abandonLastPoll logs the unfinished records, and has the listener told that their partitions are lost. It is called when a
// panicking goroutine closes the consumer or changes its subscription. turn and mu are held.
func (c *consumer) abandonLastPoll() {
	c.mu.crashed = true
	abandoned := client.Spans{}
	for _, pc := range c.mu.unfinished {
		abandoned[pc.tp] = client.Span{First: pc.unfinished, Last: max(pc.unfinished, pc.delivered-1)}
	}
	client.LogAbandoned(c.client.options.Logger, c.config.Group, abandoned)
}

// warnOfLastPoll logs the records of the last Poll that stay uncommitted because the consumer gives up tps. mu is held, and
// released meanwhile.
func (c *consumer) warnOfLastPoll(ctx context.Context, tps []stream.TopicPartition) {
	if c.config.Group == "" || c.config.ManualCommit || !c.mu.hasPolled || c.mu.crashed {
		return
	}
	left := client.Spans{}
	for _, tp := range tps {
		if pc := c.mu.partitions[tp]; pc != nil && pc.unfinished >= 0 {
			left[tp] = client.Span{First: pc.unfinished, Last: min(pc.delivered, pc.position) - 1}
		}
	}
	if len(left) == 0 {
		return
	}
	c.unlocked(func() {
		// A transaction may have committed them, so the cluster is asked.
		committed, err := c.conn.committed(ctx, c.config.Group, partitionsOf(left), false)
		if err != nil {
			return
		}
		for tp, span := range left {
			left[tp] = client.Span{First: max(span.First, committed[tp].Offset), Last: span.Last}
		}
		client.LogUncommitted(c.client.options.Logger, c.config.Group, left)
	})
}

// markUnfinished keeps automatic commits from passing offset until the next poll; mu is held.
func (c *consumer) markUnfinished(pc *partitionConsumer, offset int64) {
	if pc.unfinished < 0 {
		pc.unfinished = offset
		c.mu.unfinished = append(c.mu.unfinished, pc)
	}
}
