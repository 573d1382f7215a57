package stream

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
)

// assignedEnd is a partition's visible end when it was subscribed to or assigned, which is where ResetLatest starts.
type assignedEnd struct {
	handle *broker.LogHandle // the log that offset refers to; nil: there is no such end
	offset int64
}

// subscribedEnds holds the log ends that a member's partitions had when it subscribed. The member gets the partitions only later
// if it has a listener or must wait for their previous owner, and it must not miss the records that arrive in between.
//
// The ends expire after MaxPollInterval, when that wait must be over. Otherwise a group that never commits would go back to them
// at a rebalance days later.
type subscribedEnds struct {
	topics  map[*broker.Topic]bool            // a partition of these topics that is not in ends was empty
	ends    map[*broker.Partition]assignedEnd // a zero value means that the end is unknown, or has been taken
	expires time.Time                         // zero until a heartbeat has sent the subscription to the group
}

// expireAfter starts the time limit, unless it is running.
func (s *subscribedEnds) expireAfter(limit time.Duration) {
	if s.expires.IsZero() {
		s.expires = time.Now().Add(limit)
	}
}

func (s *subscribedEnds) dropIfExpired() {
	if !s.expires.IsZero() && time.Now().After(s.expires) {
		s.topics, s.ends = nil, nil
	}
}

// take returns a partition's recorded end, and forgets it.
func (s *subscribedEnds) take(p *broker.Partition) (assignedEnd, bool) {
	s.dropIfExpired()
	if !s.topics[p.Topic()] {
		return assignedEnd{}, false
	}
	end, known := s.ends[p]
	if !known {
		end.handle, _ = p.Log() // a poll reports the error
	}
	s.ends[p] = assignedEnd{}
	return end, end.handle != nil
}

// markSubscribedEnds records the ends in the member's topics, except for those that it subscribed to earlier; c.mu is
// held.
func (c *consumer) markSubscribedEnds(earlier []string) {
	if !c.c.Reset.startsAtEnd() {
		return
	}
	s := &c.mu.subscribedEnds
	s.dropIfExpired()
	s.expires = time.Time{}
	if s.ends == nil {
		s.topics, s.ends = map[*broker.Topic]bool{}, map[*broker.Partition]assignedEnd{}
	}
	for _, name := range c.mu.member.topics {
		_, known := slices.BinarySearch(earlier, name)
		topic, err := c.e.b.Catalog.Topic(name)
		if known || err != nil { // a topic that is created later is read from its start
			continue
		}
		s.topics[topic] = true
		for _, p := range topic.UsedPartitions() {
			s.ends[p], _ = c.endToStartAt(p) // after an error the end is unknown
		}
	}
}

// markAssignedEnd records the end of a newly assigned partition; c.mu is held. If the log cannot be opened, a poll
// reports that, and ResetLatest counts from the first poll that can read it.
func (c *consumer) markAssignedEnd(pc *partitionConsumer) {
	if c.c.Reset == ResetDefault {
		c.hasUnstarted.Store(true)
	}
	if !c.c.Reset.startsAtEnd() {
		return
	}
	c.hasUnstarted.Store(true)
	if end, ok := c.mu.member.unreadEnds[pc.p]; ok {
		pc.assignedEnd = end
	} else if end, ok := c.mu.subscribedEnds.take(pc.p); ok {
		pc.assignedEnd = end
	} else if end, err := c.endToStartAt(pc.p); err == nil {
		pc.assignedEnd = end
	}
}

// keepAssignedEnd saves the end of an unread partition in case the rebalance gives it back; c.mu is held. With
// ManualCommit, no commit carries it over.
func (c *consumer) keepAssignedEnd(pc *partitionConsumer) {
	if pc.position >= 0 || pc.assignedEnd.handle == nil || pc.unsubscribed {
		return
	}
	m := &c.mu.member
	if m.unreadEnds == nil {
		m.unreadEnds = map[*broker.Partition]assignedEnd{}
	}
	m.unreadEnds[pc.p] = pc.assignedEnd
}

