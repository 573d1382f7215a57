package broker

import (
	"errors"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// Subscriptions stores what the local members of each group subscribe to. This tells which partitions were created after the group had
// subscribed, even if the group was down at the time. A stored subscription lists the partitions that are older than the subscription.
//
// A run of a group lasts while it has local members. What is stored is the union of the subscriptions of its last run.
type Subscriptions struct {
	b  *Broker
	mu struct {
		sync.Mutex // not held during a sync
		runs       map[string]*groupRun
	}
}

// startTime is how long the subscriptions of a group's last run still count in the next run. The reason is that members may subscribe
// to different topics, and do not all start at the same moment.
const startTime = 5 * time.Minute

// groupRun is one run of a group. The lock of Subscriptions guards it.
type groupRun struct {
	group   string
	began   time.Time
	stored  meta.Subscription
	earlier Selection // of the last run
	left    Selection // of the members that have left this one
	members map[*Subscriber]Selection
	// inDoubt is nil unless the group has run before without leaving a stored subscription. It then holds the topics with which this
	// run started, whose partitions have an unknown age.
	inDoubt   map[meta.TopicID]bool
	mayBeLost bool // the sync of stored has failed
}

// Selection chooses topics by their names, and by regular expressions that match whole names.
type Selection struct{ Topics, Patterns []string }

func selectionOf(sub meta.Subscription) Selection {
	return Selection{Topics: sub.Topics, Patterns: sub.Patterns}
}

func (s Selection) isEmpty() bool { return len(s.Topics) == 0 && len(s.Patterns) == 0 }

// union returns the selection of all that the parts choose. Its lists are sorted.
func union(parts ...Selection) Selection {
	topics, patterns := map[string]bool{}, map[string]bool{}
	for _, part := range parts {
		for _, topic := range part.Topics {
			topics[topic] = true
		}
		for _, pattern := range part.Patterns {
			patterns[pattern] = true
		}
	}
	return Selection{Topics: slices.Sorted(maps.Keys(topics)), Patterns: slices.Sorted(maps.Keys(patterns))}
}

// matcher returns the function that tells whether a topic is chosen.
func (s Selection) matcher() func(topic string) bool {
	names := slices.Sorted(slices.Values(s.Topics))
	var patterns []*regexp.Regexp
	for _, text := range s.Patterns {
		if pattern, err := regexp.Compile(text); err == nil {
			patterns = append(patterns, pattern)
		}
	}
	return func(topic string) bool {
		_, isNamed := slices.BinarySearch(names, topic)
		return isNamed || slices.ContainsFunc(patterns, func(pattern *regexp.Regexp) bool { return pattern.MatchString(topic) })
	}
}

// Subscriber is a member's part in a run.
type Subscriber struct {
	all      *Subscriptions
	run      *groupRun
	isChosen func(topic string) bool
}

// Subscribe stores a member's subscription. Call it before the member joins its group. previous is nil, or the Subscriber that the
// member got from its last call. The result replaces previous even if there is an error, and the caller must call Leave on the last
// result.
func (ss *Subscriptions) Subscribe(group string, to Selection, previous *Subscriber) (*Subscriber, error) {
	if err := ss.b.beginWriteCall(); err != nil {
		return previous, err
	}
	defer ss.b.endCall()
	s, wait, err := ss.add(group, to, previous)
	if err != nil {
		return previous, err
	}
	if err = wait(); err != nil {
		ss.mu.Lock()
		defer ss.mu.Unlock()
		s.run.mayBeLost = true
	}
	return s, err
}

// add registers a member's subscription and writes it to the store, under the lock. The caller then calls wait, which waits for the
// sync.
func (ss *Subscriptions) add(group string, to Selection, previous *Subscriber) (s *Subscriber, wait func() error, err error) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	run := ss.mu.runs[group]
	var offsets []meta.PartitionOffset
	hasReadOffsets, isNewGroup := false, false
	if run == nil {
		offsets, err = ss.b.meta.OffsetsOf(group)
		hasReadOffsets = err == nil
		if err := ignoreDamage(err); err != nil {
			return nil, nil, err
		}
		if run, isNewGroup, err = ss.loadRun(group, len(offsets) > 0); err != nil {
			return nil, nil, err
		}
	}

	next := run.stored.Clone()
	ss.markOld(run, next, to)
	all := run.with(to, previous)
	next.Topics, next.Patterns = all.Topics, all.Patterns
	if hasReadOffsets {
		retire(next, offsets)
	}
	dropDeleted(ss.b.Catalog, next.Old)
	dropDeleted(ss.b.Catalog, next.Read)
	dropDeleted(ss.b.Catalog, next.Resets)
	dropDeleted(ss.b.Catalog, next.Removed)

	// The join of a new group syncs the store anyway.
	if wait, err = ss.store(run, next, !isNewGroup); err != nil {
		return nil, nil, err
	}
	s = &Subscriber{all: ss, run: run, isChosen: to.matcher()}
	delete(run.members, previous)
	run.members[s] = to
	if ss.mu.runs == nil {
		ss.mu.runs = map[string]*groupRun{}
	}
	ss.mu.runs[group] = run
	return s, wait, nil
}

