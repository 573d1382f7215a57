package stream

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/txn"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

// transaction implements Txn. Its records go the way of all records of their producer; what is different is that
// partitions are announced before the first one goes there, and what the end waits for.
type transaction struct {
	p   *producer
	who txn.Producer

	ending chan struct{} // has room for the call that ends
	mu     struct {
		sync.Mutex
		done    bool
		stopped bool                           // it is being ended
		senders int                            // calls that send
		idle    chan struct{}                  // closed when the last of them returns, if it is being ended
		used    bool                           // the coordinator may know of it
		content bool                           // something has become part of it
		joined  map[*broker.Partition]struct{} // announced
		broken  error                          // why it can only be aborted
	}
}

// Begin opens a transaction.
func (p *producer) Begin(ctx context.Context) (Txn, error) {
	if p.c.TransactionalID == "" {
		return nil, fmt.Errorf("%w: ProducerConfig.TransactionalID is empty", kafka.ErrInvalidTxnState)
	}
	if err := ctx.Err(); err != nil {
		return nil, kafka.ContextError(ctx)
	}
	if p.closed.Load() {
		return nil, kafka.ErrClosed
	}
	tx := &transaction{p: p, ending: make(chan struct{}, 1)}
	tx.mu.joined = map[*broker.Partition]struct{}{}
	if !p.txn.CompareAndSwap(nil, tx) {
		return nil, fmt.Errorf("%w: the producer's last transaction is still open", kafka.ErrInvalidTxnState)
	}
	tx.who = p.who()     // not before: the last one may just have ended
	if p.closed.Load() { // Close may have looked before
		p.txn.CompareAndSwap(tx, nil)
		return nil, kafka.ErrClosed
	}
	return tx, nil
}

// who is the producer as logs and the coordinator know it.
func (p *producer) who() txn.Producer { return *p.self.Load() }

// send begins a call that sends; sent ends it. It does not wait for one that ends the transaction: that waits for
// promises, which may send.
func (tx *transaction) send() error {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	switch {
	case tx.mu.done:
		return kafka.ErrTxnDone
	case tx.mu.stopped:
		return fmt.Errorf("%w: it is being ended", kafka.ErrInvalidTxnState)
	}
	tx.mu.senders++
	return nil
}

func (tx *transaction) sent() {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if tx.mu.senders--; tx.mu.senders == 0 && tx.mu.idle != nil {
		close(tx.mu.idle)
		tx.mu.idle = nil
	}
}

// stop begins the call that ends the transaction, when those that send have returned, which hurry, if it is set, has
// them do; again undoes it.
func (tx *transaction) stop(ctx context.Context, hurry func()) error {
	select {
	case tx.ending <- struct{}{}:
	case <-ctx.Done():
		return kafka.ContextError(ctx)
	}
	tx.mu.Lock()
	done, idle := tx.mu.done, make(chan struct{})
	if tx.mu.stopped = true; tx.mu.senders > 0 {
		tx.mu.idle = idle
	} else {
		close(idle)
	}
	tx.mu.Unlock()
	if done {
		tx.again()
		return kafka.ErrTxnDone
	}
	if hurry != nil {
		hurry()
	}
	select {
	case <-idle:
		return nil
	case <-ctx.Done():
		tx.again()
		return kafka.ContextError(ctx)
	}
}

func (tx *transaction) again() {
	tx.mu.Lock()
	tx.mu.stopped, tx.mu.idle = false, nil
	tx.mu.Unlock()
	<-tx.ending
}

func (tx *transaction) Produce(ctx context.Context, r *Record, promise func(Receipt, error)) {
	if err := tx.send(); err != nil {
		tx.p.answer(&entry{promise: promise}, Receipt{}, err)
		return
	}
	defer tx.sent()
	tx.p.produce(ctx, r, promise)
}

func (tx *transaction) ProduceSync(ctx context.Context, r *Record) (Receipt, error) {
	if err := tx.send(); err != nil {
		return Receipt{}, err
	}
	defer tx.sent()
	return tx.p.produceSync(ctx, r)
}

