package repair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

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

// writer writes the stages to the state topic, as the writer of shard 0.
type writer struct {
	stages   []*stage
	progress look.Progress
	producer stream.Producer
	size     *client.TxnSize

	partitions     []stream.TopicPartition // of the state topic, so far
	txn            stream.Txn              // nil: none is open
	record         stream.Record
	bytes          int   // in txn
	written, total int64 // records
}

// fence opens the producer, and ends the open transaction of each shard, also that of an import that was killed.
func (w *writer) fence(ctx context.Context) (err error) {
	for i, s := range slices.Backward(w.stages) {
		config := stream.ProducerConfig{TransactionalID: s.target.TransactionalID(), Partitioner: stream.ManualPartitioner()}
		if w.producer, err = s.target.Client.NewProducer(ctx, config); err != nil {
			return err
		}
		if i > 0 {
			poll.Close(w.producer)
		}
	}
	return nil
}

// write puts the stages in the place of the target's state, whose topic has so many partitions, or 0 if it is missing. It calls
// setOffsets while the topic has no state.
func (w *writer) write(ctx context.Context, partitions int, setOffsets func() error) error {
	defer w.abort(ctx)
	first := w.stages[0].target
	if err := first.Topic().Create(ctx, first.Client); err != nil {
		return err
	}
	partitions = cmp.Or(partitions, len(w.stages))
	for _, s := range w.stages[:partitions] {
		if err := s.findLeftovers(ctx); err != nil {
			return errUnreadable(s.target, err)
		}
	}
	for _, s := range w.stages {
		w.total += s.digest.Keys
		if err := s.flush(); err != nil { // a disk that is too small for the stage should show before the first change
			return err
		}
	}

	err := w.begin(ctx, partitions)
	if err == nil {
		err = setOffsets()
	}
	for _, s := range w.stages {
		if err == nil {
			err = w.commitRecords(ctx, s)
		}
	}
	if err == nil {
		err = w.commitCheckpoints(ctx, w.stages, (*stage).finalCheckpoint)
	}
	if errors.Is(err, stream.ErrFenced) {
		err = fmt.Errorf("an instance or another import has started meanwhile: %w", err)
	}
	return fault.About("the import has not finished, so keep the file and repeat it", err)
}

// begin says in each partition that an import is running. A split adds partitions only once the old ones say so.
func (w *writer) begin(ctx context.Context, partitions int) error {
	first := w.stages[0].target
	topic := first.Partition().Topic
	w.partitions = poll.Partitions(topic, partitions)
	if err := w.commitCheckpoints(ctx, w.stages[:partitions], (*stage).firstCheckpoint); err != nil || partitions == len(w.stages) {
		return err
	}
	if _, err := first.Admin.EnsureTopic(ctx, topic, stream.TopicConfig{Partitions: len(w.stages)}); err != nil {
		return fault.About("adding partitions to "+topic, err)
	}
	w.partitions = poll.Partitions(topic, len(w.stages))
	return w.commitCheckpoints(ctx, w.stages[partitions:], (*stage).firstCheckpoint)
}

// findLeftovers adds the live keys of the topic that the file lacks to the stage.
func (s *stage) findLeftovers(ctx context.Context) error {
	staged := s.records
	return s.target.ReadAll(ctx, func(records []stream.Record) error {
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
	})
}

func (s *stage) flush() error {
	if err := s.records.flush(); err != nil {
		return err
	}
	return s.records.cache.Flush()
}

// commitRecords writes the records of a stage. It repeats a transaction that was too large for a slow link in smaller ones.
func (w *writer) commitRecords(ctx context.Context, s *stage) error {
	left := cache.Span{From: follower.StateKeys.From, To: cache.Prefixed(leftoverPrefix).To}
	for {
		limit := w.maxBytes()
		written := w.written
		next, err := w.commitSome(ctx, s, left, limit)
		switch {
		case err == nil && next == "":
			return nil
		case err == nil:
			left.From = next
		case w.txn != nil && stream.NeedsAbort(err) && w.maxBytes() < min(limit, w.bytes):
			if w.txn.Abort(ctx) != nil {
				return err
			}
			w.txn = nil
			w.written = written
		default:
			return err
		}
	}
}

func (w *writer) maxBytes() int { return min(form.MaxBatchBytes, w.size.Limit()) }

var errTxnFull = errors.New("the transaction is full")

// commitSome commits the first records of a span, up to the one that fills limit. It returns the next key, or "" if there is none.
func (w *writer) commitSome(ctx context.Context, s *stage, span cache.Span, limit int) (next string, _ error) {
	began := time.Now()
	w.bytes = 0
	err := cache.Visit(ctx, s.records.cache, span, func(p cache.Pair) error {
		if w.bytes >= limit {
			next = p.Key
			w.progress.Report("writing the state", min(w.written, w.total), w.total)
			return errTxnFull
		}
		if key, isLeftover := strings.CutPrefix(p.Key, leftoverPrefix); isLeftover {
			p = cache.Pair{Key: key}
		}
		return w.produce(ctx, s, p)
	})
	if err != nil && !errors.Is(err, errTxnFull) {
		return "", err
	}
	err = w.commit(ctx)
	w.size.Ended(w.bytes, time.Since(began), err)
	return next, err
}

func (w *writer) commitCheckpoints(ctx context.Context, stages []*stage, checkpointOf func(*stage) form.Checkpoint) error {
	for _, s := range stages {
		if err := w.produce(ctx, s, cache.Pair{Key: form.CheckpointKey, Value: checkpointOf(s).Encode()}); err != nil {
			return err
		}
	}
	return w.commit(ctx)
}

// produce adds a record to the open transaction, or to a new one. A record that fails also fails the commit.
func (w *writer) produce(ctx context.Context, s *stage, p cache.Pair) (err error) {
	if w.txn == nil {
		plan := client.TxnPlan{Partitions: w.partitions}
		if w.txn, err = w.producer.Begin(plan.Mark(ctx)); err != nil {
			return err
		}
		w.record.Topic = s.target.Partition().Topic
	}
	w.record.Partition = int32(s.target.Shard.Index)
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
