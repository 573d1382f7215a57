package stream

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/txn"
)

// transaction implements Txn. Its records take the producer's normal path, except that each partition is registered
// with the coordinator before its first record.
type transaction struct {
	p  *producer
	id txn.Producer
	// alsoWrite, if not nil, adds writes to the metadata batch that commits the transaction; see txn.EndRequest.AlsoWrite.
	alsoWrite func(*meta.Batch)
	// skipsRemote lets a commit return before the remote store has it, even with Remote.Sync.
	skipsRemote bool
	// onSend, if not nil, is called before records or offsets are added.
	onSend func()
	bounds bound.Scope

	ending chan struct{} // semaphore held by Commit or Abort
	mu     struct {
		sync.Mutex
		done       bool
		stopped    bool                           // Commit or Abort is running
		senders    int                            // running calls that send records or offsets
		idle       chan struct{}                  // closed when senders reaches 0 while stopped
		used       bool                           // the coordinator may know of it
		hasContent bool                           // a partition or offsets have been added
		partitions map[*broker.Partition]struct{} // registered with the coordinator
		abortErr   error                          // why it can only be aborted
		jobs       map[string]int64               // records with an id or a due time, by topic
	}
}

// Begin opens a transaction.
func (p *producer) Begin(ctx context.Context) (Txn, error) {
	tx, err := p.begin(usercode.OrBackground(ctx))
	if err != nil {
		return nil, err
	}
	return tx, nil
}

func (p *producer) begin(ctx context.Context) (*transaction, error) {
	if p.c.TransactionalID == "" {
		return nil, fmt.Errorf("%w: ProducerConfig.TransactionalID is empty", kafka.ErrInvalidTxnState)
	}
	if err := ctx.Err(); err != nil {
		return nil, kafka.ContextError(ctx)
	}
	if p.closed.Load() {
		return nil, kafka.ErrClosed
	}
	tx := &transaction{p: p, bounds: bound.Scope{IsTxn: true}, ending: make(chan struct{}, 1)}
	tx.mu.partitions = map[*broker.Partition]struct{}{}
	// Close may find tx as soon as it is swapped in. The lock keeps its abort from reading the id before that is set.
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if !p.txn.CompareAndSwap(nil, tx) {
		return nil, fmt.Errorf("%w: the producer's last transaction is still open", kafka.ErrInvalidTxnState)
	}
	tx.id = p.identity() // after the swap: the previous transaction may just have changed it
	if p.closed.Load() { // Close may have missed tx
		p.txn.CompareAndSwap(tx, nil)
		return nil, kafka.ErrClosed
	}
	return tx, nil
}

// beginSend registers a call that sends. If it succeeds, the caller must call endSend. It fails rather than waits during Commit
// or Abort, because both wait for callbacks, which may send.
func (tx *transaction) beginSend() error {
	if tx.onSend != nil {
		tx.onSend()
	}
	tx.mu.Lock()
	defer tx.mu.Unlock()
	switch {
	case tx.mu.done:
		return kafka.ErrTxnDone
	case tx.p.e.killed.Load():
		return kafka.ErrClosed
	case tx.mu.stopped:
		return fmt.Errorf("%w: Commit or Abort is in progress", kafka.ErrInvalidTxnState)
	}
	tx.mu.senders++
	return nil
}

func (tx *transaction) endSend() {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if tx.mu.senders--; tx.mu.senders == 0 && tx.mu.idle != nil {
		close(tx.mu.idle)
		tx.mu.idle = nil
	}
}

// blockSends refuses new sends and waits for running ones, before Commit or Abort. interrupt, if not nil, makes them return
// early. If blockSends succeeds, the caller must call unblockSends.
func (tx *transaction) blockSends(ctx context.Context, interrupt func()) error {
	if err := tx.p.e.errIfKilled(); err != nil {
		return err
	}
	if err := tx.beginEnding(ctx); err != nil {
		return err
	}
	tx.mu.Lock()
	done, idle := tx.mu.done, make(chan struct{})
	tx.mu.stopped = true
	if tx.mu.senders > 0 {
		tx.mu.idle = idle
	} else {
		close(idle)
	}
	tx.mu.Unlock()
	if done {
		tx.unblockSends()
		return kafka.ErrTxnDone
	}
	if interrupt != nil {
		interrupt()
	}
	select {
	case <-idle:
		return nil
	case <-ctx.Done():
		tx.unblockSends()
		return kafka.ContextError(ctx)
	}
}

