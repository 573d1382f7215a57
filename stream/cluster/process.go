package cluster

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

type processFunc = func(ctx context.Context, tx stream.Txn, rs []stream.Record) error

func (c *clusterClient) Process(ctx context.Context, cfg stream.ProcessConfig, fn processFunc) (err error) {
	ctx = usercode.OrBackground(ctx)
	if err := cfg.Validate(); err != nil {
		return err
	}
	if fn == nil {
		return client.ErrNilFunction
	}
	cfg.Consumer.ManualCommit = true
	cfg.Consumer.Isolation = stream.ReadCommitted

	terms := bound.Terms{OwnTopics: cfg.Consumer.Topics, Patience: bound.LoopPatience(cfg.Producer.TransactionTimeout), Turns: new(bound.Turns)}
	p, err := c.NewProducer(terms.Mark(ctx), cfg.Producer)
	if err != nil {
		return err
	}
	driver := &processDriver{fn: fn, producer: p.(*producer)}
	defer func() {
		if closeErr := driver.close(ctx); closeErr != nil {
			err = errors.Join(err, closeErr)
		}
	}()
	co, err := c.newConsumer(ctx, cfg.Consumer, true)
	if err != nil {
		return err
	}
	driver.consumer = co.(*consumer)

	loop := client.Process{
		Driver: driver, Turns: terms.Turns, DrainTimeout: cfg.DrainTimeout, OnTxnEnd: cfg.OnTxnEnd,
		Permanent:   []error{ErrAccessDenied, ErrForgottenTxn, kafka.ErrUnsupported},
		IsOnCluster: true,
		Logger:      c.options.Logger, Notices: &c.notices, Group: cfg.Consumer.Group, ID: kafka.Printable(cfg.Producer.TransactionalID),
		MaxRecords: client.PollLimit(cfg.MaxRecords), TxnTimeout: driver.producer.config.TransactionTimeout,
		MaxPollInterval: driver.consumer.config.MaxPollInterval,
	}
	return loop.Run(ctx)
}

// processDriver implements client.ProcessDriver on a cluster. The loop is in internal/client.
type processDriver struct {
	fn       processFunc
	producer *producer
	consumer *consumer // nil until created

	// The current input and its transaction.
	records []stream.Record
	from    stream.Offsets // the positions before the records
	commit  commitCall     // the positions after them
	txn     *transaction
}

// close closes the producer first, so that the transaction ends before the partitions move.
func (d *processDriver) close(ctx context.Context) error {
	ctx, cancel := d.CloseContext(ctx)
	defer cancel()
	err := d.producer.Close(ctx)
	if d.consumer != nil {
		err = errors.Join(err, d.consumer.Close(ctx))
	}
	return err
}

func (d *processDriver) Poll(ctx context.Context, max int) (_ int, err error) {
	// The consumer would wait for ever for the offsets of a hanging transaction.
	if err := d.producer.session.prepare(ctx, client.TxnPlan{Group: d.consumer.config.Group}); err != nil {
		return 0, err
	}
	d.records, err = d.consumer.poll(ctx, pollCall{max: max, wait: forever, onTake: d.notePositions})
	if _, evicted := errors.AsType[*stream.PollTimeoutError](err); evicted {
		return 0, ctx.Err() // the next poll joins again
	}
	if failed, ok := errors.AsType[*stream.PartitionError](err); ok && kafka.IsRetriable(failed.Err) {
		d.consumer.Resume(failed.TopicPartition)
	}
	return len(d.records), err
}

// notePositions records the positions before and after the polled records. It runs inside the poll, before an interceptor can
// change the records or a rebalance can change their owner.
func (d *processDriver) notePositions(records []stream.Record) {
	d.commit = d.consumer.newCommit(offsetsAfter(records))
	d.from = stream.Offsets{}
	for _, r := range slices.Backward(records) {
		d.from[partition(r.Topic, r.Partition)] = stream.OffsetMetadata{Offset: r.Offset, LeaderEpoch: r.LeaderEpoch}
	}
}

func (d *processDriver) Input() client.Spans {
	spans := client.Spans{}
	for tp, first := range d.from {
		spans[tp] = client.Span{First: first.Offset, Last: d.commit.offsets[tp].Offset - 1}
	}
	return spans
}

func (d *processDriver) Assignment() []stream.TopicPartition { return d.consumer.Assignment() }

func (d *processDriver) Begin(ctx context.Context) error {
	if d.consumer.hasUncommittedReset(d.from) {
		return client.ErrStartNotCommitted
	}
	tx, err := d.producer.Begin(ctx)
	if err != nil {
		return err
	}
	d.txn = tx.(*transaction)
	return nil
}

func (d *processDriver) Transform(ctx context.Context, onSend func()) error {
	d.txn.onSend = onSend
	return d.fn(ctx, processTxn{d.txn}, d.records)
}

func (d *processDriver) SendOffsets(ctx context.Context) error {
	if err := d.consumer.checkTopics(ctx, d.commit); err != nil {
		return err
	}
	member, err := d.consumer.committer(d.commit)
	if err != nil {
		return err
	}
	return d.txn.sendOffsets(ctx, member, d.commit.offsets)
}

func (d *processDriver) Commit(ctx context.Context) error { return d.txn.Commit(ctx) }
func (d *processDriver) Abort(ctx context.Context) error  { return d.txn.Abort(ctx) }
func (d *processDriver) InterceptCommit()                 { d.consumer.interceptCommit(d.commit.offsets) }
func (d *processDriver) DropInput()                       { d.records = nil }

// SeekBack rewinds the consumer to the first records of the current input. It keeps their epochs, so that the consumer still
// notices if the log has lost its end. It skips a partition whose position is already lower because of such a loss. It also skips a
// partition that the consumer has lost, whose next owner starts at the committed offset.
func (d *processDriver) SeekBack() {
	c := d.consumer
	c.mu.Lock()
	defer c.mu.Unlock()
	for tp, first := range d.from {
		if pc := c.mu.partitions[tp]; pc != nil && pc == d.commit.owners[tp] && pc.position > first.Offset {
			c.moveTo(pc, first.Offset, false)
			pc.epoch, pc.nextEpoch = first.LeaderEpoch, first.LeaderEpoch
		}
	}
}

func (d *processDriver) Sleep(ctx context.Context, delay time.Duration) error {
	select {
	case <-time.After(delay):
		return nil
	case <-d.consumer.ended:
		return kafka.ErrClosed
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (d *processDriver) CloseContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(client.WithoutGrace(context.WithoutCancel(ctx)), d.producer.conn.timeout)
}

// processTxn is the transaction that fn gets, which it may not end.
type processTxn struct{ *transaction }

func (processTxn) Commit(context.Context) error { return client.ErrCommitInProcess }
func (processTxn) Abort(context.Context) error  { return client.ErrAbortInProcess }
