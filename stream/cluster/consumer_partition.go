package cluster

import (
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/stream"
)

// partitionConsumer is a consumer's state in one partition. The consumer's lock guards it, and is held in this file.
type partitionConsumer struct {
	tp         stream.TopicPartition
	topicID    [16]byte
	generation int32 // of the member when it got the partition

	position      int64       // -1: not known yet
	epoch         int32       // of the record before position
	outOfRange    bool        // the reset policy decides the position, not the committed offset
	verified      bool        // position is known to lie in the log
	unfinished    int64       // the first offset that the application has not finished, or -1
	subscribedEnd int64       // from subscription.ends, or -1
	resetTo       int64       // a position that no record has led to, until it is committed; otherwise -1
	delivered     int64       // the offset after the last record that a poll has returned
	covered       int64       // like delivered, but moveTo sets it to the new position
	lastSeen      int64       // the position at the last call of renewOffsets or commitPastMarkers
	isSought      bool        // the application has set the position, and no fetch has succeeded there
	isAtOldest    bool        // ResetDefault has started the group here, and no record has been delivered since
	skip          client.Skip // with outOfRange: the skip to report; resetTo fills in its To

	buffered  []*kgo.Record // fetched, but not delivered
	next      int64         // where the next fetch starts
	nextEpoch int32         // of the batch before next, or -1
	version   int           // changes when requests in flight become useless

	cutBatchBytes int // see partitionFetch

	leaderEpoch int32 // of the leader that has last served next, or -1
	lost        lostRecords
	supply      supply
	earlyCommit client.EarlyCommit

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
				subscribedEnd: -1, resetTo: -1, lastSeen: -1, covered: -1, nextEpoch: -1, leaderEpoch: -1, generation: c.identity().Generation,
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
	pc.isSought = false
	pc.isAtOldest = false
	pc.covered = offset
	pc.resetTo = min(pc.resetTo, offset)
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