// beginEnding acquires tx.ending. A callback does not wait for it, because the holder may be waiting for the callback.
func (tx *transaction) beginEnding(ctx context.Context) error {
	if tx.p.insideCallback() {
		select {
		case tx.ending <- struct{}{}:
			return nil
		default:
			return errInProduceCallback
		}
	}
	select {
	case tx.ending <- struct{}{}:
		return nil
	case <-ctx.Done():
		return kafka.ContextError(ctx)
	}
}

func (tx *transaction) unblockSends() {
	tx.mu.Lock()
	tx.mu.stopped, tx.mu.idle = false, nil
	tx.mu.Unlock()
	<-tx.ending
}

func (tx *transaction) Produce(ctx context.Context, r *Record, fn func(Receipt, error)) {
	ctx = usercode.OrBackground(ctx)
	if err := tx.beginSend(); err != nil {
		tx.p.queueCallback(fn, Receipt{}, err)
		return
	}
	defer tx.endSend()
	tx.p.produce(ctx, r, fn)
}

func (tx *transaction) ProduceSync(ctx context.Context, r *Record) (Receipt, error) {
	ctx = usercode.OrBackground(ctx)
	if err := tx.beginSend(); err != nil {
		return Receipt{}, err
	}
	defer tx.endSend()
	var rec Receipt
	err := tx.p.produceSync(ctx, r, &rec)
	return rec, err
}

func (tx *transaction) ProduceAll(ctx context.Context, rs []Record, out []Result) ([]Result, error) {
	ctx = usercode.OrBackground(ctx)
	if err := tx.beginSend(); err != nil {
		return allFailed(rs, out, err), err
	}
	defer tx.endSend()
	return tx.p.produceAll(ctx, rs, out)
}

// addPartition registers a partition with the coordinator before its first record. No partitionProducer is locked.
func (tx *transaction) addPartition(ctx context.Context, p *broker.Partition) error {
	tx.mu.Lock()
	_, joined := tx.mu.partitions[p]
	abortErr := tx.mu.abortErr
	tx.mu.Unlock()
	if abortErr != nil {
		return tx.abortError(abortErr)
	}
	if joined {
		return nil
	}
	tx.markUsed()
	if err := tx.p.e.b.Transactions.AddToTxn(ctx, tx.p.c.TransactionalID, tx.id, p); err != nil {
		return err
	}
	tx.mu.Lock()
	defer tx.mu.Unlock()
	tx.mu.partitions[p] = struct{}{}
	tx.mu.hasContent = true
	return nil
}

// markUsed notes that the coordinator may know of the transaction.
func (tx *transaction) markUsed() {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	tx.mu.used = true
}

// markAbortOnly prevents a commit, because part of the transaction has failed.
func (tx *transaction) markAbortOnly(err error) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if tx.mu.abortErr == nil {
		tx.mu.abortErr = err
	}
}

func (tx *transaction) abortError(err error) error {
	if errors.Is(err, kafka.ErrTxnAborted) || errors.Is(err, kafka.ErrFenced) {
		return err
	}
	return fmt.Errorf("%w: %w", kafka.ErrTxnAborted, kafka.Certain(err)) // it no longer matters if the record was written
}

// failTxn marks the open transaction, if any, as abort-only after a record has failed. It returns the error to report
// for the record.
func (p *producer) failTxn(err error) error {
	tx := p.txn.Load()
	if tx == nil || err == nil {
		return err
	}
	tx.markAbortOnly(err)
	return tx.abortError(err)
}

func (tx *transaction) SendOffsets(ctx context.Context, g GroupMetadata, o Offsets) error {
	ctx = usercode.OrBackground(ctx)
	if err := ctx.Err(); err != nil {
		return kafka.ContextError(ctx)
	}
	if err := tx.beginSend(); err != nil {
		return err
	}
	defer tx.endSend()
	cs, err := tx.p.e.commitsAs(g, o)
	if err != nil {
		return tx.offsetsError(err)
	}
	return tx.sendOffsets(ctx, group.Identity{
		Group: g.Group, MemberID: g.MemberID, InstanceID: g.InstanceID, Generation: g.Generation,
	}, cs)
}

