package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/stream"
)

// producer implements stream.Producer. It sends every batch idempotently with acks=all, so that records of all Acks
// levels keep one order and are written once. Only runnel perf sends other levels (producer_acks.go).
//
// A record is appended to its partition's last batch (producer_buffer.go). Each partition with batches has a goroutine
// that sends them in order (producer_send.go), perhaps several at a time (producer_window.go). A named producer has one for all
// partitions (producer_sequence.go). The batches for one leader share requests (producer_request.go).
type producer struct {
	sender
	client      *clusterClient
	config      stream.ProducerConfig
	conn        *conn
	acks        int16       // see requiredAcks
	requestRoom int         // see Options.requestRoom
	window      int         // see windowSize
	session     *txnSession // nil without a Name or TransactionalID
	sequences   *sequences  // nil without a Name
	forwarding  *forwarding // nil unless it belongs to Forward
	halts       bool        // see client.WithHalt
	isRelay     bool        // see backend.WithRelay
	sharedID    sharedID    // unused with a session
	topicChecks sync.Map    // leader → *topicCheck
	callbacks   usercode.Queue
	unreported  client.Unreported
	// isLookupSlow says that the last wait for a topic has run out, so that an outage does not cost each record its lookupGrace.
	isLookupSlow atomic.Bool
	compressors  sync.Pool
	ctx          context.Context // ends when Close gives up
	cancel       context.CancelCauseFunc
	warmUp       sync.WaitGroup
	ended        chan struct{} // closed when Close has finished

	partitionWarning client.PartitionWarning
	bounds           bound.Caller

	mu struct {
		sync.Mutex
		closed     bool
		partitions map[stream.TopicPartition]*partitionProducer
		leaders    map[int32]*leaderQueue
		smallUntil time.Time    // see backlogRoom
		txn        *transaction // the open one of Begin
		ready      chans.Change // a batch has stopped lingering
		freed      chans.Change // buffer memory was released
		metrics    stream.ProducerMetrics
	}
}

// producerDefaults fills in the defaults. Batches are larger than the engine's, because each costs a round trip.
func producerDefaults(c stream.ProducerConfig) stream.ProducerConfig {
	if c.Partitioner == nil {
		c.Partitioner = stream.KeyPartitioner()
	}
	c.Interceptors = slices.Clone(c.Interceptors)
	c.MaxMessageBytes = cmp.Or(c.MaxMessageBytes, client.DefaultMaxMessageBytes)
	c.BufferMemory = client.BufferMemory(c.BufferMemory, c.BatchSize)
	c.BatchSize = min(cmp.Or(c.BatchSize, 1_000_000), c.MaxMessageBytes)
	c.MaxBlock = cmp.Or(c.MaxBlock, client.DefaultMaxBlock)
	c.DeliveryTimeout = client.DeliveryTimeout(c.DeliveryTimeout, c.Linger)
	c.TransactionTimeout = cmp.Or(c.TransactionTimeout, time.Minute)
	return c
}

func (c *clusterClient) NewProducer(ctx context.Context, cfg stream.ProducerConfig) (stream.Producer, error) {
	ctx = usercode.OrBackground(ctx)
	if finder, ok := c.Admin().(backend.Finder); ok {
		backend.AnswerProbe(ctx, finder)
	}
	err := errors.Join(cfg.Validate(), checkLength("Name or TransactionalID", cfg.Name, cfg.TransactionalID))
	if err != nil {
		return nil, err
	}
	p := &producer{client: c, config: producerDefaults(cfg), halts: client.Halts(ctx), ended: make(chan struct{})}
	p.sender.producer = p
	p.isRelay = backend.IsRelay(ctx)
	p.bounds.Init(ctx, cfg.FailWhenFull, p.insideCallback, func() { p.stopLingering() })
	p.bounds.Recheck = p.recheckWait
	p.sharedID = sharedID{busy: make(chans.Mutex, 1), id: noProducerID}
	p.mu.partitions = map[stream.TopicPartition]*partitionProducer{}
	p.mu.leaders = map[int32]*leaderQueue{}
	p.compressors.New = func() any { return batch.NewCompressor(batch.Codec(cfg.Compression), cfg.CompressionLevel) }

	// A named producer is a transactional one to Kafka, whose epochs fence its older instances.
	id := cfg.TransactionalID
	if cfg.Name != "" {
		id = namePrefix + cfg.Name
		p.sequences = newSequences(p)
	}

	p.window = p.windowSize()
	p.requestRoom = c.options.requestRoom(id)
	if id != "" {
		p.session = newTxnSession(p, id)
	}
	p.acks = p.requiredAcks()
	if p.conn, err = c.newConn(p.connOptions()...); err != nil {
		return nil, err
	}

	p.ctx, p.cancel = context.WithCancelCause(context.Background())
	if p.window > 1 { // finding the brokers takes three round trips, which need not wait for the first batch
		p.warmUp.Go(func() { _, _ = p.conn.brokers(p.ctx) })
	}
	if err = p.init(ctx); err == nil {
		err = c.register(p)
	}
	if err != nil {
		p.closeConn()
		return nil, err
	}
	return p, nil
}

