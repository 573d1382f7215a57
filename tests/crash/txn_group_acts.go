package crash

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/runnelmq/runnel/stream"
)

// leaveOffsets leaves a transaction with offsets open.
func (x *txnRun) leaveOffsets(ctx context.Context, id string) error {
	t, err := x.begin(ctx, id)
	if err != nil {
		return err
	}
	if err := errors.Join(x.sendRecords(ctx, t.n, t.tx, x.some(1)), x.ids[id].Flush(ctx)); err != nil {
		return err
	}
	return x.sendOffsets(ctx, t)
}

// sendOffsets reads the group's next records, if any, and adds its positions to a transaction.
func (x *txnRun) sendOffsets(ctx context.Context, t *openTxn) (err error) {
	c, err := x.eng.NewConsumer(ctx, stream.ConsumerConfig{
		Group: txnGroup, ManualCommit: true, Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted, MaxWait: -1,
	})
	if err != nil {
		return fmt.Errorf("D5: consumer: %w", err)
	}
	defer func() { err = errors.Join(err, c.Close(ctx)) }()
	if err := c.Assign(txnParts...); err != nil {
		return fmt.Errorf("D5: assign: %w", err)
	}
	rs, err := c.Poll(ctx, between(x.r, 1, 5))
	if err != nil {
		return fmt.Errorf("D5: poll: %w", err)
	}
	w := x.model()
	to, err := w.checkDelivered(txnGroup, rs)
	if err != nil {
		return err
	}
	if len(to) == 0 {
		if x.held(&w) || !w.waiting(txnGroup) {
			return nil
		}
		return errors.New("D5: there is something to be read for the group, and it is given nothing")
	}
	o := stream.Offsets{}
	for tp, at := range to {
		o[tp] = stream.OffsetMetadata{Offset: at, LeaderEpoch: -1}
	}
	x.update(func(w *txnModel) { w.Txns[t.n].Group, w.Txns[t.n].Moves = txnGroup, to })
	if err := t.tx.SendOffsets(ctx, c.Group(), o); err != nil {
		return fmt.Errorf("D5: offsets: %w", err)
	}
	x.stats.Moved++
	return nil
}

// held reports whether an open transaction has offsets of the group. The group's offsets are unavailable until it ends.
func (x *txnRun) held(w *txnModel) bool {
	for _, t := range x.live {
		if w.Txns[t.n].Moves != nil {
			return true
		}
	}
	return false
}

// visible returns which transactions are visible when nothing is in flight.
func (w *txnModel) visible() []bool {
	v := make([]bool, len(w.Txns))
	for n, t := range w.Txns {
		v[n] = t.State == txnCommitted
	}
	return v
}

// waiting reports whether a group has records to read.
func (w *txnModel) waiting(group string) bool {
	visible := w.visible()
	at := w.offsets(group, visible)
	for tp, p := range w.Parts {
		for _, s := range p.Sent {
			if !w.Txns[s.Txn].Plain && w.Txns[s.Txn].State == txnOpen {
				break // no later record is delivered
			}
			if s.Offset >= at[tp] && visible[s.Txn] {
				return true
			}
		}
	}
	return false
}

// checkDelivered checks that a read-committed consumer received its group's next records, and returns its new
// positions. (D5, E5)
func (w *txnModel) checkDelivered(group string, rs []stream.Record) (map[stream.TopicPartition]int64, error) {
	visible := w.visible()
	at, to := w.offsets(group, visible), map[stream.TopicPartition]int64{}
	for i := range rs {
		tp := stream.TopicPartition{Topic: rs[i].Topic, Partition: rs[i].Partition}
		sent := w.Parts[tp].Sent
		j := slices.IndexFunc(sent, func(s txnRecord) bool { return s.Offset >= at[tp] && visible[s.Txn] })
		if j < 0 {
			return nil, fmt.Errorf("D5: %v at %d gave offset %d, where nothing is", tp, at[tp], rs[i].Offset)
		}
		if err := sent[j].matches(&rs[i]); err != nil {
			return nil, fmt.Errorf("D5: %v at %d gave offset %d: %w", tp, at[tp], rs[i].Offset, err)
		}
		at[tp] = rs[i].Offset + 1
		to[tp] = at[tp]
	}
	return to, nil
}

