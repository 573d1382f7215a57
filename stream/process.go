package stream

import (
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/wheel"
)

// Process runs consume, transform, produce, so that each record that is read has its effect once: fn gets up to
// ProcessConfig.MaxRecords records and sends what becomes of them by tx, and both, and where the group stands then, are
// committed together. It returns when ctx ends (its error), the engine or the id is taken over (ErrClosed, ErrFenced),
// or with what cannot be helped: an error of fn, or of a partition that is damaged. Every other error, a rebalance and
// a transaction that took too long among them, aborts the transaction, and the same records, or those that the member
// has then, are read again; so is an error of fn that IsRetriable.
//
// The consumer reads committed records, and commits nothing by itself. Several programs or goroutines share the work
// with one Group, each with a TransactionalID of its own.
func (e *Engine) Process(
	ctx context.Context, c ProcessConfig, fn func(ctx context.Context, tx Txn, rs []Record) error,
) (err error) {
	if err := c.Validate(); err != nil {
		return err
	}
	c.Consumer.ManualCommit, c.Consumer.Isolation = true, ReadCommitted
	p, err := e.NewProducer(ctx, c.Producer)
	if err != nil {
		return err
	}
	x := process{e: e, max: c.MaxRecords, fn: fn, p: p.(*producer)}
	defer func() { err = errors.Join(err, x.close(ctx)) }()
	co, err := e.NewConsumer(ctx, c.Consumer)
	if err != nil {
		return err
	}
	x.c = co.(*consumer)
	for {
		if err := x.runOnce(ctx); err != nil {
			return err
		}
	}
}

// Validate reports all faults at once; they match ErrInvalidConfig.
func (c *ProcessConfig) Validate() error {
	errs := []error{c.Producer.Validate(), c.Consumer.Validate()}
	if c.Producer.TransactionalID == "" {
		errs = append(errs, fmt.Errorf("%w: Producer.TransactionalID is empty", kafka.ErrInvalidConfig))
	}
	if c.Consumer.Group == "" {
		errs = append(errs, fmt.Errorf("%w: Consumer.Group is empty", kafka.ErrInvalidConfig))
	}
	if c.MaxRecords < 0 {
		errs = append(errs, fmt.Errorf("%w: MaxRecords is %d", kafka.ErrInvalidConfig, c.MaxRecords))
	}
	return errors.Join(errs...)
}

// process is one call of Process.
type process struct {
	e        *Engine
	max      int
	fn       func(ctx context.Context, tx Txn, rs []Record) error
	p        *producer
	c        *consumer // nil: not made yet
	failures int       // that have failed, one after the other
}

// close ends the producer, and with it a transaction that is open, and the consumer.
func (x *process) close(ctx context.Context) error {
	ctx, cancel := x.closeContext(ctx)
	defer cancel()
	err := x.p.Close(ctx)
	if x.c != nil {
		err = errors.Join(err, x.c.Close(ctx))
	}
	return err
}

// closeContext is a context for what has to be done even if ctx has ended, up to Options.CloseTimeout.
func (x *process) closeContext(ctx context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	timeout := wheel.NewTimer(func() { cancel(fmt.Errorf("%w: Options.CloseTimeout has passed", kafka.ErrTimeout)) })
	x.e.b.Wheel().Schedule(timeout, x.e.o.CloseTimeout)
	return ctx, func() {
		x.e.b.Wheel().Cancel(timeout)
		cancel(nil)
	}
}

// runOnce is one transaction, or what keeps one from being begun. Its error ends the loop.
func (x *process) runOnce(ctx context.Context) error {
	rs, err := x.c.Poll(ctx, x.max)
	if err != nil {
		return x.handlePollError(ctx, err)
	}
	if len(rs) == 0 {
		return nil
	}
	from, to := offsetRanges(rs) // not later: rs is fn's
	tx, err := x.beginTxn(ctx)
	if err != nil {
		x.seekBack(from)
		return x.retryOrFail(ctx, err)
	}
	if err = x.transform(ctx, tx, rs, to); err == nil {
		err = x.commitTxn(ctx, tx)
	}
	if err == nil {
		x.failures = 0
		return nil
	}
	if aerr := x.abortTxn(ctx, tx); aerr != nil {
		return errors.Join(err, aerr)
	}
	x.seekBack(from)
	return x.retryOrFail(ctx, err)
}

// offsetRanges returns the positions before records and behind them.
func offsetRanges(rs []Record) (from map[TopicPartition]int64, to Offsets) {
	from, to = map[TopicPartition]int64{}, Offsets{}
	for i := range rs {
		tp := TopicPartition{Topic: rs[i].Topic, Partition: rs[i].Partition}
		if _, ok := from[tp]; !ok {
			from[tp] = rs[i].Offset
		}
		to[tp] = OffsetMetadata{Offset: rs[i].Offset + 1, LeaderEpoch: rs[i].LeaderEpoch}
	}
	return from, to
}

