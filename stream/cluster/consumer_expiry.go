package cluster

import (
	"context"
	"errors"
	"maps"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// This file keeps the committed offsets of a consumer with Assign from expiring while the consumer runs. They could expire because
// such a consumer is not a member of its group.
//
// Kafka normally counts an offset's age from its commit, so the consumer commits the offset again at intervals. But in a classic
// group that has had members, Kafka counts from the time when the last member left, and ignores later commits. Only a joining
// member could restart that count, and during the join the group would refuse the commits of all consumers with Assign.
//
// In such a group, the consumer therefore watches its offsets, and commits them again once they are gone. That is needed only once,
// because Kafka has by then also forgotten that the group had members.

const (
	// renewalInterval is the time between two calls of renewOffsets: half of Kafka's offsets.retention.check.interval.ms.
	renewalInterval = 5 * time.Minute
	// watchInterval is the time between two calls of restoreOffsets.
	watchInterval = 5 * time.Second
	// watchBackoff replaces watchInterval when the coordinator has not answered, since each attempt holds up a poll.
	watchBackoff = time.Minute
)

// expiryGuard is a consumer's state in this file. The consumer's lock guards it.
type expiryGuard struct {
	lastRenewal time.Time
	nextWatch   time.Time
	hadMembers  bool  // the group is a classic one whose members have left
	hasWarned   bool  // the warning about hadMembers has been logged
	deletions   int64 // counts the calls of forgetWatched
	// watched has the group's offsets as the consumer has last seen or committed them. It is empty unless hadMembers has been set.
	watched map[*partitionConsumer]stream.OffsetMetadata
}

// keepOffsets renews and restores the offsets of a consumer with Assign, if that is due. mu is held, and released meanwhile. It
// logs its errors, and always returns nil.
func (c *consumer) keepOffsets(ctx context.Context) error {
	if s := c.mu.subscription; c.config.Group == "" || s == nil || !s.manual {
		return nil
	}
	guard := &c.mu.expiry
	if time.Since(guard.lastRenewal) >= renewalInterval {
		guard.lastRenewal = time.Now()
		c.checkPastMembers(ctx)
		c.logRenewal(ctx, c.renewOffsets(ctx))
	}
	if (guard.hadMembers || len(guard.watched) > 0) && !time.Now().Before(guard.nextWatch) {
		guard.nextWatch = time.Now().Add(watchInterval)
		c.logRenewal(ctx, c.restoreOffsets(ctx))
	}
	return nil
}

func (c *consumer) logRenewal(ctx context.Context, err error) {
	if !client.IsCommitRejected(err) && ctx.Err() == nil { // a group with members keeps its offsets anyway
		c.logCommit(err)
	}
}

// renewOffsets commits the group's offsets again in the partitions whose positions have not moved since the last call. It skips a
// partition with a delivered record that is not committed, since a transaction may commit that record at any moment.
func (c *consumer) renewOffsets(ctx context.Context) (err error) {
	var quiet []stream.TopicPartition
	for tp, pc := range c.mu.partitions {
		if pc.position >= 0 && pc.position == pc.lastSeen && !pc.deleted && !pc.stopped() { // another may read a paused one
			quiet = append(quiet, tp)
		}
		pc.lastSeen = pc.position
	}
	if len(quiet) == 0 {
		return nil
	}

	call := commitCall{owners: maps.Clone(c.mu.partitions), verified: true, automatic: true, isRenewal: true}
	c.unlocked(func() { call.offsets, err = c.conn.committed(ctx, c.config.Group, quiet, true) })
	maps.DeleteFunc(call.offsets, func(tp stream.TopicPartition, at stream.OffsetMetadata) bool {
		return at.Offset < call.owners[tp].delivered
	})
	if err != nil || len(call.offsets) == 0 {
		return err
	}
	return c.commitAndWait(ctx, call)
}

// checkPastMembers sets hadMembers, and warns once. If the coordinator does not answer soon, it changes nothing.
func (c *consumer) checkPastMembers(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, reachableTimeout)
	defer cancel()
	var hadMembers bool
	var err error
	c.unlocked(func() { hadMembers, err = c.client.expiresFromLastMember(ctx, c.config.Group) })
	if err != nil {
		return
	}
	guard := &c.mu.expiry
	guard.hadMembers = hadMembers
	if hadMembers && !guard.hasWarned {
		guard.hasWarned = true
		c.client.options.Logger.Warn("the group has had members, so Kafka deletes its offsets offsets.retention.minutes after the last "+
			"one left, whatever is committed; a consumer with Assign restores its own only if it polls then, so prefer a new group",
			"group", kafka.Printable(c.config.Group))
	}
}