// loadRun returns a new run without members, initialized from the group's stored subscription. The lock is held.
func (ss *Subscriptions) loadRun(group string, hasOffsets bool) (run *groupRun, isNewGroup bool, err error) {
	stored, err := ss.b.meta.Subscription(group)
	if err := ignoreDamage(err); err != nil {
		return nil, false, err
	}
	_, hasState, err := ss.b.meta.Group(group)
	if err := ignoreDamage(err); err != nil {
		return nil, false, err
	}

	isNewGroup = !hasState && !hasOffsets
	if isNewGroup { // a stored subscription may have outlived its group
		stored = meta.Subscription{}.Clone()
	}
	run = &groupRun{group: group, began: time.Now(), stored: stored, earlier: selectionOf(stored), members: map[*Subscriber]Selection{}}
	if run.earlier.isEmpty() && !isNewGroup {
		run.inDoubt = map[meta.TopicID]bool{}
	}
	return run, isNewGroup, nil
}

// ignoreDamage returns nil if err says that a key of the store is lost, and otherwise err. A lost key must not keep a group from
// running.
func ignoreDamage(err error) error {
	if errors.Is(err, kafka.ErrCorrupt) {
		return nil
	}
	return err
}

// with returns the union of the run's subscriptions, with added in place of the subscription of the member replaced. replaced may be
// nil.
func (r *groupRun) with(added Selection, replaced *Subscriber) Selection {
	if replaced == nil && len(r.members) > 0 { // so that the joins of a large group do not go through all its members
		return union(selectionOf(r.stored), added)
	}
	parts := []Selection{r.left, added}
	for member, selection := range r.members {
		if member != replaced {
			parts = append(parts, selection)
		}
	}
	return union(parts...)
}

// markOld marks the existing partitions as old in each topic that added selects and that the group has not subscribed to so far.
// No topic that added selects counts as removed any more.
func (ss *Subscriptions) markOld(run *groupRun, sub meta.Subscription, added Selection) {
	covered := selectionOf(run.stored)
	isStarting := time.Since(run.began) < startTime
	if isStarting {
		covered = union(covered, run.earlier)
	}
	isCovered := covered.matcher()
	for _, t := range ss.selectTopics(added) {
		delete(sub.Removed, t.ID())
		if isCovered(t.Name()) {
			continue
		}
		sub.Old[t.ID()] = t.PartitionCount()
		if isStarting && run.inDoubt != nil {
			run.inDoubt[t.ID()] = true
		}
	}
}

// selectTopics returns the existing topics that s selects. It scans all topics only if s has a pattern.
func (ss *Subscriptions) selectTopics(s Selection) (topics []*Topic) {
	if len(s.Patterns) > 0 {
		isChosen := s.matcher()
		return slices.DeleteFunc(ss.b.Catalog.sortedTopics(), func(t *Topic) bool { return !isChosen(t.Name()) })
	}
	for _, name := range s.Topics {
		if t, err := ss.b.Catalog.Topic(name); err == nil {
			topics = append(topics, t)
		}
	}
	return topics
}

// retire marks as old the partitions that no longer need to be read from their start. It is called at the start of a run.
//
// These are, first, the partitions that have offsets, since a repair may lose the offsets. Second, they are the partitions of a topic
// that the group has read to its end and evidently does not commit in: the group has no offsets at all, or has later commits elsewhere.
// The group would otherwise read such a topic again in each run.
func retire(sub meta.Subscription, offsets []meta.PartitionOffset) {
	committed := map[meta.PartitionID]bool{}
	var lastCommit int64
	for _, o := range offsets {
		committed[o.Partition] = true
		lastCommit = max(lastCommit, o.Time)
		delete(sub.Read, o.Partition.Topic)
	}
	for p := range committed {
		for committed[meta.PartitionID{Topic: p.Topic, Partition: int32(sub.Old[p.Topic])}] {
			sub.Old[p.Topic]++
		}
	}
	for id, read := range sub.Read {
		if len(offsets) == 0 || lastCommit > read.Time {
			sub.Old[id] = max(sub.Old[id], read.Partitions)
			delete(sub.Read, id)
		}
	}
}

