package stream

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/wheel"
)

// Defaults of ConsumerConfig.
const (
	defaultCommitInterval = 5 * time.Second
	defaultMaxWait        = 500 * time.Millisecond
	defaultMaxBytes       = 50 << 20
	defaultPollInterval   = 5 * time.Minute
	defaultSession        = 45 * time.Second
	defaultMaxRecords     = 500    // max.poll.records
	maxRecords            = 10_000 // of one Poll
)

// consumer implements Consumer on an engine.
type consumer struct {
	e *Engine
	c ConsumerConfig

	polling chan struct{} // has room for the call that polls, or changes what there is to be polled
	commits chan struct{} // has room for the automatic commit that runs
	closing chan struct{} // closed when Close begins
	waiter  *broker.Waiter
	timer   wheel.Timer
	ended   chan struct{} // closed when Close has ended

	assignors   []Assignor
	cooperative bool
	pollTimer   wheel.Timer
	retry       wheel.Timer // wakes the poll when the membership goes on
	answers     answers
	summoned    atomic.Bool  // the group wants to be asked
	teller      atomic.Int64 // the goroutine that calls the listener, 0: none
	shower      atomic.Int64 // the goroutine that calls OnConsume, 0: none
	changing    atomic.Int32 // calls that wait for polling to end, or have it, to change what there is to be polled
	async       asyncCommits
	placed      atomic.Bool // by ResetLatest, and that is not committed yet

	mu struct {
		sync.Mutex
		closing    bool // polls end
		closed     bool
		sub        subscription
		changes    int64 // of the topics, when the subscription was last followed
		member     membership
		watched    pollWatch
		lenders    []*partitionConsumer // given up since the last poll, whose records may still be borrowed
		tracks     []*partitionConsumer // assigned, by topic and number
		byTP       map[TopicPartition]*partitionConsumer
		turn       int // where the next poll begins
		lastCommit time.Time
	}
	arena    []byte               // see copy; c.polling is held
	plainer  batch.Decompressor   // c.polling is held
	scratch  []Record             // of Poll; c.polling is held
	watching []*partitionConsumer // by the poll that waits; c.polling is held
	runs     []run                // of the last collect; c.polling is held
}

// NewConsumer returns a consumer of this engine.
func (e *Engine) NewConsumer(ctx context.Context, c ConsumerConfig) (Consumer, error) {
	if err := c.Validate(); err != nil {
		return nil, err
	}
	if e.o.ReadOnly && c.Isolation == ReadCommitted {
		return nil, unsupported("ReadCommitted of an engine that is read only")
	}
	if c.CommitInterval == 0 {
		c.CommitInterval = defaultCommitInterval
	}
	if c.MaxWait == 0 {
		c.MaxWait = defaultMaxWait
	}
	if c.MaxBytes == 0 {
		c.MaxBytes = defaultMaxBytes
	}
	if c.MaxPollInterval == 0 {
		c.MaxPollInterval = defaultPollInterval
	}
	if c.SessionTimeout == 0 {
		c.SessionTimeout = defaultSession
	}
	c.ManualCommit = c.ManualCommit || e.o.ReadOnly
	co := &consumer{e: e, c: c, waiter: broker.NewWaiter(),
		polling: make(chan struct{}, 1), commits: make(chan struct{}, 1), closing: make(chan struct{}),
		ended: make(chan struct{})}
	co.timer.Init(co.waiter.Wake)
	co.pollTimer.Init(co.pollTimeout)
	co.retry.Init(co.waiter.Wake)
	co.assignors = c.Assignors
	if len(co.assignors) == 0 {
		co.assignors = []Assignor{CooperativeStickyAssignor()}
	}
	co.cooperative = !slices.ContainsFunc(co.assignors, func(a Assignor) bool { return !a.Cooperative() })
	co.mu.member.generation = -1
	co.mu.lastCommit = time.Now()
	if err := e.register(co); err != nil {
		return nil, err
	}
	if len(c.Topics) > 0 {
		if err := co.Subscribe(c.Topics...); err != nil {
			return nil, errors.Join(err, co.Close(ctx))
		}
	}
	return co, nil
}

// lockToPoll is lock for polls, which end first.
func (c *consumer) lockToPoll() error {
	c.mu.Lock()
	if c.mu.closing {
		c.mu.Unlock()
		return kafka.ErrClosed
	}
	return nil
}

func (c *consumer) lock() error {
	c.mu.Lock()
	if c.mu.closed {
		c.mu.Unlock()
		return kafka.ErrClosed
	}
	return nil
}

func (c *consumer) Assign(tps ...TopicPartition) error {
	var ps []*broker.Partition
	for _, tp := range tps {
		if _, err := c.e.topic(tp.Topic); err != nil {
			return err
		}
		p, err := c.e.b.Partition(tp)
		if err != nil {
			return err
		}
		ps = append(ps, p)
	}
	return c.replace(subscription{}, ps)
}