// expiresFromLastMember reports whether the server counts the age of a group's offsets from when its last member left, and ignores
// later commits. A Runnel does not.
func (c *clusterClient) expiresFromLastMember(ctx context.Context, group string) (bool, error) {
	g, err := describeBy(ctx, group, c.conn.describeConsumerGroup, c.conn.describeClassicGroup)
	if errors.Is(err, kafka.ErrUnknownGroup) {
		return false, nil
	}
	if err != nil || g.protocolType == "" || len(g.Members) > 0 {
		return false, err
	}
	isRunnel, err := c.conn.isRunnel(ctx)
	return !isRunnel, err
}

// restoreOffsets commits again the watched offsets that the group has lost, and records the current values of the others. An offset
// that it cannot commit stays watched.
func (c *consumer) restoreOffsets(ctx context.Context) error {
	call := commitCall{
		offsets: stream.Offsets{}, owners: maps.Clone(c.mu.partitions), verified: true, automatic: true, isRenewal: true, restores: true,
	}
	maps.DeleteFunc(call.owners, func(_ stream.TopicPartition, pc *partitionConsumer) bool { return pc.deleted })
	guard := &c.mu.expiry
	maps.DeleteFunc(guard.watched, func(pc *partitionConsumer, _ stream.OffsetMetadata) bool { return call.owners[pc.tp] != pc })
	if len(call.owners) == 0 {
		return nil
	}

	limited, cancel := context.WithTimeout(ctx, reachableTimeout)
	defer cancel()
	deletions := guard.deletions
	var stored stream.Offsets
	var err error
	c.unlocked(func() { stored, err = c.conn.committed(limited, c.config.Group, partitionsOf(call.owners), true) })
	if limited.Err() != nil && ctx.Err() == nil {
		guard.nextWatch = time.Now().Add(watchBackoff)
	}
	if err != nil || guard.deletions != deletions { // renewOffsets logs a lasting error
		return nil
	}

	for tp, pc := range call.owners {
		at, exists := stored[tp]
		last, isWatched := guard.watched[pc]
		switch {
		case !exists && isWatched:
			call.offsets[tp] = last
		case at.Offset == unstable:
			c.hasTxnOffsets.Store(true)
		case exists:
			guard.watch(pc, at)
		}
	}
	if len(call.offsets) == 0 {
		return nil
	}

	var mayHaveExpired bool
	c.unlocked(func() { mayHaveExpired, err = c.mayHaveExpired(limited) })
	if err != nil || guard.deletions != deletions {
		return nil
	}
	if !mayHaveExpired {
		for tp := range call.offsets {
			delete(guard.watched, call.owners[tp])
		}
		return nil
	}
	c.client.options.Logger.Warn("the group's offsets are gone, probably because they have expired; committing them again",
		"group", kafka.Printable(c.config.Group), "partitions", len(call.offsets))
	return c.commitAndWait(ctx, call)
}

// mayHaveExpired reports whether missing offsets may have expired, as opposed to being removed by another client's DeleteOffsets.
// An expiry also removes the group, and a later commit creates a new group that has never had members. The group survives an expiry
// only if an open transaction has offsets for it.
func (c *consumer) mayHaveExpired(ctx context.Context) (bool, error) {
	g, err := describeBy(ctx, c.config.Group, c.conn.describeConsumerGroup, c.conn.describeClassicGroup)
	if errors.Is(err, kafka.ErrUnknownGroup) {
		return true, nil
	}
	if err != nil || len(g.Members) > 0 { // the offsets belong to the members now
		return false, err
	}
	return g.protocolType == "" || c.hasTxnOffsets.Load(), nil
}

// watch records a partition's committed offset, for restoreOffsets. Without hadMembers it stops watching the partition instead,
// since renewals are then enough to keep the offset.
func (g *expiryGuard) watch(pc *partitionConsumer, at stream.OffsetMetadata) {
	if !g.hadMembers {
		delete(g.watched, pc)
		return
	}
	if g.watched == nil {
		g.watched = map[*partitionConsumer]stream.OffsetMetadata{}
	}
	g.watched[pc] = at
}

// noteCommitted updates the watched offsets after a commit by this client, so that restoreOffsets does not restore older ones. It
// takes mu.
func (c *consumer) noteCommitted(o stream.Offsets) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := c.mu.subscription; s == nil || !s.manual {
		return
	}
	for tp, at := range o {
		if pc := c.mu.partitions[tp]; pc != nil {
			c.mu.expiry.watch(pc, at)
		}
	}
}

// forgetWatched keeps this client's consumers from restoring offsets that the program deletes. Call it before and after the request,
// since a watch may run in between.
func (c *clusterClient) forgetWatched(group string) {
	for _, co := range c.consumersOf(group) {
		co.mu.Lock()
		clear(co.mu.expiry.watched)
		co.mu.expiry.deletions++
		co.mu.Unlock()
	}
}
