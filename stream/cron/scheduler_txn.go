package cron

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/stream"
)

const (
	// deliveryTimeout is how long a partition that does not answer holds up a transaction, and so the other jobs.
	deliveryTimeout = 20 * time.Second

	// recordsPerCall bounds the memory for the results of ProduceAll.
	recordsPerCall = 4096
)

// rivalBackoff gives the pauses of an instance that another one has fenced. They grow until the other can finish.
var rivalBackoff = kafka.Backoff{First: 20 * time.Millisecond, Longest: 10 * time.Second}

func newTxnSize(c stream.Client) *client.TxnSize {
	return internals.TxnSizeFor(c, client.OwnTransactionTimeout)
}

// inTurn calls fn with turn held.
func (s *Scheduler) inTurn(ctx context.Context, fn func() error) error {
	if s.turn.LockWithin(ctx) != nil {
		return ctx.Err()
	}
	defer s.turn.Unlock()
	if chans.IsClosed(s.closed) {
		return fmt.Errorf("the scheduler %q: %w", s.name, stream.ErrClosed)
	}
	return fn()
}

// view calls look with a table that is up to date. It fences no other instance, unless that instance's open transaction blocks the read.
func (s *Scheduler) view(ctx context.Context, look func()) error {
	lookNow := func() error {
		look()
		return nil
	}
	err := s.inTurn(ctx, func() error {
		if err := s.catchUp(ctx); err != nil {
			return err
		}
		return lookNow()
	})
	if errors.Is(err, errStalled) {
		return s.update(ctx, lookNow)
	}
	return err
}

// maxAborts is how often a change is repeated that the cluster has aborted. A producer on Kafka cannot always tell another
// instance's start from a timeout, but a change that takes too long would do so each time.
const maxAborts = 5

// update is tryUpdate, and tries again for as long as other instances get in the way.
func (s *Scheduler) update(ctx context.Context, change func() error) error {
	aborts := 0
	for attempt := 1; ; attempt++ {
		err := s.tryUpdate(ctx, change)
		if isAborted(err) && aborts < maxAborts {
			aborts++
		} else if !isConflict(err) {
			return err
		}
		if !chans.Sleep(ctx, jitter(rivalBackoff.After(attempt))) {
			return ctx.Err()
		}
	}
}

// isConflict reports whether a call had no effect because of another instance.
func isConflict(err error) bool {
	return isAny(err, stream.ErrFenced, errStalled) && !errors.Is(err, stream.ErrOutcomeUnknown)
}

// isAborted reports whether a transaction was aborted, and is worth retrying. That excludes causes that another attempt would meet again.
func isAborted(err error) bool {
	isLasting := isAny(err, stream.ErrOutcomeUnknown, stream.ErrTimeout, stream.ErrRecordTooLarge, stream.ErrFull)
	return errors.Is(err, stream.ErrTxnAborted) && !isLasting
}

// tryUpdate calls change, which may commit, with a producer and with a table that is up to date.
//
// The order matters. Opening the producer ends the transactions of all other instances, and the table is read after
// that. Another instance can write later only with a newer producer, which fences this one. So a commit succeeds only if
// the table had all earlier commits, and no tick is enqueued twice.
func (s *Scheduler) tryUpdate(ctx context.Context, change func() error) error {
	return s.inTurn(ctx, func() error {
		if s.producer == nil {
			config := stream.ProducerConfig{
				TransactionalID: s.topic(), DeliveryTimeout: deliveryTimeout, TransactionTimeout: client.OwnTransactionTimeout,
			}
			producer, err := s.probe.newProducer(ctx, s.client, config, &s.turns)
			if err != nil {
				return err
			}
			s.producer = producer
		}
		if err := s.catchUp(ctx); err != nil {
			return err
		}
		return change()
	})
}

func (s *Scheduler) catchUp(ctx context.Context) error {
	err := s.table.catchUp(ctx)
	if errors.Is(err, errStalled) {
		s.dropProducer(ctx) // a new one aborts the transaction that is in the way
	}
	if unusable := s.table.unusable; len(unusable) > 0 {
		s.logger.Error("cron: stored jobs cannot run", "jobs", len(unusable),
			"first", kafka.Printable(unusable[0].name), "error", unusable[0].err)
		s.table.unusable = nil
	}
	return err
}

func (s *Scheduler) dropProducer(ctx context.Context) {
	if s.producer != nil {
		closeSoon(ctx, s.producer.Close)
		s.producer = nil
	}
}

func (s *Scheduler) tableRecord(name string, value []byte) stream.Record {
	return stream.Record{Topic: s.topic(), Key: []byte(name), Value: value}
}

// commit writes records in one transaction. If the producer is still there after an error, the transaction has been
// aborted, and the table is still up to date.
func (s *Scheduler) commit(ctx context.Context, records []stream.Record) error {
	if len(records) == 0 {
		return nil
	}
	bytes := 0
	for _, r := range records {
		bytes += batch.SizeBound(r.Key, r.Value, r.Headers) + recordFraming
	}
	began := time.Now()
	err := s.transact(ctx, records, func() { s.txnSize.Ended(bytes, time.Since(began), nil) })
	if !isAborted(err) && !errors.Is(err, stream.ErrFenced) { // Kafka can report a timeout as either
		return err
	}
	s.txnSize.Ended(bytes, time.Since(began), err)
	if bytes > s.txnSize.Limit() && time.Since(began) >= client.OwnTransactionTimeout {
		return fmt.Errorf("%w (about %d bytes): %w", errTooLargeForLink, bytes, err)
	}
	return err
}

var errTooLargeForLink = errors.New("on a slow link, a transaction needs fewer jobs or smaller ones")

// transact runs the transaction of commit. It calls onSent before the round trips that take the same time for any size.
func (s *Scheduler) transact(ctx context.Context, records []stream.Record, onSent func()) error {
	tx, err := s.producer.Begin(ctx)
	if err != nil {
		s.dropProducer(ctx)
		return err
	}
	if err := produceAll(ctx, tx, records); err != nil {
		s.abort(ctx, tx, err)
		return kafka.Certain(err)
	}
	onSent()
	switch err := tx.Commit(ctx); {
	case err == nil:
		return nil
	case errors.Is(err, stream.ErrOutcomeUnknown):
		s.dropProducer(ctx)
		return err
	case isAny(err, stream.ErrTxnAborted, stream.ErrFenced):
		s.abort(ctx, tx, err)
		return err
	default: // such as the end of ctx, after which the commit may still take effect
		s.dropProducer(ctx)
		return kafka.OutcomeUnknown(err)
	}
}

func produceAll(ctx context.Context, tx stream.Txn, records []stream.Record) error {
	var results []stream.Result
	for chunk := range slices.Chunk(records, recordsPerCall) {
		var err error
		if results, err = tx.ProduceAll(ctx, chunk, results); err != nil {
			return err
		}
	}
	return nil
}

// abort ends a transaction that has failed with cause.
func (s *Scheduler) abort(ctx context.Context, tx stream.Txn, cause error) {
	if errors.Is(cause, stream.ErrFenced) || tx.Abort(ctx) != nil {
		s.dropProducer(ctx)
	}
}
