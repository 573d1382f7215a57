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

// marker is the end of a transaction in a partition, from its decision until it is known to be durable there.
type marker struct {
	p    meta.PartitionID
	end  meta.TxnEnd
	wait func(ctx context.Context) error // returns when it is durable; nil: it has not been written
	told bool                            // that it could not be
	slow bool                            // it has been waited for in vain
}

func markersOf(end meta.TxnEnd, ps []meta.PartitionID) []marker {
	ms := make([]marker, len(ps))
	for i, p := range ps {
		ms[i] = marker{p: p, end: end}
	}
	return ms
}

// unfinished is what the store is to know of markers.
func unfinished(ms []marker) (us []meta.TxnUnfinished) {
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

// mark writes the markers that are missing, in each partition in the order of the decisions. What cannot be written now
// is tried again later.
func (t *txn) mark() {
	missing := map[meta.PartitionID]bool{}
	left := t.markers[:0]
	for _, m := range t.markers {
		if m.wait == nil && !missing[m.p] {
			wait, err := t.c.o.Logs.AppendMarker(m.p, t.ending(m.end))
			if err == nil && wait == nil {
				continue // the partition is gone
			}
			if err != nil && !m.told {
				m.told = true
				t.c.o.Logger.Warn("marker is written later", "id", t.name, "error", err)
			}
			m.wait = wait
		}
		missing[m.p] = missing[m.p] || m.wait == nil
		left = append(left, m)
	}
	clear(t.markers[len(left):])
	t.markers = left
	if slices.ContainsFunc(left, func(m marker) bool { return m.wait == nil }) {
		t.finishSoon()
	}
}

func (t *txn) ending(e meta.TxnEnd) Marker {
	return Marker{
		ProducerID: e.ProducerID, Epoch: e.Epoch, MarkerEpoch: e.MarkerEpoch, Commit: e.Commit, CoordinatorEpoch: t.c.o.Epoch(),
	}
}

// flush waits until the markers that have been written are durable, as long as ctx lasts; for those that have been
// waited for in vain as long as slow does, nil: not at all. What a failure has taken is to be written again.
func (t *txn) flush(ctx, slow context.Context) {
	done := make([]bool, len(t.markers))
	at := make([]int, len(t.markers))
	for i := range at {
		at[i] = i
	}
	_ = eachBeside(at, func(i int) error {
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

// settle brings the markers as far as they come in a moment: partitions that are offline hold nothing else up, and one
// that hangs does so once.
func (t *txn) settle(ctx context.Context) error {
	if len(t.markers) == 0 {
		return nil
	}
	bounded, cancel := t.bounded(ctx, finishAfter)
	defer cancel()
	t.mark()
	slow := context.Context(nil)
	if t.foreign { // the next transaction may need it to be durable
		glancing, cancel := t.bounded(ctx, glance)
		defer cancel()
		slow = glancing
	}
	t.flush(bounded, slow)
	t.mark() // what was lost
	if ctx.Err() != nil {
		return kafka.ContextError(ctx)
	}
	return nil
}

// clearFor makes sure that a partition has the markers of earlier transactions before it becomes part of another. Of a
// producer whose epoch stays they have to be durable: written again, they would end that one.
func (t *txn) clearFor(ctx context.Context, p meta.PartitionID) error {
	waits := func(m marker) bool {
		return m.p == p && (m.wait == nil || t.foreign || m.end.MarkerEpoch == m.end.Epoch)
	}
	if slices.ContainsFunc(t.markers, waits) {
		if err := t.settle(ctx); err != nil {
			return err
		}
	}
	if slices.ContainsFunc(t.markers, waits) {
		return fmt.Errorf("%w: %s", kafka.ErrConcurrentTxns, t.name)
	}
	return nil
}

// finish brings what has been decided to its end; see flush.
func (t *txn) finish(ctx, slow context.Context) error {
	t.mark()
	t.flush(ctx, slow)
	if t.mark(); len(t.markers) > 0 {
		if ctx.Err() != nil {
			return kafka.ContextError(ctx)
		}
		return fmt.Errorf("%w: %d markers are not durable yet", kafka.ErrConcurrentTxns, len(t.markers))
	}
	r := t.record()
	if t.state() == Ongoing || !State(r.State).deciding() && len(r.Unfinished) == 0 {
		return nil
	}
	if State(r.State).deciding() {
		r.Partitions, r.Started = nil, 0
		if r.State = string(CompleteAbort); r.Last.Commit {
			r.State = string(CompleteCommit)
		}
	}
	r.Unfinished = nil
	if err := t.write(r, nil, false); err != nil {
		return err
	}
	t.c.o.Wheel.Cancel(&t.later)
	return nil
}

// finishAfter is how long the end of a transaction may wait for the next one, which finishes it on its way.
const finishAfter = time.Second

// glance is how long it takes to see that a log that has hung does so no more.
const glance = 10 * time.Millisecond

// Between two tries of what is left to be done.
const (
	leastBackoff = 100 * time.Millisecond
	mostBackoff  = 10 * time.Second
)

func (t *txn) finishSoon() {
	t.backoff = min(max(2*t.backoff, leastBackoff), mostBackoff)
	t.c.o.Wheel.Schedule(&t.later, t.backoff)
}

// finishLater is what the timer does.
func (t *txn) finishLater() {
	_ = t.take(context.Background(), func() error {
		if t.gone {
			return nil
		}
		err := t.settleDoubt()
		if err == nil {
			ctx, cancel := t.bounded(context.Background(), finishAfter)
			slow, cancelSlow := t.bounded(ctx, glance) // the producer may wait for this call
			err = t.finish(ctx, slow)
			cancelSlow()
			cancel()
		}
		if err != nil && err != errGone && !errors.Is(err, kafka.ErrClosed) {
			t.finishSoon()
		}
		return nil
	})
}