// startAtAssignedEnd sets the first position by ResetLatest; c.mu is held. The log may have lost records at either end
// since the assignment.
func (c *consumer) startAtAssignedEnd(pc *partitionConsumer) error {
	handle, err := pc.p.Log()
	if err != nil {
		return err
	}
	offset := pc.assignedEnd.offset
	if handle != pc.assignedEnd.handle {
		offset = min(offset, handle.ValidUpTo(pc.assignedEnd.handle))
	}
	start, _, _ := handle.Bounds()
	skipsNoRecords, err := c.skipsNoRecords(pc, offset, start)
	if err != nil {
		return err
	}
	pc.moveTo(max(offset, start), -1)
	if !skipsNoRecords {
		c.reportSkip(pc, offset, start)
	}
	return nil
}

// startWithoutOffset sets the first position in a partition for which the group has committed nothing; c.mu is held.
func (c *consumer) startWithoutOffset(pc *partitionConsumer) error {
	if err := c.mu.bookmarks.CheckLog(pc.tp, pc.logName()); err != nil {
		return err
	}
	if c.c.Reset == ResetDefault {
		return c.startAtOldest(pc)
	}
	if !pc.fromStart && !c.c.Reset.startsAtEnd() {
		return c.resetPosition(pc, kafka.ErrNoOffset)
	}
	start, end, _, err := pc.p.Bounds()
	if err != nil {
		return err
	}
	age, hasCommitted, err := c.ageOf(pc, start < end)
	if err != nil {
		return err
	}

	switch {
	case age == broker.AgeNew:
		pc.moveTo(start, -1)
		pc.isFirstReading = !c.commitsResets()
	case pc.assignedEnd.handle != nil:
		err = c.startAtAssignedEnd(pc)
	default:
		err = c.resetPosition(pc, kafka.ErrNoOffset)
	}
	if err != nil || !c.c.Reset.startsAtEnd() {
		return err
	}
	pc.assignedEnd = assignedEnd{}
	c.noteReset(pc)
	if c.c.Group != "" {
		c.e.notices.ReportStartAtEnd(client.StartAtEnd{
			Group: c.c.Group, TopicPartition: pc.tp, From: start, To: pc.position,
			MayHaveRun: hasCommitted || !c.commitsResets(), IsInDoubt: age == broker.AgeUnknown,
		}, c.e.o.Logger)
	}
	return nil
}

// startAtOldest sets a group's first position by ResetDefault; c.mu is held. The position is committed soon, because only an offset
// keeps DeleteFinished from the records of a group that is down, and shows what retention has removed meanwhile.
func (c *consumer) startAtOldest(pc *partitionConsumer) error {
	start, _, _, err := pc.p.Bounds()
	if err != nil {
		return err
	}
	pc.moveTo(start, -1)
	pc.isAtOldest = true
	c.noteReset(pc)
	return nil
}

// ageOf reports whether a partition without a committed offset is new. It is new if it was created after the consumer's
// subscription or the group's stored subscription, or was added after one of the group's commits in its topic. The commits are
// looked up only if the partition has records; otherwise hasCommitted is false. c.mu is held.
func (c *consumer) ageOf(pc *partitionConsumer, hasRecords bool) (age broker.Age, hasCommitted bool, err error) {
	if pc.fromStart {
		return broker.AgeNew, false, nil
	}
	if subscriber := c.mu.member.subscriber; subscriber != nil {
		age = subscriber.Age(pc.p)
	}
	if age == broker.AgeNew || c.c.Group == "" || !hasRecords {
		return age, false, nil
	}
	committedAt, hasCommitted, err := c.oldestCommit(pc.p.Topic())
	addedAt, isAdded := pc.p.AddedAt()
	if hasCommitted && isAdded && committedAt <= addedAt {
		age = broker.AgeNew
	}
	return age, hasCommitted, err
}

// noteCaughtUp tells the broker about the new partitions that the program has read to their end without committing an offset. It
// runs in the poll after the last record, so a program that fails on its first records never reports the partition. c.mu is held,
// and the poll has found no record in c.runs.
func (c *consumer) noteCaughtUp() {
	var topics []*broker.Topic
	for _, run := range c.runs {
		pc := run.pc
		hasDelivered := pc.epoch >= 0 && pc.next == pc.position
		if !pc.isFirstReading || !hasDelivered {
			continue
		}
		pc.isFirstReading = false
		if pc.committed < 0 {
			topics = append(topics, pc.p.Topic())
		}
	}
	if subscriber := c.mu.member.subscriber; subscriber != nil && len(topics) > 0 {
		subscriber.NoteCaughtUp(topics)
	}
}

