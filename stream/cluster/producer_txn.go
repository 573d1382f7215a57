package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// transaction implements stream.Txn. A named producer also uses one for each round of batches.
type transaction struct {
	sender
	ctx    context.Context // of its batches; Abort ends it
	cancel context.CancelCauseFunc
	onSend func() // is called before the application adds records or offsets
	bounds bound.Scope

	// The producer's lock guards these.
	ending bool  // Commit has begun, so it accepts nothing more
	done   bool  // it is committed or aborted
	failed error // why it cannot commit
	// starts has the offset of its first record in each partition.
	starts map[stream.TopicPartition]int64

	// The session's lock guards these.
	started     bool // the coordinator may know of it
	partitions  map[stream.TopicPartition]bool
	groups      map[string][]stream.TopicPartition // with the partitions of its offsets
	obstacles   []txnTarget                        // see guardPartitions
	lost        error                              // the coordinator has ended it
	inDoubt     bool                               // a commit got no response
	outcome     *txnOutcome                        // which the session keeps
	commitBegan time.Time                          // of the first attempt
	// assigned has the offsets that it was given for consumers with Assign, by group.
	assigned map[string]stream.Offsets
}

func (p *producer) newTransaction() *transaction {
	t := &transaction{
		onSend: func() {}, starts: map[stream.TopicPartition]int64{}, partitions: map[stream.TopicPartition]bool{},
		groups: map[string][]stream.TopicPartition{}, assigned: map[string]stream.Offsets{},
	}
	t.sender = sender{p, t}
	t.bounds.IsTxn = true
	t.outcome = new(txnOutcome)
	t.ctx, t.cancel = context.WithCancelCause(p.ctx)
	return t
}

// Begin starts a transaction. The coordinator learns of the transaction with its first partition or offsets, so Begin sends no
// request unless ctx has a client.TxnPlan.
func (p *producer) Begin(ctx context.Context) (stream.Txn, error) {
	ctx = usercode.OrBackground(ctx)
	t, err := p.begin(ctx)
	if err != nil {
		return nil, err
	}
	if plan, ok := client.TxnPlanOf(ctx); ok {
		if err := p.session.prepare(ctx, plan); err != nil {
			t.close()
			return nil, err
		}
	}
	return t, nil
}

func (p *producer) begin(ctx context.Context) (*transaction, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.mu.closed:
		return nil, kafka.ErrClosed
	case p.config.TransactionalID == "":
		return nil, fmt.Errorf("%w: the producer has no TransactionalID", kafka.ErrInvalidTxnState)
	case p.session.fenced.Load() || ctx.Err() != nil:
		return nil, cmp.Or(p.session.checkFenced(), ctx.Err())
	case p.mu.txn != nil:
		return nil, fmt.Errorf("%w: a transaction is still open", kafka.ErrInvalidTxnState)
	}
	p.mu.txn = p.newTransaction()
	return p.mu.txn, nil
}

// checkCommittable returns why the transaction cannot commit; p.mu is held.
func (t *transaction) checkCommittable() error {
	switch {
	case t.producer.mu.closed:
		return kafka.ErrClosed
	case t.done:
		return kafka.ErrTxnDone
	}
	return t.failed
}

// checkActive returns why the transaction accepts no records or offsets; p.mu is held.
func (t *transaction) checkActive() error {
	if err := t.checkCommittable(); err != nil || !t.ending {
		return err
	}
	return fmt.Errorf("%w: the transaction is being committed", kafka.ErrInvalidTxnState)
}

// recordFailed keeps the transaction from committing; p.mu is held.
func (t *transaction) recordFailed(err error) {
	if t.failed != nil || errors.Is(err, kafka.ErrInvalidTxnState) { // that record came too late to be part of it
		return
	}
	t.failed = kafka.Certain(err)
	if !isAny(err, kafka.ErrFenced, kafka.ErrTxnAborted) {
		t.failed = fmt.Errorf("%w: %w", kafka.ErrTxnAborted, t.failed)
	}
}

