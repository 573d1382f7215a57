package stream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/diskwatch"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/txn"
)

// producer implements Producer on an engine. A record of Produce or ProduceAll takes these steps:
//
//  1. producer_topic.go finds its topic and asks the partitioner for a partition. producer_bound.go waits for room there.
//  2. producer_partition.go validates it and adds it to the open batch.
//  3. producer_send.go appends the batch, retries it, waits for the sync and acknowledges it.
//  4. producer_callbacks.go runs its callback, or producer_sync.go wakes the waiting caller.
//
// A ProduceSync that finds nothing buffered appends directly, on the caller's goroutine (producer_sync.go).
type producer struct {
	e              *Engine
	c              ProducerConfig
	id             atomic.Pointer[txn.Producer] // id and epoch; they change between transactions
	named          *broker.NamedProducer        // nil without a name
	maxRecordBytes int                          // of a record in a batch of its own
	// syncTimeout says that DeliveryTimeout applies to ProduceSync too.
	syncTimeout bool
	manual      bool // the partitioner is ManualPartitioner
	sticky      bool // the partitioner is KeyPartitioner
	halts       bool // see client.WithHalt

	partitionWarning client.PartitionWarning
	bounds           bound.Caller
	unplaced         unplacedSequences

	txn            atomic.Pointer[transaction] // the open transaction, or nil
	closed         atomic.Bool
	forceClose     atomic.Bool                   // Close has stopped waiting for batches
	ended          chan struct{}                 // closed when shutDown has ended
	lastTopic      atomic.Pointer[topicProducer] // the topic of the last record
	topics         sync.Map                      // topic name → *topicProducer
	topicsMu       sync.Mutex                    // held to change topics; guards the next two fields
	retired        []*topicProducer              // deleted topics with unacknowledged batches
	retiredMetrics ProducerMetrics               // totals of topics removed from retired
	rejected       atomic.Int64                  // failed records that no partitionStats has counted

	pool        bufferPool
	buffers     sync.Pool  // *[]byte of BatchSize
	large       sync.Pool  // *[]byte above BatchSize, each for a batch of one record
	batches     sync.Pool  // *producerBatch
	compressors sync.Pool  // *compressor
	senders     workerPool // append the batches that callers do not
	preparers   workerPool // senders for partitions that are not prepared; see producer_many.go
	many        manyPartitions
	ackers      workerPool   // wait for syncs
	acking      atomic.Int32 // partitions that wait for a sync; see accumulator.acking
	unsynced    atomic.Int64 // bytes of the batches in flight
	ctx         context.Context
	cancel      context.CancelCauseFunc // ends the waits of ackers
	callbacks   callbacks
	unreported  client.Unreported
}

// NewProducer returns a producer of this engine.
func (e *Engine) NewProducer(ctx context.Context, c ProducerConfig) (Producer, error) {
	ctx = usercode.OrBackground(ctx)
	p, err := diskwatch.Result(ctx, e.b.Disk(), func() (*producer, error) { return e.newProducer(ctx, c) },
		func(p *producer) { _ = p.Close(context.Background()) })
	if err == nil {
		err = e.register(p)
	}
	if err != nil {
		return nil, err
	}
	return p, nil
}

