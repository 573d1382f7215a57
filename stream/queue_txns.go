package stream

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// queueTxnPrefix plus a queue's name is the queue's transactional id.
const queueTxnPrefix = "_runnel.queue."

// queueTxns commits the records of Delivery.Finish and Delivery.Save for one queue. No handler holds a transaction open, since
// that would block every job after the transaction's first record. All waiting calls share the next transaction, and so share its
// sync.
type queueTxns struct {
	engine *Engine
	queue  string
	ctx    context.Context // ends when the engine stops waiting for it
	cancel context.CancelCauseFunc

	mu struct {
		sync.Mutex
		waiting    []*txnCall
		unresolved map[*txnCall]struct{} // the waiting calls, and the calls that run has taken
		idle       chan struct{}         // closed when run has ended; nil while run is not running
		closed     bool
		producer   *producer // nil until it is needed; only run sets it
	}
}

// txnPin is a change to a queue that takes effect only if some records are committed: a *lease.Pin, an *unwind.Pin or a
// *mail.Pin.
type txnPin interface {
	Link(places []ledger.Place) error
	NeedsFlush() bool
	Flush(ctx context.Context) error
	AddVoucher(b *meta.Batch)
	IsCommitted() (bool, error)
	SetInDoubt()
	Resolve(isCommitted bool) error
}

// txnCall is one call of Finish or Save, an undo, or the start of a job by a message.
type txnCall struct {
	pin     txnPin
	records []Record
	linked  []int // the indexes of the records that are children, next rounds or starts
	result  chan error

	observed observedCall
	produced []Result // of the records, in the last transaction that has tried them
}

// answer gives the caller its result, unless the call has been answered already.
func (c *txnCall) answer(err error) {
	select {
	case c.result <- err:
	default:
	}
}

// txnsOf returns the transactions of the queue with that name.
func (e *Engine) txnsOf(name string) *queueTxns {
	e.mu.Lock()
	defer e.mu.Unlock()
	t := e.mu.queueTxns[name]
	if t == nil {
		t = &queueTxns{engine: e, queue: name}
		t.ctx, t.cancel = context.WithCancelCause(context.Background())
		t.mu.unresolved = map[*txnCall]struct{}{}
		e.mu.queueTxns[name] = t
	}
	return t
}

// call commits the records of c and resolves its pin, and with Remote.Sync waits for the remote store. If ctx ends first, the
// commit continues in the background.
func (t *queueTxns) call(ctx context.Context, c *txnCall) error {
	return t.engine.confirm(ctx, t.await(ctx, c))
}

// await queues c for the next transaction, and waits for its result. Unlike call, it does not wait for the remote store.
func (t *queueTxns) await(ctx context.Context, c *txnCall) error {
	c.result = make(chan error, 1)
	t.mu.Lock()
	if t.mu.closed {
		t.mu.Unlock()
		return errors.Join(kafka.ErrClosed, c.pin.Resolve(false))
	}
	t.mu.waiting = append(t.mu.waiting, c)
	t.mu.unresolved[c] = struct{}{}
	if t.mu.idle == nil {
		t.mu.idle = make(chan struct{})
		go t.run()
	}
	t.mu.Unlock()

	select {
	case err := <-c.result:
		return err
	case <-ctx.Done():
		return kafka.OutcomeUnknown(kafka.ContextError(ctx))
	}
}

// run commits one transaction after the other, until no call waits.
func (t *queueTxns) run() {
	for {
		t.mu.Lock()
		calls := t.mu.waiting
		t.mu.waiting = nil
		if len(calls) == 0 {
			close(t.mu.idle)
			t.mu.idle = nil
			t.mu.Unlock()
			return
		}
		t.mu.Unlock()
		t.commit(calls)
	}
}

