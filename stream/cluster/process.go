package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

type processFunc = func(ctx context.Context, tx stream.Txn, rs []stream.Record) error

// process is one call of Process.
type process struct {
	cfg stream.ProcessConfig
	fn  processFunc
	p   *producer
	c   *consumer
}

func (c *client) Process(ctx context.Context, cfg stream.ProcessConfig, fn processFunc) (err error) {
	if err := cfg.Validate(); err != nil {
		return err
	}
	cfg.Consumer.ManualCommit, cfg.Consumer.Isolation = true, stream.ReadCommitted
	p, err := c.NewProducer(ctx, cfg.Producer)
	if err != nil {
		return err
	}
	co, err := c.NewConsumer(ctx, cfg.Consumer)
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), c.o.RequestTimeout)
		defer cancel()
		if err = errors.Join(err, p.Close(ctx)); co != nil { // the transaction ends before the partitions move
			err = errors.Join(err, co.Close(ctx))
		}
	}()
	if err != nil {
		return err
	}
	return (&process{cfg, fn, p.(*producer), co.(*consumer)}).run(ctx)
}

func (x *process) run(ctx context.Context) error {
	txnCtx := ctx
	if d := x.cfg.DrainTimeout; d > 0 {
		drain, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
		defer cancel(nil)
		defer context.AfterFunc(ctx, func() {
			sleep(drain, d)
			cancel(fmt.Errorf("%w: ProcessConfig.DrainTimeout, %v, has passed", kafka.ErrTimeout, d))
		})()
		txnCtx = drain
	}
	for failures := 0; ; {
		switch err := x.runOnce(ctx, txnCtx); {
		case ctx.Err() != nil && txnCtx != ctx && err != nil:
			return errors.Join(ctx.Err(), cmp.Or(context.Cause(txnCtx), err))
		case ctx.Err() != nil:
			return ctx.Err()
		case err == nil:
			failures = 0
		case !canRetryProcess(err):
			return err
		default:
			x.p.c.o.Logger.Warn("processing failed; will retry in a new transaction",
				"id", kafka.Printable(x.p.session.name), "error", err)
			failures++
			sleep(ctx, retryInterval+backoff(failures))
		}
	}
}

// runOnce polls, and processes the records in one transaction, which runs under txnCtx. After an error that allows a
// retry, the transaction is aborted and the records will be read again.
func (x *process) runOnce(ctx, txnCtx context.Context) error {
	from := map[stream.TopicPartition]int64{}
	var input commitCall
	rs, err := x.c.poll(ctx, pollCall{max: pollLimit(x.cfg.MaxRecords), wait: forever, onTake: func(rs []stream.Record) {
		input = x.c.newCommit(offsetsAfter(rs))
		for _, r := range slices.Backward(rs) {
			from[partition(r.Topic, r.Partition)] = r.Offset
		}
	}})
	if failed, ok := errors.AsType[*stream.PartitionError](err); ok {
		x.c.Resume(failed.TopicPartition)
	}
	if err != nil {
		return err
	}
	tx, err := x.p.Begin(txnCtx)
	if err != nil {
		return err
	}
	if err = x.transform(txnCtx, tx.(*transaction), rs, input); err == nil || !canRetryProcess(err) {
		return err
	}
	if aborted := untilDecided(ctx, tx.Abort); aborted != nil && !errors.Is(aborted, kafka.ErrTxnDone) {
		return aborted
	}
	for tp, offset := range from {
		_ = x.c.Seek(tp, offset) // if the partition is lost, its next owner starts at the committed offset
	}
	return err
}

func (x *process) transform(ctx context.Context, tx *transaction, rs []stream.Record, input commitCall) error {
	if err := x.fn(ctx, processTxn{tx}, rs); err != nil {
		return err
	}
	if err := x.c.checkTopics(ctx, input); err != nil {
		return err
	}
	g, err := x.c.committer(input)
	if err != nil {
		return err
	}
	if err := tx.sendOffsets(ctx, g, input.offsets); err != nil {
		return err
	}
	return untilDecided(ctx, tx.Commit)
}

// untilDecided repeats Commit or Abort while the cluster does not respond.
func untilDecided(ctx context.Context, end func(context.Context) error) error {
	for {
		if err := end(ctx); ctx.Err() != nil || !kafka.IsRetriable(kafka.Certain(err)) {
			return err
		}
		sleep(ctx, retryInterval)
	}
}

// canRetryProcess reports whether a new transaction may succeed after err.
func canRetryProcess(err error) bool {
	permanent := kafka.IsFatal(err) || isUnwritable(err) || isAny(err, kafka.ErrInvalidTopic, kafka.ErrUnknownTopic,
		kafka.ErrCorrupt, kafka.ErrUnsupported, ErrAccessDenied, context.Canceled, context.DeadlineExceeded)
	return !permanent && (kafka.IsRetriable(kafka.Certain(err)) || kafka.NeedsAbort(err) || isCommitRejected(err))
}

// processTxn is the transaction that fn gets.
type processTxn struct{ *transaction }

var errProcessEnds = fmt.Errorf("%w: Process ends the transaction; return nil or an error", kafka.ErrUnsupported)

func (processTxn) Commit(context.Context) error { return errProcessEnds }
func (processTxn) Abort(context.Context) error  { return errProcessEnds }
