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

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/sabotage"
	"github.com/runnelmq/runnel/internal/wheel"
)

// EndRequest asks for the end of a transaction (EndTxn).
type EndRequest struct {
	ID       string
	Producer Producer
	Commit   bool
	// KeepEpoch is for older protocol versions, which keep the epoch. Otherwise End returns the next epoch.
	KeepEpoch bool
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
func (c *Coordinator) End(ctx context.Context, r EndRequest) (next Producer, err error) {
	err = c.withTxn(ctx, r.ID, false, func(t *txn) error {
		if last, commit, ok := t.lastEnded(); ok && r.Producer == last && (r.Producer != t.current() || t.state() != Ongoing) {
			// A repeated request.
			if commit != r.Commit {
				if err := t.checkProducer(r.Producer); err != nil && !commit {
					return err
				}
				next = t.current()
				return fmt.Errorf("%w: %s has already ended with the opposite outcome",
					kafka.ErrInvalidTxnState, kafka.Printable(r.ID))
			}
			if next = t.current(); t.state().prepared() {
				t.writeMarkers()
			}
			return nil
		}
		if err := t.checkProducer(r.Producer); err != nil {
			return err
		}
		if t.state() != Ongoing {
			if r.Commit || r.KeepEpoch {
				return fmt.Errorf("%w: %s is %s", kafka.ErrInvalidTxnState, kafka.Printable(r.ID), t.state())
			}
			t.begin() // an empty transaction still bumps the epoch
		}
		if err := t.end(ctx, r.Commit, !r.KeepEpoch); err != nil {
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

// end decides the open transaction and writes its markers.
func (t *txn) end(ctx context.Context, commit, bump bool) error {
	if commit {
		if err := t.prepareCommit(ctx); err != nil {
			return err
		}
	}
	if err := t.flushMarkers(ctx); err != nil {
		return err
	}
	next, err := t.decision(commit, bump)
	if err != nil {
		return err
	}
	if sabotage.On(sabotage.MarkerFirst) {
		for _, p := range next.Partitions {
			_, _ = t.c.o.Logs.AppendMarker(p, t.markerFor(*next.Last))
		}
	}
	var offsets map[Offset]meta.Offset
	if commit {
		t.mu.Lock()
		offsets = t.mu.offsets
		t.mu.Unlock()
	}
	// The commit point: the decision and the offsets become durable in one synced batch.
	if err := t.write(next, offsets, !sabotage.On(sabotage.DecisionNoSync)); err != nil {
		return err
	}
	t.onDecided()
	return nil
}

// prepareCommit makes the transaction's records durable. It waits only until the transaction times out, so that a hung
// disk cannot block the abort.
func (t *txn) prepareCommit(ctx context.Context) error {
	t.mu.Lock()
	left := t.timeout() - time.Since(t.mu.began)
	t.mu.Unlock()
	bounded, cancel := t.withTimeout(ctx, left)
	defer cancel()
	if t.abortCause == nil {
		err := t.syncLogs(bounded)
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

// withTimeout is like context.WithTimeout, but uses the timing wheel.
func (t *txn) withTimeout(ctx context.Context, d time.Duration) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	late := wheel.NewTimer(func() {
		cancel(fmt.Errorf("%w: transactional id %s", kafka.ErrTimeout, kafka.Printable(t.name)))
	})
	t.c.o.Wheel.Schedule(late, d)
	return ctx, func() {
		t.c.o.Wheel.Cancel(late)
		cancel(nil)
	}
}

// decision builds the store record that commits or aborts the transaction.
func (t *txn) decision(commit, bump bool) (meta.Txn, error) {
	t.mu.Lock()
	next := t.mu.rec
	next.Partitions, next.Started = slices.Clone(t.mu.parts), t.mu.started
	t.mu.Unlock()
	next.State, next.Updated, next.Offsets, next.Before = string(PrepareAbort), t.c.o.Now(), nil, nil
	next.Unfinished, next.Incarnation = unfinished(t.markers), 0
	if commit {
		next.State = string(PrepareCommit)
	}
	next.Last = &meta.TxnEnd{ProducerID: next.ProducerID, Epoch: next.Epoch, MarkerEpoch: next.Epoch, Commit: commit}
	if !bump {
		return next, nil
	}
	next.Epoch++
	next.Last.MarkerEpoch = next.Epoch
	if next.Epoch == math.MaxInt16 {
		id, err := t.c.o.NewProducerID()
		if err != nil {
			return next, err
		}
		next.ProducerID, next.Epoch = id, 0
	}
	return next, nil
}

// onDecided releases the offsets and writes the markers, once the decision is stored.
func (t *txn) onDecided() {
	t.c.o.Wheel.Cancel(&t.timeoutTimer)
	if t.releaseOffsets() {
		t.c.o.Decided()
	}
	t.mu.Lock()
	t.mu.state = State(t.mu.rec.State)
	t.markers = append(t.markers, markersOf(*t.mu.rec.Last, t.mu.rec.Partitions)...)
	t.mu.Unlock()
	t.abortCause, t.backoff = nil, 0
	t.c.o.Wheel.Schedule(&t.finishTimer, finishAfter)
	t.writeMarkers()
}

// syncLogs waits until the transaction's records are durable. It fails if a log was reopened after its partition was
// added, since records may be lost.
func (t *txn) syncLogs(ctx context.Context) error {
	t.mu.Lock()
	parts := t.mu.parts
	t.mu.Unlock()
	return forEachParallel(parts, func(p meta.PartitionID) error {
		now, err := t.c.o.Logs.Log(p)
		if errors.Is(err, kafka.ErrUnknownTopic) {
			return nil // the topic was deleted with its records
		}
		if err != nil {
			return err
		}
		if then, ok := t.logs[p]; ok && then != now {
			return fmt.Errorf("%w since the transaction wrote to it", kafka.ErrPartitionFailed)
		}
		return now.WaitDurable(ctx, now.EndOffset())
	})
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

// write stores r and the offsets atomically.
func (t *txn) write(r meta.Txn, offsets map[Offset]meta.Offset, sync bool) error {
	b := t.c.o.Store.NewBatch()
	if err := b.SetTxn(t.name, r); err != nil {
		return err
	}
	for k, o := range offsets {
		if _, err := t.c.o.Logs.Log(k.Partition); errors.Is(err, kafka.ErrUnknownTopic) {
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
	old := t.mu.rec
	t.mu.rec = r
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
	r, ok, err := t.c.o.Store.Txn(t.name)
	if err != nil {
		return err
	}
	landed := ok && sameRecord(r, *t.inDoubt)
	t.inDoubt = nil
	if !ok {
		if State(t.record().State) != none {
			t.evict()
			return errEvicted
		}
		return nil
	}
	t.mu.Lock()
	old := t.mu.rec
	t.mu.rec = r
	open := t.mu.state == Ongoing
	decided := open && landed && State(r.State).prepared()
	if !open {
		t.mu.state = State(r.State)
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

// onTimeout aborts a transaction that has timed out. The producer learns of it at its next call.
func (t *txn) onTimeout() {
	_ = t.exclusive(context.Background(), func() error {
		if t.evicted {
			return nil
		}
		err := t.resolveDoubt()
		t.mu.Lock()
		open, left := t.mu.state == Ongoing, t.timeout()-time.Since(t.mu.began)
		t.mu.Unlock()
		if err == errEvicted || !open {
			return nil
		}
		if err == nil && left <= 0 {
			t.c.o.Logger.Warn("transaction timed out, aborting", "id", t.name, "timeout", t.timeout())
			err = t.end(context.Background(), false, true)
		}
		if err != nil {
			left = max(left, time.Second)
		}
		if left > 0 && !errors.Is(err, kafka.ErrClosed) {
			t.c.o.Wheel.Schedule(&t.timeoutTimer, left)
		}
		return nil
	})
}