// commit commits the records of the calls in one transaction, and answers the calls. A call whose records cannot be produced does
// not fail the others.
func (t *queueTxns) commit(calls []*txnCall) {
	if t.engine.b.IsCache() {
		t.commitOnCluster(calls)
		return
	}
	tx, err := t.begin()
	if err != nil {
		t.resolve(calls, err)
		return
	}

	if err := t.produce(tx, calls); err != nil {
		t.abort(tx)
		t.commitHalves(calls, err)
		return
	}

	for _, c := range calls {
		c.observed.committing(c.produced)
	}
	tx.skipsRemote = true // each call waits for the remote store itself, while the next transaction runs
	tx.alsoWrite = vouchersOf(calls)
	switch err := tx.commit(t.ctx); {
	case errors.Is(err, kafka.ErrOutcomeUnknown):
		t.resolveDoubt(tx, calls, err)
	case err != nil:
		t.abort(tx)
		t.resolve(calls, err)
	default:
		t.resolve(calls, nil)
		tx.throttleForQueues(t.ctx)
	}
}

// commitHalves retries each half of the calls in a transaction of its own, to isolate the call that caused the failure. A single
// call fails.
func (t *queueTxns) commitHalves(calls []*txnCall, failure error) {
	if half := len(calls) / 2; half > 0 {
		t.commit(calls[:half])
		t.commit(calls[half:])
	} else {
		t.resolve(calls, kafka.Certain(failure))
	}
}

func (t *queueTxns) commitOnCluster(calls []*txnCall) {
	link := func(results []Result) error { return t.link(calls, results) }
	err := hidden.Of(&t.engine.o).Commit(recordsOf(calls), link, vouchersOf(calls))
	if err == nil || errors.Is(err, kafka.ErrTimeout) { // in an outage, each half would wait as long again
		t.resolve(calls, err)
		return
	}
	t.commitHalves(calls, err)
}

func recordsOf(calls []*txnCall) (records []Record) {
	for _, c := range calls {
		records = append(records, c.records...)
	}
	return records
}

func vouchersOf(calls []*txnCall) func(*meta.Batch) {
	return func(b *meta.Batch) {
		for _, c := range calls {
			c.pin.AddVoucher(b)
		}
	}
}

func (t *queueTxns) begin() (*transaction, error) {
	if err := context.Cause(t.ctx); err != nil {
		return nil, err
	}
	p := t.mu.producer
	if p == nil {
		var err error
		p, err = t.engine.newProducer(bound.Exempt(t.ctx), ProducerConfig{
			TransactionalID: queueTxnPrefix + t.queue, MaxMessageBytes: lease.MaxNextBytes, BufferMemory: 2 * lease.MaxNextBytes,
			Partitioner: &nextPartitioner{}, TransactionTimeout: client.OwnTransactionTimeout,
		})
		if err != nil {
			return nil, kafka.Certain(err)
		}
		t.setProducer(p)
	}
	return p.begin(t.ctx)
}

func (t *queueTxns) setProducer(p *producer) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.producer = p
}

// produce appends the records of the calls, and makes the links of their children durable.
func (t *queueTxns) produce(tx *transaction, calls []*txnCall) error {
	results, err := tx.ProduceAll(t.ctx, recordsOf(calls), nil)
	if err != nil {
		return err
	}
	return t.link(calls, results)
}

func (t *queueTxns) link(calls []*txnCall, results []Result) error {
	for _, c := range calls {
		var places []ledger.Place
		for _, i := range c.linked {
			at := results[i].Receipt
			places = append(places, placeOf(at.Topic, at.Partition, at.Offset))
		}
		c.produced = results[:len(c.records)]
		results = results[len(c.records):]
		if len(places) > 0 {
			if err := c.pin.Link(places); err != nil {
				return err
			}
		}
	}
	if i := slices.IndexFunc(calls, func(c *txnCall) bool { return c.pin.NeedsFlush() }); i >= 0 {
		return calls[i].pin.Flush(t.ctx)
	}
	return nil
}

