package txn

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// pendingMarker tracks one partition's marker from the decision until it is known to be durable.
type pendingMarker struct {
	p      meta.PartitionID
	end    meta.TxnEnd
	wait   func(ctx context.Context) error // returns when it is durable; nil: it has not been written
	logged bool                            // a failed write has been logged
	slow   bool                            // a wait for it has timed out
}

func markersOf(end meta.TxnEnd, ps []meta.PartitionID) []pendingMarker {
	ms := make([]pendingMarker, len(ps))
	for i, p := range ps {
		ms[i] = pendingMarker{p: p, end: end}
	}
	return ms
}

// unfinished converts pending markers to their stored form.
func unfinished(ms []pendingMarker) (us []meta.TxnUnfinished) {
	for _, m := range ms {
		i := slices.IndexFunc(us, func(u meta.TxnUnfinished) bool { return u.TxnEnd == m.end })
		if i < 0 {
			i = len(us)
			us = append(us, meta.TxnUnfinished{TxnEnd: m.end})
		}
		us[i].Partitions = append(us[i].Partitions, m.p)
	}
	return us
}

// writeMarkers appends the missing markers, in decision order within each partition. Failed writes are retried later.
func (t *txn) writeMarkers() {
	missing := map[meta.PartitionID]bool{}
	left := t.markers[:0]
	for _, m := range t.markers {
		if m.wait == nil && !missing[m.p] {
			wait, err := t.c.o.Logs.AppendMarker(m.p, t.markerFor(m.end))
			if err == nil && wait == nil {
				continue // the partition is gone
			}
			if err != nil && !m.logged {
				m.logged = true
				t.c.o.Logger.Warn("cannot write transaction marker; will retry", "id", t.name, "error", err)
			}
			m.wait = wait
		}
		missing[m.p] = missing[m.p] || m.wait == nil
		left = append(left, m)
	}
	clear(t.markers[len(left):])
	t.markers = left
	if slices.ContainsFunc(left, func(m pendingMarker) bool { return m.wait == nil }) {
		t.retryFinish()
	}
}

func (t *txn) markerFor(e meta.TxnEnd) Marker {
	return Marker{
		ProducerID: e.ProducerID, Epoch: e.Epoch, MarkerEpoch: e.MarkerEpoch, Commit: e.Commit, CoordinatorEpoch: t.c.o.Epoch(),
	}
}

// awaitMarkers waits until the written markers are durable or ctx ends. For markers whose wait has timed out before, it
// uses slow instead, and skips them if slow is nil. A marker that a failure has lost becomes unwritten again.
func (t *txn) awaitMarkers(ctx, slow context.Context) {
	done := make([]bool, len(t.markers))
	at := make([]int, len(t.markers))
	for i := range at {
		at[i] = i
	}
	_ = forEachParallel(at, func(i int) error {
		m := &t.markers[i]
		ctx := ctx
		if m.slow {
			ctx = slow
		}
		if m.wait == nil || ctx == nil {
			return nil
		}
		switch err := m.wait(ctx); {
		case err == nil:
			done[i] = true
		case ctx.Err() == nil:
			m.wait, m.slow = nil, false
		default:
			m.slow = true
		}
		return nil
	})
	left := t.markers[:0]
	for i, m := range t.markers {
		if !done[i] {
			left = append(left, m)
		}
	}
	clear(t.markers[len(left):])
	t.markers = left
}

// flushMarkers writes the pending markers and waits up to finishAfter for them to be durable. An offline partition
// causes no delay, and a hung one causes the full delay only once. The caller's next store record must list the markers
// that remain.
func (t *txn) flushMarkers(ctx context.Context) error {
	if len(t.markers) == 0 {
		return nil
	}
	bounded, cancel := t.withTimeout(ctx, finishAfter)
	defer cancel()
	t.writeMarkers()
	slow := context.Context(nil)
	if t.remote { // the next transaction may need it to be durable
		probe, cancel := t.withTimeout(ctx, probeTimeout)
		defer cancel()
		slow = probe
	}
	t.awaitMarkers(bounded, slow)
	t.writeMarkers() // rewrite lost markers
	if ctx.Err() != nil {
		return kafka.ContextError(ctx)
	}
	return nil
}

// requireMarkers makes sure that a partition has the markers of earlier transactions before it joins a new one. If the
// producer keeps its epoch they must be durable: rewritten later, they would end the new transaction.
func (t *txn) requireMarkers(ctx context.Context, p meta.PartitionID) error {
	waits := func(m pendingMarker) bool {
		return m.p == p && (m.wait == nil || t.remote || m.end.MarkerEpoch == m.end.Epoch)
	}
	if slices.ContainsFunc(t.markers, waits) {
		if err := t.flushMarkers(ctx); err != nil {
			return err
		}
	}
	if slices.ContainsFunc(t.markers, waits) {
		return fmt.Errorf("%w: %s", kafka.ErrConcurrentTxns, kafka.Printable(t.name))
	}
	return nil
}

// finish makes all markers durable and records that in the store (T6, T7). See awaitMarkers for ctx and slow.
func (t *txn) finish(ctx, slow context.Context) error {
	t.writeMarkers()
	t.awaitMarkers(ctx, slow)
	if t.writeMarkers(); len(t.markers) > 0 {
		if ctx.Err() != nil {
			return kafka.ContextError(ctx)
		}
		return fmt.Errorf("%w: %d markers are not durable yet", kafka.ErrConcurrentTxns, len(t.markers))
	}
	r := t.record()
	if t.state() == Ongoing || !State(r.State).prepared() && len(r.Unfinished) == 0 {
		return nil
	}
	if State(r.State).prepared() {
		r.Partitions, r.Started = nil, 0
		if r.State = string(CompleteAbort); r.Last.Commit {
			r.State = string(CompleteCommit)
		}
	}
	r.Unfinished = nil
	if err := t.write(r, nil, false); err != nil {
		return err
	}
	t.c.o.Wheel.Cancel(&t.finishTimer)
	return nil
}

// finishAfter delays finishing a transaction in the background. If the next one ends sooner, it does that work.
const finishAfter = time.Second

// probeTimeout bounds the wait that checks whether a hung log has recovered.
const probeTimeout = 10 * time.Millisecond

// Backoff between attempts to finish a transaction.
const (
	minBackoff = 100 * time.Millisecond
	maxBackoff = 10 * time.Second
)

func (t *txn) retryFinish() {
	t.backoff = min(max(2*t.backoff, minBackoff), maxBackoff)
	t.c.o.Wheel.Schedule(&t.finishTimer, t.backoff)
}

// onFinishTimer finishes decided transactions in the background.
func (t *txn) onFinishTimer() {
	_ = t.exclusive(context.Background(), func() error {
		if t.evicted {
			return nil
		}
		err := t.resolveDoubt()
		if err == nil {
			ctx, cancel := t.withTimeout(context.Background(), finishAfter)
			slow, cancelSlow := t.withTimeout(ctx, probeTimeout) // the producer may wait for this call
			err = t.finish(ctx, slow)
			cancelSlow()
			cancel()
		}
		if err != nil && err != errEvicted && !errors.Is(err, kafka.ErrClosed) {
			t.retryFinish()
		}
		return nil
	})
}