// init obtains the producer id, which fences an older instance.
func (p *producer) init(ctx context.Context) (err error) {
	switch {
	case p.client.conn.Context().Err() != nil:
		return kafka.ErrClosed
	case p.sequences != nil:
		return p.sequences.load(ctx)
	case p.session != nil:
		return p.session.renew(ctx)
	}
	_, err = p.firstID(ctx)
	return err
}

// sender implements stream.Sender for a producer, or for one of its transactions.
type sender struct {
	producer *producer
	txn      *transaction
}

// Produce buffers a record. It reports even an immediate error through the queue of callbacks, so that callbacks never run
// concurrently or on the caller's goroutine.
func (s sender) Produce(ctx context.Context, r *stream.Record, callback func(stream.Receipt, error)) {
	ctx = usercode.OrBackground(ctx)
	e := entry{ctx: ctx, callback: callback}
	if _, _, err := s.buffer(r, &e, nil); err != nil {
		s.keepUnreported(&e, err)
		s.producer.callbacks.Add(func() { s.producer.acknowledge(callback, stream.Result{Err: err}) })
	}
}

// keepUnreported leaves a record's failure to Flush or Close, unless a callback, a call or a transaction reports it, or its Acks asks
// for no report.
func (s sender) keepUnreported(e *entry, err error) {
	if e.callback == nil && !e.awaited && !e.noAck && s.txn == nil {
		s.producer.unreported.Add(s.producer.client.options.Logger, err)
	}
}

func (s sender) ProduceSync(ctx context.Context, r *stream.Record) (stream.Receipt, error) {
	if r == nil {
		return stream.Receipt{}, errNilRecord
	}
	out, err := s.ProduceAll(ctx, []stream.Record{*r}, nil)
	return out[0].Receipt, err
}

// ProduceAll buffers all records before it waits for any, so that they share batches and requests.
func (s sender) ProduceAll(
	ctx context.Context, rs []stream.Record, out []stream.Result,
) (_ []stream.Result, first error) {
	ctx = usercode.OrBackground(ctx)
	type slot struct {
		batch *producerBatch
		index int
	}

	p := s.producer
	slots := make([]slot, len(rs))

	// A topic that cannot be loaded is waited for once, and not once for each of its records.
	missing := map[string]error{}
	var call *callBounds
	if len(rs) > 1 {
		call = new(callBounds)
	}
	out = slices.Grow(out[:0], len(rs))[:len(rs)]
	for i := range rs {
		e := entry{ctx: ctx, awaited: true, call: call}
		b, index, err := s.buffer(&rs[i], &e, missing)
		out[i] = stream.Result{Err: err}
		if err == nil && e.detached {
			out[i].Receipt = e.receipt(b.topicPartition())
		} else {
			slots[i] = slot{b, index}
		}
	}

	// The caller is about to wait and adds nothing more, so lingering would gain nothing.
	p.stopLingering()
	var abandonAt time.Time
	for i, at := range slots {
		switch {
		case at.batch == nil:
		case chans.Await(ctx, at.batch.done) == nil:
			out[i] = at.batch.result(at.index)
		default:
			abandonAt = cmp.Or(abandonAt, time.Now().Add(retryPatience))
			out[i] = p.abandonedResult(ctx, at.batch, at.index, abandonAt)
		}
		p.acknowledge(nil, out[i])
		first = cmp.Or(first, out[i].Err)
	}
	return out, first
}

