package elected

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/deadletter"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/stream"
)

// output produces the records that a keeper writes to the user's topics: those of Finish and Save, and dead letters.
type output struct {
	term          *term
	turn          chans.Mutex     // held to use transactional
	transactional stream.Producer // nil until it is needed
	deadLetters   stream.Producer // likewise; only the queue's copier uses it
	// The timeouts of the two producers are longer by these times, for records that cannot be divided.
	extraForTxn, extraForLetters time.Duration
	slowAt                       time.Time // when a transaction last needed extra time
	recordBytes, decisionBytes   int       // of the running transaction, as far as its attempts have shown them
}

// endEarlierTransaction aborts what the last keeper has left open, which would hold up the queue until its timeout.
func (o *output) endEarlierTransaction() {
	if o.turn.LockWithin(o.term.ctx) == nil {
		defer o.turn.Unlock()
		_ = o.ensureTransactional() // a queue whose handlers produce nothing needs no right for it
	}
}

func (o *output) ensureTransactional() (err error) {
	if o.transactional == nil {
		o.transactional, err = o.newProducer(o.term.transactionalID, statePartitioner{stream.KeyPartitioner(), o.term.state}, o.extraForTxn)
	}
	return err
}

func (o *output) newProducer(transactionalID string, partitioner stream.Partitioner, extra time.Duration) (stream.Producer, error) {
	config := stream.ProducerConfig{
		TransactionalID: transactionalID, Partitioner: partitioner, DeliveryTimeout: o.term.Timeout,
		MaxMessageBytes: lease.MaxNextBytes, BufferMemory: 2 * lease.MaxNextBytes,
	}
	if !o.term.HasOwnTimeout {
		config.DeliveryTimeout += extra
	}
	if transactionalID != "" {
		config.TransactionTimeout = client.OwnTransactionTimeout + extra
	}
	return o.term.Cluster.NewProducer(o.term.ctx, config)
}

// statePartitioner keeps decisions in the first partition, even if the state topic has been given more.
type statePartitioner struct {
	others stream.Partitioner
	state  string
}

func (p statePartitioner) Partition(r *stream.Record, partitions int) int32 {
	if r.Topic == p.state {
		return 0
	}
	if r.Offset == client.KeepsPartition {
		return r.Partition
	}
	return p.others.Partition(r, partitions)
}

// commit runs a transaction of the cache; see optionsInside in package stream.
func (o *output) commit(records []stream.Record, link func([]stream.Result) error, vouchers func(*meta.Batch)) error {
	t := o.term
	if !t.enter() {
		return kafka.ErrClosed
	}
	defer t.users.Done()
	if err := o.turn.LockWithin(t.ctx); err != nil {
		return err
	}
	defer o.turn.Unlock()

	o.recordBytes = 0
	o.decisionBytes = 0
	for i := range records {
		o.recordBytes += sizeOf(&records[i])
	}
	err := o.commitInTime(records, link, vouchers)
	for retries := 0; retries < maxFences && isFenced(err); retries++ {
		err = o.commitInTime(records, link, vouchers)
	}
	return kafka.Certain(err)
}

// maxFences is how often a transaction is retried after being fenced, which an earlier keeper that is running late can cause.
const maxFences = 3

// isFenced reports whether another producer may have fenced this one. It includes ErrTxnAborted, since a producer cannot always
// tell a rival from a timeout.
func isFenced(err error) bool {
	return errors.Is(err, kafka.ErrFenced) || errors.Is(err, kafka.ErrTxnAborted)
}

func (o *output) commitOnce(records []stream.Record, link func([]stream.Result) error, vouchers func(*meta.Batch)) error {
	t := o.term
	tx, err := o.begin()
	if err != nil {
		return err
	}
	began := time.Now()
	results, err := tx.ProduceAll(t.ctx, records, nil)
	err = o.checkPace(began, err)
	if err == nil {
		err = t.feed.knowPartitions(results)
	}
	if err == nil {
		err = link(results)
	}
	if err == nil {
		err = o.decide(tx, began, vouchers)
	}
	if err != nil && t.ctx.Err() == nil && (tx.Abort(t.ctx) != nil || isFenced(err)) {
		o.dropTransactional()
	}
	return err
}

func (o *output) begin() (stream.Txn, error) {
	t := o.term
	if o.transactional == nil { // a keeper that has been replaced must not fence its successor
		if err := t.writer.Confirm(t.ctx); err != nil {
			return nil, err
		}
	}
	if err := o.ensureTransactional(); err != nil {
		return nil, err
	}
	tx, err := o.transactional.Begin(t.ctx)
	if err != nil {
		o.dropTransactional()
	}
	return tx, err
}

func (o *output) decide(tx stream.Txn, began time.Time, vouchers func(*meta.Batch)) error {
	t := o.term
	b := t.store.NewBatch()
	vouchers(b)
	o.decisionBytes = len(b.Changes())
	produce := func(decision []stream.Record) error {
		_, err := tx.ProduceAll(t.ctx, t.toState(decision), nil)
		return o.checkPace(began, err)
	}
	return t.writer.Decide(b, produce, func() error { return tx.Commit(t.ctx) })
}

func (o *output) dropTransactional() {
	closeProducer(o.transactional)
	o.transactional = nil
}

// Copy implements queue.Host.
func (o *output) Copy(topic string, copies []deadletter.Copy) []error {
	ctx := o.term.ctx
	o.allowTimeFor(copies)
	partitions, err := o.prepareCopies(ctx, topic)
	errs := slices.Repeat([]error{err}, len(copies))
	if err != nil {
		return errs
	}
	records := make([]stream.Record, len(copies))
	for i, c := range copies {
		records[i] = stream.Record{
			Topic: topic, Partition: c.Partition % partitions, Key: c.Key, Value: c.Value, Headers: append(c.Headers, c.Errors...),
		}
	}
	results, _ := o.deadLetters.ProduceAll(ctx, records, nil) // each result has its own error
	for i, r := range results {
		errs[i] = r.Err
	}
	return errs
}

func (o *output) prepareCopies(ctx context.Context, topic string) (partitions int32, err error) {
	if o.term.isView {
		return 0, errOnlyAView
	}
	select {
	case <-o.term.serving: // an import leaves the letters to the first keeper
	case <-ctx.Done():
		return 0, kafka.ErrClosed
	}
	found, err := o.term.Cluster.Topics(ctx, []string{topic})
	if err != nil {
		return 0, err
	}
	if len(found[topic].Leaders) == 0 {
		return 0, fmt.Errorf("%w: %q", kafka.ErrUnknownTopic, topic)
	}
	if o.deadLetters == nil {
		if o.deadLetters, err = o.newProducer("", stream.ManualPartitioner(), o.extraForLetters); err != nil {
			return 0, err
		}
	}
	return int32(len(found[topic].Leaders)), o.term.writer.Confirm(ctx)
}

// close closes the producers. Call it after the engine has closed.
func (o *output) close() {
	for _, p := range []stream.Producer{o.transactional, o.deadLetters} {
		if p != nil {
			closeProducer(p)
		}
	}
}