// sendOffsets adds offsets to the transaction. A member that the group has removed can never do so again.
func (tx *transaction) sendOffsets(ctx context.Context, id group.Identity, cs []broker.Commit) error {
	if len(cs) == 0 {
		return nil
	}
	if err := tx.p.e.awaitBackgroundCommits(ctx, id.Group); err != nil {
		return tx.offsetsError(err)
	}
	tx.markUsed()
	err := tx.p.e.b.Transactions.CommitOffsetsInTxn(ctx, tx.p.c.TransactionalID, tx.id, id, cs)
	if err != nil {
		return tx.offsetsError(err)
	}
	tx.mu.Lock()
	defer tx.mu.Unlock()
	tx.mu.hasContent = true
	return nil
}

// offsetsError returns the error for offsets that could not be added. If another member may own their partitions now,
// the transaction becomes abort-only.
func (tx *transaction) offsetsError(err error) error {
	if !client.IsCommitRejected(err) || errors.Is(err, kafka.ErrFenced) {
		return err
	}
	tx.markAbortOnly(err)
	return tx.abortError(err)
}

func (tx *transaction) countJob(topic string) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if tx.mu.jobs == nil {
		tx.mu.jobs = map[string]int64{}
	}
	tx.mu.jobs[topic]++
}

func (tx *transaction) Commit(ctx context.Context) error {
	ctx = usercode.OrBackground(ctx)
	if err := tx.commit(ctx); err != nil {
		return err
	}
	tx.throttleForQueues(ctx)
	return nil
}

// throttleForQueues waits while an open queue is behind with the topics to which the transaction has sent records with an id or
// a due time. Call it after the commit; see producer.throttleForQueues.
func (tx *transaction) throttleForQueues(ctx context.Context) {
	tx.mu.Lock()
	jobs := tx.mu.jobs
	tx.mu.jobs = nil
	tx.mu.Unlock()
	for topic, count := range jobs {
		tx.p.e.b.Queues().Throttle(ctx, topic, count)
	}
}

// commit is Commit without the wait for queues.
func (tx *transaction) commit(ctx context.Context) error {
	if tx.p.insideCallback() {
		return errInProduceCallback
	}
	if err := tx.blockSends(ctx, nil); err != nil {
		return err
	}
	defer tx.unblockSends()
	if err := tx.p.flush(ctx); err != nil {
		return err
	}
	// This check comes after the flush, because a record that fails during the flush prevents the commit.
	if err := tx.checkNotAborted(); err != nil {
		return err
	}
	return tx.endTxn(ctx, true)
}

// checkNotAborted returns an error if the transaction can only be aborted.
func (tx *transaction) checkNotAborted() error {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if tx.mu.abortErr != nil {
		return tx.abortError(tx.mu.abortErr)
	}
	return nil
}

func (tx *transaction) Abort(ctx context.Context) error {
	ctx = usercode.OrBackground(ctx)
	err := tx.abort(ctx)
	if err == nil && !tx.p.insideCallback() {
		_ = chans.Await(ctx, tx.p.callbacks.done()) // the transaction has ended, and an error would say that it has not
	}
	return err
}

// abort is Abort without the long wait for callbacks.
func (tx *transaction) abort(ctx context.Context) error {
	aborted := fmt.Errorf("%w: by Abort", kafka.ErrTxnAborted)
	err := tx.blockSends(ctx, func() {
		tx.markAbortOnly(aborted)
		tx.p.interruptWaits(aborted) // calls that wait would delay the abort
	})
	tx.p.resumeWaits(aborted) // before there can be another transaction
	if err != nil {
		return err
	}
	defer tx.unblockSends()
	tx.p.eachPartition(func(pp *partitionProducer) { // buffered records need not be appended
		pp.mu.Lock()
		defer pp.mu.Unlock()
		if pp.mu.acc != nil {
			tx.p.failBuffered(pp, func(*producerBatch) bool { return true }, func(*producerBatch) error { return aborted })
		}
	})
	if err := tx.p.awaitBatches(ctx); err != nil {
		return err
	}
	if !tx.p.insideCallback() { // callbacks usually run before the end, as in Commit, but cannot prevent it
		select {
		case <-tx.p.callbacks.done():
		case <-time.After(usercode.Patience):
		case <-ctx.Done():
		}
	}
	return tx.endTxn(ctx, false)
}

