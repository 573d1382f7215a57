package cluster

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// This file finds the positions of partitions that have none. The consumer's lock is held, and is released during requests. A Seek
// or a revocation may happen meanwhile. It changes the partition's version, and the search then leaves that partition alone.

// startsAtEnd reports whether a partition without a committed offset is read from its end. After consumerDefaults,
// ResetDefault is that of a group.
func (c *consumer) startsAtEnd() bool {
	return c.config.Reset == stream.ResetLatest || c.config.Reset == stream.ResetNearest
}

// commitsResets reports whether the consumer stores where the reset policy has put it.
func (c *consumer) commitsResets() bool {
	return c.config.Group != "" && (!c.config.ManualCommit || c.forProcess)
}

// positionSearch is the state of initPositions.
type positionSearch struct {
	versions map[*partitionConsumer]int        // of the partitions that need a position
	resets   map[int64][]stream.TopicPartition // by the end of the log that they need
	// These are for the partitions in which a group may start at the end.
	logStarts      stream.Offsets
	isAdded        map[stream.TopicPartition]bool
	afterCommitted map[string]int32 // by topic: the number after the last partition with an offset
}

// initPositions sets missing positions from the committed offsets or the reset policy. A partition whose offset a
// transaction holds, or that has no leader, stays without one.
func (c *consumer) initPositions(ctx context.Context) (err error) {
	if !c.mu.needsPositions {
		return nil
	}
	search := &positionSearch{versions: map[*partitionConsumer]int{}, resets: map[int64][]stream.TopicPartition{}}
	var tps []stream.TopicPartition
	for tp, pc := range c.mu.partitions {
		if pc.position < 0 && !pc.failed {
			search.versions[pc] = pc.version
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
	for pc, version := range search.versions {
		switch at, ok := committed[pc.tp]; {
		case pc.version != version || at.Offset == unstable:
			delete(search.versions, pc)
		case ok && !pc.outOfRange:
			c.moveTo(pc, at.Offset, false)
			pc.epoch = at.LeaderEpoch
			pc.nextEpoch = at.LeaderEpoch
			delete(search.versions, pc)
		}
	}

	if err = c.surveyStarts(ctx, search); err == nil {
		err = c.applyResets(ctx, search)
	}
	if errors.Is(err, kafka.ErrUnknownTopic) && c.mu.subscription != nil {
		c.mu.subscription.expireIn(0)
		return nil
	}
	return err
}

// applyResets applies the reset policy. That takes one ListOffsets for each end of the log.
func (c *consumer) applyResets(ctx context.Context, search *positionSearch) (missing error) {
	for pc, version := range search.versions {
		if pc.version == version {
			c.planReset(pc, search)
		}
	}
	for to, tps := range search.resets {
		var found stream.Offsets
		var err error
		c.unlocked(func() { found, err = c.conn.listOffsets(ctx, to, c.config.Isolation, tps) })
		if errors.Is(err, kafka.ErrUnknownTopic) {
			missing = err
		} else if err != nil {
			return err
		}
		for pc, version := range search.versions {
			if at, ok := found[pc.tp]; ok && pc.version == version {
				if to == atStart && pc.skip.Removed() > 0 {
					pc.skip.LogStart = at.Offset // retention may have removed more since
				}
				c.resetTo(pc, at.Offset, true, search)
			}
		}
	}
	return missing
}

// planReset applies the reset policy, or lists the partition under the end of the log that it needs.
func (c *consumer) planReset(pc *partitionConsumer, search *positionSearch) {
	s := c.mu.subscription
	m := c.mu.member
	tp := pc.tp

	// ResetLatest must not skip records that arrived after the subscription. So a partition that was created after the subscription
	// is read from its start. Any other partition is read from its position when it was revoked, or else from its log end at the
	// time of the subscription.
	isFirst := !pc.outOfRange
	isGone := pc.outOfRange && pc.skip.Removed() > 0
	wantsOldest := (isGone && c.config.Reset != stream.ResetLatest) || (isFirst && c.config.Reset == stream.ResetDefault)
	switch lost := c.mu.bookmarks.CheckLog(tp, pc.logName()); {
	case isFirst && lost != nil:
		c.fail(pc, lost)
	case c.config.Reset == stream.ResetNone:
		c.fail(pc, kafka.ErrNoOffset)
	case s.metadata.leader(tp) < 0:
		s.expireIn(retryInterval)
	case c.config.Reset == stream.ResetEarliest || wantsOldest || (isFirst && (s.isNew(pc) || search.isAdded[tp])):
		search.resets[atStart] = append(search.resets[atStart], tp)
	case isFirst && m != nil && m.revoked[tp] != nil && m.revoked[tp].position >= 0:
		c.moveTo(pc, m.revoked[tp].position, false)
	case isFirst && pc.subscribedEnd >= 0:
		c.resetTo(pc, pc.subscribedEnd, false, search)
	default:
		search.resets[atEnd] = append(search.resets[atEnd], tp)
	}
}

// isNew reports whether a partition was created after the subscription.
func (s *subscription) isNew(pc *partitionConsumer) bool {
	return s.initial.check(pc.tp) != nil || s.initial[pc.tp.Topic].id != pc.topicID
}

// mayBeNew reports whether a partition without an offset may have been created while the group was down. The client cannot be sure,
// because Kafka keeps neither a topic's age nor the subscription of a group without members. mayBeNew reports true only for the
// consumer's first start in the partition.
func (s *subscription) mayBeNew(pc *partitionConsumer, search *positionSearch) bool {
	hasRun := len(s.earlier) > 0 || s.wasDown
	return hasRun && pc.subscribedEnd >= 0 && pc.tp.Partition >= search.afterCommitted[pc.tp.Topic]
}

// resetTo sets the position that the reset policy has chosen, and reports the records that this skips. Except with
// ResetEarliest, it also schedules a commit of the position. Without the commit, the partition's next owner would start at a later log
// end, or not notice what retention has removed meanwhile.
func (c *consumer) resetTo(pc *partitionConsumer, offset int64, verified bool, search *positionSearch) {
	if pc.outOfRange {
		pc.skip.To = max(offset, pc.skip.LogStart)
		c.client.reportSkip(pc.skip)
	} else if start, ok := search.logStarts[pc.tp]; ok {
		s := c.mu.subscription
		c.client.notices.ReportStartAtEnd(client.StartAtEnd{
			Group: c.config.Group, TopicPartition: pc.tp, From: start.Offset, To: offset,
			MayHaveRun: len(s.earlier) > 0 || !c.commitsResets(), IsInDoubt: s.mayBeNew(pc, search),
		}, c.client.options.Logger)
	}
	isAtOldest := !pc.outOfRange && c.config.Reset == stream.ResetDefault
	c.moveTo(pc, offset, verified)
	pc.isAtOldest = isAtOldest
	if c.config.Reset != stream.ResetEarliest && c.commitsResets() {
		pc.resetTo = offset
		c.mu.lastCommit = time.Time{}
	}
}

// reportSkip passes skipped records to client.Notices.ReportSkip, with the client's logger and Options.RecordsSkipped.
func (c *clusterClient) reportSkip(skip client.Skip) {
	c.notices.ReportSkip(skip, c.options.Logger, func(group string, tp stream.TopicPartition, from, to, removed int64) {
		if event := c.options.RecordsSkipped; event != nil {
			c.logs.Notify(func() { c.callRecovering(func() { event(group, tp, from, to, removed) }) })
		}
	})
}

// surveyStarts examines the partitions in which the group is about to start at the end, and so to skip the existing records. It
// stores in search their log starts, and which of them were added since the group's last run.
func (c *consumer) surveyStarts(ctx context.Context, search *positionSearch) (err error) {
	s := c.mu.subscription
	var tps []stream.TopicPartition
	for pc := range search.versions {
		if !pc.outOfRange && pc.subscribedEnd != 0 && !s.isNew(pc) && s.metadata.leader(pc.tp) >= 0 {
			tps = append(tps, pc.tp)
		}
	}
	if len(tps) == 0 || c.config.Group == "" || !c.startsAtEnd() {
		return nil
	}
	if err := c.loadEarlierOffsets(ctx, s); err != nil {
		return err
	}
	var ends stream.Offsets
	c.unlocked(func() { search.logStarts, ends, err = c.conn.bounds(ctx, stream.ReadUncommitted, tps) })

	search.isAdded = map[stream.TopicPartition]bool{}
	search.afterCommitted = map[string]int32{}
	for tp := range s.earlier {
		search.afterCommitted[tp.Topic] = max(search.afterCommitted[tp.Topic], tp.Partition+1)
	}
	for topic, numbers := range byTopic(tps) {
		earlier := s.earlierIn(topic)
		known := knownPartitions(earlier)
		maps.DeleteFunc(earlier, func(tp stream.TopicPartition, _ stream.OffsetMetadata) bool { return s.metadata.leader(tp) < 0 })
		for _, n := range numbers {
			tp := partition(topic, n)
			if err == nil && !s.manual && known > 0 && n >= known {
				from, end := search.logStarts[tp].Offset, ends[tp].Offset
				c.unlocked(func() { search.isAdded[tp], err = c.client.isNewerThanRead(ctx, tp, from, end, earlier) })
			}
		}
	}
	return err
}

// loadEarlierOffsets fills s.earlier, unless that has been done.
func (c *consumer) loadEarlierOffsets(ctx context.Context, s *subscription) (err error) {
	if s.earlier != nil {
		return nil
	}
	tps := s.partitions()
	var offsets stream.Offsets
	c.unlocked(func() { offsets, err = c.conn.committed(ctx, c.config.Group, tps, false) })
	if err == nil {
		s.earlier = offsets
	}
	return err
}

// earlierIn returns the part of s.earlier that lies in a topic.
func (s *subscription) earlierIn(topic string) stream.Offsets {
	inTopic := stream.Offsets{}
	for tp, at := range s.earlier {
		if tp.Topic == topic {
			inTopic[tp] = at
		}
	}
	return inTopic
}

// Kafka does not tell when a partition was added. A partition counts as added since the group's last run if its number is at least
// knownPartitions, and isNewerThanRead is true for it. With Assign, no partition counts as added, since other consumers of a new
// group may just have started on the first partitions.

// knownPartitions returns n if a group has offsets in exactly the first n partitions of a topic, and otherwise 0.
func knownPartitions(offsets stream.Offsets) int32 {
	n := int32(len(offsets))
	for tp := range offsets {
		if tp.Partition >= n {
			return 0
		}
	}
	return n
}

// isNewerThanRead reports whether the first record of tp in the range [from, end) is at least as new as every record that a group
// with these offsets has passed.
func (c *clusterClient) isNewerThanRead(
	ctx context.Context, tp stream.TopicPartition, from, end int64, offsets stream.Offsets,
) (bool, error) {
	first := int64(-1)
	err := c.scan(ctx, tp, from, end, fetchOptions{maxBytes: 16 << 10}, func(r *kgo.Record) bool {
		first = atTime(r.Timestamp)
		return false
	})
	if err == nil && first >= 0 {
		var newer stream.Offsets
		newer, err = c.conn.listOffsets(ctx, first+1, stream.ReadUncommitted, partitionsOf(offsets))
		isPassed := func(other stream.TopicPartition) bool { return newer[other].Offset < offsets[other].Offset }
		return err == nil && !slices.ContainsFunc(partitionsOf(newer), isPassed), err
	}
	if isAny(err, kafka.ErrOffsetOutOfRange, kafka.ErrCorrupt, ErrAccessDenied) { // the first record cannot tell, and the skip is logged
		return false, nil
	}
	return false, err
}