// locked runs fn under the producer's lock.
func (t *transaction) locked(fn func() error) error {
	t.producer.mu.Lock()
	defer t.producer.mu.Unlock()
	return fn()
}

// coordinate runs fn with the session's lock.
func (t *transaction) coordinate(ctx context.Context, fn func(s *txnSession) error) error {
	s := t.producer.session
	if err := s.busy.LockWithin(ctx); err != nil {
		return err
	}
	defer s.busy.Unlock()
	return fn(s)
}

// explain replaces the error of a stale producer with its cause. Kafka uses the same codes for a fenced producer and for a
// transaction that has timed out. explain tells them apart by asking for a new epoch, which a fenced producer does not get. The
// session's lock is held.
func (t *transaction) explain(ctx context.Context, err error) error {
	if !isStaleProducer(err) {
		return err
	}
	if t.lost != nil {
		return t.lost
	}

	s := t.producer.session
	if unknown := s.renew(ctx); unknown != nil && t.inDoubt { // it may have committed before it was fenced
		return unknown
	}
	t.lost = cmp.Or(s.checkFenced(), fmt.Errorf(
		"%w: the cluster ended it, after TransactionTimeout (%v) or on request: %v",
		kafka.ErrTxnAborted, t.producer.config.TransactionTimeout, err))
	return t.lost
}

// batchFailed returns the error for the records of a failed batch. The transaction sends no further batch, because the
// broker could take it for a retry of this one.
func (t *transaction) batchFailed(ctx context.Context, err error) error {
	t.producer.session.stale.Store(true)
	if isStaleProducer(err) {
		_ = t.coordinate(t.producer.ctx, func(*txnSession) error {
			err = t.explain(ctx, err)
			return nil
		})
	}

	t.cancel(t.locked(func() error {
		t.recordFailed(err)
		return t.failed
	}))
	return err
}

// extend runs a request that adds something to the transaction. The session's lock is held.
func (t *transaction) extend(ctx context.Context, request func() error) error {
	s := t.producer.session
	first := !t.started
	if err := cmp.Or(t.lost, s.checkFenced()); err != nil {
		return err
	}

	// A new epoch aborts the open transaction, so it can be fetched only before the first request.
	if first && s.stale.Load() {
		if err := s.renew(ctx); err != nil {
			return err
		}
	}

	t.started = true
	err := request()
	if first && isStaleProducer(err) { // the id may have expired while the producer was idle
		if err = s.renew(ctx); err == nil {
			err = request()
		}
	}
	if err != nil {
		s.stale.Store(true)
	}
	return t.explain(ctx, err)
}

// addPartitions registers partitions with the coordinator, and returns the id for their batches.
func (t *transaction) addPartitions(ctx context.Context, tps ...stream.TopicPartition) (id producerID, err error) {
	err = t.coordinate(ctx, func(s *txnSession) error {
		defer func() { id = s.id }()
		added := slices.DeleteFunc(slices.Clone(tps), func(tp stream.TopicPartition) bool { return t.partitions[tp] })
		if len(added) == 0 {
			return t.lost
		}
		added = append(added, t.waiting()...)
		slices.SortFunc(added, stream.TopicPartition.Compare)
		added = slices.Compact(added)
		if err := t.guardPartitions(ctx, added); err != nil {
			return err
		}
		return t.extend(ctx, func() error { return t.requestPartitions(ctx, added) })
	})
	return id, err
}

// waiting returns the partitions whose batches are about to need addPartitions, so that one request serves them all.
func (t *transaction) waiting() (tps []stream.TopicPartition) {
	t.producer.mu.Lock()
	defer t.producer.mu.Unlock()
	for tp, pp := range t.producer.mu.partitions {
		if len(pp.batches) > 0 && pp.batches[0].txn == t && !t.partitions[tp] {
			tps = append(tps, tp)
		}
	}
	return tps
}