// endTxn sends the decision to the coordinator, if the coordinator may know of the transaction. All batches have been
// acknowledged.
func (tx *transaction) endTxn(ctx context.Context, commit bool) error {
	tx.mu.Lock()
	used, content := tx.mu.used, tx.mu.hasContent
	tx.mu.Unlock()
	if !used {
		tx.markDone(tx.id)
		return nil
	}
	// If nothing could be added, the coordinator may have no open transaction, and would refuse a commit. It accepts an abort, which
	// has the same effect then.
	next, err := tx.p.e.b.Transactions.EndTxn(ctx, txn.EndRequest{
		ID: tx.p.c.TransactionalID, Producer: tx.id, Commit: commit && content, AlsoWrite: tx.alsoWrite,
	})
	wasCommitted := errors.Is(err, kafka.ErrInvalidTxnState) && !commit // by a call whose outcome was not known
	isCommitted := wasCommitted || (commit && err == nil)
	if isCommitted && !tx.skipsRemote {
		// After an error the transaction stays open, so that the caller can ask again.
		if err := tx.p.e.b.Remote.Await(ctx); err != nil {
			return err
		}
	}
	switch {
	case errors.Is(err, kafka.ErrTxnAborted):
		tx.markAbortOnly(err)
		return err
	case wasCommitted:
		tx.markDone(next)
		return fmt.Errorf("%w: it has been committed", kafka.ErrInvalidTxnState)
	case err != nil:
		return err
	}
	tx.markDone(next)
	return nil
}

// explainTxnError replaces the log's rejection of a late batch with the coordinator's reason: the transaction was
// aborted, or another instance has the id.
func (p *producer) explainTxnError(pp *partitionProducer, err error) error {
	tx := p.txn.Load()
	if tx == nil || (!errors.Is(err, kafka.ErrFenced) && !errors.Is(err, kafka.ErrInvalidTxnState)) {
		return err
	}
	// The partition has been added already. The call only makes the coordinator check the producer.
	if why := p.e.b.Transactions.AddToTxn(context.Background(), p.c.TransactionalID, tx.id, pp.p); why != nil {
		return why
	}
	return err
}

// markDone prepares the producer for the next transaction. With a new id or epoch its sequences restart.
func (tx *transaction) markDone(next txn.Producer) {
	tx.mu.Lock()
	tx.mu.done = true
	tx.mu.Unlock()
	p := tx.p
	if next != tx.id {
		p.eachPartition(func(pp *partitionProducer) {
			pp.mu.Lock()
			defer pp.mu.Unlock()
			pp.mu.log = nil // attachLog reloads the sequence
		})
		p.id.Store(&next)
	}
	p.txn.CompareAndSwap(tx, nil)
}

// closeTxn aborts the open transaction and releases the transactional id. If that fails, the transaction timeout,
// Engine.Close or the next producer with the id cleans up.
func (p *producer) closeTxn(ctx context.Context) error {
	if p.c.TransactionalID == "" {
		return nil
	}
	var err error
	if tx := p.txn.Load(); tx != nil {
		err = tx.abort(ctx)
		switch {
		case errors.Is(err, kafka.ErrTxnDone), errors.Is(err, kafka.ErrInvalidTxnState):
			err = nil // it has ended, perhaps in a Commit whose outcome was not known
		case errors.Is(err, errInProduceCallback): // a Commit waits for the caller, and must fail; LeaveTxn aborts
			tx.markAbortOnly(kafka.ErrClosed)
			err = nil
		}
	}
	err = errors.Join(err, p.e.b.Transactions.LeaveTxn(ctx, p.c.TransactionalID, p.identity()))
	if errors.Is(err, kafka.ErrFenced) {
		return nil // the newer instance has cleaned up
	}
	return err
}
