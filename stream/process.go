package stream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/wheel"
)

// Process runs an exactly-once consume-transform-produce loop. fn receives up to ProcessConfig.MaxRecords records and
// sends its output through tx. The output and the group's offsets are committed in one transaction.
//
// Process returns when ctx ends (its error), the engine closes (ErrClosed), another producer takes the transactional id
// (ErrFenced), or an error is permanent, such as an error from fn or a damaged partition. Any other error aborts the
// transaction, and the records of the partitions that the member still owns are read again. That includes an
// eviction, a transaction timeout, and an error from fn for which IsRetriable is true.
//
// The consumer uses ReadCommitted and ManualCommit. To share the work, several programs or goroutines use one Group,
// each with its own TransactionalID.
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
	x := process{e: e, max: c.MaxRecords, drains: c.DrainTimeout > 0, fn: fn, p: p.(*producer)}
	defer func() { err = errors.Join(err, x.close(ctx)) }()
	co, err := e.newConsumer(ctx, c.Consumer, true)
	if err != nil {
		return err
	}
	x.c = co.(*consumer)
	txnCtx, cancel := drainContext(ctx, c.DrainTimeout)
	defer cancel()
	for {
		if err := x.runOnce(ctx, txnCtx); err != nil {
			return err
		}
	}
}

// drainContext returns a context that ends timeout after ctx. Its timer is not on the wheel, so that it also fires if
// the engine closes meanwhile.
func drainContext(ctx context.Context, timeout time.Duration) (context.Context, func()) {
	if timeout == 0 {
		return ctx, func() {}
	}
	drain, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		select {
		case <-time.After(timeout):
			cancel(fmt.Errorf("%w: ProcessConfig.DrainTimeout, %v, has passed", kafka.ErrTimeout, timeout))
		case <-drain.Done():
		}
	})
	return drain, func() {
		stop()
		cancel(nil)
	}
}

// Validate reports all invalid settings at once. The error matches ErrInvalidConfig.
func (c *ProcessConfig) Validate() error {
	errs := []error{c.Producer.Validate(), c.Consumer.Validate(), notNegative("DrainTimeout", c.DrainTimeout)}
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
	drains   bool // DrainTimeout is set
	fn       func(ctx context.Context, tx Txn, rs []Record) error
	p        *producer
	c        *consumer // nil until created
	failures int       // consecutive failures
}

// close closes the producer, which ends any open transaction, and then the consumer.
func (x *process) close(ctx context.Context) error {
	ctx, cancel := x.closeContext(ctx)
	defer cancel()
	err := x.p.Close(ctx)
	if x.c != nil {
		err = errors.Join(err, x.c.Close(ctx))
	}
	return err
}

// closeContext returns a context that outlives ctx and ends after Options.CloseTimeout.
func (x *process) closeContext(ctx context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	timeout := wheel.NewTimer(func() { cancel(fmt.Errorf("%w: Options.CloseTimeout has passed", kafka.ErrTimeout)) })
	x.e.b.Wheel().Schedule(timeout, x.e.o.CloseTimeout)
	return ctx, func() {
		x.e.b.Wheel().Cancel(timeout)
		cancel(nil)
	}
}

// runOnce polls and processes the records in one transaction, which runs under txnCtx. An error ends the loop.
func (x *process) runOnce(ctx, txnCtx context.Context) error {
	rs, err := x.c.pollSlice(ctx, x.max, true)
	if err != nil {
		return x.handlePollError(ctx, err)
	}
	if len(rs) == 0 {
		return nil
	}
	from, to := offsetRanges(rs) // before fn can modify rs
	x.c.beginTransform(from)
	defer x.c.rewind(nil)
	tx, err := x.beginTxn(ctx)
	if err != nil {
		x.seekBack(from)
		return x.retryOrFail(ctx, err)
	}
	if err = x.transform(txnCtx, tx, rs, to); err == nil {
		err = x.commitTxn(txnCtx, tx)
	}
	if err == nil {
		x.failures = 0
		return nil
	}
	if x.drains && ctx.Err() != nil { // closing the producer aborts
		return errors.Join(ctx.Err(), cmp.Or(context.Cause(txnCtx), err))
	}
	if aerr := x.abortTxn(ctx, tx); aerr != nil {
		return errors.Join(err, aerr)
	}
	x.seekBack(from)
	return x.retryOrFail(ctx, err)
}

// offsetRanges returns each partition's position before and after rs.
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

// handlePollError returns nil if the loop can continue after a failed poll.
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

// transform calls fn and adds the offsets after rs to the transaction.
func (x *process) transform(ctx context.Context, tx *transaction, rs []Record, to Offsets) error {
	if err := x.fn(ctx, processTxn{tx}, rs); err != nil {
		return err
	}
	id, cs, err := x.c.commitsOf(to)
	if err != nil {
		return err
	}
	if id.notMember {
		return fmt.Errorf("%w: the consumer is not currently a member of group %s",
			kafka.ErrUnknownMember, kafka.Printable(x.c.c.Group))
	}
	return tx.sendOffsets(ctx, id.Identity, cs)
}

// commitTxn commits, and retries until the outcome is known.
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

// abortTxn aborts, and retries while the metadata store is down. If ctx ends, closing the producer finishes the abort.
func (x *process) abortTxn(ctx context.Context, tx *transaction) error {
	err := tx.Abort(ctx)
	for ctx.Err() == nil && (IsRetriable(err) || errors.Is(err, kafka.ErrOutcomeUnknown)) {
		if werr := x.backOff(ctx); werr != nil {
			return err
		}
		err = tx.Abort(ctx)
	}
	if ctx.Err() != nil || errors.Is(err, kafka.ErrTxnDone) { // the engine's Close aborted it
		return nil
	}
	return err
}

// seekBack rewinds the partitions that the member still owns.
func (x *process) seekBack(from map[TopicPartition]int64) {
	for tp, offset := range from {
		_ = x.c.Seek(tp, offset) // if the partition has moved, its new owner starts at the committed offset
	}
}

// retryOrFail backs off before the next attempt, or returns the error if it is permanent.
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

// canRetryProcess reports whether a new transaction may succeed after err.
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
	// An unknown outcome here is that of a record, and its transaction has been aborted.
	return IsRetriable(err) || NeedsAbort(err) || isCommitRejected(err) || errors.Is(err, kafka.ErrOutcomeUnknown)
}

// backOff waits before a retry, longer after each consecutive failure.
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
	MaxRecords int // per transaction; the default is 500
	// DrainTimeout is how long the running function and its commit may go on after the context has ended. The function's
	// context ends that much later, and has no deadline. No further records are read. Process still returns the
	// context's error, joined with ErrTimeout or another cause if the transaction did not finish. The default,
	// 0, aborts at once.
	DrainTimeout time.Duration
}
