package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// producer implements stream.Producer. It sends every batch idempotently with acks=all, so that records of all Acks
// levels keep one order and are written once.
//
// A record is appended to its partition's last batch (producer_buffer.go). Each partition with batches has a goroutine
// that sends them one at a time (producer_send.go). A named producer has one for all partitions (producer_sequence.go).
type producer struct {
	sender
	c           *client
	cfg         stream.ProducerConfig
	conn        *conn
	session     *txnSession // nil without a Name or TransactionalID
	sequences   *sequences  // nil without a Name
	callbacks   serialQueue
	compressors sync.Pool
	ctx         context.Context // ends when Close gives up
	cancel      context.CancelCauseFunc
	ended       chan struct{} // closed when Close has finished

	mu struct {
		sync.Mutex
		closed     bool
		id         producerID // that new partitions use, unless there is a session
		partitions map[stream.TopicPartition]*partitionProducer
		requests   map[int32][]*produceCall // by leader; present while a goroutine sends them
		txn        *transaction             // the open one of Begin
		ready      signal                   // a batch has stopped lingering
		freed      signal                   // buffer memory was released
		metrics    stream.ProducerMetrics
	}
}

func producerDefaults(c stream.ProducerConfig) stream.ProducerConfig {
	if c.Partitioner == nil {
		c.Partitioner = stream.KeyPartitioner()
	}
	c.Interceptors = slices.Clone(c.Interceptors)
	c.MaxMessageBytes = cmp.Or(c.MaxMessageBytes, 1<<20+12)
	c.BufferMemory = cmp.Or(c.BufferMemory, max(32<<20, int64(c.BatchSize)))
	c.BatchSize = min(cmp.Or(c.BatchSize, 1_000_000), c.MaxMessageBytes)
	c.MaxBlock = cmp.Or(c.MaxBlock, time.Minute)
	c.DeliveryTimeout = cmp.Or(c.DeliveryTimeout, kafka.SaturatingAdd(c.Linger, 2*time.Minute))
	c.TransactionTimeout = cmp.Or(c.TransactionTimeout, time.Minute)
	return c
}

func (c *client) NewProducer(ctx context.Context, cfg stream.ProducerConfig) (stream.Producer, error) {
	err := errors.Join(cfg.Validate(), checkLength("Name or TransactionalID", cfg.Name, cfg.TransactionalID))
	if err != nil {
		return nil, err
	}
	p := &producer{c: c, cfg: producerDefaults(cfg), ended: make(chan struct{})}
	p.sender.p = p
	p.mu.partitions, p.mu.requests = map[stream.TopicPartition]*partitionProducer{}, map[int32][]*produceCall{}
	p.compressors.New = func() any { return batch.NewCompressor(batch.Codec(cfg.Compression), cfg.CompressionLevel) }
	id := cfg.TransactionalID
	if cfg.Name != "" {
		id, p.sequences = namePrefix+cfg.Name, newSequences(p)
	}
	if id != "" {
		p.session = &txnSession{p: p, name: id, id: noProducerID, busy: make(semaphore, 1)}
	}
	if p.conn, err = c.newConn(); err != nil {
		return nil, err
	}
	p.ctx, p.cancel = context.WithCancelCause(context.Background())
	if err = p.init(ctx); err == nil {
		err = c.register(p)
	}
	if err != nil {
		p.conn.Close()
		return nil, err
	}
	return p, nil
}

// init obtains the producer id, which fences an older instance.
func (p *producer) init(ctx context.Context) (err error) {
	switch {
	case p.c.conn.Context().Err() != nil:
		return kafka.ErrClosed
	case p.sequences != nil:
		return p.sequences.load(ctx)
	case p.session != nil:
		return p.session.renew(ctx)
	}
	p.mu.id, err = p.c.conn.initProducerID(ctx, "", 0, noProducerID)
	return err
}

// sender implements stream.Sender for a producer, or for one of its transactions.
type sender struct {
	p   *producer
	txn *transaction
}

