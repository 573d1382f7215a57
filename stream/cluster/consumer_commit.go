package cluster

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// commitCall is a commit in the consumer's queue.
type commitCall struct {
	offsets   stream.Offsets
	owners    map[stream.TopicPartition]*partitionConsumer // when it was queued
	fetched   stream.Offsets                               // see withoutStaleEpochs; nil for the positions
	verified  bool                                         // the offsets are known to lie in their logs
	automatic bool                                         // it must not move an offset backwards
	isRenewal bool                                         // it repeats committed offsets; see renewOffsets
	restores  bool                                         // it is a renewal of offsets that have expired; see restoreOffsets
}

// newCommit returns a commit of o, or of the positions if o is nil; mu is held.
func (c *consumer) newCommit(o stream.Offsets) commitCall {
	call := commitCall{offsets: withoutUnsetEpochs(o), owners: maps.Clone(c.mu.partitions)}
	if o != nil {
		call.fetched = c.fetchedPositions()
		return call
	}

	call.offsets = stream.Offsets{}
	call.verified = true
	for tp, pc := range c.mu.partitions {
		if pc.position >= 0 && !pc.deleted {
			call.offsets[tp] = stream.OffsetMetadata{Offset: pc.position, LeaderEpoch: pc.epoch}
			call.verified = call.verified && pc.verified
		}
	}
	return call
}

func (c *consumer) Commit(ctx context.Context) error {
	ctx = usercode.OrBackground(ctx)
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.commitAndWait(ctx, c.newCommit(nil))
}

func (c *consumer) CommitRecords(ctx context.Context, rs ...stream.Record) error {
	if err := c.checkNotLost(rs); err != nil {
		return err
	}
	return c.CommitOffsets(ctx, offsetsAfter(rs))
}

func (c *consumer) CommitOffsets(ctx context.Context, o stream.Offsets) error {
	ctx = usercode.OrBackground(ctx)
	if o == nil {
		o = stream.Offsets{}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.commitAndWait(ctx, c.newCommit(o))
}

// CommitAsync queues a commit after all earlier commits. If o is nil, it commits the positions as they are at the call.
func (c *consumer) CommitAsync(o stream.Offsets, done func(stream.Offsets, error)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	call := c.newCommit(o)
	c.commits.Add(func() {
		err := c.sendCommit(context.Background(), call)
		if done == nil {
			c.logCommit(err)
			return
		}
		c.callbacks.Add(func() { c.client.callRecovering(func() { done(call.offsets, err) }) })
	})
}

// commitAndWait queues a commit behind the earlier ones. mu is held, and released meanwhile.
func (c *consumer) commitAndWait(ctx context.Context, call commitCall) (err error) {
	if c.callbacks.IsCurrent() && !call.automatic {
		return errInCallback
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}

	// The commit stays in the queue if ctx ends, so its outcome is then unknown.
	result := make(chan error, 1)
	c.commits.Add(func() { result <- c.sendCommit(ctx, call) })
	c.unlocked(func() {
		select {
		case err = <-result:
		case <-ctx.Done():
			err = kafka.OutcomeUnknown(ctx.Err())
			return
		}
		if call.automatic { // a poll must not outlast its limit
			c.callbacks.Settle()
		} else {
			_ = c.callbacks.Flush(ctx) // the outcome of the commit stands
		}
	})
	return err
}

// sendCommit checks a commit and sends it. It runs in c.commits, one at a time.
func (c *consumer) sendCommit(ctx context.Context, call commitCall) error {
	joins := c.joins()
	g, err := c.committer(call)
	if err == nil {
		err = c.checkTopics(ctx, call)
	}
	if err == nil && !call.verified {
		err = c.conn.checkOffsets(ctx, call.offsets)
	}
	if err == nil && call.automatic {
		err = c.dropBackwards(ctx, call)
	}
	sent := call.offsets
	if err == nil && call.fetched != nil {
		sent, err = c.conn.withoutStaleEpochs(ctx, call.offsets, call.fetched)
	}
	if err != nil || len(sent) == 0 {
		return err
	}
	err = c.conn.commit(ctx, g, sent)

	// Kafka refuses commits during a rebalance. The repetition checks that the member still owns the partitions.
	if isAny(err, kafka.ErrRebalance, kafka.ErrIllegalGeneration) && c.awaitRebalance(ctx, g, joins) {
		return c.sendCommit(ctx, call)
	}
	if err != nil {
		return err
	}

	c.noteCommitted(sent)
	if len(c.config.Interceptors) > 0 && !call.isRenewal && !c.forProcess {
		c.callbacks.Add(func() { c.interceptCommit(call.offsets) })
	}
	return nil
}

// interceptCommit calls OnCommit. Each interceptor gets a map of its own.
func (c *consumer) interceptCommit(o stream.Offsets) {
	for _, i := range c.config.Interceptors {
		c.client.callRecovering(func() { i.OnCommit(maps.Clone(o)) })
	}
}

// checkTopics returns an error if a commit has a position in a deleted topic. Commits identify a topic by name, and a new topic may
// have that name. From an automatic commit, checkTopics removes such positions instead. The check and the commit are two requests,
// so a topic that is replaced between them is not noticed.
func (c *consumer) checkTopics(ctx context.Context, call commitCall) error {
	m, err := c.conn.metadata(ctx, topicsOf(partitionsOf(call.offsets)))
	if err != nil {
		return err
	}
	for tp := range call.offsets {
		switch pc := call.owners[tp]; {
		case pc == nil || pc.topicID == m[tp.Topic].id:
		case call.automatic:
			delete(call.offsets, tp)
		default:
			return fmt.Errorf("%w: %s was deleted", kafka.ErrUnknownTopic, tp.Topic)
		}
	}
	return nil
}

// dropBackwards removes from an automatic commit the offsets that it must not store.
//
// A renewal keeps only the offsets that equal the committed ones and, if it restores offsets, those that the group lacks. Any other
// commit drops the offsets that would change nothing, that a transaction is about to commit, or that the group has passed, unless
// the group's offset lies beyond the log end.
func (c *consumer) dropBackwards(ctx context.Context, call commitCall) error {
	o := call.offsets
	old, err := c.conn.committed(ctx, c.config.Group, partitionsOf(o), true)
	if err != nil {
		return err
	}

	if call.isRenewal {
		maps.DeleteFunc(o, func(tp stream.TopicPartition, at stream.OffsetMetadata) bool {
			now, ok := old[tp]
			if !ok {
				return !call.restores
			}
			return now != at
		})
		return nil
	}

	// A committed offset beyond the log end is left from a log that was cut or replaced. Keeping it would block every
	// automatic commit.
	ahead := slices.DeleteFunc(partitionsOf(o), func(tp stream.TopicPartition) bool {
		return old[tp].Offset <= o[tp].Offset
	})

	ends, err := c.conn.listOffsets(ctx, atEnd, stream.ReadUncommitted, ahead)
	for tp, at := range old {
		end, isAhead := ends[tp]
		staleEpoch := at.LeaderEpoch >= 0 && at.LeaderEpoch < o[tp].LeaderEpoch // each start would go back to its end
		unchanged := at.Offset == o[tp].Offset && !staleEpoch
		if at.Offset == unstable || unchanged || (isAhead && at.Offset <= end.Offset) {
			delete(o, tp)
		}
	}
	return err
}

// joins counts the member's rebalances of the classic protocol.
func (c *consumer) joins() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.member == nil {
		return 0
	}
	return c.mu.member.joins
}

