package txn

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// EndRequest asks for the end of a transaction (EndTxn).
type EndRequest struct {
	ID       string
	Producer Producer
	Commit   bool
	// KeepEpoch is for older protocol versions, which keep the epoch. Otherwise End returns the next epoch.
	KeepEpoch bool
	// AlsoWrite, if set, adds to the batch that commits the transaction. It is not called for an abort.
	AlsoWrite func(*meta.Batch)
}

// End commits or aborts a transaction and returns the producer for the next one. On success the decision is durable and
// the markers are in the logs; offline partitions get theirs later. A repeated call gets the same response.
//
// Aborting an empty transaction is not an error. A failed commit leaves the transaction open for a retry or an abort,
// unless the error matches ErrTxnAborted (only an abort is possible) or ErrFenced. After ErrOutcomeUnknown the
// transaction may be decided; call again to find out.
//
// Errors: kafka.ErrFenced; ErrTxnAborted; ErrInvalidTxnState (none is open, or it ended with the opposite outcome, in
// which case the next producer is returned too); ErrMetaFailed; ctx's, before the decision; ErrClosed.
func (c *Coordinator) End(ctx context.Context, req EndRequest) (next Producer, err error) {
	err = c.withProducer(ctx, req.ID, req.Producer, func(t *txn) error {
		if t.survivedRestore(req.Producer) {
			next, err = t.endAfterRestore(ctx, req)
			return err
		}
		if !req.Commit && c.predatesRestore(req.Producer.ID) && t.initializedBy(req.Producer) {
			next = t.current() // the caller has missed the answer of endAfterRestore
			return nil
		}

		last, commit, ok := t.lastEnded()
		hasBegunAnother := req.Producer == t.current() && t.state() == Ongoing // possible if the producer keeps its epoch
		if ok && req.Producer == last && !hasBegunAnother {                    // a repeated request
			if commit != req.Commit {
				// If the transaction was aborted without the caller, as by its timeout, checkProducer returns that reason.
				if err := t.checkProducer(req.Producer); err != nil && !commit {
					return err
				}
				next = t.current()
				return fmt.Errorf("%w: %s has already ended with the opposite outcome",
					kafka.ErrInvalidTxnState, kafka.Printable(req.ID))
			}
			next = t.current()
			if t.state().prepared() {
				// The first request may have left some markers unwritten.
				t.writeMarkers()
			}
			return nil
		}

		if err := t.checkProducer(req.Producer); err != nil {
			return err
		}
		if t.state() != Ongoing {
			if req.Commit || req.KeepEpoch {
				return fmt.Errorf("%w: %s is %s", kafka.ErrInvalidTxnState, kafka.Printable(req.ID), t.state())
			}
			t.begin() // an empty transaction still bumps the epoch
		}
		if err := t.endWith(ctx, req.Commit, !req.KeepEpoch, req.AlsoWrite); err != nil {
			return err
		}
		next = t.current()
		return nil
	})
	return next, err
}

// AwaitCalls waits for the calls that are working on a transaction now.
func (c *Coordinator) AwaitCalls(ctx context.Context) error {
	for _, t := range c.all() {
		if err := t.exclusive(ctx, func() error { return nil }); err != nil {
			return err
		}
	}
	return nil
}

// abort aborts the open transaction, and bumps the epoch.
func (t *txn) abort(ctx context.Context) error { return t.end(ctx, false, true) }

// end decides the open transaction and writes its markers. With bump, the producer gets its next epoch.
func (t *txn) end(ctx context.Context, commit, bump bool) error {
	return t.endWith(ctx, commit, bump, nil)
}

