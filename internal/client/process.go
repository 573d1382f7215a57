package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/callctx"
	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/diskwatch"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Errors for a program that misuses Process.
var (
	ErrNilFunction     = fmt.Errorf("%w: the function is nil", kafka.ErrInvalidConfig)
	ErrCommitInProcess = fmt.Errorf("Txn.Commit inside Process, which commits the transaction itself: %w",
		kafka.ErrUnsupported)
	ErrAbortInProcess = fmt.Errorf("Txn.Abort inside Process; return an error instead: %w", kafka.ErrUnsupported)
)

// ErrStartNotCommitted is returned by ProcessDriver.Begin while the group's starting offsets are not committed. If the input were
// processed at that point and failed, the next run would start after the input.
var ErrStartNotCommitted = fmt.Errorf("%w: where the group starts has not been committed yet", kafka.ErrTimeout)

// ProcessDriver is the consumer and the transactional producer behind one call of Process. It holds one input, the
// records of the last Poll, and one transaction at a time. One goroutine calls it.
type ProcessDriver interface {
	// Poll waits for the next input, of up to max records. It returns 0 without an error if it should just be called again, as after an
	// eviction from the group. After an error of a partition that may pass, the next Poll reads that partition again.
	Poll(ctx context.Context, max int) (records int, err error)
	// Input says where the records of the input are.
	Input() Spans
	// Assignment returns the member's partitions.
	Assignment() []kafka.TopicPartition
	// Begin opens the transaction.
	Begin(ctx context.Context) error
	// Transform calls the application's function. The transaction calls onSend before it takes records or offsets.
	Transform(ctx context.Context, onSend func()) error
	// SendOffsets adds the offsets after the input to the transaction.
	SendOffsets(ctx context.Context) error
	// Commit and Abort are one attempt each, with the errors of stream.Txn.
	Commit(ctx context.Context) error
	Abort(ctx context.Context) error
	// InterceptCommit tells the consumer's interceptors that the input is committed.
	InterceptCommit()
	// SeekBack rewinds to the start of the input, in the partitions that the member still owns.
	SeekBack()
	// DropInput ends the work on the input.
	DropInput()

	// Sleep waits for the delay. It returns an error at once if ctx ends or the client closes.
	Sleep(ctx context.Context, delay time.Duration) error
	// CloseContext returns a context for cleaning up, which outlasts ctx but has a time limit.
	CloseContext(ctx context.Context) (context.Context, context.CancelFunc)
}

// Process is the loop of one call of Client.Process. Set the exported fields, and call Run.
type Process struct {
	Driver       ProcessDriver
	Turns        Turns            // of the driver's producer
	DrainTimeout time.Duration    // 0: the end of the context aborts at once
	OnTxnEnd     func(TxnOutcome) // may be nil
	// Permanent lists the errors of this backend that are not worth a retry, in addition to those common to all backends.
	Permanent []error
	// IsOnCluster says that the coordinator may be unreachable for hours, or answer with errors that this client does not know.
	// The loop then waits for the coordinator only if it is going to retry the input.
	IsOnCluster bool
	Logger      *slog.Logger
	Notices     *Notices
	Disk        *diskwatch.Watch // the engine's, whose silences do not count as the time of a call; nil on a cluster
	Group       string
	ID          string // the transactional id, for the logger

	// These are the values in effect, and so not 0.
	MaxRecords                  int
	TxnTimeout, MaxPollInterval time.Duration

	size          batchSize
	contexts      *callctx.Source // of the function's calls
	timeouts      int             // of calls with one record, since the last commit or long call
	longCallAfter int             // the number of timeouts after which the next call is a long one
	failures      int             // since the last commit
	outcome       TxnOutcome      // of the running transaction
	refused       refusedInput
}

// Run processes one input after the other, until ctx ends or an error is permanent. The caller then closes the producer,
// which aborts a transaction that is still open.
func (p *Process) Run(ctx context.Context) error {
	txnCtx, cancel := drainContext(ctx, p.DrainTimeout)
	defer cancel()
	defer p.Notices.setSlow(p.Group, p.ID, "")
	p.size = newBatchSize(p.MaxRecords)
	p.longCallAfter = timeoutsBeforeLongCall
	p.contexts = callctx.NewSource(txnCtx)
	for {
		if err := p.runOnce(ctx, txnCtx); err != nil {
			return err
		}
	}
}

