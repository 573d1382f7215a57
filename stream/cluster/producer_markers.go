package cluster

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// Kafka reports a commit as complete even if it has skipped a marker (KAFKA-20734). The producer supplies such a marker before Commit
// returns, since a later instance may not learn the outcome. Only a partition without a leader is skipped. So the producer checks the
// partitions that have no second replica in sync, and all partitions if the commit has met an outage.

// slowCommit is how long a commit may take before it counts as having met an outage.
const slowCommit = time.Second

// checkMarkers follows a commit, and supplies the markers that are missing. The session's lock is held.
func (t *transaction) checkMarkers(ctx context.Context) {
	s := t.producer.session
	targets := t.targets()
	if time.Since(t.commitBegan) < slowCommit {
		doubtful := t.doubtfulTargets(ctx)
		for _, target := range targets {
			if !doubtful[target] {
				s.outcomes.noteClean(target)
			}
		}
	}
	// The commit is decided, so an error does not fail it. A program that is stopping needs no warning.
	if err := s.endHanging(ctx, targets); err != nil && !isAny(err, context.Canceled, kafka.ErrClosed) {
		t.producer.client.options.Logger.Warn("cannot confirm the markers of a commit; if Kafka has skipped one, ReadCommitted consumers "+
			"wait there until this producer writes to that partition again", "id", kafka.Printable(s.name), "error", err)
	}
}

// targets returns what the coordinator has added to the transaction.
func (t *transaction) targets() (targets []txnTarget) {
	for tp, isAdded := range t.partitions {
		if isAdded {
			targets = append(targets, txnTarget{tp: tp})
		}
	}
	for group := range t.groups {
		targets = append(targets, txnTarget{group: group})
	}
	return targets
}

// doubtfulTargets returns the targets of a quick commit that may lack their marker. That takes one round trip if a partition has no spare
// replica, and otherwise none. Few clients may see the replicas of the groups' offsets, so those are checked whenever a partition is.
func (t *transaction) doubtfulTargets(ctx context.Context) map[txnTarget]bool {
	p := t.producer
	p.mu.Lock()
	starts := maps.Clone(t.starts)
	p.mu.Unlock()

	doubtful := map[txnTarget]bool{}
	byLeader := map[int32][]stream.TopicPartition{}
	now := time.Now()
	for tp := range starts {
		m := metadata{}
		if cached := p.client.cached(tp.Topic, now); cached != nil {
			m[tp.Topic] = cached.topicMetadata
		}
		if m.hasSpareReplica(tp) {
			continue
		}
		doubtful[txnTarget{tp: tp}] = true
		if leader := m.leader(tp); leader >= 0 {
			byLeader[leader] = append(byLeader[leader], tp)
		}
	}
	if len(doubtful) == 0 {
		return nil
	}
	if maySkip, _ := p.session.maySkipMarkers(ctx); !maySkip {
		return nil
	}

	var stable stream.Offsets
	var asking sync.WaitGroup
	asking.Go(func() { stable = p.conn.reachableEnds(ctx, stream.ReadCommitted, byLeader) })
	for group, tps := range t.groups {
		doubtful[txnTarget{group: group}] = !p.conn.hasStableOffsets(ctx, group, tps)
	}
	asking.Wait()
	for tp, end := range stable {
		doubtful[txnTarget{tp: tp}] = end.Offset <= starts[tp]
	}
	return doubtful
}

// hasStableOffsets reports whether a group's coordinator confirms that no transaction has an offset pending in the partitions.
func (c *conn) hasStableOffsets(ctx context.Context, group string, tps []stream.TopicPartition) bool {
	ctx, cancel := context.WithTimeout(ctx, reachableTimeout)
	defer cancel()
	offsets, err := c.committed(ctx, group, tps, true)
	isPending := func(tp stream.TopicPartition) bool { return offsets[tp].Offset == unstable }
	return err == nil && !slices.ContainsFunc(tps, isPending)
}

// noteWritten notes the offset of a batch that a partition has accepted.
func (t *transaction) noteWritten(tp stream.TopicPartition, offset int64) {
	t.producer.mu.Lock()
	defer t.producer.mu.Unlock()
	if _, isKnown := t.starts[tp]; !isKnown {
		t.starts[tp] = offset
	}
}
