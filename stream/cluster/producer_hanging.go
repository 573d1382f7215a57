package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// Kafka can skip a transaction's marker in a partition that has no leader. The transaction then hangs there, and the producer's next
// marker ends it too, so a commit would publish aborted records. Therefore a producer looks for such a transaction before it first
// writes to a partition after a takeover, an abort or an outage. It supplies the missing marker by an empty transaction, which takes
// no right beyond its own. The marker is a commit if the transaction is known to be committed, and an abort if it is known to
// be aborted. If Kafka has forgotten the outcome, the producer stops with ErrForgottenTxn.

const (
	// topicPatience is how long a transaction waits for the answers of partitions that it may not need.
	topicPatience = 3 * time.Second
	// earlierTopicPause is the time between two failed searches in a topic that only earlier transactions have written to.
	earlierTopicPause = time.Minute
	// markerGrace is how long the transaction that supplies a commit's marker may outlast its caller's context.
	markerGrace = 5 * time.Second
)

// suspect is a target in which a transaction of the producer hangs, or may hang.
type suspect struct {
	txnTarget
	// isSeen says that the partition has named the producer. Otherwise a marker is a precaution, which ends no other producer's transaction.
	isSeen       bool
	start        int64 // the first offset, if isSeen
	wasCommitted bool
	isForgotten  bool // see txnOutcomes.isForgotten
}

// prepare ends the producer's hanging transactions wherever the next transaction plans to write. None may be open.
func (s *txnSession) prepare(ctx context.Context, plan client.TxnPlan) error {
	if err := s.busy.LockWithin(ctx); err != nil {
		return err
	}
	defer s.busy.Unlock()

	if plan.Unconfirmed != nil {
		s.outcomes.noteAccount(plan.Unconfirmed.Starts)
	}
	targets := targetsOf(plan.Partitions...)
	if plan.Group != "" {
		targets = append(targets, txnTarget{group: plan.Group})
	}
	if err := s.endHanging(ctx, targets); err != nil {
		return err
	}
	for _, topic := range plan.AllTopics() {
		if !slices.Contains(plan.Topics, topic) && time.Now().Before(s.searchAfter[topic]) {
			continue
		}
		if err := s.prepareTopic(ctx, topic); errors.Is(err, kafka.ErrUnknownTopic) {
			plan.Unconfirmed.Drop(func(tp stream.TopicPartition) bool { return tp.Topic == topic })
		} else if err != nil {
			s.searchAfter[topic] = time.Now().Add(earlierTopicPause)
		}
	}
	if plan.Unconfirmed == nil {
		return nil
	}
	plan.Unconfirmed.Drop(func(tp stream.TopicPartition) bool { return !s.outcomes.mayHang(txnTarget{tp: tp}, s.id) })
	plan.Unconfirmed.IsNeeded, _ = s.maySkipMarkers(ctx)
	return nil
}

// prepareTopic ends the hanging transactions in the partitions of a topic that have a leader. Its error need not stop the transaction,
// which may need only other partitions, and checks each one again that it does need.
func (s *txnSession) prepareTopic(ctx context.Context, topic string) error {
	cached, err := s.producer.client.topicAfter(ctx, topic, nil)
	if err != nil {
		return err
	}
	m := metadata{topic: cached.topicMetadata}
	led := slices.DeleteFunc(m.partitions(), m.lacksLeader)
	return s.endHangingWithin(ctx, topicPatience, targetsOf(led...))
}

// endHanging ends the producer's hanging transactions in the targets. busy is held, and the coordinator has no open transaction.
func (s *txnSession) endHanging(ctx context.Context, targets []txnTarget) error {
	return s.endHangingWithin(ctx, forever, targets)
}