// awaitRebalance waits for the rebalance that has made a commit fail, and reports whether the same member has come
// through it. g and joins are from before the commit.
func (c *consumer) awaitRebalance(ctx context.Context, g stream.GroupMetadata, joins int) bool {
	ctx, cancel := context.WithTimeout(ctx, c.conn.timeout)
	defer cancel()
	c.mu.Lock()
	defer c.mu.Unlock()
	for ctx.Err() == nil {
		switch m, now := c.mu.member, c.identity(); {
		case now.MemberID == "" || now.MemberID != g.MemberID:
			return false
		case m.joining:
		case now.Generation > g.Generation || m.joins > joins:
			return true
		case m.classic:
			return false
		}
		c.unlocked(func() { chans.Sleep(ctx, memberCheckInterval) })
	}
	return false
}

// committer returns the identity for a commit. Kafka lets a member commit any partition, so ownership is checked here.
func (c *consumer) committer(call commitCall) (stream.GroupMetadata, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	g := c.identity()
	grouped := c.usesGroup(c.mu.subscription)
	switch {
	case c.mu.closed:
		return g, kafka.ErrClosed
	case g.Group == "":
		return g, errNoGroup
	case c.mu.fenced != nil:
		return g, c.mu.fenced
	case grouped && g.Generation < 0 && (len(call.offsets) > 0 || c.mu.lastOffset >= 0):
		return g, fmt.Errorf("%w: the consumer is not in group %s now", kafka.ErrUnknownMember, kafka.Printable(g.Group))
	}

	for tp := range call.offsets {
		switch pc := c.mu.partitions[tp]; {
		case grouped && (pc == nil || pc != call.owners[tp]):
			return g, fmt.Errorf("%w: %s", kafka.ErrNotAssigned, tp)
		case pc != nil && pc.deleted:
			return g, fmt.Errorf("%w: %s was deleted", kafka.ErrUnknownTopic, tp.Topic)
		}
	}
	return g, nil
}

func (c *consumer) commitsAutomatically() bool {
	return c.config.Group != "" && !c.config.ManualCommit && !c.forProcess
}

// commitEarlyIfDue makes the automatic commit due if the finished records take up too much of the topic's bound; mu is held.
func (c *consumer) commitEarlyIfDue(pc *partitionConsumer) {
	if pc.unfinished < 0 && pc.earlyCommit.IsDue(pc.position) {
		c.mu.lastCommit = time.Time{}
	}
}

