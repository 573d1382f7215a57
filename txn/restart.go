package txn

import (
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// This file decides what becomes of external producers and their open transactions when the process starts again.

// ErrRecordsLost is matched, together with kafka.ErrTxnAborted, if a transaction was aborted because it may have lost records. Its
// producer is not fenced: it can abort the transaction and continue.
var ErrRecordsLost = errors.New("records of the transaction may be lost")

// recordsLost returns the error for a transaction that may have lost records. cause names the event during which it was open.
func recordsLost(cause string) error {
	return fmt.Errorf("%w: %w: it was open during %s", kafka.ErrTxnAborted, ErrRecordsLost, cause)
}

// resume continues a transaction that was open at the last shutdown, or aborts it if it may have lost records.
func (t *txn) resume() {
	stored := t.record()
	t.logs = map[meta.PartitionID]Log{}
	t.resumed = true
	for _, o := range stored.Offsets {
		t.markPendingOffsets(o.Group, map[meta.PartitionID]meta.Offset{
			o.Partition: {Offset: o.Offset, LeaderEpoch: o.Epoch, Time: o.Time, Metadata: o.Metadata},
		})
	}

	var cause error // why records may be lost
	switch {
	case t.coordinator.predatesRestore(stored.ProducerID):
		cause = errors.New("the directory was restored")
	case !stored.Synced && (t.options.Unclean || t.beganIn != t.options.Epoch()):
		cause = errors.New("its records were acknowledged before their sync, and a crash or a storage error followed")
	}
	for _, p := range stored.Partitions {
		handle, err := t.options.Logs.Log(p)
		if err != nil && !errors.Is(err, kafka.ErrUnknownTopic) {
			cause = err
		}
		t.logs[p] = handle
	}
	if cause == nil {
		return
	}
	if err := t.abortAsLost(context.Background(), cause); err != nil {
		t.options.Logger.Warn("cannot abort transaction; it ends with its timeout", "id", t.name, "error", err)
	}
}

// abortAsLost aborts the open transaction. Even if that fails, it can no longer commit.
func (t *txn) abortAsLost(ctx context.Context, cause error) error {
	t.options.Logger.Warn("aborting transaction: it may have lost records", "id", t.name, "cause", cause)
	t.abortCause = fmt.Errorf("%w: %w", ErrRecordsLost, cause)
	return t.abort(ctx)
}

// AbortCut aborts the open transactions of external producers that include a partition, and for which cut reports true. Call it before
// records of that partition are given up. A transaction from before the restart is aborted whatever cut reports: if its first batch is
// damaged, the log does not know where it began.
func (c *Coordinator) AbortCut(ctx context.Context, part meta.PartitionID, cut func(Producer) bool) error {
	for _, t := range c.all() {
		err := t.exclusive(ctx, func() error {
			if t.evicted || !t.external || c.Verify(part, t.current()) != nil {
				return nil
			}
			if !t.resumed && !cut(t.current()) {
				return nil
			}
			if err := t.resolveDoubt(); err != nil || t.state() != Ongoing {
				return err
			}
			return t.abortAsLost(ctx, errors.New("damaged records were given up"))
		})
		if err != nil && err != errEvicted {
			return err
		}
	}
	return nil
}

// predatesRestore reports whether a producer id was issued before the last restore.
func (c *Coordinator) predatesRestore(producerID int64) bool {
	return producerID >= 0 && producerID < c.options.FirstProducerID
}

// survivedRestore reports whether p may be the instance that was using the id when the directory was restored from a backup. The
// restored store may not know that instance's epoch, its producer id, or even the transactional id. Nor does it know what p has written
// since the backup, so p must abort. The first instance to abort, or to call Init, gets a new producer id, which fences all others.
func (t *txn) survivedRestore(p Producer) bool {
	if !t.coordinator.predatesRestore(p.ID) {
		return false
	}
	if t.state() == none {
		// The store does not know the id, which p may have begun to use after the backup.
		return true
	}
	stored := t.current()
	if !t.coordinator.predatesRestore(stored.ID) {
		// An instance has got a new producer id since the restore, and has fenced p.
		return false
	}
	if last, _, ok := t.lastEnded(); ok && p == last {
		// The backup has the end of p's last transaction, but p may have missed the answer.
		return true
	}
	// A producer that is older than the stored one was fenced before the backup, unless it has missed the answer to its own Init.
	notOlder := p.ID > stored.ID || (p.ID == stored.ID && p.Epoch >= stored.Epoch)
	return notOlder || t.initializedBy(p)
}

// initializedBy reports whether the current producer is the answer to an Init of p.
func (t *txn) initializedBy(p Producer) bool {
	before := t.record().Before
	return before != nil && p == Producer{before.ProducerID, before.Epoch}
}

// endAfterRestore handles End for an instance that has survived a restore. A commit fails unless the backup already has it. An abort
// gives the instance a new producer, unless it keeps its epoch.
func (t *txn) endAfterRestore(ctx context.Context, req EndRequest) (next Producer, err error) {
	last, committed, ok := t.lastEnded()
	switch {
	case req.Commit && ok && committed && req.Producer == last && last != t.current():
		// The backup has this commit. If the producer kept its epoch, the stored commit could belong to an earlier transaction.
		return t.current(), nil
	case req.Commit:
		return Producer{}, recordsLost("a restore")
	case req.KeepEpoch:
		return req.Producer, nil // the client calls Init next
	}

	timeout := t.timeout()
	if t.state() == none {
		timeout = MaxTimeout // only Init carries the real timeout, and a shorter one could abort all the producer's work
	}
	t.external = true
	return t.init(ctx, timeout, &req.Producer)
}