// newProducer returns a producer that Engine.Close does not close.
func (e *Engine) newProducer(ctx context.Context, c ProducerConfig) (*producer, error) {
	if err := c.Validate(); err != nil {
		return nil, err
	}
	backend.AnswerProbe(ctx, admin{e})
	syncTimeout := c.DeliveryTimeout > 0
	ackers := maxAckers
	if e.b.Remote.Syncs() {
		syncTimeout = true
		c.MaxInFlight = cmp.Or(c.MaxInFlight, defaultRemoteMaxInFlight)
		ackers = math.MaxInt // a partition that queued for one would wait for the next upload
	}
	c = c.withDefaults()
	p := &producer{e: e, c: c, maxRecordBytes: c.MaxMessageBytes, syncTimeout: syncTimeout, ended: make(chan struct{})}
	p.halts = client.Halts(ctx)
	p.bounds.Init(ctx, c.FailWhenFull, inAnyCallback, p.flushForMemory)
	p.bounds.Recheck = p.recheckWait
	p.pool.init(c.BufferMemory)
	p.buffers.New = func() any { b := make([]byte, 0, c.BatchSize); return &b }
	p.batches.New = func() any { return new(producerBatch) }
	p.compressors.New = func() any {
		return &compressor{c: batch.NewCompressor(batch.Codec(c.Compression), c.CompressionLevel)}
	}
	p.senders.work, p.senders.maxWorkers = p.sendLingered, maxSenders
	p.preparers.work, p.preparers.maxWorkers = p.sendLingered, broker.ManyLogsAtOnce
	p.ackers.work, p.ackers.maxWorkers = p.awaitSync, ackers
	p.callbacks.p = p
	p.callbacks.timer.Init(p.callbacks.startNow)
	_, p.sticky = c.Partitioner.(*keyPartitioner)
	_, p.manual = c.Partitioner.(manualPartitioner)
	var id txn.Producer
	var err error
	switch {
	case c.Name != "":
		p.named, id.ID, id.Epoch, err = e.b.Producers.OpenNamedProducer(c.Name)
	case c.TransactionalID != "":
		id, err = e.b.Transactions.InitTxn(ctx, txn.InitRequest{ID: c.TransactionalID, Timeout: c.TransactionTimeout, Local: true})
	default:
		id.ID, err = e.b.Producers.NewProducerID()
	}
	if err != nil {
		return nil, err
	}
	p.id.Store(&id)
	p.ctx, p.cancel = context.WithCancelCause(context.Background())
	return p, nil
}

// identity returns the current producer id and epoch.
func (p *producer) identity() txn.Producer { return *p.id.Load() }

func (p *producer) Produce(ctx context.Context, r *Record, fn func(Receipt, error)) {
	ctx = usercode.OrBackground(ctx)
	if p.c.TransactionalID != "" {
		if fn == nil && p.acks(r) != AcksNone { // the record is in no transaction that could report it
			p.unreported.Add(p.e.o.Logger, errNeedsTxn)
		}
		p.queueCallback(fn, Receipt{}, errNeedsTxn)
		return
	}
	p.produce(ctx, r, fn)
}

func (p *producer) produce(ctx context.Context, r *Record, fn func(Receipt, error)) {
	r = p.interceptSend(r)
	var ticket bound.Ticket
	var pp *partitionProducer
	err := client.Refusal(ctx)
	if err == nil {
		pp, err = p.partitionFor(ctx, r, nil, &ticket)
	}
	if err == nil {
		pp.mu.Lock()
		if !p.putFast(pp, r, fn) {
			err = p.bufferLocked(ctx, pp, r, batchEntry{fn: fn})
		}
		if !ticket.IsZero() {
			pp.holdTicket(ticket)
		}
		pp.mu.Unlock()
	}
	if err != nil {
		p.reportRecord(&batchEntry{fn: fn, acks: p.acks(r)}, Receipt{}, p.rejectRecord(err))
	}
}

// rejectRecord counts a record that was never buffered, and returns the error to report for it. A bound counts its refusals itself.
func (p *producer) rejectRecord(err error) error {
	if !errors.Is(err, kafka.ErrFull) {
		p.rejected.Add(1)
	}
	return p.failTxn(err)
}

var errNeedsTxn = fmt.Errorf("%w: a transactional producer must use the Txn that Begin returns", kafka.ErrNoTxn)

// Flush sends all buffered records and waits for their callbacks.
func (p *producer) Flush(ctx context.Context) error {
	ctx = usercode.OrBackground(ctx)
	if p.insideCallback() {
		return errInProduceCallback
	}
	if p.closed.Load() {
		if err := chans.Await(ctx, p.ended); err != nil {
			return err
		}
	}
	if err := cmp.Or(p.flush(ctx), p.e.errIfKilled()); err != nil {
		return err
	}
	return p.unreported.Take()
}

var errInProduceCallback = fmt.Errorf("%w: a produce callback cannot wait for callbacks", kafka.ErrUnsupported)

func (p *producer) insideCallback() bool { return p.callbacks.runner.IsCurrent() }

func (p *producer) flush(ctx context.Context) error {
	if err := p.awaitBatches(ctx); err != nil {
		return err
	}
	return chans.Await(ctx, p.callbacks.done())
}