func (s sender) Produce(ctx context.Context, r *stream.Record, callback func(stream.Receipt, error)) {
	e := entry{ctx: ctx, callback: callback}
	if _, _, err := s.buffer(r, &e, nil); err != nil {
		s.p.callbacks.add(func() { s.p.acknowledge(callback, stream.Result{Err: err}) })
	}
}

func (s sender) ProduceSync(ctx context.Context, r *stream.Record) (stream.Receipt, error) {
	if r == nil {
		return stream.Receipt{}, errNilRecord
	}
	out, err := s.ProduceAll(ctx, []stream.Record{*r}, nil)
	return out[0].Receipt, err
}

func (s sender) ProduceAll(
	ctx context.Context, rs []stream.Record, out []stream.Result,
) (_ []stream.Result, first error) {
	type slot struct {
		batch *producerBatch
		index int
	}
	p, slots, missing := s.p, make([]slot, len(rs)), map[string]error{}
	out = slices.Grow(out[:0], len(rs))[:len(rs)]
	for i := range rs {
		e := entry{ctx: ctx, awaited: true}
		b, index, err := s.buffer(&rs[i], &e, missing)
		if out[i] = (stream.Result{Err: err}); err == nil && e.detached {
			out[i].Receipt = e.receipt(b.pp.tp)
		} else {
			slots[i] = slot{b, index}
		}
	}
	p.stopLingering()
	for i, at := range slots {
		if at.batch != nil {
			if err := await(ctx, at.batch.done); err != nil {
				out[i].Err = kafka.OutcomeUnknown(err)
			} else {
				out[i] = at.batch.result(at.index)
			}
		}
		p.acknowledge(nil, out[i])
		first = cmp.Or(first, out[i].Err)
	}
	return out, first
}

// acknowledge passes a record's outcome to the interceptors and to its callback, which may be nil.
func (p *producer) acknowledge(callback func(stream.Receipt, error), r stream.Result) {
	for _, i := range p.cfg.Interceptors {
		p.c.callRecovering(func() { i.OnAcknowledgement(r.Receipt, r.Err) })
	}
	if callback != nil {
		p.c.callRecovering(func() { callback(r.Receipt, r.Err) })
	}
}

// awaitBatches sends the buffered records and waits for their outcomes, but not for their callbacks.
func (p *producer) awaitBatches(ctx context.Context) error {
	for _, b := range p.stopLingering() {
		if err := await(ctx, b.done); err != nil {
			return err
		}
	}
	return nil
}

func (p *producer) Flush(ctx context.Context) error {
	if p.callbacks.runner.isCurrent() {
		return errInCallback
	}
	if err := p.awaitBatches(ctx); err != nil {
		return err
	}
	return p.callbacks.flush(ctx)
}

var errInCallback = fmt.Errorf("a callback cannot wait for callbacks: %w", kafka.ErrUnsupported)

func (p *producer) Metrics() stream.ProducerMetrics {
	p.mu.Lock()
	defer p.mu.Unlock()
	m := p.mu.metrics
	m.At, m.BufferMemory = time.Now(), p.cfg.BufferMemory
	return m
}

func (p *producer) Close(ctx context.Context) error {
	if p.callbacks.runner.isCurrent() {
		return errInCallback
	}
	p.mu.Lock()
	closed, txn := p.mu.closed, p.mu.txn
	p.mu.closed = true
	p.mu.freed.broadcast()
	p.mu.Unlock()
	if closed {
		return await(ctx, p.ended)
	}
	defer close(p.ended)
	defer p.c.unregister(p)
	err := p.Flush(ctx)
	if txn != nil && err == nil {
		if err = txn.Abort(ctx); isAny(err, kafka.ErrTxnDone, kafka.ErrFenced, kafka.ErrInvalidTxnState) {
			err = nil
		}
	}
	p.cancel(kafka.ErrClosed)
	// The remaining records fail at once, but a callback may be stuck.
	grace, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = p.Flush(grace)
	p.conn.Close()
	if err != nil {
		return fmt.Errorf("%w before the producer had finished: %w", kafka.ErrClosed, err)
	}
	return nil
}
