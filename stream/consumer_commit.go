package stream

import (
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
)

// commitSync commits cs after all earlier asynchronous commits. id is the consumer's identity when cs was collected.
func (c *consumer) commitSync(ctx context.Context, id committer, cs []broker.Commit) error {
	if err := c.commitQueue.checkNotInCallback(); err != nil {
		return err
	}
	end, err := c.commitQueue.beginSync(ctx, false)
	if err != nil {
		return err
	}
	earlier := c.takeUnreportedCommit()
	err = c.sendCommit(ctx, id, cs)
	end()
	err = c.e.confirm(ctx, err)
	_ = c.commitQueue.callbacks.Flush(ctx) // earlier commits' callbacks run first; an error does not undo this commit
	c.interceptCommit(earlier)
	if err == nil {
		c.interceptCommit(cs)
	}
	return err
}

// committer is the identity under which offsets are committed.
type committer struct {
	group.Identity
	notMember bool // the consumer subscribes in a group but is not a member
}

// committer returns the consumer's current identity; c.mu is held.
func (c *consumer) committer() committer {
	return committer{c.identity(), c.needsMembership() && c.mu.member.id == ""}
}

// sendCommit sends a commit to the broker and caches the committed offsets.
func (c *consumer) sendCommit(ctx context.Context, id committer, cs []broker.Commit) error {
	if c.c.Group == "" {
		return fmt.Errorf("%w: the consumer has no Group", kafka.ErrInvalidGroup)
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	if id.notMember { // even if cs is empty: an evicted member has lost its positions
		return fmt.Errorf("%w: the consumer is not currently a member of group %s",
			kafka.ErrUnknownMember, kafka.Printable(c.c.Group))
	}
	if len(cs) == 0 {
		return nil
	}
	err := c.e.b.Offsets.CommitOffsets(ctx, id.Identity, cs)
	if errors.Is(err, kafka.ErrIllegalGeneration) { // revokeIdle may have overtaken this commit
		if rest := c.withoutGivenUp(cs); len(rest) < len(cs) {
			return c.sendCommit(ctx, id, rest)
		}
	}
	if err == nil {
		c.e.pollTimeouts.onCommit(c.c.Group, cs)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if client.IsCommitRejected(err) && c.mu.closed {
		return kafka.ErrClosed // it has left the group meanwhile
	}
	if errors.Is(err, kafka.ErrFenced) && c.mu.member.id != id.MemberID && c.mu.member.fatal == nil {
		// The consumer fenced itself by rejoining under a new member id.
		return fmt.Errorf("%w: %s", kafka.ErrUnknownMember, kafka.Printable(id.MemberID))
	}
	if err != nil && !errors.Is(err, kafka.ErrOutcomeUnknown) {
		return err
	}
	for _, o := range cs {
		if pc := c.mu.byTP[o.Partition.TopicPartition()]; pc != nil && pc.p == o.Partition {
			pc.committed = unknownOffset
			if err == nil {
				pc.committed, pc.resetTo = o.Offset, -1
			}
		}
	}
	return err
}

func (c *consumer) Commit(ctx context.Context) error {
	ctx = usercode.OrBackground(ctx)
	id, cs, err := c.positionCommits()
	if err != nil {
		return err
	}
	return c.commitSync(ctx, id, cs)
}

// positionCommits returns the identity and the offsets for Commit.
func (c *consumer) positionCommits() (id committer, cs []broker.Commit, err error) {
	if err := c.lockIfOpen(); err != nil {
		return id, nil, err
	}
	defer c.mu.Unlock()
	for _, pc := range c.mu.partitions {
		if pc.position < 0 || pc.p.Topic().Deleted() {
			continue
		}
		if err := c.refreshLogHandle(pc); err != nil {
			return id, nil, err
		}
		cs = append(cs, broker.Commit{Partition: pc.p, Offset: pc.position, LeaderEpoch: pc.epoch, Log: pc.handle})
	}
	return c.committer(), cs, nil
}

func (c *consumer) CommitRecords(ctx context.Context, rs ...Record) error {
	o := Offsets{}
	for i := range rs {
		r := &rs[i]
		tp := TopicPartition{Topic: r.Topic, Partition: r.Partition}
		if c.isLost(r) {
			return fmt.Errorf("%s: %w: the partition failed and lost the record at offset %d",
				tp, kafka.ErrOffsetOutOfRange, r.Offset)
		}
		if at, ok := o[tp]; !ok || r.Offset+1 > at.Offset {
			o[tp] = OffsetMetadata{Offset: r.Offset + 1, LeaderEpoch: r.LeaderEpoch}
		}
	}
	return c.CommitOffsets(ctx, o)
}

// isLost reports whether this consumer delivered r and the partition has lost it since.
func (c *consumer) isLost(r *Record) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	pc := c.mu.byTP[TopicPartition{Topic: r.Topic, Partition: r.Partition}]
	if pc == nil || pc.position < 0 || c.refreshLogHandle(pc) != nil {
		return false // the commit reports any error
	}
	return r.Offset >= pc.lost.from && r.Offset < pc.lost.to && r.LeaderEpoch < pc.handle.Epoch()
}

func (c *consumer) CommitOffsets(ctx context.Context, o Offsets) error {
	ctx = usercode.OrBackground(ctx)
	id, cs, err := c.commitsOf(o)
	if err != nil {
		return err
	}
	return c.commitSync(ctx, id, cs)
}

// commitsOf returns the identity and the offsets for CommitOffsets. A member may commit only its assigned partitions:
// the offset of a revoked one belongs to the next owner.
func (c *consumer) commitsOf(o Offsets) (id committer, cs []broker.Commit, err error) {
	if err := c.lockIfOpen(); err != nil {
		return id, nil, err
	}
	defer c.mu.Unlock()
	id = c.committer()
	cs = make([]broker.Commit, 0, len(o))
	for tp, at := range o {
		p, err := c.e.b.Catalog.Partition(tp)
		if err != nil {
			return id, nil, err
		}
		switch pc := c.mu.byTP[tp]; {
		case pc != nil && pc.p != p: // the topic was deleted and created again
			return id, nil, pc.p.DeletedError()
		case pc == nil && c.needsMembership() && !id.notMember:
			return id, nil, fmt.Errorf("%w: %s", kafka.ErrNotAssigned, tp)
		}
		cs = append(cs, at.toCommit(p))
	}
	return id, cs, nil
}

func (c *consumer) Committed(ctx context.Context, tps ...TopicPartition) (Offsets, error) {
	ctx = usercode.OrBackground(ctx)
	if c.c.Group == "" {
		return nil, fmt.Errorf("%w: the consumer has no Group", kafka.ErrInvalidGroup)
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if err := c.lockIfOpen(); err != nil {
		return nil, err
	}
	c.mu.Unlock()
	if err := c.awaitBackgroundCommit(ctx); err != nil {
		return nil, err
	}
	if len(tps) == 0 {
		tps = c.Assignment()
	}
	out := Offsets{}
	for _, tp := range tps {
		p, err := c.e.b.Catalog.Partition(tp)
		if err != nil {
			return nil, err
		}
		o, ok, err := c.e.b.Offsets.CommittedOffset(c.c.Group, p)
		if err != nil {
			return nil, err
		}
		if ok {
			out[tp] = OffsetMetadata{o.Offset, o.LeaderEpoch, o.Metadata}
		}
	}
	return out, nil
}

// commitBeforeRevoke is the automatic commit before partitions are revoked. If the group rejects it, the next owner
// reads the uncommitted records again.
func (c *consumer) commitBeforeRevoke(ctx context.Context) error {
	err := c.autoCommit(ctx)
	if client.IsCommitRejected(err) {
		c.e.o.Logger.Warn("cannot commit offsets before revoking partitions", "group", c.c.Group, "error", err)
		return nil
	}
	return err
}

// interceptCommit calls OnCommit. Interceptors may commit, so no other commit may still be waiting for this one.
func (c *consumer) interceptCommit(cs []broker.Commit) {
	if len(c.c.Interceptors) == 0 || len(cs) == 0 {
		return
	}
	o := offsetsOf(cs)
	for _, i := range c.c.Interceptors {
		c.e.callRecovering(func() { i.OnCommit(o) })
	}
}

func offsetsOf(cs []broker.Commit) Offsets {
	o := make(Offsets, len(cs))
	for _, x := range cs {
		o[x.Partition.TopicPartition()] = OffsetMetadata{x.Offset, x.LeaderEpoch, x.Metadata}
	}
	return o
}