func (tx *transaction) ProduceAll(ctx context.Context, rs []Record, out []Result) ([]Result, error) {
	if err := tx.send(); err != nil {
		return allFailed(rs, out, err), err
	}
	defer tx.sent()
	return tx.p.produceAll(ctx, rs, out)
}

// join announces a partition before the first record goes there. The lane is not locked.
func (tx *transaction) join(ctx context.Context, p *broker.Partition) error {
	tx.mu.Lock()
	_, joined := tx.mu.joined[p]
	broken := tx.mu.broken
	tx.mu.Unlock()
	if broken != nil {
		return tx.brokenError(broken)
	}
	if joined {
		return nil
	}
	tx.use()
	if err := tx.p.e.b.AddToTxn(ctx, tx.p.c.TransactionalID, tx.who, p); err != nil {
		return err
	}
	tx.mu.Lock()
	defer tx.mu.Unlock()
	tx.mu.joined[p] = struct{}{}
	tx.mu.content = true
	return nil
}

// use notes that the coordinator may know of the transaction.
func (tx *transaction) use() {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	tx.mu.used = true
}

// fail makes the transaction one that can only be aborted: something that was to be part of it is not.
func (tx *transaction) fail(err error) {
	tx.mu.Lock()
	defer tx.mu.Unlock()
	if tx.mu.broken == nil {
		tx.mu.broken = err
	}
}

func (tx *transaction) brokenError(err error) error {
	if errors.Is(err, kafka.ErrTxnAborted) || errors.Is(err, kafka.ErrFenced) {
		return err
	}
	return fmt.Errorf("%w: %w", kafka.ErrTxnAborted, kafka.Certain(err)) // whether the record is in the log is all the same
}

// failTxn takes note of a record that is not written: the transaction that is open, if there is one, can only be
// aborted then, and so says what it returns.
func (p *producer) failTxn(err error) error {
	tx := p.txn.Load()
	if tx == nil || err == nil {
		return err
	}
	tx.fail(err)
	return tx.brokenError(err)
}

func (tx *transaction) SendOffsets(ctx context.Context, g GroupMetadata, o Offsets) error {
	if err := ctx.Err(); err != nil {
		return kafka.ContextError(ctx)
	}
	if err := tx.send(); err != nil {
		return err
	}
	defer tx.sent()
	cs, err := tx.p.e.commitsAs(g, o)
	if err != nil {
		return tx.withoutOffsets(err)
	}
	return tx.sendOffsets(ctx, group.Identity{
		Group: g.Group, MemberID: g.MemberID, InstanceID: g.InstanceID, Generation: g.Generation,
	}, cs, nil)
}

// sendOffsets makes offsets part of the transaction. A member that the group does not know any more cannot do so ever
// again; followed, if it is set, finds out whether the member has gone on to another generation meanwhile.
func (tx *transaction) sendOffsets(
	ctx context.Context, id group.Identity, cs []broker.Commit, followed func(id *group.Identity) bool,
) error {
	if len(cs) == 0 {
		return nil
	}
	tx.use()
	err := tx.p.e.b.CommitOffsetsInTxn(ctx, tx.p.c.TransactionalID, tx.who, id, cs)
	if errors.Is(err, kafka.ErrIllegalGeneration) && followed != nil && followed(&id) {
		err = tx.p.e.b.CommitOffsetsInTxn(ctx, tx.p.c.TransactionalID, tx.who, id, cs)
	}
	if err != nil {
		return tx.withoutOffsets(err)
	}
	tx.mu.Lock()
	defer tx.mu.Unlock()
	tx.mu.content = true
	return nil
}

// withoutOffsets is the error of offsets that are not part of the transaction. If that is so since somebody else reads
// there now, it can only be aborted.
func (tx *transaction) withoutOffsets(err error) error {
	if !fenced(err) || errors.Is(err, kafka.ErrFenced) {
		return err
	}
	tx.fail(err)
	return tx.brokenError(err)
}

func (tx *transaction) Commit(ctx context.Context) error {
	if err := tx.stop(ctx, nil); err != nil {
		return err
	}
	defer tx.again()
	if err := tx.p.flush(ctx); err != nil {
		return err
	}
	tx.mu.Lock()
	broken := tx.mu.broken
	tx.mu.Unlock()
	if broken != nil {
		return tx.brokenError(broken)
	}
	return tx.end(ctx, true)
}