// acknowledge passes a record's outcome to the interceptors and to its callback, which may be nil.
func (p *producer) acknowledge(callback func(stream.Receipt, error), r stream.Result) {
	for _, i := range p.config.Interceptors {
		p.client.callRecovering(func() { i.OnAcknowledgement(r.Receipt, r.Err) })
	}
	if callback != nil {
		p.client.callRecovering(func() { callback(r.Receipt, r.Err) })
	}
}

// awaitBatches sends the buffered records and waits for their outcomes, but not for their callbacks.
func (p *producer) awaitBatches(ctx context.Context) error {
	for _, b := range p.stopLingering() {
		if err := chans.Await(ctx, b.done); err != nil {
			return err
		}
	}
	return nil
}

func (p *producer) Flush(ctx context.Context) error {
	if err := p.flush(usercode.OrBackground(ctx)); err != nil {
		return err
	}
	return p.unreported.Take()
}

// flush waits for the outcomes of the buffered records, and then for their callbacks.
func (p *producer) flush(ctx context.Context) error {
	if p.callbacks.IsCurrent() {
		return errInCallback
	}
	if err := p.awaitBatches(ctx); err != nil {
		return err
	}
	return p.callbacks.Flush(ctx)
}

var errInCallback = fmt.Errorf("a callback cannot wait for callbacks: %w", kafka.ErrUnsupported)

func (p *producer) Metrics() stream.ProducerMetrics {
	p.mu.Lock()
	defer p.mu.Unlock()
	m := p.mu.metrics
	m.At = time.Now()
	m.BufferMemory = p.config.BufferMemory
	return m
}

func (p *producer) insideCallback() bool { return p.callbacks.IsCurrent() }

// Close sends what is buffered, and aborts the open transaction. A second call waits for the first, unless it comes
// from a callback.
func (p *producer) Close(ctx context.Context) error {
	ctx, done := p.client.grace.Extend(usercode.OrBackground(ctx))
	defer done()
	p.mu.Lock()
	first, txn := !p.mu.closed, p.mu.txn
	p.mu.closed = true
	p.mu.freed.Broadcast()
	p.mu.Unlock()
	p.bounds.Interrupt(kafka.ErrClosed)
	var err error
	switch {
	case first:
		defer p.client.unregister(p)
		err = p.shutDown(ctx, txn)
	case !p.insideCallback():
		err = chans.Await(ctx, p.ended)
	}

	if !usercode.Await(ctx, p.callbacks.Done()) {
		err = errors.Join(err, fmt.Errorf("%w: %w", kafka.ErrClosed, usercode.ErrBlocked))
	}
	return errors.Join(err, p.unreported.Take())
}

// shutDown gives every record its outcome, and aborts txn, which may be nil. It waits for no callback.
func (p *producer) shutDown(ctx context.Context, txn *transaction) error {
	defer close(p.ended)
	err := p.awaitBatches(ctx)
	if txn != nil && err == nil {
		err = txn.Abort(ctx)

		// After these errors the transaction has ended too, which is all that Close wants.
		if isAny(err, kafka.ErrTxnDone, kafka.ErrFenced, kafka.ErrInvalidTxnState) {
			err = nil
		}
	}

	// From here on, batches that are left fail instead of being retried.
	p.cancel(kafka.ErrClosed)
	failing, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = p.awaitBatches(failing) // the remaining records fail at once
	p.closeConn()
	if err != nil {
		return fmt.Errorf("%w before the producer had finished: %w", kafka.ErrClosed, err)
	}
	return nil
}

// closeConn closes the producer's connections, and waits for the request that has opened the first.
func (p *producer) closeConn() {
	p.cancel(kafka.ErrClosed)
	p.conn.Close()
	p.warmUp.Wait()
}

// IsLiteral tells stream.Jobs.Enqueue whether keys and values are stored as they are given.
func (p *producer) IsLiteral() bool { return len(p.config.Interceptors) == 0 }
