package stream

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/txn"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

// producer implements Producer on an engine. A record of Produce or ProduceAll takes these steps:
//
//  1. producer_partitioner.go chooses its partition.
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
	// syncTimeout is true if DeliveryTimeout was set explicitly. It then applies to ProduceSync too.
	syncTimeout bool
	sticky      bool // the partitioner is KeyPartitioner

	txn            atomic.Pointer[transaction] // the open transaction, or nil
	closed         atomic.Bool
	forceClose     atomic.Bool                   // Close has stopped waiting for batches
	ended          chan struct{}                 // closed when Close has ended
	lastTopic      atomic.Pointer[topicProducer] // the topic of the last record
	topics         sync.Map                      // topic name → *topicProducer
	topicsMu       sync.Mutex                    // held to change topics; guards the next two fields
	retired        []*topicProducer              // deleted topics with unacknowledged batches
	retiredMetrics ProducerMetrics               // totals of topics removed from retired
	rejected       atomic.Int64                  // failed records that no partitionStats has counted

	pool        bufferPool
	buffers     sync.Pool  // *[]byte of BatchSize
	batches     sync.Pool  // *producerBatch
	compressors sync.Pool  // *compressor
	senders     workerPool // append the batches that callers do not
	ackers      workerPool // wait for syncs
	ctx         context.Context
	cancel      context.CancelCauseFunc // ends the waits of ackers
	callbacks   callbacks
}

// Defaults of ProducerConfig.
const (
	defaultBatchSize       = 16 << 10
	defaultMaxBlock        = 60 * time.Second
	defaultDeliveryTimeout = 120 * time.Second
	defaultMaxInFlight     = 5
	defaultBufferMemory    = 32 << 20
)

// maxSenders limits the sender goroutines of a producer. There are several because an append may block while a segment
// is created.
const maxSenders = 4

// NewProducer returns a producer of this engine.
func (e *Engine) NewProducer(ctx context.Context, c ProducerConfig) (Producer, error) {
	if err := c.Validate(); err != nil {
		return nil, err
	}
	syncTimeout := c.DeliveryTimeout > 0
	c = c.withDefaults()
	p := &producer{e: e, c: c, maxRecordBytes: c.MaxMessageBytes, syncTimeout: syncTimeout, ended: make(chan struct{})}
	p.pool.init(c.BufferMemory)
	p.buffers.New = func() any { b := make([]byte, 0, c.BatchSize); return &b }
	p.batches.New = func() any { return new(producerBatch) }
	p.compressors.New = func() any {
		return &compressor{c: batch.NewCompressor(batch.Codec(c.Compression), c.CompressionLevel)}
	}
	p.senders.work, p.senders.maxWorkers = p.sendLingered, maxSenders
	p.ackers.work, p.ackers.maxWorkers = p.awaitSync, maxAckers
	p.callbacks.p = p
	p.callbacks.timer.Init(p.callbacks.startNow)
	_, p.sticky = c.Partitioner.(*keyPartitioner)
	var id txn.Producer
	var err error
	switch {
	case c.Name != "":
		p.named, id.ID, id.Epoch, err = e.b.OpenNamedProducer(c.Name)
	case c.TransactionalID != "":
		id, err = e.b.InitTxn(ctx, txn.InitRequest{ID: c.TransactionalID, Timeout: c.TransactionTimeout, Local: true})
	default:
		id.ID, err = e.b.NewProducerID()
	}
	if err != nil {
		return nil, err
	}
	p.id.Store(&id)
	p.ctx, p.cancel = context.WithCancelCause(context.Background())
	if err := e.register(p); err != nil {
		return nil, err
	}
	return p, nil
}

// acks returns the effective Acks of a record.
func (p *producer) acks(r *Record) Acks {
	if r.Acks == AcksDefault {
		return p.c.Acks
	}
	return r.Acks
}

func (p *producer) Produce(ctx context.Context, r *Record, fn func(Receipt, error)) {
	if err := p.checkNotTransactional(); err != nil {
		p.reportRecord(&batchEntry{fn: fn}, Receipt{}, err)
		return
	}
	p.produce(ctx, r, fn)
}

// checkNotTransactional returns an error if the producer may produce only through a Txn.
func (p *producer) checkNotTransactional() error {
	if p.c.TransactionalID != "" {
		return fmt.Errorf("%w: a transactional producer must use the Txn that Begin returns", kafka.ErrNoTxn)
	}
	return nil
}

func (p *producer) produce(ctx context.Context, r *Record, fn func(Receipt, error)) {
	r = p.interceptSend(r)
	e := batchEntry{fn: fn}
	pp, err := p.partitionFor(ctx, r)
	if err == nil {
		err = p.bufferRecord(ctx, pp, r, e)
	}
	if err != nil {
		p.reportRecord(&e, Receipt{}, p.rejectRecord(err))
	}
}

// rejectRecord counts a record that was never buffered, and returns the error to report for it.
func (p *producer) rejectRecord(err error) error {
	p.rejected.Add(1)
	return p.failTxn(err)
}

// Flush sends all buffered records and waits for their callbacks.
func (p *producer) Flush(ctx context.Context) error {
	if p.closed.Load() {
		if err := waitFor(ctx, p.ended); err != nil {
			return err
		}
	}
	return p.flush(ctx)
}

func (p *producer) flush(ctx context.Context) error {
	var c syncCall
	p.eachPartition(func(pp *partitionProducer) { p.flushPartition(pp, &c) })
	if err := c.wait(ctx); err != nil {
		return err
	}
	return p.callbacks.flush(ctx)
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
				c.expect()
				b.flushes = append(b.flushes, c)
			}
		}
	}
	a.due = a.open != nil
	p.drain(pp, senderBatches)
}

func (p *producer) LastSequence(ctx context.Context, tp TopicPartition) (int64, error) {
	if p.closed.Load() {
		return 0, kafka.ErrClosed
	}
	if p.named == nil {
		return 0, fmt.Errorf("LastSequence of a producer without a name: %w", kafka.ErrUnsupported)
	}
	bp, err := p.e.b.Partition(tp)
	if err != nil {
		return 0, err
	}
	pp, err := p.lookupPartition(bp)
	if err != nil {
		return 0, err
	}
	var c syncCall
	p.flushPartition(pp, &c)
	if err := c.wait(ctx); err != nil {
		return 0, err
	}
	pp.mu.Lock()
	defer pp.mu.Unlock()
	if err := p.beginAppend(pp); err != nil {
		return 0, err
	}
	defer p.endAppend(pp)
	pp.mu.missed = nil
	return pp.mu.state.LastSequence(), nil
}

func (p *producer) Close(ctx context.Context) error {
	if p.closed.Swap(true) {
		return waitFor(ctx, p.ended)
	}
	defer close(p.ended)
	p.pool.disable(kafka.ErrClosed)
	terr := p.closeTxn(ctx)
	err := p.flush(ctx)
	if err != nil {
		err = kafka.ErrClosed
		p.forceClose.Store(true)
		p.cancel(err)
		p.eachPartition(p.failAll)
	}
	p.eachPartition(p.stopPartition)
	p.senders.wait()
	p.ackers.wait()
	p.e.b.Wheel().Cancel(&p.callbacks.timer)
	p.callbacks.wait()
	p.cancel(nil)
	p.e.unregister(p)
	return errors.Join(err, terr)
}