// assign makes ps the assignment; what stays keeps its position.
func (c *consumer) assign(ps []*broker.Partition) {
	old := c.mu.byTP
	c.mu.byTP = make(map[TopicPartition]*partitionConsumer, len(ps))
	c.mu.tracks = nil
	for _, p := range ps {
		tp := p.TopicPartition()
		if c.mu.byTP[tp] != nil {
			continue
		}
		t := old[tp]
		if t == nil || t.p != p {
			t = newTrack(p)
		}
		c.mu.byTP[tp] = t
		c.mu.tracks = append(c.mu.tracks, t)
	}
	for tp, t := range old {
		if c.mu.byTP[tp] == t {
			continue
		}
		if c.c.Borrow { // what was borrowed stays until the next poll
			t.lend()
			c.mu.lenders = append(c.mu.lenders, t)
		}
		t.leave()
	}
	slices.SortFunc(c.mu.tracks, func(a, b *partitionConsumer) int { return a.tp.Compare(b.tp) })
	c.waiter.Wake()
}

// track finds an assigned partition; c.mu is held.
func (c *consumer) track(tp TopicPartition) (*partitionConsumer, error) {
	t := c.mu.byTP[tp]
	if t == nil {
		return nil, fmt.Errorf("%w: %s", kafka.ErrNotAssigned, tp)
	}
	return t, nil
}

// selected returns the tracks of tps, all if there are none; c.mu is held.
func (c *consumer) selected(tps []TopicPartition) ([]*partitionConsumer, error) {
	if len(tps) == 0 {
		return slices.Clone(c.mu.tracks), nil
	}
	var ts []*partitionConsumer
	for _, tp := range tps {
		t, err := c.track(tp)
		if err != nil {
			return nil, err
		}
		ts = append(ts, t)
	}
	return ts, nil
}

func (c *consumer) Assignment() []TopicPartition {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.assigned()
}

func (c *consumer) Paused() (tps []TopicPartition) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, t := range c.mu.tracks {
		if t.idle() {
			tps = append(tps, t.tp)
		}
	}
	return tps
}

func (c *consumer) Pause(tps ...TopicPartition) { c.setPaused(tps, true) }

func (c *consumer) Resume(tps ...TopicPartition) { c.setPaused(tps, false) }

func (c *consumer) setPaused(tps []TopicPartition, paused bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, tp := range tps {
		if t := c.mu.byTP[tp]; t != nil {
			if paused && !t.paused {
				t.pausedAt = time.Now()
			}
			t.paused = paused
			if !paused {
				t.failure = nil
			}
		}
	}
	c.waiter.Wake()
}

// clearDamage goes on in a partition that was passed over since it is damaged: some of the damage has been given up.
func (c *consumer) clearDamage(tp TopicPartition) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if t := c.mu.byTP[tp]; t != nil && errors.Is(t.failure, kafka.ErrCorrupt) {
		t.failure = nil
		c.waiter.Wake()
	}
}

func (c *consumer) Group() GroupMetadata {
	c.mu.Lock()
	defer c.mu.Unlock()
	id := c.identity()
	return GroupMetadata{Group: id.Group, MemberID: id.MemberID, InstanceID: c.c.InstanceID, Generation: id.Generation}
}

func (c *consumer) Close(ctx context.Context) error {
	if err := c.async.waits(); err != nil {
		return err
	}
	c.mu.Lock()
	if c.mu.closing {
		c.mu.Unlock()
		if c.inCallback() { // for which the first Close waits
			return nil
		}
		return waitFor(ctx, c.ended)
	}
	defer close(c.ended)
	c.mu.closing = true
	close(c.closing)
	c.waiter.Wake()
	c.mu.Unlock()
	err := c.stopPolling(ctx)
	if err == nil {
		err = errors.Join(c.afterCommits(ctx), c.lastCommit(ctx))
	}
	c.mu.Lock()
	revoked := c.assigned()
	inGroup := c.mu.member.phase != phaseOut
	c.mu.Unlock()
	_ = c.tellLost(ctx)
	if inGroup {
		c.tell(RebalanceListener.Revoked, revoked)
	}
	c.mu.Lock()
	defer c.unlock()
	c.mu.closed = true
	c.e.b.Wheel().Cancel(&c.retry)
	c.leaveGroup()
	c.assign(nil)
	c.takeBack()
	c.e.unregister(c)
	return err
}

// stopPolling waits for the poll that is running, whose records are handed over before; there will be no other one.
// From within a poll there is nobody to wait for.
func (c *consumer) stopPolling(ctx context.Context) error {
	if c.inCallback() {
		return nil
	}
	select {
	case c.polling <- struct{}{}:
		return nil
	case <-ctx.Done():
		return kafka.ContextError(ctx)
	}
}

// lastCommit is the automatic commit before partitions are given up. If the group refuses it, somebody else reads again
// what it would have covered.
func (c *consumer) lastCommit(ctx context.Context) error {
	err := c.autoCommit(ctx)
	if fenced(err) {
		c.e.o.Logger.Warn("commit before partitions are given up", "group", c.c.Group, "error", err)
		return nil
	}
	return err
}

// fenced reports whether a commit was refused since the member is not, or not any more, of the group's generation, or
// has not got the partition.
func fenced(err error) bool {
	for _, e := range []error{
		kafka.ErrRebalance, kafka.ErrUnknownMember, kafka.ErrIllegalGeneration, kafka.ErrFenced, kafka.ErrNotAssigned,
	} {
		if errors.Is(err, e) {
			return true
		}
	}
	return false
}

// takeBack lets go of what has been lent to the caller; c.mu is held.
func (c *consumer) takeBack() {
	for _, t := range c.mu.lenders {
		t.leave()
		t.takeBack()
	}
	c.mu.lenders = nil
}