func (tx *transaction) Abort(ctx context.Context) error {
	aborted := fmt.Errorf("%w: by Abort", kafka.ErrTxnAborted)
	err := tx.stop(ctx, func() {
		tx.fail(aborted)
		tx.p.memory.shut(aborted) // who waits for it would hold the end up
	})
	tx.p.memory.open(aborted) // before there can be another transaction
	if err != nil {
		return err
	}
	defer tx.again()
	tx.p.eachLane(func(ln *partitionProducer) { // what has not been handed over need not be
		ln.mu.Lock()
		defer ln.mu.Unlock()
		if ln.mu.acc != nil {
			tx.p.fail(ln, func(*producerBatch) bool { return true }, func(*producerBatch) error { return aborted })
		}
	})
	if err := tx.p.flush(ctx); err != nil {
		return err
	}
	return tx.end(ctx, false)
}

// end tells the coordinator, if it knows of the transaction. Nothing is on its way.
func (tx *transaction) end(ctx context.Context, commit bool) error {
	tx.mu.Lock()
	used, content := tx.mu.used, tx.mu.content
	tx.mu.Unlock()
	if !used {
		tx.finish(tx.who)
		return nil
	}
	next, err := tx.p.e.b.EndTxn(ctx, txn.EndRequest{ID: tx.p.c.TransactionalID, Producer: tx.who, Commit: commit && content})
	switch {
	case errors.Is(err, kafka.ErrTxnAborted):
		tx.fail(err)
		return err
	case errors.Is(err, kafka.ErrInvalidTxnState) && !commit: // a commit whose outcome was not known
		tx.finish(next)
		return fmt.Errorf("%w: it has been committed", kafka.ErrInvalidTxnState)
	case err != nil:
		return err
	}
	tx.finish(next)
	return nil
}

// explain turns the log's word that a batch comes too late into the coordinator's, who knows why: the transaction has
// been aborted, or another instance has the id.
func (p *producer) explain(ln *partitionProducer, err error) error {
	tx := p.txn.Load()
	if tx == nil || !errors.Is(err, kafka.ErrFenced) && !errors.Is(err, kafka.ErrInvalidTxnState) {
		return err
	}
	if why := p.e.b.AddToTxn(context.Background(), p.c.TransactionalID, tx.who, ln.p); why != nil {
		return why
	}
	return err
}

// finish makes the producer ready for the next transaction, as who it is then: its sequences begin anew.
func (tx *transaction) finish(next txn.Producer) {
	tx.mu.Lock()
	tx.mu.done = true
	tx.mu.Unlock()
	p := tx.p
	if next != tx.who {
		p.eachLane(func(ln *partitionProducer) {
			ln.mu.Lock()
			defer ln.mu.Unlock()
			ln.mu.life = nil // enterLife finds out
		})
		p.self.Store(&next)
	}
	p.txn.CompareAndSwap(tx, nil)
}

// closeTxn aborts the transaction that is open when the producer closes, and lets the id go. What of that does not
// succeed is done by the transaction's timeout, the engine's Close, or whoever has the id next.
func (p *producer) closeTxn(ctx context.Context) error {
	if p.c.TransactionalID == "" {
		return nil
	}
	var err error
	if tx := p.txn.Load(); tx != nil {
		if err = tx.Abort(ctx); errors.Is(err, kafka.ErrTxnDone) || errors.Is(err, kafka.ErrInvalidTxnState) {
			err = nil // it has ended, perhaps in a Commit whose outcome was not known
		}
	}
	if err = errors.Join(err, p.e.b.LeaveTxn(ctx, p.c.TransactionalID, p.who())); errors.Is(err, kafka.ErrFenced) {
		return nil // whoever has the id has done it
	}
	return err
}

// attributes are those of the producer's batches.
func (p *producer) attributes() int16 {
	if p.c.TransactionalID != "" {
		return batch.AttrTransactional
	}
	return 0
}