// drainContext returns a context that ends timeout after ctx. Its timer is not the driver's, so that it also fires if
// the client closes meanwhile.
func drainContext(ctx context.Context, timeout time.Duration) (context.Context, func()) {
	if timeout == 0 {
		return ctx, func() {}
	}
	return chans.WithGrace(ctx, timeout, fmt.Errorf("%w: ProcessConfig.DrainTimeout, %v, has passed", kafka.ErrTimeout, timeout))
}

// runOnce polls, and processes the records in one transaction, which runs under txnCtx. An error ends the loop.
func (p *Process) runOnce(ctx, txnCtx context.Context) error {
	records, err := p.Driver.Poll(ctx, p.size.next())
	if err != nil {
		return p.retryOrFail(ctx, err, p.Logger)
	}
	if records == 0 {
		return nil
	}
	defer p.Driver.DropInput()
	if !p.awaitTurn(ctx) {
		p.Driver.SeekBack()
		return ctx.Err()
	}

	failure := p.Driver.Begin(ctx)
	if failure == nil {
		failure, err = p.runTxn(ctx, txnCtx, records)
	}
	if failure == nil && err == nil {
		p.failures = 0
		p.endTurn()
		return nil
	}
	if errors.Is(failure, kafka.ErrFull) {
		p.noteRefusal(ctx)
	}

	logger := p.Logger.With("group", kafka.Printable(p.Group), "records", p.Driver.Input().String())
	if err == nil {
		p.Driver.SeekBack()
		err = p.retryOrFail(ctx, failure, logger)
	}
	if err != nil && ctx.Err() == nil && !errors.Is(err, kafka.ErrClosed) {
		logger.Error("Process has failed on these records, and returns", "id", p.ID, "error", err)
	}
	return err
}

// runTxn calls the function, and commits or aborts. failure is the reason for an abort. An error ends the loop.
func (p *Process) runTxn(ctx, txnCtx context.Context, records int) (failure, err error) {
	p.outcome = TxnAborted
	defer p.reportOutcome(ctx) // also if the function panics

	call, failure := p.callFunction(records)
	returned := time.Now()
	if failure == nil {
		failure = p.Driver.SendOffsets(txnCtx)
	}
	if failure == nil {
		failure = p.commit(txnCtx)
	}
	if p.IsOnCluster {
		call.sending = time.Since(returned)
	}
	if failure == nil {
		p.noteCommit(call)
		return nil, nil
	}
	if p.canRetry(failure) {
		failure = p.noteFailure(call, failure)
	}

	if p.DrainTimeout > 0 && ctx.Err() != nil { // the caller must learn that the drain has failed
		return nil, errors.Join(ctx.Err(), cmp.Or(context.Cause(txnCtx), failure))
	}
	if p.IsOnCluster && !p.canRetry(failure) { // closing the producer aborts, within a time limit
		return failure, nil
	}
	if err := p.abort(ctx); err != nil {
		return nil, errors.Join(failure, err)
	}
	return failure, nil
}

// reportOutcome tells the interceptors and OnTxnEnd how the transaction has ended. If the end of ctx has interrupted a commit,
// reportOutcome first tries to learn the outcome by calling Abort.
func (p *Process) reportOutcome(ctx context.Context) {
	if p.outcome == TxnUnknown {
		ctx, cancel := p.Driver.CloseContext(ctx)
		defer cancel()
		_ = p.abortOnce(ctx) // Process is about to return an error already
	}
	if p.outcome == TxnCommitted {
		p.Driver.InterceptCommit()
	}
	if p.OnTxnEnd != nil {
		p.OnTxnEnd(p.outcome)
	}
}