// endHangingWithin is endHanging with a limit for the search. The markers have none, since an interrupted commit could become an abort.
func (s *txnSession) endHangingWithin(ctx context.Context, limit time.Duration, targets []txnTarget) error {
	targets, err := s.unchecked(ctx, targets)
	if len(targets) == 0 {
		return err
	}
	if s.stale.Load() { // the renewal waits for the last transaction's markers, and learns its outcome
		if err := s.renew(ctx); err != nil {
			return err
		}
	}
	search, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	suspects, err := s.findSuspects(search, targets)
	if err != nil {
		return err
	}

	aborted := slices.DeleteFunc(slices.Clone(suspects), func(h suspect) bool { return h.wasCommitted })
	if err := s.writeMarkers(ctx, aborted, false); err != nil {
		return err
	}
	committed := slices.DeleteFunc(slices.Clone(suspects), func(h suspect) bool { return !h.wasCommitted })
	if err := s.writeCommitMarkers(ctx, committed); err != nil {
		return err
	}
	for _, h := range suspects {
		if err := s.confirmEnded(ctx, h); err != nil {
			return err
		}
	}
	for _, target := range targets {
		s.outcomes.noteClean(target)
	}
	return nil
}

// unchecked returns the targets in which a transaction may hang.
func (s *txnSession) unchecked(ctx context.Context, targets []txnTarget) ([]txnTarget, error) {
	targets = slices.DeleteFunc(targets, func(target txnTarget) bool { return !s.outcomes.mayHang(target, s.id) })
	if len(targets) == 0 {
		return nil, nil
	}
	if maySkip, err := s.maySkipMarkers(ctx); !maySkip || err != nil {
		return nil, err
	}
	return targets, nil
}

// maySkipMarkers reports false only if the server is known to be a Runnel.
func (s *txnSession) maySkipMarkers(ctx context.Context) (bool, error) {
	if s.isOnRunnel == nil {
		isRunnel, err := s.producer.conn.isRunnel(ctx)
		if err != nil {
			return true, err
		}
		s.isOnRunnel = &isRunnel
	}
	return !*s.isOnRunnel, nil
}

// findSuspects asks the targets for the producer's open transactions. A group cannot be asked, so each is a suspect.
func (s *txnSession) findSuspects(ctx context.Context, targets []txnTarget) (suspects []suspect, _ error) {
	var tps []stream.TopicPartition
	for _, target := range targets {
		if target.group != "" {
			suspects = append(suspects, s.unseenSuspect(target))
		} else {
			tps = append(tps, target.tp)
		}
	}
	found, err := s.findInPartitions(ctx, tps)
	if err != nil {
		return nil, err
	}
	return append(suspects, found...), s.checkNotForgotten(found)
}

// findInPartitions asks all partitions at once. If that is denied it goes topic by topic, since each has its own rights.
func (s *txnSession) findInPartitions(ctx context.Context, tps []stream.TopicPartition) ([]suspect, error) {
	if len(tps) == 0 {
		return nil, nil
	}
	suspects, err := s.findByProducers(ctx, tps)
	topics := topicsOf(tps)
	switch {
	case errors.Is(err, kafka.ErrUnsupported):
		return nil, nil
	case !errors.Is(err, ErrAccessDenied):
		return suspects, err
	case len(topics) == 1:
		return s.findByOffsets(ctx, tps)
	}
	suspects = nil
	for _, topic := range topics {
		found, err := s.findInPartitions(ctx, slices.DeleteFunc(slices.Clone(tps), func(tp stream.TopicPartition) bool { return tp.Topic != topic }))
		if err != nil {
			return nil, err
		}
		suspects = append(suspects, found...)
	}
	return suspects, nil
}

// checkNotForgotten asks the operator about a transaction with an unknown outcome. A keeper aborts its own instead, since the whole
// queue would stand still.
func (s *txnSession) checkNotForgotten(suspects []suspect) error {
	i := slices.IndexFunc(suspects, func(h suspect) bool { return h.isForgotten })
	if i < 0 || s.producer.client.isElected {
		return nil
	}
	h := suspects[i]
	return fmt.Errorf("%w: that of id %s at offset %d of %s; read its records with ReadUncommitted, and if it had been committed, "+
		"send them again with another producer; then call Admin.AbortTransaction for producer %d, or %s",
		ErrForgottenTxn, kafka.Printable(s.name), h.start, h.tp, s.id.id, hangingAdvice(h.tp))
}