// autoCommit commits the finished records, unless commits are manual. mu is held, and released meanwhile.
func (c *consumer) autoCommit(ctx context.Context) (err error) {
	c.mu.lastCommit = time.Now()
	if c.forProcess {
		return c.commitResets(ctx)
	}
	if !c.commitsAutomatically() {
		return nil
	}
	call := c.newCommit(nil)

	// The records of a loop body or of the last Poll are not finished yet. A position from Seek may lie beyond the log end, and is then left out.
	var sought []stream.TopicPartition
	for tp, at := range call.offsets {
		if pc := c.mu.partitions[tp]; pc.unfinished >= 0 && pc.unfinished < at.Offset {
			call.offsets[tp] = stream.OffsetMetadata{Offset: pc.unfinished, LeaderEpoch: -1}
		} else if !pc.verified {
			sought = append(sought, tp)
		}
		c.mu.partitions[tp].earlyCommit.NoteCommit(call.offsets[tp].Offset)
	}

	if len(sought) > 0 {
		var ends stream.Offsets
		c.unlocked(func() { ends, err = c.conn.listOffsets(ctx, atEnd, stream.ReadUncommitted, sought) })
		for _, tp := range sought {
			if err != nil || call.offsets[tp].Offset > ends[tp].Offset {
				delete(call.offsets, tp)
			}
		}
	}

	call.automatic = true
	call.verified = true
	if len(call.offsets) == 0 {
		return err
	}
	return cmp.Or(c.commitAndWait(ctx, call), err)
}

// commitResets commits each position that the consumer has reached without delivering a record; see partitionConsumer.resetTo. It
// is the automatic commit of Process, between its transactions. mu is held, and released meanwhile.
func (c *consumer) commitResets(ctx context.Context) error {
	offsets := stream.Offsets{}
	for tp, pc := range c.mu.partitions {
		if pc.resetTo >= 0 {
			offsets[tp] = stream.OffsetMetadata{Offset: pc.resetTo, LeaderEpoch: -1}
		}
	}
	if len(offsets) == 0 {
		return nil
	}
	call := commitCall{offsets: maps.Clone(offsets), owners: maps.Clone(c.mu.partitions), verified: true, automatic: true}
	if err := c.commitAndWait(ctx, call); err != nil {
		return err
	}
	for tp, at := range offsets {
		if pc := call.owners[tp]; pc.resetTo == at.Offset {
			pc.resetTo = -1
		}
	}
	return nil
}

// commitPastMarkers makes the next commitResets include the idle partitions whose positions have advanced past markers or aborted
// records. Otherwise, once retention has removed those offsets, the next run of Process would find its committed offset out of
// range. Only a poll may call it, since all earlier input is then committed or has been rewound. mu is held.
func (c *consumer) commitPastMarkers() {
	for _, pc := range c.mu.partitions {
		if pc.position > pc.covered && pc.position == pc.lastSeen {
			pc.resetTo, pc.covered = pc.position, pc.position
		}
		pc.lastSeen = pc.position
	}
}

// hasUncommittedReset reports whether one of these partitions has a reset position that is not committed yet. If so, it makes the next
// poll try the commit again.
func (c *consumer) hasUncommittedReset(partitions stream.Offsets) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for tp := range partitions {
		if pc := c.mu.partitions[tp]; pc != nil && pc.resetTo >= 0 {
			c.mu.lastCommit = time.Time{}
			return true
		}
	}
	return false
}

// commitIfDue is the automatic commit of a poll, once in a CommitInterval; mu is held.
func (c *consumer) commitIfDue(ctx context.Context) error {
	if time.Since(c.mu.lastCommit) < c.config.CommitInterval {
		return nil
	}
	if c.forProcess {
		c.commitPastMarkers()
	}
	// A poll continues after a rebalance or a deleted topic, but not after another instance has fenced the member.
	err := c.autoCommit(ctx)
	passing := client.IsCommitRejected(err) || isAny(err, kafka.ErrUnknownTopic)
	if !passing || kafka.IsFatal(err) {
		return kafka.Certain(err)
	}
	return nil
}

// logCommit logs the error of a commit that no caller waits for.
func (c *consumer) logCommit(err error) {
	if err != nil {
		c.client.options.Logger.Warn("cannot commit offsets; records may be delivered again",
			"group", kafka.Printable(c.config.Group), "error", err)
	}
}

func (c *consumer) Committed(ctx context.Context, tps ...stream.TopicPartition) (stream.Offsets, error) {
	ctx = usercode.OrBackground(ctx)
	if c.config.Group == "" {
		return nil, errNoGroup
	}
	tps = c.orAssignment(tps)
	if _, err := c.conn.lookup(ctx, tps...); err != nil || len(tps) == 0 {
		return stream.Offsets{}, err
	}
	return c.conn.committed(ctx, c.config.Group, tps, false)
}
