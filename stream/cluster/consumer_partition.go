package cluster

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// partitionConsumer is a consumer's state in one partition. The consumer's lock guards it, and is held in this file.
type partitionConsumer struct {
	tp         stream.TopicPartition
	topicID    [16]byte
	generation int32 // of the member when it got the partition

	position      int64 // -1: not known yet
	epoch         int32 // of the record before position
	outOfRange    bool  // the reset policy decides the position, not the committed offset
	verified      bool  // position is known to lie in the log
	unfinished    int64 // the first offset in a loop body, or -1
	subscribedEnd int64 // from subscription.ends, or -1

	buffered  []*kgo.Record // fetched, but not delivered
	next      int64         // where the next fetch starts
	nextEpoch int32         // of the batch before next, or -1
	version   int           // changes when requests in flight become useless

	leaderEpoch int32 // of the leader that has last served next, or -1
	lost        lostRecords

	failingSince time.Time // of fetches, or of the last log message about them

	paused  bool // by Pause
	failed  bool // paused by an error, which a poll reports once
	deleted bool // its topic is gone, but Assign has named it
}

// stopped reports whether the partition waits for Resume.
func (pc *partitionConsumer) stopped() bool { return pc.paused || pc.failed }

// add assigns partitions, and returns those that are new.
func (c *consumer) add(tps []stream.TopicPartition) (added []stream.TopicPartition) {
	for _, tp := range tps {
		if c.mu.partitions[tp] == nil && !c.mu.closed {
			pc := &partitionConsumer{
				tp: tp, topicID: c.mu.subscription.metadata[tp.Topic].id, position: -1, epoch: -1, unfinished: -1,
				subscribedEnd: -1, nextEpoch: -1, leaderEpoch: -1, generation: c.identity().Generation,
			}
			if end, ok := c.mu.subscription.takeEnd(tp); ok {
				pc.subscribedEnd = end.Offset
			}
			c.mu.partitions[tp] = pc
			c.mu.needsPositions = true
			added = append(added, tp)
		}
	}
	return added
}

// remove unassigns partitions, without a commit and without the listener.
func (c *consumer) remove(tps []stream.TopicPartition) {
	for _, tp := range tps {
		if pc := c.mu.partitions[tp]; pc != nil {
			c.discard(pc)
			c.clearFailure(pc)
			delete(c.mu.partitions, tp)
		}
	}
}

// discard drops what has been fetched ahead of the position.
func (c *consumer) discard(pc *partitionConsumer) {
	if len(pc.buffered) > 0 {
		c.mu.ready = slices.DeleteFunc(c.mu.ready, func(other *partitionConsumer) bool { return other == pc })
	}
	pc.buffered = nil
	pc.next = pc.position
	pc.nextEpoch = pc.epoch
	pc.leaderEpoch = -1
	pc.version++
}

// moveTo sets the position. With -1, the next poll looks one up. verified says that offset is known to lie in the log.
func (c *consumer) moveTo(pc *partitionConsumer, offset int64, verified bool) {
	pc.position = offset
	pc.epoch = -1
	pc.verified = verified
	pc.outOfRange = false
	c.discard(pc)
	c.clearFailure(pc)
}

// fail pauses a partition, and has a poll report why.
func (c *consumer) fail(pc *partitionConsumer, err error) {
	if !pc.failed {
		pc.failed = true
		c.discard(pc)
		c.report(&stream.PartitionError{TopicPartition: pc.tp, Offset: pc.position, Err: err})
	}
}

// clearFailure undoes fail, and withdraws the error if no poll has returned it yet.
func (c *consumer) clearFailure(pc *partitionConsumer) {
	pc.failed = false
	c.mu.needsPositions = c.mu.needsPositions || pc.position < 0
	c.mu.failures = slices.DeleteFunc(c.mu.failures, func(err error) bool {
		failure, ok := errors.AsType[*stream.PartitionError](err)
		return ok && failure.TopicPartition == pc.tp
	})
	c.mu.changed.Broadcast()
}

// initPositions sets missing positions from the committed offsets or the reset policy. A partition whose offset a
// transaction holds, or that has no leader, stays without one. It releases mu meanwhile.
func (c *consumer) initPositions(ctx context.Context) (err error) {
	if !c.mu.needsPositions {
		return nil
	}

	// A Seek or a revocation may come while mu is released. The versions show that, and it then wins.
	versions := map[*partitionConsumer]int{}
	var tps []stream.TopicPartition
	for tp, pc := range c.mu.partitions {
		if pc.position < 0 && !pc.failed {
			versions[pc] = pc.version
			tps = append(tps, tp)
		}
	}

	c.mu.needsPositions = len(tps) > 0
	var committed stream.Offsets
	if c.config.Group != "" && len(tps) > 0 {
		c.unlocked(func() { committed, err = c.conn.committed(ctx, c.config.Group, tps, true) })
		if err != nil {
			return err
		}
	}

	// Committed offsets come first. The other partitions need one ListOffsets for each end of the log.
	resets := map[int64][]stream.TopicPartition{}
	for pc, version := range versions {
		switch at, ok := committed[pc.tp]; {
		case pc.version != version || at.Offset == unstable:
		case ok && !pc.outOfRange:
			c.moveTo(pc, at.Offset, false)
			pc.epoch = at.LeaderEpoch
			pc.nextEpoch = at.LeaderEpoch
		default:
			c.planReset(pc, resets)
		}
	}

	for to, tps := range resets {
		var found stream.Offsets
		c.unlocked(func() { found, err = c.conn.listOffsets(ctx, to, c.config.Isolation, tps) })
		if errors.Is(err, kafka.ErrUnknownTopic) {
			c.mu.subscription.expireIn(0)
		} else if err != nil {
			return err
		}
		for pc, version := range versions {
			if at, ok := found[pc.tp]; ok && pc.version == version {
				c.moveTo(pc, at.Offset, true)
			}
		}
	}
	return nil
}

// planReset applies the reset policy, or lists the partition under the end of the log that it needs.
func (c *consumer) planReset(pc *partitionConsumer, resets map[int64][]stream.TopicPartition) {
	s := c.mu.subscription
	m := c.mu.member
	tp := pc.tp

	// ResetLatest must not skip records that came after the subscription. So a partition that is newer than it is read
	// from its start, and another from where it was revoked or ended then.
	isNew := s.initial.check(tp) != nil || s.initial[tp.Topic].id != pc.topicID
	switch {
	case c.config.Reset == stream.ResetNone:
		c.fail(pc, kafka.ErrNoOffset)
	case s.metadata.leader(tp) < 0:
		s.expireIn(retryInterval)
	case c.config.Reset == stream.ResetEarliest || isNew && !pc.outOfRange:
		resets[atStart] = append(resets[atStart], tp)
	case m != nil && m.revoked[tp] != nil && m.revoked[tp].position >= 0 && !pc.outOfRange:
		c.moveTo(pc, m.revoked[tp].position, false)
	case pc.subscribedEnd >= 0 && !pc.outOfRange:
		c.moveTo(pc, pc.subscribedEnd, false)
	default:
		resets[atEnd] = append(resets[atEnd], tp)
	}
}