func (s *txnSession) unseenSuspect(target txnTarget) suspect {
	return suspect{txnTarget: target, wasCommitted: s.outcomes.wasCommitted(target, s.outcomes.predecessor.epoch)}
}

// findByProducers returns the partitions in which the producer has an open transaction. It needs Read on the topic.
func (s *txnSession) findByProducers(ctx context.Context, tps []stream.TopicPartition) (suspects []suspect, _ error) {
	open, err := s.producer.client.admin().openTxns(ctx, tps...)
	for _, p := range open {
		if p.ProducerID == s.id.id && p.Epoch <= s.id.epoch { // a later epoch is a successor's
			target := txnTarget{tp: p.TopicPartition}
			wasCommitted := s.outcomes.wasCommitted(target, p.Epoch) || s.outcomes.hasStored(target.tp, p.TxnStart)
			suspects = append(suspects, suspect{
				txnTarget: target, isSeen: true, start: p.TxnStart,
				wasCommitted: wasCommitted, isForgotten: !wasCommitted && s.outcomes.isForgotten(target, p.Epoch),
			})
		}
	}
	return suspects, err
}

// findByOffsets returns the partitions in which any producer has an open transaction. The right to write is enough for that.
func (s *txnSession) findByOffsets(ctx context.Context, tps []stream.TopicPartition) (suspects []suspect, _ error) {
	ends, err := s.producer.conn.listOffsets(ctx, atEnd, stream.ReadUncommitted, tps)
	if err != nil {
		return nil, err
	}
	stable, err := s.producer.conn.listOffsets(ctx, atEnd, stream.ReadCommitted, tps)
	if err != nil {
		return nil, err
	}
	for _, tp := range tps {
		if stable[tp].Offset >= ends[tp].Offset {
			continue
		}
		h := s.unseenSuspect(txnTarget{tp: tp})
		if oldest := stable[tp].Offset; s.outcomes.hasStored(tp, oldest) {
			h.wasCommitted = true
		} else if s.outcomes.hasNoCommitFrom(tp, oldest) {
			h.wasCommitted = false
		}
		suspects = append(suspects, h)
		s.warnOfRights(tp)
	}
	return suspects, nil
}

// warnOfRights warns once for each topic. It names no offset, since the open transaction may be a healthy one of another producer.
func (s *txnSession) warnOfRights(tp stream.TopicPartition) {
	if slices.Contains(s.warnedTopics, tp.Topic) {
		return
	}
	s.warnedTopics = append(s.warnedTopics, tp.Topic)
	s.producer.client.options.Logger.Warn("without Read on the topic, the producer cannot tell whether an open transaction is one of "+
		"its own that Kafka has left hanging; grant that right, or after a broker's crash "+hangingAdvice(tp),
		"id", kafka.Printable(s.name), "partition", tp)
}

// writeCommitMarkers is writeMarkers for committed transactions. Kafka aborts the empty transaction if that is left open, and the hanging
// ones with it. So once it has begun, it does not stop at once with ctx.
func (s *txnSession) writeCommitMarkers(ctx context.Context, suspects []suspect) error {
	if len(suspects) == 0 {
		return nil
	}
	if ctx.Err() != nil {
		return kafka.ContextError(ctx)
	}
	longer, release := chans.WithGrace(ctx, markerGrace, nil)
	defer release()
	err := s.writeMarkers(longer, suspects, true)
	if err == nil {
		return nil
	}
	for _, h := range suspects {
		if h.isSeen {
			s.loggerOf(h).Error("cannot supply the marker of a commit that Kafka has left hanging; if ReadCommitted consumers skip its "+
				"records, read them with ReadUncommitted and send them again", "error", err)
		}
	}
	if longer.Err() != nil { // the caller expects the error of its own context
		return kafka.ContextError(ctx)
	}
	return err
}

func (s *txnSession) loggerOf(h suspect) *slog.Logger {
	return s.producer.client.options.Logger.With("id", kafka.Printable(s.name), "partition", h.tp, "offset", h.start)
}

