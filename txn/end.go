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
	// KeepEpoch: the producer is of a protocol version in which its epoch stays. Else the answer has the next one.
	KeepEpoch bool
}

// End commits or aborts a transaction, and returns the producer that the next one is of. When it returns nil the end is
// decided, durably, and the markers are in the logs, but for partitions that are offline, which get them later. A
// second call for the same end is answered like the first.
//
// To abort what nothing has come to be part of is no error. An error of a commit leaves the transaction open, to be
// tried again or aborted, unless it matches ErrTxnAborted (then it can only be aborted) or ErrFenced. With
// ErrOutcomeUnknown it may have been decided: calling again tells.
//
// Errors: kafka.ErrFenced; ErrTxnAborted; ErrInvalidTxnState, none is open, or it has been ended the other way (then
// the next producer is returned too); ErrMetaFailed; ctx's, before the decision; ErrClosed.
func (c *Coordinator) End(ctx context.Context, r EndRequest) (next Producer, err error) {
	err = c.with(ctx, r.ID, false, func(t *txn) error {
		if last, commit, ok := t.last(); ok && r.Producer == last && (r.Producer != t.now() || t.state() != Ongoing) {
			// once more
			if commit != r.Commit {
				if err := t.owned(r.Producer); err != nil && !commit {
					return err
				}
				next = t.now()
				return fmt.Errorf("%w: %s has been ended the other way", kafka.ErrInvalidTxnState, r.ID)
			}
			if next = t.now(); t.state().deciding() {
				t.mark()
			}
			return nil
		}
		if err := t.owned(r.Producer); err != nil {
			return err
		}
		if t.state() != Ongoing {
			if r.Commit || r.KeepEpoch {
				return fmt.Errorf("%w: %s is %s", kafka.ErrInvalidTxnState, r.ID, t.state())
			}
			t.begin() // nothing has come to be part of it, but the epoch rises
		}
		if err := t.end(ctx, r.Commit, !r.KeepEpoch); err != nil {
			return err
		}
		next = t.now()
		return nil
	})
	return next, err
}

// end decides an open transaction, and marks it.
func (t *txn) end(ctx context.Context, commit, bump bool) error {
	if commit {
		if err := t.prepare(ctx); err != nil {
			return err
		}
	}
	if err := t.settle(ctx); err != nil {
		// the markers of the transaction before: the store is to know of those that are not durable
		return err
	}
	next, err := t.decision(commit, bump)
	if err != nil {
		return err
	}
	if sabotage.On(sabotage.MarkerFirst) {
		for _, p := range next.Partitions {
			_, _ = t.c.o.Logs.AppendMarker(p, t.ending(*next.Last))
		}
	}
	var offsets map[Offset]meta.Offset
	if commit {
		t.mu.Lock()
		offsets = t.mu.offsets
		t.mu.Unlock()
	}
	if err := t.write(next, offsets, !sabotage.On(sabotage.DecisionNoSync)); err != nil {
		return err
	}
	t.decided()
	return nil
}

// prepare makes sure that the transaction can be committed. A disk that hangs does not keep the transaction from being
// aborted when its time is up.
func (t *txn) prepare(ctx context.Context) error {
	t.mu.Lock()
	left := t.timeout() - time.Since(t.mu.began)
	t.mu.Unlock()
	bounded, cancel := t.bounded(ctx, left)
	defer cancel()
	if t.broken == nil {
		err := t.makeDurable(bounded)
		switch { // nothing is known if they have ended
		case ctx.Err() != nil:
			return kafka.ContextError(ctx)
		case bounded.Err() != nil:
			err = fmt.Errorf("it took longer than %v: %w", t.timeout(), kafka.ErrTimeout)
		}
		t.broken = err
	}
	if t.broken != nil {
		return fmt.Errorf("%w: %w", kafka.ErrTxnAborted, t.broken)
	}
	return nil
}

// bounded is a context that also ends when some time has passed.
func (t *txn) bounded(ctx context.Context, d time.Duration) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	late := wheel.NewTimer(func() { cancel(fmt.Errorf("%w: transactional id %s", kafka.ErrTimeout, t.name)) })
	t.c.o.Wheel.Schedule(late, d)
	return ctx, func() {
		t.c.o.Wheel.Cancel(late)
		cancel(nil)
	}
}