// awaitBatches sends all buffered records and waits for their outcomes, but not for their callbacks.
func (p *producer) awaitBatches(ctx context.Context) error {
	var c syncCall
	if err := p.flushPartitions(ctx, p.eachPartition, &c); err != nil {
		return kafka.Certain(err) // each record gets its own outcome
	}
	return c.wait(ctx)
}

// flushPartition sends the partition's buffered batches. If c is not nil, it will wait for all unacknowledged ones.
// Linger is ignored: a blocked caller sends nothing more, so lingering would gain nothing.
func (p *producer) flushPartition(pp *partitionProducer, c *syncCall) {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	a := pp.mu.acc
	if a == nil {
		return
	}
	if c != nil {
		for _, b := range a.newestBatches() {
			if b != nil {
				c.increment()
				b.flushes = append(b.flushes, c)
			}
		}
	}
	a.due = a.open != nil
	p.drain(pp, senderBatches)
}

func (p *producer) Close(ctx context.Context) error {
	ctx, done := p.e.grace.Extend(usercode.OrBackground(ctx))
	defer done()
	first := !p.closed.Swap(true)
	var err error
	switch {
	case first:
		err = p.shutDown(ctx)
	case !p.insideCallback():
		err = chans.Await(ctx, p.ended)
	}
	if !p.insideCallback() && !p.e.killed.Load() && !usercode.Await(ctx, p.callbacks.idle()) {
		err = errors.Join(err, fmt.Errorf("%w: %w", kafka.ErrClosed, usercode.ErrBlocked))
	}
	if first {
		p.e.unregister(p)
	}
	return errors.Join(err, p.e.errIfKilled(), p.unreported.Take())
}

// shutDown gives every record its outcome, and stops all goroutines except the callback goroutine. It does not depend on that
// goroutine, so a blocked callback cannot hang it.
func (p *producer) shutDown(ctx context.Context) error {
	defer close(p.ended)
	p.interruptWaits(kafka.ErrClosed)
	txnErr := p.closeTxn(ctx)
	err := p.awaitBatches(ctx)
	if err != nil {
		err = kafka.ErrClosed
		p.forceClose.Store(true)
		p.cancel(err)
		p.eachPartition(p.failAll)
	}
	p.eachPartition(p.stopPartition)
	p.preparers.wait()
	p.senders.wait()
	p.ackers.wait()
	if p.named == nil && p.c.TransactionalID == "" { // no later producer gets this id
		p.eachPartition(func(pp *partitionProducer) { pp.p.ForgetProducer(p.identity().ID) })
	}
	p.e.b.Wheel().Cancel(&p.callbacks.timer)
	p.callbacks.startNow()
	p.cancel(nil)
	return errors.Join(err, txnErr)
}

// interruptWaits fails the calls that wait for memory or for room, and all that would wait later. resumeWaits undoes it.
func (p *producer) interruptWaits(err error) {
	p.pool.disable(err)
	p.bounds.Interrupt(err)
}

func (p *producer) resumeWaits(err error) {
	p.pool.enable(err)
	p.bounds.Resume(err)
}

// failAll fails the partition's batches with kafka.ErrClosed. Close calls it when its context has ended.
func (p *producer) failAll(pp *partitionProducer) {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	a := pp.mu.acc
	if a == nil {
		return
	}
	for a.inflight.len() > 0 {
		b := a.inflight.pop()
		if b.err == nil && b.upto > 0 {
			b.err = kafka.OutcomeUnknown(kafka.ErrClosed)
		}
		p.acknowledge(b)
	}
	p.failBuffered(pp, func(*producerBatch) bool { return true }, func(*producerBatch) error { return kafka.ErrClosed })
}

// stopPartition waits for a running drain, then cancels the partition's timers.
func (p *producer) stopPartition(pp *partitionProducer) {
	pp.mu.Lock()
	defer pp.mu.Unlock()
	a := pp.mu.acc
	if a == nil {
		return
	}
	if a.draining {
		quiet := make(chan struct{})
		a.drained = quiet
		pp.mu.Unlock()
		<-quiet
		pp.mu.Lock()
	}
	p.e.b.Wheel().Cancel(&a.linger)
	p.e.b.Wheel().Cancel(&a.retry)
	p.disarmDeadline(a)
}