// writeMarkers commits or aborts an empty transaction in the suspects.
func (s *txnSession) writeMarkers(ctx context.Context, suspects []suspect, isCommit bool) (err error) {
	if len(suspects) == 0 {
		return nil
	}
	t := s.producer.newTransaction()
	defer t.cancel(kafka.ErrTxnDone)
	defer func() {
		t.outcome.isCommitted = isCommit // after a failure, the next attempt must choose the same marker
		if err != nil {
			s.stale.Store(true) // a new epoch ends t
		}
	}()

	var tps []stream.TopicPartition
	for _, h := range suspects {
		if h.group == "" {
			tps = append(tps, h.tp)
		} else if err := t.extend(ctx, func() error { return t.requestGroup(ctx, h.group) }); err != nil {
			return err
		}
	}
	if len(tps) > 0 {
		if err := t.extend(ctx, func() error { return t.requestPartitions(ctx, tps) }); err != nil {
			return err
		}
	}
	if err := t.requestEnd(ctx, isCommit); err != nil {
		return err
	}
	return s.producer.conn.awaitMarkers(ctx, s.name)
}

// confirmEnded checks that Kafka has not skipped the new marker too, and logs the repair.
func (s *txnSession) confirmEnded(ctx context.Context, h suspect) error {
	if !h.isSeen {
		return nil
	}
	left, err := s.findByProducers(ctx, []stream.TopicPartition{h.tp})
	if err != nil {
		return err
	}
	if len(left) > 0 {
		return fmt.Errorf("%w: the producer's transaction at offset %d of %s still hangs", kafka.ErrTimeout, h.start, h.tp)
	}
	logger := s.loggerOf(h)
	if h.isForgotten {
		logger.Error("Kafka had left a transaction of the producer hanging, and has forgotten its outcome; it is now aborted, so if it " +
			"had been committed, read its records with ReadUncommitted and send them again")
	} else {
		logger.Warn("Kafka had left a transaction of the producer hanging, which is now ended", "committed", h.wasCommitted)
	}
	return nil
}

// guardStart ends the hanging transactions in the targets, unless the transaction has started. With Options.StopAtForgottenTxn it also
// insists on the markers of all earlier commits, since Kafka would take the outcome of this transaction for theirs. The session's lock is
// held.
func (t *transaction) guardStart(ctx context.Context, targets ...txnTarget) error {
	s := t.producer.session
	if err := cmp.Or(t.lost, s.checkFenced()); err != nil || t.started {
		return err
	}
	if t.producer.client.options.StopAtForgottenTxn {
		if err := s.confirmCommits(ctx); err != nil {
			return err
		}
	}
	return s.endHanging(ctx, targets)
}

// confirmCommits supplies the missing markers of this session's commits, except in topics that have been deleted.
func (s *txnSession) confirmCommits(ctx context.Context) error {
	for _, target := range s.outcomes.unconfirmedCommits() {
		err := s.endHanging(ctx, []txnTarget{target})
		if errors.Is(err, kafka.ErrUnknownTopic) {
			s.outcomes.noteClean(target)
		} else if err != nil {
			return err
		}
	}
	return nil
}

// guardPartitions keeps the transaction from deciding an earlier one in the partitions that it is about to add. Once it has started, the
// only marker to be had is its own. So it must then be aborted, and the abort ends the earlier one. The session's lock is held.
func (t *transaction) guardPartitions(ctx context.Context, tps []stream.TopicPartition) error {
	s := t.producer.session
	if err := t.guardStart(ctx, targetsOf(tps...)...); err != nil || !t.started {
		return err
	}

	targets, err := s.unchecked(ctx, targetsOf(tps...))
	if err != nil {
		return err
	}
	suspects, err := s.findSuspects(ctx, targets)
	if err != nil {
		return err
	}
	var hanging []stream.TopicPartition
	for _, h := range suspects {
		if h.isSeen {
			hanging = append(hanging, h.tp)
		}
	}
	if len(hanging) == 0 {
		return nil
	}
	t.obstacles = append(t.obstacles, targetsOf(hanging...)...)
	return t.fail(fmt.Errorf("%w: Kafka has left an earlier transaction of this producer hanging in %v, which would share the "+
		"outcome of this one; abort, and try again", kafka.ErrTxnAborted, hanging))
}