// endWith decides the open transaction and writes its markers. For a commit, alsoWrite may add to the batch of the decision; it may be
// nil.
func (t *txn) endWith(ctx context.Context, commit, bump bool, alsoWrite func(*meta.Batch)) error {
	batch := t.options.Store.NewBatch()
	if commit {
		if err := t.prepareCommit(ctx, batch); err != nil {
			return err
		}
		if alsoWrite != nil {
			alsoWrite(batch)
		}
	}
	decided := false
	t.stageMarkers(batch)
	defer func() {
		if !decided {
			t.unstageMarkers()
		}
	}()
	if err := t.flushMarkers(ctx); err != nil {
		return err
	}

	next, err := t.decision(commit, bump)
	if err != nil {
		return err
	}
	if sabotage.On(sabotage.MarkerFirst) {
		for _, p := range next.Partitions {
			_, _ = t.options.Logs.AppendMarker(p, t.markerFor(*next.Last))
		}
	}

	var offsets map[Offset]meta.Offset
	if commit {
		t.mu.Lock()
		offsets = t.mu.offsets
		t.mu.Unlock()
	}
	// The commit point: the decision and the offsets become durable in one synced batch, and what is staged with them.
	synced := true
	if sabotage.On(sabotage.DecisionNoSync) {
		synced = false
	}
	if err := t.writeIn(batch, next, offsets, synced); err != nil {
		return err
	}
	decided = true
	t.markers = slices.DeleteFunc(t.markers, func(m pendingMarker) bool { return m.staged })
	t.onDecided()
	return nil
}

// prepareCommit makes sure that the transaction's records are durable no later than the batch of its decision. It waits
// only until the transaction times out, so that a log that never syncs cannot block the abort.
func (t *txn) prepareCommit(ctx context.Context, decision *meta.Batch) error {
	bounded, cancel := t.untilTimeout(ctx)
	defer cancel()

	if t.abortCause == nil {
		err := t.prepareLogs(bounded, decision)
		switch { // err says nothing about the logs once a context has ended
		case ctx.Err() != nil:
			return kafka.ContextError(ctx)
		case bounded.Err() != nil:
			err = fmt.Errorf("it took longer than %v: %w", t.timeout(), kafka.ErrTimeout)
		}
		t.abortCause = err
	}
	if t.abortCause != nil {
		return fmt.Errorf("%w: %w", kafka.ErrTxnAborted, t.abortCause)
	}
	return nil
}

// untilTimeout returns a context that also ends when the open transaction times out. t.busy is held.
func (t *txn) untilTimeout(ctx context.Context) (context.Context, func()) {
	began, timeout := t.mu.began, t.timeout()
	return t.withTimeLeft(ctx, func() time.Duration { return began.Left(timeout) })
}

// withTimeout is like context.WithTimeout, but uses the timing wheel.
func (t *txn) withTimeout(ctx context.Context, d time.Duration) (context.Context, func()) {
	deadline := time.Now().Add(d)
	return t.withTimeLeft(ctx, func() time.Duration { return time.Until(deadline) })
}

// withTimeLeft returns a context that also ends once left is no longer positive.
func (t *txn) withTimeLeft(ctx context.Context, left func() time.Duration) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	late := new(wheel.Timer)
	late.Init(func() {
		if d := left(); d > 0 && ctx.Err() == nil {
			t.options.Wheel.Schedule(late, d)
			return
		}
		cancel(fmt.Errorf("%w: transactional id %s", kafka.ErrTimeout, kafka.Printable(t.name)))
	})
	t.options.Wheel.Schedule(late, left())
	return ctx, func() {
		cancel(nil)
		t.options.Wheel.Cancel(late)
	}
}