func dropDeleted[V any](catalog *Catalog, byTopic map[meta.TopicID]V) {
	maps.DeleteFunc(byTopic, func(id meta.TopicID, _ V) bool { return catalog.TopicByID(id) == nil })
}

// store writes a run's subscription if it has changed. Unless it fails, the caller must release the lock and call wait.
func (ss *Subscriptions) store(run *groupRun, next meta.Subscription, sync bool) (wait func() error, err error) {
	wait = func() error { return nil }
	if reflect.DeepEqual(next, run.stored) && !run.mayBeLost {
		return wait, nil
	}
	batch := ss.b.meta.NewBatch()
	batch.SetSubscription(run.group, next)
	if sync {
		wait, err = batch.CommitNoWait()
	} else {
		err = batch.Commit(false)
	}
	if err == nil {
		run.stored = next
		run.mayBeLost = false
	}
	return wait, err
}

// update changes a group's subscription without a sync. The change becomes durable with the next synced write. The caller has called
// beginWriteCall.
func (ss *Subscriptions) update(group string, change func(*meta.Subscription)) error {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	run := ss.mu.runs[group]
	if run == nil {
		stored, err := ss.b.meta.Subscription(group)
		if err != nil {
			return ignoreDamage(err)
		}
		run = &groupRun{group: group, stored: stored}
	}
	next := run.stored.Clone()
	change(&next)
	_, err := ss.store(run, next, false)
	return err
}

// forget marks all partitions of the topics as old for the group, so that the group will start in them by its reset policy. It also
// drops the record of an operator's resets there, and marks the topics as removed. Call it before removing the group's offsets in these
// topics.
func (ss *Subscriptions) forget(group string, topics []*Topic) error {
	if len(topics) == 0 {
		return nil
	}
	return ss.update(group, func(sub *meta.Subscription) {
		for _, t := range topics {
			delete(sub.Resets, t.ID())
			if !selectionOf(*sub).isEmpty() {
				sub.Old[t.ID()] = t.PartitionCount()
				sub.Removed[t.ID()] = true
			}
		}
	})
}

// Leave removes the member from the run. It does nothing if s is nil or has already left. The member's subscription stays stored, since
// the member may come back.
func (s *Subscriber) Leave() {
	if s == nil {
		return
	}
	s.all.mu.Lock()
	defer s.all.mu.Unlock()
	run := s.run
	selection, isMember := run.members[s]
	if !isMember {
		return
	}
	run.left = union(run.left, selection)
	delete(run.members, s)
	if len(run.members) == 0 {
		delete(s.all.mu.runs, run.group)
	}
}

// Age says whether a partition is newer than a group's subscription to its topic.
type Age int8

// The ages of a partition.
const (
	AgeOld Age = iota
	AgeNew
	AgeUnknown
)

// Age returns the age of a partition. A partition of a topic that the member does not subscribe to is old.
func (s *Subscriber) Age(p *Partition) Age {
	s.all.mu.Lock()
	defer s.all.mu.Unlock()
	isOld := int(p.tp.Partition) < s.run.stored.Old[p.t.ID()]
	_, isAdded := p.AddedAt()
	switch {
	case isOld && s.run.inDoubt[p.t.ID()]:
		return AgeUnknown
	case isOld || !s.isChosen(p.tp.Topic):
		return AgeOld
	case isAdded || p.t.info.BeganEmpty:
		return AgeNew
	}
	return AgeUnknown // it may have been imported, or found by a repair
}

// NoteCaughtUp records that a member with manual commits has read new topics to their end without committing in them; see retire. The
// write is not synced, and a failure is ignored: the next run then reads the topics once more.
func (s *Subscriber) NoteCaughtUp(topics []*Topic) {
	ss := s.all
	if ss.b.beginWriteCall() != nil {
		return
	}
	defer ss.b.endCall()
	_ = ss.update(s.run.group, func(sub *meta.Subscription) {
		for _, t := range topics {
			if count := t.PartitionCount(); sub.Read[t.ID()].Partitions < count {
				sub.Read[t.ID()] = meta.Reading{Partitions: count, Time: ss.b.clock.millis()}
			}
		}
	})
}
