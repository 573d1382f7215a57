package txn

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// pendingMarker tracks one partition's marker from the decision until it is known to be durable.
type pendingMarker struct {
	partition meta.PartitionID
	end       meta.TxnEnd
	wait      func(ctx context.Context) error // returns when it is durable; nil: it has not been written
	log       Log                             // the log's handle from before the write; nil if unknown
	staged    bool                            // it becomes durable with the decision that is being written
	logged    bool                            // a failed write has been logged
	slow      bool                            // a wait for it has timed out
}

// markersOf returns the unwritten markers of a decision.
func markersOf(end meta.TxnEnd, partitions []meta.PartitionID) []pendingMarker {
	markers := make([]pendingMarker, len(partitions))
	for i, p := range partitions {
		markers[i] = pendingMarker{partition: p, end: end}
	}
	return markers
}

// unfinished converts pending markers to their stored form.
func unfinished(markers []pendingMarker) (stored []meta.TxnUnfinished) {
	for _, m := range markers {
		if m.staged {
			// A staged marker is durable no later than the record that is being built.
			continue
		}
		i := slices.IndexFunc(stored, func(u meta.TxnUnfinished) bool { return u.TxnEnd == m.end })
		if i < 0 {
			i = len(stored)
			stored = append(stored, meta.TxnUnfinished{TxnEnd: m.end})
		}
		stored[i].Partitions = append(stored[i].Partitions, m.partition)
	}
	return stored
}

// writeMarkers appends the missing markers, in decision order within each partition. Failed writes are retried later.
func (t *txn) writeMarkers() {
	missing := map[meta.PartitionID]bool{} // partitions in which an earlier marker is still unwritten
	left := t.markers[:0]
	for _, m := range t.markers {
		if m.wait == nil && !missing[m.partition] {
			m.log = t.currentLog(m.partition)
			wait, err := t.options.Logs.AppendMarker(m.partition, t.markerFor(m.end))
			if err == nil && wait == nil {
				continue // the partition is gone
			}
			if err != nil && !m.logged {
				m.logged = true
				t.options.Logger.Warn("cannot write transaction marker; will retry", "id", t.name, "error", err)
			}
			m.wait = wait
		}
		missing[m.partition] = missing[m.partition] || m.wait == nil
		left = append(left, m)
	}
	clear(t.markers[len(left):])
	t.markers = left
	if slices.ContainsFunc(left, func(m pendingMarker) bool { return m.wait == nil }) {
		t.retryFinish()
	}
}

// currentLog returns the handle of a partition's log, or nil if it has none.
func (t *txn) currentLog(p meta.PartitionID) Log {
	current, err := t.options.Logs.Log(p)
	if err != nil {
		return nil
	}
	return current
}

// stageMarkers lets the written markers of earlier transactions share the sync of the next decision.
func (t *txn) stageMarkers(decision *meta.Batch) {
	for i := range t.markers {
		m := &t.markers[i]
		if m.wait != nil && m.log != nil && m.log == t.currentLog(m.partition) {
			m.staged = logEnd{m.log, m.log.EndOffset()}.precede(decision)
		}
	}
}

// unstageMarkers undoes stageMarkers, if the decision may not have been stored.
func (t *txn) unstageMarkers() {
	for i := range t.markers {
		t.markers[i].staged = false
	}
}

// markerFor returns the marker of a decision, with the present coordinator epoch.
func (t *txn) markerFor(e meta.TxnEnd) Marker {
	return Marker{
		ProducerID: e.ProducerID, Epoch: e.Epoch, MarkerEpoch: e.MarkerEpoch, Commit: e.Commit,
		CoordinatorEpoch: t.options.Epoch(),
	}
}

// awaitMarkers waits until the written markers are durable or ctx ends. For a marker whose wait has timed out before, it uses the
// context slow instead, or does not wait if slow is nil. A marker that was lost in a failure of its log counts as unwritten again.
func (t *txn) awaitMarkers(ctx, slow context.Context) {
	done := make([]bool, len(t.markers))
	indexes := make([]int, len(t.markers))
	for i := range indexes {
		indexes[i] = i
	}

	_ = forEachParallel(indexes, func(i int) error {
		m := &t.markers[i]
		ctx := ctx
		if m.slow {
			ctx = slow
		}
		if m.wait == nil || m.staged || ctx == nil {
			return nil
		}
		switch err := m.wait(ctx); {
		case err == nil:
			done[i] = true
		case ctx.Err() == nil: // the log has failed
			m.wait = nil
			m.slow = false
		default: // the wait has timed out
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
	// Staged markers share the sync of the next decision, so they need no wait.
	if !slices.ContainsFunc(t.markers, func(m pendingMarker) bool { return !m.staged }) {
		return nil
	}
	bounded, cancel := t.withTimeout(ctx, finishAfter)
	defer cancel()
	t.writeMarkers()

	var slow context.Context
	if t.external { // the next transaction may need it to be durable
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

// requireMarkers makes sure that a partition has the markers of earlier transactions before it joins a new transaction. If the producer
// is external or keeps its epoch, the markers must also be durable: with an unchanged epoch, a marker that is written again later would
// end the new transaction.
func (t *txn) requireMarkers(ctx context.Context, p meta.PartitionID) error {
	waits := func(m pendingMarker) bool {
		return m.partition == p && (m.wait == nil || t.external || m.end.MarkerEpoch == m.end.Epoch)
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
	t.writeMarkers()
	if len(t.markers) > 0 {
		if ctx.Err() != nil {
			return kafka.ContextError(ctx)
		}
		return fmt.Errorf("%w: %d markers are not durable yet", kafka.ErrConcurrentTxns, len(t.markers))
	}

	next := t.record()
	nothingToRecord := !State(next.State).prepared() && len(next.Unfinished) == 0
	// If the next transaction is open, its decision will replace the record.
	if t.state() == Ongoing || nothingToRecord {
		return nil
	}
	if State(next.State).prepared() {
		next.Partitions = nil
		next.Started = 0
		next.State = string(CompleteAbort)
		if next.Last.Commit {
			next.State = string(CompleteCommit)
		}
	}
	next.Unfinished = nil
	// This needs no sync. If a crash loses the record, the markers are only written again.
	if err := t.write(next, nil, false); err != nil {
		return err
	}
	t.options.Wheel.Cancel(&t.finishTimer)
	return nil
}

// finishAfter is the delay before a transaction is finished in the background. If the next transaction ends sooner, it does that work.
const finishAfter = time.Second

// probeTimeout bounds the wait that checks whether a hung log has recovered.
const probeTimeout = 10 * time.Millisecond

// retryFinish schedules onFinishTimer, with a delay that grows after each failure.
func (t *txn) retryFinish() {
	t.backoff = kafka.StorageBackoff.Next(t.backoff)
	t.options.Wheel.Schedule(&t.finishTimer, t.backoff)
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