// commit commits, and retries until the outcome is known.
func (p *Process) commit(ctx context.Context) error {
	for {
		err := p.Driver.Commit(ctx)
		p.outcome = AfterCommit(p.outcome, err)
		undecided := isAny(err, kafka.ErrOutcomeUnknown, kafka.ErrMetaFailed) && !kafka.NeedsAbort(err)
		if !undecided || p.isShutOut(err) {
			return err
		}
		if stopped := p.backOff(ctx); stopped != nil {
			return err
		}
	}
}

// abort aborts, and retries while the coordinator is down. If ctx ends, closing the producer finishes the abort.
func (p *Process) abort(ctx context.Context) error {
	for {
		err := p.abortOnce(ctx)
		if ctx.Err() != nil || errors.Is(err, kafka.ErrTxnDone) { // the client's Close has aborted it
			return nil
		}
		undecided := kafka.IsRetriable(err) || errors.Is(err, kafka.ErrOutcomeUnknown)
		if !undecided || p.isShutOut(err) {
			return err
		}
		if stopped := p.backOff(ctx); stopped != nil {
			return err
		}
	}
}

func (p *Process) abortOnce(ctx context.Context) error {
	err := p.Driver.Abort(ctx)
	p.outcome = AfterAbort(p.outcome, err)
	return err
}

// isShutOut reports whether the producer can never learn an outcome that is unknown, so that asking again is useless.
func (p *Process) isShutOut(err error) bool {
	strangeAnswer := p.IsOnCluster && !kafka.IsRetriable(kafka.Certain(err))
	return strangeAnswer || errors.Is(err, kafka.ErrFenced) || isAny(err, p.Permanent...)
}

// retryOrFail backs off before the next attempt, or returns the error if it is permanent.
func (p *Process) retryOrFail(ctx context.Context, err error, logger *slog.Logger) error {
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case !p.canRetry(err):
		return err
	}
	logger.Warn("processing failed; will retry in a new transaction", "id", p.ID, "error", err)
	delay, _ := delayOf(err)
	return p.backOffAtLeast(ctx, delay)
}

// delayOf returns the delay that the function has asked for with stream.RetryAfter or Snooze. A fatal error ends the loop even so, and
// stream.Reject takes precedence as in a queue.
func delayOf(err error) (delay time.Duration, isAsked bool) {
	delayed, ok := errors.AsType[*kafka.Delayed](err)
	if !ok || kafka.IsFatal(err) || kafka.IsRejection(err) {
		return 0, false
	}
	return delayed.Delay, true
}

// canRetry reports whether a new transaction may succeed after err.
func (p *Process) canRetry(err error) bool {
	if _, isAsked := delayOf(err); isAsked {
		return true
	}
	permanent := isAny(err, kafka.ErrRecordTooLarge, kafka.ErrInvalidRecord, kafka.ErrInvalidTopic,
		kafka.ErrUnknownTopic, kafka.ErrCorrupt, context.Canceled, context.DeadlineExceeded)
	if permanent || kafka.IsFatal(err) || isAny(err, p.Permanent...) {
		return false
	}
	// An unknown outcome here is that of a record, and its transaction has been aborted.
	return kafka.IsRetriable(err) || kafka.NeedsAbort(err) || IsCommitRejected(err) ||
		errors.Is(err, kafka.ErrOutcomeUnknown)
}

// backOff waits before a retry, longer after each consecutive failure.
func (p *Process) backOff(ctx context.Context) error { return p.backOffAtLeast(ctx, 0) }

func (p *Process) backOffAtLeast(ctx context.Context, delay time.Duration) error {
	p.failures++
	return p.Driver.Sleep(ctx, max(delay, RetryBackoff.After(p.failures)))
}

// IsCommitRejected reports whether offsets were refused because the group has moved on without the member: it is not in
// the current generation, has been fenced, or does not own the partition.
func IsCommitRejected(err error) bool {
	return isAny(err, kafka.ErrRebalance, kafka.ErrUnknownMember, kafka.ErrIllegalGeneration, kafka.ErrFenced,
		kafka.ErrNotAssigned)
}

func isAny(err error, targets ...error) bool {
	return err != nil && slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}
