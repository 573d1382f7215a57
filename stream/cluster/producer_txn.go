package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// transaction implements stream.Txn. A named producer also uses one for each round of batches.
type transaction struct {
	sender
	ctx    context.Context // of its batches; Abort ends it
	cancel context.CancelCauseFunc

	// The producer's lock guards these.
	ending, done bool
	failed       error // why it cannot commit

	// The session's semaphore guards these.
	started    bool // the coordinator may know of it
	partitions map[stream.TopicPartition]bool
	lost       error // the coordinator has ended it
	inDoubt    bool  // a commit got no response
	committed  bool
}

func (p *producer) newTransaction() *transaction {
	t := &transaction{partitions: map[stream.TopicPartition]bool{}}
	t.sender = sender{p, t}
	t.ctx, t.cancel = context.WithCancelCause(p.ctx)
	return t
}

func (p *producer) Begin(ctx context.Context) (stream.Txn, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.mu.closed:
		return nil, kafka.ErrClosed
	case p.cfg.TransactionalID == "":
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
	case t.p.mu.closed:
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
	if t.failed = kafka.Certain(err); !isAny(err, kafka.ErrFenced, kafka.ErrTxnAborted) {
		t.failed = fmt.Errorf("%w: %w", kafka.ErrTxnAborted, t.failed)
	}
}

// locked runs fn under the producer's lock.
func (t *transaction) locked(fn func() error) error {
	t.p.mu.Lock()
	defer t.p.mu.Unlock()
	return fn()
}

// coordinate runs fn with the session's semaphore.
func (t *transaction) coordinate(ctx context.Context, fn func(s *txnSession) error) error {
	s := t.p.session
	if err := s.busy.acquire(ctx); err != nil {
		return err
	}
	defer s.busy.release()
	return fn(s)
}

// explain replaces the error of a stale producer with its cause. Kafka has the same codes for a fenced producer and for
// a transaction that timed out, but only the second gets a new epoch. The session's semaphore is held.
func (t *transaction) explain(ctx context.Context, err error) error {
	if !isStaleProducer(err) {
		return err
	}
	if t.lost != nil {
		return t.lost
	}
	s := t.p.session
	if unknown := s.renew(ctx); unknown != nil && t.inDoubt { // it may have committed before it was fenced
		return unknown
	}
	t.lost = cmp.Or(s.checkFenced(), fmt.Errorf(
		"%w: the cluster ended it, after TransactionTimeout (%v) or on request: %v",
		kafka.ErrTxnAborted, t.p.cfg.TransactionTimeout, err))
	return t.lost
}

