package crash

import (
	"context"
	"errors"
	"fmt"
	"maps"

	"github.com/runnelmq/runnel/stream"
)

// checkRecovery also checks that every transactional id can continue.
func (w *txnModel) checkRecovery(im *image, inner *[]*image) (err error) {
	x := &txnRun{}
	x.history = &history{stats: &CampaignStats{}} // the campaign does not count this work
	x.disk = im.disk
	x.shape = im.Shape
	x.depth = im.Depth + 1
	x.r, x.mu.r = random(im.Seed, 1), random(im.Seed, 2)
	x.mu.want = w.clone()
	if im.Depth == 0 {
		x.mu.rate = 0.001
	}
	defer func() {
		err = errors.Join(err, x.closeEngine())
		*inner = append(*inner, x.mu.images...)
	}()
	if err := x.open(); err != nil {
		return err
	}
	return x.resume(context.Background())
}

// verify compares what readers see with the model, and reduces the model to what it finds.
func (w *txnModel) verify(ctx context.Context, eng *stream.Engine, _ bool) error {
	tps := w.partitions()
	ends, err := eng.Admin().EndOffsets(ctx, tps...)
	if err != nil {
		return fmt.Errorf("A1/A2: end offsets: %w", err)
	}
	all, err := readAs(ctx, eng, tps, ends, stream.ReadUncommitted)
	if err != nil {
		return err
	}
	committed, err := readAs(ctx, eng, tps, ends, stream.ReadCommitted)
	if err != nil {
		return err
	}
	visible, err := w.checkRecords(all, committed, ends)
	if err != nil {
		return err
	}
	if err := w.verifyMoves(ctx, eng, visible); err != nil {
		return err
	}
	w.reduceTo(all, ends, visible)
	return w.verifyIDs(ctx, eng)
}

// verifyMoves checks that exactly the visible transactions have moved the offsets. For a transaction without records,
// the offsets decide whether it is visible. (D5)
func (w *txnModel) verifyMoves(ctx context.Context, eng *stream.Engine, visible []bool) error {
	var open []int // transactions with an unknown outcome
	for n, t := range w.Txns {
		if t.Records > 0 || t.Moves == nil {
			continue
		}
		visible[n] = t.State == txnCommitted
		if t.State == txnCommitting {
			open = append(open, n)
		}
	}
	is := map[string]map[stream.TopicPartition]int64{}
	for _, group := range txnGroups {
		var err error
		if is[group], err = committedOf(ctx, eng, group, w.partitions()); err != nil {
			return err
		}
	}
	for mask := range 1 << len(open) {
		for i, n := range open {
			visible[n] = mask>>i&1 == 1
		}
		fits := true
		for _, group := range txnGroups {
			fits = fits && maps.Equal(is[group], w.offsets(group, visible))
		}
		if fits {
			return nil
		}
	}
	for _, group := range txnGroups {
		if want := w.offsets(group, visible); !maps.Equal(is[group], want) {
			return fmt.Errorf("D5: group %s stands at %v, with the transactions that are seen it is at %v (%d undecided)",
				group, is[group], want, len(open))
		}
	}
	return nil
}

func committedOf(
	ctx context.Context, eng *stream.Engine, group string, tps []stream.TopicPartition,
) (m map[stream.TopicPartition]int64, err error) {
	c, err := eng.NewConsumer(ctx, stream.ConsumerConfig{Group: group, ManualCommit: true, MaxWait: -1})
	if err != nil {
		return nil, fmt.Errorf("D5: consumer: %w", err)
	}
	defer func() { err = errors.Join(err, c.Close(ctx)) }()
	got, err := c.Committed(ctx, tps...)
	if err != nil {
		return nil, fmt.Errorf("D5: committed: %w", err)
	}
	m = map[stream.TopicPartition]int64{}
	for tp, o := range got {
		m[tp] = o.Offset
	}
	return m, nil
}

// verifyIDs checks that the transactional ids exist, have not gone back, and have no open transaction. (D3, D4)
func (w *txnModel) verifyIDs(ctx context.Context, eng *stream.Engine) error {
	now, err := eng.Admin().Transactions(ctx)
	if err != nil {
		return fmt.Errorf("D3: transactions: %w", err)
	}
	there := map[string]bool{}
	for _, i := range now {
		there[i.TransactionalID] = true
		was, ok := w.IDs[i.TransactionalID]
		if ok && i.ProducerID == was.Producer && i.ProducerEpoch < was.Epoch {
			return fmt.Errorf("D4: id %s has epoch %d of producer %d, it had %d",
				i.TransactionalID, i.ProducerEpoch, i.ProducerID, was.Epoch)
		}
		if i.State == "Ongoing" {
			return fmt.Errorf("D3: id %s has a transaction open after a stop", i.TransactionalID)
		}
	}
	for id := range w.IDs {
		if !there[id] {
			return fmt.Errorf("D4: id %s is not there", id)
		}
	}
	return nil
}