func (x *process) beginTxn(ctx context.Context) (*transaction, error) {
	tx, err := x.p.Begin(ctx)
	if err != nil {
		return nil, err
	}
	return tx.(*transaction), nil
}

// handlePollError goes on after an error of a poll, if it can be.
func (x *process) handlePollError(ctx context.Context, err error) error {
	var late *PollTimeoutError
	var failed *PartitionError
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case errors.As(err, &late):
		return nil // the next poll joins again
	case errors.As(err, &failed) && IsRetriable(failed.Err):
		x.c.Resume(failed.TopicPartition)
	}
	return x.retryOrFail(ctx, err)
}

// processTxn is the transaction that fn gets.
type processTxn struct{ *transaction }

func (processTxn) Commit(context.Context) error {
	return fmt.Errorf("Commit inside Process, which commits the transaction itself: %w", kafka.ErrUnsupported)
}

func (processTxn) Abort(context.Context) error {
	return fmt.Errorf("Abort inside Process; return an error instead: %w", kafka.ErrUnsupported)
}

// transform calls fn, and makes where the group stands behind rs part of the transaction.
func (x *process) transform(ctx context.Context, tx *transaction, rs []Record, to Offsets) error {
	if err := x.fn(ctx, processTxn{tx}, rs); err != nil {
		return err
	}
	id, cs, err := x.c.commitsOf(to)
	if err != nil {
		return err
	}
	if id.notMember {
		return fmt.Errorf("%w: the consumer is not currently a member of group %s", kafka.ErrUnknownMember, x.c.c.Group)
	}
	return tx.sendOffsets(ctx, id.Identity, cs, func(id *group.Identity) bool { return x.c.advanceGeneration(id, cs) })
}

// commitTxn commits, and finds out whether it has if that is not known.
func (x *process) commitTxn(ctx context.Context, tx *transaction) error {
	err := tx.Commit(ctx)
	for !NeedsAbort(err) && (errors.Is(err, kafka.ErrOutcomeUnknown) || errors.Is(err, kafka.ErrMetaFailed)) {
		if werr := x.backOff(ctx); werr != nil {
			return err
		}
		err = tx.Commit(ctx)
	}
	return err
}

// abortTxn aborts. What the store cannot be told now is told when it works again. If ctx ends, closing the producer does
// the rest.
func (x *process) abortTxn(ctx context.Context, tx *transaction) error {
	err := tx.Abort(ctx)
	for ctx.Err() == nil && (IsRetriable(err) || errors.Is(err, kafka.ErrOutcomeUnknown)) {
		if werr := x.backOff(ctx); werr != nil {
			return err
		}
		err = tx.Abort(ctx)
	}
	if ctx.Err() != nil || errors.Is(err, kafka.ErrTxnDone) { // the engine's Close has done it
		return nil
	}
	return err
}

// seekBack goes back in the partitions that are still the member's.
func (x *process) seekBack(from map[TopicPartition]int64) {
	for tp, offset := range from {
		_ = x.c.Seek(tp, offset) // whoever has it now begins at the committed offset
	}
}

// retryOrFail waits before the next try, and returns the error if there is not to be one.
func (x *process) retryOrFail(ctx context.Context, err error) error {
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case !canRetryProcess(err):
		return err
	}
	x.e.o.Logger.Warn("processing failed; will retry in a new transaction", "id", x.p.c.TransactionalID, "error", err)
	return x.backOff(ctx)
}

// canRetryProcess reports whether it may help to do the same again.
func canRetryProcess(err error) bool {
	if IsFatal(err) {
		return false
	}
	for _, permanent := range []error{
		kafka.ErrRecordTooLarge, kafka.ErrInvalidRecord, kafka.ErrInvalidTopic, kafka.ErrUnknownTopic, kafka.ErrCorrupt,
		context.Canceled, context.DeadlineExceeded,
	} {
		if errors.Is(err, permanent) {
			return false
		}
	}
	// of a record, which has been aborted
	return IsRetriable(err) || NeedsAbort(err) || fenced(err) || errors.Is(err, kafka.ErrOutcomeUnknown)
}

// backOff waits a little, longer each time that something fails.
func (x *process) backOff(ctx context.Context) error {
	over := make(chan struct{})
	t := wheel.NewTimer(func() { close(over) })
	x.e.b.Wheel().Schedule(t, min(retryBackoff<<min(x.failures, 10), retryBackoffMax))
	defer x.e.b.Wheel().Cancel(t)
	x.failures++
	select {
	case <-over:
		return nil
	case <-x.c.closing:
		return kafka.ErrClosed
	case <-ctx.Done():
		return ctx.Err()
	}
}

// ProcessConfig configures Client.Process. Producer needs a TransactionalID, Consumer a Group.
type ProcessConfig struct {
	Producer   ProducerConfig
	Consumer   ConsumerConfig
	MaxRecords int // of one transaction; 0: 500
}
