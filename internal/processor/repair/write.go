package repair

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/look"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/stream"
)

// leftoverPrefix comes before the keys in the stage that only the topic has, and that get tombstones.
const leftoverPrefix = "\xf2"

// writer writes a stage to the state topic.
type writer struct {
	target   *follower.Source
	producer stream.Producer
	stage    *stage
	progress look.Progress

	txn     stream.Txn // nil: none is open
	record  stream.Record
	bytes   int   // in txn
	written int64 // records
}

// write puts the stage in the place of the state whose checkpoint is last. It calls setOffsets while the topic has no state.
func (w *writer) write(ctx context.Context, last form.Checkpoint, setOffsets func() error) error {
	defer w.abort(ctx)
	if err := w.target.Topic().Create(ctx, w.target.Client); err != nil {
		return err
	}
	if err := w.findLeftovers(ctx); err != nil {
		return errUnreadable(w.target, err)
	}

	// No state has this digest, and no checkpoint this Previous. So a release that does not know IsImporting refuses the topic too.
	begun := form.Checkpoint{
		Format: form.FirstFormat, Number: last.Number, ID: form.NewID(), Previous: form.NewID(), Digest: form.Digest{Keys: -1},
		Clock: form.Empty().Clock, Erasures: last.Erasures, ErasedAt: last.ErasedAt, Outputs: last.Outputs, IsImporting: true,
		History: last.History, Parent: last.Parent,
	}
	err := w.commitCheckpoint(ctx, begun)
	if err == nil {
		err = setOffsets()
	}
	if err == nil {
		err = w.commitRecords(ctx)
	}
	if err == nil {
		err = w.commitCheckpoint(ctx, w.stage.finalCheckpoint(w.target.Name, last, begun.ID))
	}
	if errors.Is(err, stream.ErrFenced) {
		err = fmt.Errorf("an instance or another import has started meanwhile: %w", err)
	}
	return fault.About("the import has not finished, so keep the file and repeat it", err)
}

// findLeftovers adds the live keys of the topic that the file lacks to the stage, and flushes it.
func (w *writer) findLeftovers(ctx context.Context) error {
	staged := w.stage.records
	if err := w.target.ReadAll(ctx, func(records []stream.Record) error {
		for _, r := range records {
			key := string(r.Key)
			if form.KindOf(key) == 0 || key == form.CheckpointKey {
				continue
			}
			var mark []byte
			if r.Value != nil {
				mark = []byte{}
			}
			isReplaced, err := staged.has(key)
			if !isReplaced && err == nil {
				err = staged.set(leftoverPrefix+key, mark)
			}
			if err != nil {
				return err
			}
		}
		return nil
	}); err != nil {
		return err
	}
	if err := staged.flush(); err != nil {
		return err
	}
	return staged.cache.Flush() // a disk that is too small for the stage should show before the first change
}

func (w *writer) commitRecords(ctx context.Context) error {
	all := cache.Span{From: follower.StateKeys.From, To: cache.Prefixed(leftoverPrefix).To}
	if err := cache.Visit(ctx, w.stage.records.cache, all, func(p cache.Pair) error {
		if key, isLeftover := strings.CutPrefix(p.Key, leftoverPrefix); isLeftover {
			p = cache.Pair{Key: key}
		}
		if err := w.produce(ctx, p); err != nil || w.bytes < form.MaxBatchBytes {
			return err
		}
		total := w.stage.digest.Keys
		w.progress.Report("writing the state", min(w.written, total), total)
		return w.commit(ctx)
	}); err != nil {
		return err
	}
	return w.commit(ctx)
}

func (w *writer) commitCheckpoint(ctx context.Context, c form.Checkpoint) error {
	if err := w.produce(ctx, cache.Pair{Key: form.CheckpointKey, Value: c.Encode()}); err != nil {
		return err
	}
	return w.commit(ctx)
}

// produce adds a record to the open transaction, or to a new one. A record that fails also fails the commit.
func (w *writer) produce(ctx context.Context, p cache.Pair) (err error) {
	if w.txn == nil {
		plan := client.TxnPlan{Partitions: []stream.TopicPartition{w.target.Partition()}}
		if w.txn, err = w.producer.Begin(plan.Mark(ctx)); err != nil {
			return err
		}
		w.record.Topic = w.target.Partition().Topic
		w.bytes = 0
	}
	w.record.Key = append(w.record.Key[:0], p.Key...)
	w.record.Value = p.Value
	w.txn.Produce(ctx, &w.record, nil)
	w.bytes += cache.PairSize(p.Key, p.Value)
	w.written++
	return nil
}

func (w *writer) commit(ctx context.Context) error {
	if w.txn == nil {
		return nil
	}
	if err := w.txn.Commit(ctx); err != nil {
		return err
	}
	w.txn = nil
	return nil
}

// abort ends a transaction that has failed, for which readers would otherwise wait until its timeout.
func (w *writer) abort(ctx context.Context) {
	if w.txn != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), poll.StopTimeout)
		defer cancel()
		_ = w.txn.Abort(ctx) // the next import ends it too
	}
}