// decision builds the store record that commits or aborts the transaction.
func (t *txn) decision(commit, bump bool) (meta.Txn, error) {
	t.mu.Lock()
	next := t.mu.stored
	next.Partitions = slices.Clone(t.mu.partitions)
	next.Started = t.mu.started
	t.mu.Unlock()

	next.State = string(PrepareAbort)
	next.Updated = t.options.Now()
	next.Offsets = nil
	next.Before = nil
	next.Unfinished = unfinished(t.markers)
	next.Incarnation = 0
	next.Synced = false
	next.Lost = errors.Is(t.abortCause, ErrRecordsLost)
	if commit {
		next.State = string(PrepareCommit)
	}
	next.Last = &meta.TxnEnd{ProducerID: next.ProducerID, Epoch: next.Epoch, MarkerEpoch: next.Epoch, Commit: commit}
	if !bump {
		return next, nil
	}

	next.Epoch++
	next.Last.MarkerEpoch = next.Epoch
	if next.Epoch == math.MaxInt16 { // the epochs of this producer id are used up
		id, err := t.options.NewProducerID()
		if err != nil {
			return next, err
		}
		next.ProducerID = id
		next.Epoch = 0
	}
	return next, nil
}

// onDecided clears the pending offsets and writes the markers, once the decision is stored.
func (t *txn) onDecided() {
	t.assertDecided()
	t.options.Wheel.Cancel(&t.timeoutTimer)
	if t.clearPendingOffsets() {
		t.options.Decided()
	}

	t.mu.Lock()
	t.mu.state = State(t.mu.stored.State)
	t.markers = append(t.markers, markersOf(*t.mu.stored.Last, t.mu.stored.Partitions)...)
	t.mu.Unlock()

	t.abortCause = nil
	t.backoff = 0
	t.options.Wheel.Schedule(&t.finishTimer, finishAfter)
	t.writeMarkers()
}

// logEnd is an offset up to which a log has to be durable.
type logEnd struct {
	log  Log
	upto int64
}

// precede stages the log up to e.upto, so that it becomes durable no later than the batch b, without a sync of its own. It reports
// whether that worked.
func (e logEnd) precede(b *meta.Batch) bool {
	staging, ok := e.log.(StagingLog)
	if !ok {
		return false
	}
	condition, ok := staging.Precede(e.upto)
	b.After(condition)
	return ok
}

// prepareLogs stages what a commit refers to, and waits for the logs that cannot be staged.
func (t *txn) prepareLogs(ctx context.Context, decision *meta.Batch) error {
	ends, err := t.neededEnds()
	if err != nil {
		return err
	}
	ends = slices.DeleteFunc(ends, func(e logEnd) bool { return e.precede(decision) })
	return forEachParallel(ends, func(e logEnd) error { return e.log.WaitDurable(ctx, e.upto) })
}

// neededEnds returns the offsets up to which logs must be durable for a commit: the ends of the transaction's records, and the group
// offsets that it commits. It fails if a log was reopened after its partition was added, since records may be lost.
func (t *txn) neededEnds() (ends []logEnd, err error) {
	t.mu.Lock()
	parts := t.mu.partitions
	offsets := t.mu.offsets
	t.mu.Unlock()

	for _, p := range parts {
		current, err := t.options.Logs.Log(p)
		if errors.Is(err, kafka.ErrUnknownTopic) {
			continue // the topic was deleted with its records
		}
		if err != nil {
			return nil, err
		}
		if original, ok := t.logs[p]; ok && original != current {
			return nil, fmt.Errorf("%w since the transaction wrote to it", kafka.ErrPartitionFailed)
		}
		ends = append(ends, logEnd{current, current.EndOffset()})
	}
	if t.external {
		return ends, nil // its offsets were stored when it added them
	}
	// These records were durable or staged when the offsets were added, so any later opening of their log has them.
	for key, o := range offsets {
		if slices.Contains(parts, key.Partition) {
			continue
		}
		if current, err := t.options.Logs.Log(key.Partition); err == nil {
			ends = append(ends, logEnd{current, min(o.Offset, current.EndOffset())})
		}
	}
	return ends, nil
}

// forEachParallel calls fn concurrently for all of xs and joins the errors.
func forEachParallel[E any](xs []E, fn func(x E) error) error {
	errs := make([]error, len(xs))
	var wait sync.WaitGroup
	for i := 1; i < len(xs); i++ {
		wait.Go(func() { errs[i] = fn(xs[i]) })
	}
	if len(xs) > 0 {
		errs[0] = fn(xs[0])
	}
	wait.Wait()
	return errors.Join(errs...)
}

