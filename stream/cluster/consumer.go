package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// consumer implements stream.Consumer. Fetches, joins and heartbeats run in the background and leave their results
// under mu. Polls apply them, so the group changes the assignment only inside a call, unless the member is lost.
type consumer struct {
	c        *client
	cfg      stream.ConsumerConfig
	conn     *conn
	turn     semaphore     // held to change the assignment, and by a poll except while it waits; taken before mu
	callback goroutineMark // the holder of turn, while it is in a listener or in OnConsume
	commits  serialQueue
	ended    chan struct{} // closed when Close has finished

	mu struct {
		sync.Mutex
		closing, closed bool
		changed         signal        // wakes polls
		subscription    *subscription // nil: there is none, and no assignment
		member          *member       // nil outside the group
		fenced          error
		failures        []error                 // that polls have yet to return
		lost            []stream.TopicPartition // that the listener has yet to hear of

		partitions map[stream.TopicPartition]*partitionConsumer
		ready      []*partitionConsumer // those with buffered records
		unfinished []*partitionConsumer // those with records in a loop body
		unplaced   bool                 // some may have no position
		fetching   map[int32]bool       // by leader

		polls         int // that are running
		lastPoll      time.Time
		lastCommit    time.Time
		lastPartition stream.TopicPartition // of the last delivered record
		lastOffset    int64
	}
}

const defaultMaxWait = 500 * time.Millisecond

func consumerDefaults(c stream.ConsumerConfig) stream.ConsumerConfig {
	c.CommitInterval = cmp.Or(c.CommitInterval, 5*time.Second)
	c.MaxPollInterval = cmp.Or(c.MaxPollInterval, 5*time.Minute)
	c.SessionTimeout = cmp.Or(c.SessionTimeout, 45*time.Second)
	c.MaxWait = cmp.Or(c.MaxWait, defaultMaxWait)
	c.MaxBytes = cmp.Or(c.MaxBytes, 50<<20)
	c.Assignors, c.Interceptors = slices.Clone(c.Assignors), slices.Clone(c.Interceptors)
	if len(c.Assignors) == 0 {
		c.Assignors = []stream.Assignor{stream.CooperativeStickyAssignor()}
	}
	return c
}

func (c *client) NewConsumer(ctx context.Context, cfg stream.ConsumerConfig) (stream.Consumer, error) {
	err := errors.Join(ctx.Err(), cfg.Validate(), checkLength("Group or InstanceID", cfg.Group, cfg.InstanceID))
	if err != nil {
		return nil, err
	}
	if cfg.Visibility == stream.Durable {
		return nil, fmt.Errorf("%w: Visibility is Durable, but a cluster shows a record once it is replicated, not synced",
			kafka.ErrUnsupported)
	}
	co := &consumer{c: c, cfg: consumerDefaults(cfg), turn: make(semaphore, 1), ended: make(chan struct{})}
	co.mu.partitions, co.mu.fetching = map[stream.TopicPartition]*partitionConsumer{}, map[int32]bool{}
	co.mu.lastCommit, co.mu.lastOffset = time.Now(), -1
	if co.conn, err = c.newConn(); err != nil {
		return nil, err
	}
	if err = c.register(co); err == nil && len(cfg.Topics) > 0 {
		err = co.subscribe(ctx, cfg.Topics)
	}
	if err != nil {
		_ = co.Close(ctx)
		return nil, err
	}
	return co, nil
}

// withTurn runs fn with turn and mu held. A callback already has the turn.
func (c *consumer) withTurn(ctx context.Context, fn func() error) error {
	if !c.callback.isCurrent() {
		if err := c.turn.acquire(ctx); err != nil {
			return err
		}
		defer c.turn.release()
	}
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

// awaitState waits until holds is true or ctx ends. mu is held, and released meanwhile.
func (c *consumer) awaitState(ctx context.Context, holds func() bool) {
	for !holds() && ctx.Err() == nil {
		changed := c.mu.changed.next()
		c.unlocked(func() { _ = await(ctx, changed) })
	}
}

// callApplication runs a listener or OnConsume; turn and mu are held. A nested call does nothing.
func (c *consumer) callApplication(fn func()) {
	if c.callback.isCurrent() {
		return
	}
	c.callback.set()
	defer c.callback.clear()
	c.mu.lastPoll = time.Now()
	c.unlocked(func() { c.c.callRecovering(fn) })
}

// report queues an error for a poll; mu is held.
func (c *consumer) report(err error) {
	c.mu.failures = append(c.mu.failures, err)
	c.mu.changed.broadcast()
}

func (c *consumer) Assignment() []stream.TopicPartition {
	c.mu.Lock()
	defer c.mu.Unlock()
	return partitionsOf(c.mu.partitions)
}

func (c *consumer) orAssignment(tps []stream.TopicPartition) []stream.TopicPartition {
	if len(tps) == 0 {
		return c.Assignment()
	}
	return tps
}

func (c *consumer) Close(ctx context.Context) error {
	if c.commits.runner.isCurrent() {
		return errInCallback
	}
	c.mu.Lock()
	closing := c.mu.closing
	c.mu.closing = true
	c.mu.changed.broadcast()
	c.mu.Unlock()
	if closing && c.callback.isCurrent() {
		return nil
	}
	if closing {
		return await(ctx, c.ended)
	}
	defer close(c.ended)
	defer c.c.unregister(c)
	defer c.conn.Close()
	err := c.withTurn(ctx, func() error { return c.revoke(ctx, partitionsOf(c.mu.partitions)) })
	err = cmp.Or(err, c.commits.flush(ctx))
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.closed = true
	c.remove(partitionsOf(c.mu.partitions))
	c.leave(c.cfg.InstanceID == "")
	return err
}