// requestPartitions sends AddPartitionsToTxn. If one partition fails, the others have OPERATION_NOT_ATTEMPTED, which
// would hide the cause.
func (t *transaction) requestPartitions(ctx context.Context, tps []stream.TopicPartition) error {
	s := t.producer.session
	req := &kmsg.AddPartitionsToTxnRequest{TransactionalID: s.name, ProducerID: s.id.id, ProducerEpoch: s.id.epoch}
	for topic, ps := range byTopic(tps) {
		req.Topics = append(req.Topics, kmsg.AddPartitionsToTxnRequestTopic{Topic: topic, Partitions: ps})
	}
	return query(ctx, t.producer.conn, req, func(resp *kmsg.AddPartitionsToTxnResponse) (err error) {
		for _, rt := range resp.Topics {
			for _, p := range rt.Partitions {
				tp := partition(rt.Topic, p.Partition)
				t.partitions[tp] = p.ErrorCode == 0
				if t.partitions[tp] {
					s.outcomes.noteAdded(txnTarget{tp: tp}, t.outcome)
				}
				if p.ErrorCode != kerr.OperationNotAttempted.Code {
					err = cmp.Or(err, codeError(p.ErrorCode, tp, nil))
				}
			}
		}
		return err
	})
}

// SendOffsets adds a group's offsets to the transaction. Like the engine, it first checks that the member owns the partitions and
// that the offsets are in range. Kafka checks neither.
func (t *transaction) SendOffsets(ctx context.Context, g stream.GroupMetadata, o stream.Offsets) error {
	ctx = usercode.OrBackground(ctx)
	t.onSend()
	if err := t.locked(t.checkActive); err != nil {
		return err
	}
	if g.Group == "" {
		return errNoGroup
	}
	fetched, err := t.producer.client.checkOwner(ctx, g, o)
	if err != nil {
		return t.fail(err)
	}
	if err := t.producer.conn.checkOffsets(ctx, o); err != nil {
		return t.fail(err)
	}
	if o, err = t.producer.conn.withoutStaleEpochs(ctx, o, fetched); err != nil {
		return t.fail(err)
	}
	return t.sendOffsets(ctx, g, o)
}

// fail keeps the transaction from committing, and returns the reason.
func (t *transaction) fail(err error) error {
	return t.locked(func() error {
		t.recordFailed(err)
		return cmp.Or(t.failed, err)
	})
}

// sendOffsets adds offsets that are known to be valid.
func (t *transaction) sendOffsets(ctx context.Context, g stream.GroupMetadata, o stream.Offsets) error {
	return t.coordinate(ctx, func(*txnSession) error {
		if err := t.locked(t.checkActive); err != nil || len(o) == 0 {
			return err
		}

		// Offsets take two requests: one tells the transaction's coordinator of the group, and one gives the group's
		// coordinator the offsets.
		err := t.guardStart(ctx)
		if err == nil {
			err = t.extend(ctx, func() error { return t.requestGroup(ctx, g.Group) })
		}
		if err == nil {
			err = t.extend(ctx, func() error { return t.commitOffsets(ctx, g, o) })
		}
		if err != nil {
			return t.fail(err)
		}
		t.groups[g.Group] = append(t.groups[g.Group], partitionsOf(o)...)
		if g.MemberID == "" {
			all := stream.Offsets{}
			maps.Copy(all, t.assigned[g.Group])
			maps.Copy(all, o)
			t.assigned[g.Group] = all
		}
		return nil
	})
}

// requestGroup sends AddOffsetsToTxn.
func (t *transaction) requestGroup(ctx context.Context, group string) error {
	s := t.producer.session
	req := &kmsg.AddOffsetsToTxnRequest{TransactionalID: s.name, ProducerID: s.id.id, ProducerEpoch: s.id.epoch, Group: group}
	return query(ctx, t.producer.conn, req, func(resp *kmsg.AddOffsetsToTxnResponse) error {
		if resp.ErrorCode == 0 {
			s.outcomes.noteAdded(txnTarget{group: group}, t.outcome)
		}
		return codeError(resp.ErrorCode, group, nil)
	})
}