// consume reads and writes in one transaction.
func (x *txnRun) consume(ctx context.Context, id string, commit bool) error {
	t, err := x.begin(ctx, id)
	if err != nil {
		return err
	}
	if chance(x.r, 0.7) {
		if err := x.sendRecords(ctx, t.n, t.tx, x.some(2)); err != nil {
			return err
		}
	}
	if err := x.sendOffsets(ctx, t); err != nil {
		return err
	}
	return x.finish(ctx, id, commit)
}

// commit moves the committed offsets forward or back, outside a transaction.
func (x *txnRun) commit(ctx context.Context) (err error) {
	c, err := x.eng.NewConsumer(ctx, stream.ConsumerConfig{Group: txnGroup, ManualCommit: true, MaxWait: -1})
	if err != nil {
		return fmt.Errorf("E3: consumer: %w", err)
	}
	defer func() { err = errors.Join(err, c.Close(ctx)) }()
	var n int
	moves, o := map[stream.TopicPartition]int64{}, stream.Offsets{}
	x.update(func(w *txnModel) {
		for _, tp := range x.some(2) {
			moves[tp] = x.r.Int64N(w.Parts[tp].End + 1)
			o[tp] = stream.OffsetMetadata{Offset: moves[tp], LeaderEpoch: -1}
		}
		n = w.addTxn(txnPast{Plain: true, Group: txnGroup, Moves: maps.Clone(moves)})
		w.ending(n, txnCommitting)
	})
	if err := errors.Join(c.Assign(txnParts...), c.CommitOffsets(ctx, o)); err != nil {
		return fmt.Errorf("E3: commit: %w", err)
	}
	x.update(func(w *txnModel) { w.Txns[n].State = txnCommitted })
	return nil
}

// errEnough ends Process.
var errEnough = errors.New("enough")

// process appends to topic b and runs Process over it. The last transaction fails and is aborted.
func (x *txnRun) process(ctx context.Context) error {
	const id = "loop"
	for _, id := range slices.Sorted(maps.Keys(x.live)) { // Process would wait for an open transaction
		if err := x.finish(ctx, id, chance(x.r, 0.5)); err != nil {
			return err
		}
	}
	p, err := x.eng.NewProducer(ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
	if err != nil {
		return fmt.Errorf("A1: producer: %w", err)
	}
	for range 5 {
		if err := x.sendOne(ctx, p, txnParts[2]); err != nil {
			return errors.Join(err, p.Close(ctx))
		}
	}
	if err := p.Close(ctx); err != nil {
		return err
	}
	var turns sync.Mutex // orders the calls of fn for the race detector
	last, left := -1, between(x.r, 2, 3)
	acked := func() {
		if last >= 0 {
			x.update(func(w *txnModel) { w.Txns[last].State = txnCommitted })
			x.stats.Commits++
			x.stats.Moved++
		}
	}
	err = x.eng.Process(ctx, stream.ProcessConfig{
		Producer:   txnProducer(id),
		Consumer:   stream.ConsumerConfig{Group: txnLoop, Topics: []string{"b"}, Reset: stream.ResetEarliest},
		MaxRecords: 2,
	}, func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
		turns.Lock()
		defer turns.Unlock()
		acked()
		if err := x.checkEpoch(ctx, id, last < 0); err != nil {
			return err
		}
		w := x.model()
		to, err := w.checkDelivered(txnLoop, rs)
		if err != nil {
			return err
		}
		x.update(func(w *txnModel) { last = w.addTxn(txnPast{Group: txnLoop, Moves: to}) })
		x.stats.Txns++
		if err := x.sendAs(ctx, last, tx, txnParts[:2], sendHow(x.r.IntN(2))); err != nil {
			// an abort drops records that are still buffered
			return err
		}
		if left--; left == 0 {
			x.update(func(w *txnModel) { w.ending(last, txnAborted) })
			x.stats.Undone++
			return errEnough
		}
		x.update(func(w *txnModel) { w.ending(last, txnCommitting) })
		return nil
	})
	if !errors.Is(err, errEnough) {
		return fmt.Errorf("E5: process: %w", err)
	}
	return x.checkEpoch(ctx, id, false)
}