// abort aborts tx. If that fails, it drops the producer, and the next producer or the transaction timeout aborts tx.
func (t *queueTxns) abort(tx *transaction) {
	if tx.abort(t.ctx) != nil {
		t.dropProducer(t.ctx)
	}
}

func (t *queueTxns) dropProducer(ctx context.Context) {
	if p := t.mu.producer; p != nil {
		_ = p.Close(client.WithoutGrace(ctx)) // its records belong to a transaction that has no commit
		t.setProducer(nil)
	}
}

// resolveDoubt finds out whether a commit has taken effect. If the engine closes first, the jobs stay in work, and the next
// process finds out.
func (t *queueTxns) resolveDoubt(tx *transaction, calls []*txnCall, cause error) {
	for _, c := range calls {
		c.pin.SetInDoubt()
		c.answer(cause)
	}
	var isCommitted bool
	isKnown := t.retry(func() error {
		err := tx.abort(t.ctx)
		hasEnded := err == nil || errors.Is(err, kafka.ErrInvalidTxnState) || errors.Is(err, kafka.ErrTxnDone) ||
			errors.Is(err, kafka.ErrFenced)
		if hasEnded {
			isCommitted, err = hasVoucher(calls)
		}
		return err
	})
	if tx.p.txn.Load() != nil { // it is fenced, or the engine is closing
		t.dropProducer(t.ctx)
	}
	switch {
	case isKnown && isCommitted:
		t.resolve(calls, nil)
	case isKnown:
		t.resolve(calls, cause)
	}
}

// hasVoucher reports whether the store has the voucher of one of the calls. It has to check them all, because the vouchers of a
// deleted topic are gone.
func hasVoucher(calls []*txnCall) (bool, error) {
	for _, c := range calls {
		if found, err := c.pin.IsCommitted(); found || err != nil {
			return found, err
		}
	}
	return false, nil
}

// retry calls fn until it succeeds, and returns false if the engine begins to close first.
func (t *queueTxns) retry(fn func() error) bool {
	for pause := kafka.StorageBackoff.First; fn() != nil; pause = kafka.StorageBackoff.Next(pause) {
		t.setAllInDoubt()
		select {
		case <-time.After(pause):
		case <-t.engine.closing:
			return false
		}
	}
	return true
}

// setAllInDoubt marks all unresolved calls as in doubt, so that a drain does not wait for calls that a failure is blocking.
func (t *queueTxns) setAllInDoubt() {
	t.mu.Lock()
	calls := slices.Collect(maps.Keys(t.mu.unresolved))
	t.mu.Unlock()
	for _, c := range calls {
		c.pin.SetInDoubt()
	}
}

// resolve ends the pins and answers the calls. Their transaction is committed if err is nil.
func (t *queueTxns) resolve(calls []*txnCall, err error) {
	if err != nil {
		err = fmt.Errorf("cannot commit the records of the job: %w", err)
	}
	for _, c := range calls {
		t.retry(func() error {
			unreadable := c.pin.Resolve(err == nil)
			if unreadable != nil {
				c.pin.SetInDoubt()
				c.answer(kafka.OutcomeUnknown(unreadable))
			}
			return unreadable
		})
		t.mu.Lock()
		delete(t.mu.unresolved, c)
		t.mu.Unlock()
		c.answer(err)
	}
}

// close waits for the calls that are under way, but not for their retries.
func (t *queueTxns) close(ctx context.Context) {
	t.mu.Lock()
	t.mu.closed = true
	idle := t.mu.idle
	t.mu.Unlock()

	defer t.cancel(kafka.ErrClosed)
	if idle != nil && chans.Await(ctx, idle) != nil {
		t.kill()
		return
	}
	t.dropProducer(ctx)
}

// kill fails the calls, and waits for nothing.
func (t *queueTxns) kill() {
	t.cancel(kafka.ErrClosed)
	t.mu.Lock()
	t.mu.closed = true
	p := t.mu.producer
	t.mu.Unlock()
	if p != nil {
		p.kill()
	}
}