// commitOffsets sends the offsets with requestOffsets. If a rebalance makes that fail, and the member has kept the partitions, it
// retries with the new generation.
func (t *transaction) commitOffsets(ctx context.Context, g stream.GroupMetadata, o stream.Offsets) error {
	for {
		err := t.requestOffsets(ctx, g, o)
		if !isAny(err, kafka.ErrRebalance, kafka.ErrIllegalGeneration) {
			return err
		}
		renewed, ok := t.producer.conn.renewIdentity(ctx, g, o)
		if !ok {
			return err
		}
		g = renewed
	}
}

// requestOffsets sends TxnOffsetCommit to the group's coordinator, which refuses a member of an old generation.
func (t *transaction) requestOffsets(ctx context.Context, g stream.GroupMetadata, o stream.Offsets) error {
	s := t.producer.session
	req := &kmsg.TxnOffsetCommitRequest{
		TransactionalID: s.name, ProducerID: s.id.id, ProducerEpoch: s.id.epoch,
		Group: g.Group, MemberID: g.MemberID, Generation: g.Generation, InstanceID: instanceOf(g),
	}
	for _, tp := range partitionsOf(o) {
		if n := len(req.Topics); n == 0 || req.Topics[n-1].Topic != tp.Topic {
			req.Topics = append(req.Topics, kmsg.TxnOffsetCommitRequestTopic{Topic: tp.Topic})
		}
		rt := &req.Topics[len(req.Topics)-1]
		at := o[tp]
		rt.Partitions = append(rt.Partitions, kmsg.TxnOffsetCommitRequestTopicPartition{
			Partition: tp.Partition, Offset: at.Offset, LeaderEpoch: at.LeaderEpoch, Metadata: &at.Metadata,
		})
	}
	return query(ctx, t.producer.conn, req, func(resp *kmsg.TxnOffsetCommitResponse) (err error) {
		for _, rt := range resp.Topics {
			for _, p := range rt.Partitions {
				err = cmp.Or(err, codeError(p.ErrorCode, partition(rt.Topic, p.Partition), nil))
			}
		}
		return err
	})
}

// Commit writes the buffered records and commits the transaction. It flushes twice: once while callbacks may still add records, and
// once more after the transaction has stopped accepting them.
func (t *transaction) Commit(ctx context.Context) error {
	ctx = usercode.OrBackground(ctx)
	if err := t.locked(t.checkCommittable); err != nil {
		return err
	}
	if err := t.producer.flush(ctx); err != nil { // callbacks may add records
		return err
	}

	t.producer.mu.Lock()
	t.ending = true
	t.producer.mu.Unlock()
	if err := t.producer.flush(ctx); err != nil {
		return err
	}
	return t.coordinate(ctx, func(*txnSession) error {
		// A record may have failed during the flush. If an earlier Commit is in doubt, that error proves no abort.
		if err := t.locked(t.checkCommittable); err != nil {
			if t.inDoubt && !errors.Is(err, kafka.ErrTxnDone) {
				return kafka.OutcomeUnknown(err)
			}
			return err
		}
		return t.commit(ctx)
	})
}

// commit ends a transaction whose batches are written. The session's lock is held.
func (t *transaction) commit(ctx context.Context) error {
	if t.commitBegan.IsZero() {
		t.commitBegan = time.Now()
	}
	err := t.requestEnd(ctx, true)
	if err == nil && t.started {
		// The commit is decided, but only its markers show the records. If that wait fails, a repeated Commit resumes it.
		t.outcome.isCommitted = true
		t.inDoubt = true
		for group, o := range t.assigned {
			for _, co := range t.producer.client.consumersOf(group) {
				co.hasTxnOffsets.Store(true)
				co.noteCommitted(o)
			}
		}
		err = t.producer.conn.awaitMarkers(ctx, t.producer.session.name)
	}

	switch {
	case err == nil:
		t.checkMarkers(ctx)
		t.close()
	case t.inDoubt && !errors.Is(err, kafka.ErrTxnAborted):
		return kafka.OutcomeUnknown(kafka.Certain(err))
	}
	return err
}