// batchFailed returns the error for the records of a failed batch. The transaction sends no further batch, because the
// broker could take it for a retry of this one.
func (t *transaction) batchFailed(ctx context.Context, err error) error {
	t.p.session.stale.Store(true)
	if isStaleProducer(err) {
		_ = t.coordinate(t.p.ctx, func(*txnSession) error {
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

// extend runs a request that adds something to the transaction. The session's semaphore is held.
func (t *transaction) extend(ctx context.Context, request func() error) error {
	s, first := t.p.session, !t.started
	if err := cmp.Or(t.lost, s.checkFenced()); err != nil {
		return err
	}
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
		if !slices.ContainsFunc(tps, func(tp stream.TopicPartition) bool { return !t.partitions[tp] }) {
			return t.lost
		}
		return t.extend(ctx, func() error { return t.requestPartitions(ctx, append(t.waiting(), tps...)) })
	})
	return id, err
}

// waiting returns the partitions whose batches are about to need addPartitions, so that one request serves them all.
func (t *transaction) waiting() (tps []stream.TopicPartition) {
	t.p.mu.Lock()
	defer t.p.mu.Unlock()
	for tp, pp := range t.p.mu.partitions {
		if len(pp.batches) > 0 && pp.batches[0].txn == t && !t.partitions[tp] {
			tps = append(tps, tp)
		}
	}
	return tps
}

func (t *transaction) requestPartitions(ctx context.Context, tps []stream.TopicPartition) error {
	s := t.p.session
	req := &kmsg.AddPartitionsToTxnRequest{TransactionalID: s.name, ProducerID: s.id.id, ProducerEpoch: s.id.epoch}
	for topic, ps := range byTopic(tps) {
		req.Topics = append(req.Topics, kmsg.AddPartitionsToTxnRequestTopic{Topic: topic, Partitions: ps})
	}
	return query(ctx, t.p.conn, req, func(resp *kmsg.AddPartitionsToTxnResponse) (err error) {
		for _, rt := range resp.Topics {
			for _, p := range rt.Partitions {
				tp := partition(rt.Topic, p.Partition)
				if t.partitions[tp] = p.ErrorCode == 0; p.ErrorCode != kerr.OperationNotAttempted.Code {
					err = cmp.Or(err, codeError(p.ErrorCode, tp, nil))
				}
			}
		}
		return err
	})
}

func (t *transaction) SendOffsets(ctx context.Context, g stream.GroupMetadata, o stream.Offsets) error {
	if err := t.locked(t.checkActive); err != nil {
		return err
	}
	if g.Group == "" {
		return errNoGroup
	}
	if err := t.p.c.checkOwner(ctx, g, o); err != nil {
		return t.fail(err)
	}
	if err := t.p.conn.checkOffsets(ctx, o); err != nil {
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
	return t.coordinate(ctx, func(s *txnSession) error {
		if err := t.locked(t.checkActive); err != nil || len(o) == 0 {
			return err
		}
		err := t.extend(ctx, func() error {
			req := &kmsg.AddOffsetsToTxnRequest{
				TransactionalID: s.name, ProducerID: s.id.id, ProducerEpoch: s.id.epoch, Group: g.Group,
			}
			return query(ctx, t.p.conn, req, func(resp *kmsg.AddOffsetsToTxnResponse) error {
				return codeError(resp.ErrorCode, g.Group, nil)
			})
		})
		if err == nil {
			err = t.extend(ctx, func() error { return t.requestOffsets(ctx, g, o) })
		}
		if err != nil {
			return t.fail(err)
		}
		return nil
	})
}

func (t *transaction) requestOffsets(ctx context.Context, g stream.GroupMetadata, o stream.Offsets) error {
	s := t.p.session
	req := &kmsg.TxnOffsetCommitRequest{
		TransactionalID: s.name, ProducerID: s.id.id, ProducerEpoch: s.id.epoch,
		Group: g.Group, MemberID: g.MemberID, Generation: g.Generation, InstanceID: instanceOf(g),
	}
	for _, tp := range partitionsOf(o) {
		if n := len(req.Topics); n == 0 || req.Topics[n-1].Topic != tp.Topic {
			req.Topics = append(req.Topics, kmsg.TxnOffsetCommitRequestTopic{Topic: tp.Topic})
		}
		rt, at := &req.Topics[len(req.Topics)-1], o[tp]
		rt.Partitions = append(rt.Partitions, kmsg.TxnOffsetCommitRequestTopicPartition{
			Partition: tp.Partition, Offset: at.Offset, LeaderEpoch: at.LeaderEpoch, Metadata: &at.Metadata,
		})
	}
	return query(ctx, t.p.conn, req, func(resp *kmsg.TxnOffsetCommitResponse) (err error) {
		for _, rt := range resp.Topics {
			for _, p := range rt.Partitions {
				err = cmp.Or(err, codeError(p.ErrorCode, partition(rt.Topic, p.Partition), nil))
			}
		}
		return err
	})
}

func (t *transaction) Commit(ctx context.Context) error {
	if err := t.locked(t.checkCommittable); err != nil {
		return err
	}
	if err := t.p.Flush(ctx); err != nil { // callbacks may add records
		return err
	}
	t.p.mu.Lock()
	t.ending = true
	t.p.mu.Unlock()
	if err := t.p.Flush(ctx); err != nil {
		return err
	}
	return t.coordinate(ctx, func(*txnSession) error {
		if err := t.locked(t.checkCommittable); err != nil {
			if t.inDoubt && !errors.Is(err, kafka.ErrTxnDone) {
				return kafka.OutcomeUnknown(err)
			}
			return err
		}
		return t.commit(ctx)
	})
}

// commit ends a transaction whose batches are written. The session's semaphore is held.
func (t *transaction) commit(ctx context.Context) error {
	err := t.requestEnd(ctx, true)
	if err == nil && t.started {
		t.committed, t.inDoubt = true, true
		err = t.p.conn.awaitMarkers(ctx, t.p.session.name)
	}
	switch {
	case err == nil:
		t.close()
	case t.inDoubt && !errors.Is(err, kafka.ErrTxnAborted):
		return kafka.OutcomeUnknown(kafka.Certain(err))
	}
	return err
}

// requestEnd sends EndTxn, unless the coordinator has nothing to end. The session's semaphore is held.
func (t *transaction) requestEnd(ctx context.Context, commit bool) error {
	s := t.p.session
	if t.committed {
		return nil
	}
	if err := cmp.Or(s.checkFenced(), t.lost); err != nil || !t.started {
		return err
	}
	req := &kmsg.EndTxnRequest{TransactionalID: s.name, ProducerID: s.id.id, ProducerEpoch: s.id.epoch, Commit: commit}
	err := t.p.conn.retry(ctx, func(ctx context.Context) error {
		resp, err := req.RequestWith(ctx, t.p.conn)
		if err = requestError(err); err == nil {
			err = codeError(resp.ErrorCode, s.name, nil)
		}
		if err != nil && !isRefusal(err) { // the coordinator may have stored it
			s.stale.Store(true)
			t.inDoubt = t.inDoubt || commit
		}
		return err
	})
	if !commit && t.inDoubt && errors.Is(err, kerr.InvalidTxnState) {
		t.committed = true
		return nil
	}
	if t.inDoubt && errors.Is(err, kerr.InvalidProducerIDMapping) { // the outcome has expired with the id
		s.fenced.Store(true)
	}
	return t.explain(ctx, err)
}

func (t *transaction) Abort(ctx context.Context) error {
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
	if err := t.p.awaitBatches(ctx); err != nil {
		return err
	}
	return t.coordinate(ctx, func(*txnSession) error { return t.abort(ctx) })
}

// abort ends a transaction that has no batch in flight. The session's semaphore is held.
func (t *transaction) abort(ctx context.Context) error {
	if t.done { // written only with the semaphore held
		return kafka.ErrTxnDone
	}
	if err := t.requestEnd(ctx, false); err != nil && !errors.Is(err, kafka.ErrTxnAborted) {
		return err
	}
	if t.started {
		_ = t.p.conn.awaitMarkers(ctx, t.p.session.name) // the outcome is decided
	}
	if t.close(); t.committed {
		return fmt.Errorf("%w: an earlier Commit succeeded", kafka.ErrInvalidTxnState)
	}
	return nil
}

func (t *transaction) close() {
	t.cancel(kafka.ErrTxnDone)
	t.p.mu.Lock()
	defer t.p.mu.Unlock()
	t.done, t.p.mu.txn = true, nil
}