// write stores r and the offsets atomically. If the outcome is unknown, it sets t.inDoubt.
func (t *txn) write(r meta.Txn, offsets map[Offset]meta.Offset, sync bool) error {
	return t.writeIn(t.options.Store.NewBatch(), r, offsets, sync)
}

// writeIn adds r and the offsets to b, and commits it. b may already have conditions. If the outcome is unknown, it sets t.inDoubt.
func (t *txn) writeIn(b *meta.Batch, r meta.Txn, offsets map[Offset]meta.Offset, sync bool) error {
	t.assertMayWrite(r, len(offsets), sync)
	if err := b.SetTxn(t.name, r); err != nil {
		return err
	}
	for k, o := range offsets {
		if _, err := t.options.Logs.Log(k.Partition); errors.Is(err, kafka.ErrUnknownTopic) {
			continue // the keys of a deleted topic would never be removed
		}
		b.SetOffset(k.Partition, k.Group, o)
	}

	if err := b.Commit(sync); err != nil {
		if errors.Is(err, kafka.ErrOutcomeUnknown) {
			t.inDoubt = &r
			t.retryFinish()
		}
		return err
	}

	t.mu.Lock()
	old := t.mu.stored
	t.mu.stored = r
	// An open transaction keeps its state in memory until onDecided changes it.
	if t.mu.state != Ongoing {
		t.mu.state = State(r.State)
	}
	t.mu.Unlock()
	t.dropOwners(old)
	return nil
}

// resolveDoubt reads the store to learn whether a write with unknown outcome took effect.
func (t *txn) resolveDoubt() error {
	if t.inDoubt == nil {
		return nil
	}
	stored, ok, err := t.options.Store.Txn(t.name)
	if err != nil {
		return err
	}

	landed := ok && sameRecord(stored, *t.inDoubt)
	t.inDoubt = nil
	if !ok {
		// The id has no record. If it had one, the write in doubt was the deletion in Expire, and has taken effect. Otherwise it was
		// the id's first write, and has not.
		if State(t.record().State) != none {
			t.evict()
			return errEvicted
		}
		return nil
	}

	t.mu.Lock()
	old := t.mu.stored
	t.mu.stored = stored
	open := t.mu.state == Ongoing
	// The transaction is decided only if the write in doubt was its decision, and has reached the store. Otherwise it stays open.
	decided := open && landed && State(stored.State).prepared()
	if !open {
		t.mu.state = State(stored.State)
	}
	t.mu.Unlock()
	t.dropOwners(old)
	if decided {
		t.onDecided()
	}
	return nil
}

// sameRecord reports whether two records have the same encoding.
func sameRecord(a, b meta.Txn) bool {
	x, _ := json.Marshal(a)
	y, _ := json.Marshal(b)
	return bytes.Equal(x, y)
}

// abortRetryDelay is the least time after which onTimeout tries again if the store has failed.
const abortRetryDelay = time.Second

// onTimeout aborts a transaction that has timed out. The producer learns of it at its next call.
func (t *txn) onTimeout() {
	_ = t.exclusive(context.Background(), func() error {
		if t.evicted {
			return nil
		}
		err := t.resolveDoubt()
		t.mu.Lock()
		open := t.mu.state == Ongoing
		left := t.mu.began.Left(t.timeout())
		t.mu.Unlock()
		if err == errEvicted || !open {
			// The transaction has ended since the timer was set.
			return nil
		}

		if err == nil && left <= 0 {
			t.options.Logger.Warn("transaction timed out, aborting", "id", t.name, "timeout", t.timeout())
			err = t.end(context.Background(), false, true)
		}
		if err != nil {
			left = max(left, abortRetryDelay)
		}
		if left > 0 && !errors.Is(err, kafka.ErrClosed) {
			t.options.Wheel.Schedule(&t.timeoutTimer, left)
		}
		return nil
	})
}