// requestEnd sends EndTxn, unless the coordinator has nothing to end. The session's lock is held.
func (t *transaction) requestEnd(ctx context.Context, commit bool) error {
	s := t.producer.session
	if t.outcome.isCommitted {
		return nil
	}
	if err := cmp.Or(s.checkFenced(), t.lost); err != nil || !t.started {
		return err
	}

	req := &kmsg.EndTxnRequest{TransactionalID: s.name, ProducerID: s.id.id, ProducerEpoch: s.id.epoch, Commit: commit}
	err := t.producer.conn.retry(ctx, func(ctx context.Context) error {
		resp, err := req.RequestWith(ctx, t.producer.conn)
		if err = requestError(err); err == nil {
			err = codeError(resp.ErrorCode, s.name, nil)
		}
		if err != nil && !isRefusal(err) { // the coordinator may have stored it
			s.stale.Store(true)
			t.inDoubt = t.inDoubt || commit
		}
		return err
	})

	// The coordinator refuses to abort what it has committed, which settles the doubt.
	if !commit && t.inDoubt && errors.Is(err, kerr.InvalidTxnState) {
		t.outcome.isCommitted = true
		return nil
	}
	if t.inDoubt && errors.Is(err, kerr.InvalidProducerIDMapping) { // the outcome has expired with the id
		s.fenced.Store(true)
	}
	return t.explain(ctx, err)
}

// Abort fails the buffered records, and waits for those in flight, so that none arrives after the marker.
func (t *transaction) Abort(ctx context.Context) error {
	ctx = usercode.OrBackground(ctx)
	err := t.locked(func() error {
		if t.done {
			return kafka.ErrTxnDone
		}
		t.recordFailed(kafka.ErrTxnAborted)
		return nil
	})
	if err != nil {
		return err
	}

	t.cancel(kafka.ErrTxnAborted)
	t.producer.bounds.Interrupt(kafka.ErrTxnAborted)
	defer t.producer.bounds.Resume(kafka.ErrTxnAborted)
	if err := t.producer.awaitBatches(ctx); err != nil {
		return err
	}
	return t.coordinate(ctx, func(*txnSession) error { return t.abort(ctx) })
}

// abort ends a transaction that has no batch in flight. The session's lock is held.
func (t *transaction) abort(ctx context.Context) error {
	if t.done { // written only with the lock held
		return kafka.ErrTxnDone
	}
	if err := t.requestEnd(ctx, false); err != nil && !errors.Is(err, kafka.ErrTxnAborted) {
		return err
	}

	if t.started {
		s := t.producer.session
		_ = t.producer.conn.awaitMarkers(ctx, s.name) // the outcome is decided
		// An abort ends its epoch, so that an epoch whose last transaction has committed has no aborted one.
		if maySkip, _ := s.maySkipMarkers(ctx); maySkip && t.lost == nil {
			s.stale.Store(true)
		}
		_ = s.endHanging(ctx, t.obstacles) // or else the next transaction finds them again
	}
	t.close()
	if t.outcome.isCommitted {
		return fmt.Errorf("%w: an earlier Commit succeeded", kafka.ErrInvalidTxnState)
	}
	return nil
}

// close lets the producer begin the next transaction.
func (t *transaction) close() {
	t.cancel(kafka.ErrTxnDone)
	t.producer.mu.Lock()
	defer t.producer.mu.Unlock()
	t.done = true
	t.producer.mu.txn = nil
}