// oldestCommit returns the time of the oldest among the group's commits in a topic, in ms; c.mu is held. The result is cached, so
// the store is read once for each assignment.
func (c *consumer) oldestCommit(t *broker.Topic) (at int64, ok bool, _ error) {
	if c.mu.oldestCommits == nil {
		oldest, err := c.e.b.Offsets.OldestCommits(c.c.Group)
		if err != nil && !errors.Is(err, kafka.ErrCorrupt) { // damage elsewhere must not stop this partition
			return 0, false, err
		}
		c.mu.oldestCommits = oldest
	}
	at, ok = c.mu.oldestCommits[t.ID()]
	return at, ok, nil
}

// resetPosition moves to the log start or the log end, as the reset policy says. With ResetNone it returns cause. c.mu is held.
func (c *consumer) resetPosition(pc *partitionConsumer, cause error) error {
	var offset int64
	var err error
	switch c.c.Reset {
	case ResetNone:
		return fmt.Errorf("%s: %w", pc.tp, cause)
	case ResetEarliest:
		offset, _, _, err = pc.p.Bounds()
	default:
		offset, err = c.offsetOfEnd(pc.p)
	}
	if err == nil {
		pc.moveTo(offset, -1)
	}
	return err
}

// resetOutOfRange applies the reset policy to a position that the log does not have, and reports what that skips; c.mu is held.
func (c *consumer) resetOutOfRange(pc *partitionConsumer, cause error) error {
	from := pc.next
	start, _, _, err := pc.p.Bounds()
	if err != nil {
		return err
	}
	skipsNoRecords, err := c.skipsNoRecords(pc, from, start)
	if err != nil {
		return err
	}
	wantsOldest := c.c.Reset != ResetLatest && c.c.Reset != ResetNone
	if skipsNoRecords || (from < start && wantsOldest) {
		pc.moveTo(start, -1)
	} else if err := c.resetPosition(pc, cause); err != nil {
		return err
	}
	pc.p.NoteStart(c.c.Group, pc.position)
	if c.c.Reset != ResetEarliest && c.c.Reset != ResetNone {
		c.noteReset(pc)
	}
	if !skipsNoRecords {
		c.reportSkip(pc, from, start)
	}
	return nil
}

// skipsNoRecords reports whether from lies before the log start, and the consumer would have got no record in between.
func (c *consumer) skipsNoRecords(pc *partitionConsumer, from, logStart int64) (bool, error) {
	if from >= logStart {
		return false, nil
	}
	removedEnd, err := pc.p.RemovedEnd(logStart, c.c.Isolation == ReadCommitted)
	return from >= removedEnd, err
}

// noteReset marks the position to be committed soon, although no delivered record has moved it there; c.mu is held.
func (c *consumer) noteReset(pc *partitionConsumer) {
	pc.resetTo = pc.position
	c.resetUncommitted.Store(true)
}

// reportSkip reports that the consumer has jumped from the offset from to its current position, if from lies before the log
// start; c.mu is held.
func (c *consumer) reportSkip(pc *partitionConsumer, from, logStart int64) {
	skip := client.Skip{
		Group: c.c.Group, TopicPartition: pc.tp, From: from, LogStart: logStart, To: max(pc.position, logStart), IsSought: pc.sought,
	}
	c.e.notices.ReportSkip(skip, c.e.o.Logger, c.e.o.Events.RecordsSkipped)
}

// initStartPositions gives a position to the partitions that no poll has read yet, if the reset policy has its start committed. One
// commit then covers them all, and after a revocation the next owner does not start at a later end.
func (c *consumer) initStartPositions() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, pc := range c.mu.partitions {
		if pc.assignedEnd.handle != nil || c.c.Reset == ResetDefault {
			_ = c.initPosition(pc) // the next poll that reads the partition gets the error
		}
	}
}