// decision is what the store is to know.
func (t *txn) decision(commit, bump bool) (meta.Txn, error) {
	t.mu.Lock()
	next := t.mu.rec
	next.Partitions, next.Started = slices.Clone(t.mu.parts), t.mu.started
	t.mu.Unlock()
	next.State, next.Updated, next.Offsets, next.Before = string(PrepareAbort), t.c.o.Now(), nil, nil
	next.Unfinished = unfinished(t.markers)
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

// decided goes on when the decision is in the store.
func (t *txn) decided() {
	t.c.o.Wheel.Cancel(&t.timer)
	if t.release() {
		t.c.o.Decided()
	}
	t.mu.Lock()
	t.mu.state = State(t.mu.rec.State)
	t.markers = append(t.markers, markersOf(*t.mu.rec.Last, t.mu.rec.Partitions)...)
	t.mu.Unlock()
	t.broken, t.backoff = nil, 0
	t.c.o.Wheel.Schedule(&t.later, finishAfter)
	t.mark()
}

// makeDurable makes what the transaction has appended durable. What a failure has taken meanwhile is not there any
// more.
func (t *txn) makeDurable(ctx context.Context) error {
	t.mu.Lock()
	parts := t.mu.parts
	t.mu.Unlock()
	return eachBeside(parts, func(p meta.PartitionID) error {
		now, err := t.c.o.Logs.Log(p)
		if errors.Is(err, kafka.ErrUnknownTopic) {
			return nil // deleted, with all that was written
		}
		if err != nil {
			return err
		}
		if then, ok := t.lives[p]; ok && then != now {
			return fmt.Errorf("%w since the transaction wrote to it", kafka.ErrPartitionFailed)
		}
		return now.WaitDurable(ctx, now.EndOffset())
	})
}

// eachBeside calls fn with all of xs, beside each other, and returns the errors.
func eachBeside[E any](xs []E, fn func(x E) error) error {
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

// write records r, and offsets with it.
func (t *txn) write(r meta.Txn, offsets map[Offset]meta.Offset, sync bool) error {
	b := t.c.o.Store.NewBatch()
	if err := b.SetTxn(t.name, r); err != nil {
		return err
	}
	for k, o := range offsets {
		if _, err := t.c.o.Logs.Log(k.Partition); errors.Is(err, kafka.ErrUnknownTopic) {
			continue // keys of a topic that is gone would stay for ever
		}
		b.SetOffset(k.Partition, k.Group, o)
	}
	if err := b.Commit(sync); err != nil {
		if errors.Is(err, kafka.ErrOutcomeUnknown) {
			t.doubtful = &r
			t.finishSoon()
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

// settleDoubt finds out what the last write, whose outcome was unknown, has come to.
func (t *txn) settleDoubt() error {
	if t.doubtful == nil {
		return nil
	}
	r, ok, err := t.c.o.Store.Txn(t.name)
	if err != nil {
		return err
	}
	landed := ok && same(r, *t.doubtful)
	t.doubtful = nil
	if !ok {
		if State(t.record().State) != none {
			t.forget()
			return errGone
		}
		return nil
	}
	t.mu.Lock()
	old := t.mu.rec
	t.mu.rec = r
	open := t.mu.state == Ongoing
	decided := open && landed && State(r.State).deciding()
	if !open {
		t.mu.state = State(r.State)
	}
	t.mu.Unlock()
	t.dropOwners(old)
	if decided {
		t.decided()
	}
	return nil
}

// same reports whether two records are.
func same(a, b meta.Txn) bool {
	x, _ := json.Marshal(a)
	y, _ := json.Marshal(b)
	return bytes.Equal(x, y)
}

// timeUp aborts a transaction that has been open for too long. Its producer is told so when it comes.
func (t *txn) timeUp() {
	_ = t.take(context.Background(), func() error {
		if t.gone {
			return nil
		}
		err := t.settleDoubt()
		t.mu.Lock()
		open, left := t.mu.state == Ongoing, t.timeout()-time.Since(t.mu.began)
		t.mu.Unlock()
		if err == errGone || !open {
			return nil
		}
		if err == nil && left <= 0 {
			t.c.o.Logger.Warn("transaction is aborted: it has been open for too long", "id", t.name, "timeout", t.timeout())
			err = t.end(context.Background(), false, true)
		}
		if err != nil {
			left = max(left, time.Second)
		}
		if left > 0 && !errors.Is(err, kafka.ErrClosed) {
			t.c.o.Wheel.Schedule(&t.timer, left)
		}
		return nil
	})
}
