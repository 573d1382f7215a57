package stream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/txn"
)

// Process runs an exactly-once consume-transform-produce loop. fn receives up to ProcessConfig.MaxRecords records and
// sends its output through tx. The output and the group's offsets are committed in one transaction.
//
// Process returns when ctx ends (its error), the engine closes (ErrClosed), another producer takes the transactional id
// (ErrFenced), or an error is permanent, such as an error from fn or a damaged partition. Any other error aborts the transaction,
// and the records of the partitions that the member still owns are read again. Such errors include the member's removal from its
// group, a transaction timeout, and an error from fn for which IsRetriable is true. The pause before each retry doubles from
// 100 ms to 1 s.
//
// If fn returns an error of RetryAfter or Snooze, the pause lasts at least for its delay, and all partitions of the member wait. That
// holds whatever the error wraps, unless IsFatal is true for it. In a pause above MaxPollInterval the member leaves its group, so others
// may get the records sooner. It joins again afterwards.
//
// If an output is full, a record waits up to 5 s for room. It then fails with ErrFull, which also aborts the transaction. Process then
// waits in line for room, and calls fn with those records again. A bound never refuses what Process writes to the topics that it reads.
//
// A panic in fn is not recovered: Process aborts the transaction, and the panic propagates to the caller of Process.
//
// Options.Logger gets the partitions and offsets of the records on which a transaction has failed, or fn has panicked.
//
// The context of a call of fn ends when its transaction times out, which is TransactionTimeout after its first output, or soon
// after MaxPollInterval has passed. If the call returns in time, its context stays valid, so fn may use it to open a connection
// that later calls share. That context ends only when ctx ends or, with a DrainTimeout, when Process returns.
//
// After a call has timed out, Process retries with a quarter of the records. It doubles the number again while the calls leave
// time for more. An error that fn returns after its timeout may be caused by the timeout. So Process treats it as fn's own error
// only if the call had a single record, and the error does not say that a context has ended. After three timeouts on one record,
// the next call's context lasts for at least 15 minutes, so that fn can report a fault that takes long to show. If fn returns a
// permanent error within that time, Process returns it. So to wait out an outage, wrap its errors in RetryAfter. Returning ctx.Err()
// is not enough: if a connect fails by itself after two minutes of such a long call, its error would end Process.
//
// Unless Reset is ResetEarliest, Process commits its starting position before it calls fn, so that a restart skips nothing. When it is idle,
// it also commits past the markers and aborted records after its last input, so that their removal causes no reset.
//
// For totals and other state, use package state. If you keep state yourself, change it only when a transaction commits: see
// ProcessConfig.OnTxnEnd.
//
// The consumer uses ReadCommitted and ManualCommit. To share the work, several programs or goroutines use one Group,
// each with its own TransactionalID.
//
// # Edge cases of timeouts
//
//   - At 200 ms for each record, for example, a batch of 500 times out after a minute, and the next batches have 125 records. Once
//     the function is fast again, they have 250 and then 500. While batches are reduced, an occasional batch has a different size, to
//     measure whether larger batches would fit. On a cluster, the time that the output needs to cross the network counts too.
//   - If a call with a context of 15 minutes returns no permanent error, Process keeps retrying, and makes such long calls less and
//     less often. A request that is never answered can delay the recovery by those 15 minutes.
//   - If the call that opened a connection for later calls times out, open the connection again.
//   - Go's profile goroutineleak lists a goroutine that waits for nothing but the context of a finished call, although that goroutine
//     ends with the context. To keep it out of the profile, wait for a derived context: call ctx, cancel := context.WithCancel(ctx)
//     before you start the goroutine, and defer cancel() in it. Or use context.AfterFunc(ctx, f), which needs no goroutine.
func (e *Engine) Process(
	ctx context.Context, c ProcessConfig, fn func(ctx context.Context, tx Txn, rs []Record) error,
) (err error) {
	ctx = usercode.OrBackground(ctx)
	if err := c.Validate(); err != nil {
		return err
	}
	if fn == nil {
		return client.ErrNilFunction
	}
	c.Consumer.ManualCommit = true
	c.Consumer.Isolation = ReadCommitted

	terms := bound.Terms{OwnTopics: c.Consumer.Topics, Patience: bound.LoopPatience(c.Producer.TransactionTimeout), Turns: new(bound.Turns)}
	p, err := e.NewProducer(terms.Mark(ctx), c.Producer)
	if err != nil {
		return err
	}
	driver := &processDriver{engine: e, fn: fn, producer: p.(*producer)}
	defer func() {
		if closeErr := driver.close(ctx); closeErr != nil {
			err = errors.Join(err, closeErr)
		}
	}()
	co, err := e.newConsumer(ctx, c.Consumer, true)
	if err != nil {
		return err
	}
	driver.consumer = co.(*consumer)

	loop := client.Process{
		Driver: driver, Turns: terms.Turns, DrainTimeout: c.DrainTimeout, OnTxnEnd: c.OnTxnEnd,
		Logger: e.o.Logger, Notices: &e.notices, Group: c.Consumer.Group, ID: kafka.Printable(c.Producer.TransactionalID),
		MaxRecords: client.PollLimit(c.MaxRecords), TxnTimeout: cmp.Or(c.Producer.TransactionTimeout, txn.DefaultTimeout),
		MaxPollInterval: driver.consumer.c.MaxPollInterval, Disk: e.b.Disk(),
	}
	return loop.Run(ctx)
}

// Validate reports all invalid settings at once. The error matches ErrInvalidConfig.
func (c *ProcessConfig) Validate() error {
	errs := []error{c.Producer.Validate(), c.Consumer.Validate(), notNegative("DrainTimeout", c.DrainTimeout)}
	if c.Producer.TransactionalID == "" {
		errs = append(errs, fmt.Errorf("%w: Producer.TransactionalID is empty", kafka.ErrInvalidConfig))
	}
	if c.Consumer.Group == "" {
		errs = append(errs, fmt.Errorf("%w: Consumer.Group is empty", kafka.ErrInvalidConfig))
	}
	if c.MaxRecords < 0 {
		errs = append(errs, fmt.Errorf("%w: MaxRecords is %d", kafka.ErrInvalidConfig, c.MaxRecords))
	}
	return errors.Join(errs...)
}

// processDriver implements client.ProcessDriver on an engine. The loop is in internal/client.
type processDriver struct {
	engine   *Engine
	fn       func(ctx context.Context, tx Txn, rs []Record) error
	producer *producer
	consumer *consumer // nil until created

	// The current input and its transaction.
	records []Record
	from    map[TopicPartition]int64 // the positions before the records
	to      Offsets                  // and after them
	commits []broker.Commit          // to, as the transaction has it
	txn     *transaction
}

// close closes the producer, which ends any open transaction, and then the consumer.
func (d *processDriver) close(ctx context.Context) error {
	ctx, cancel := d.CloseContext(ctx)
	defer cancel()
	err := d.producer.Close(ctx)
	if d.consumer != nil {
		err = errors.Join(err, d.consumer.Close(ctx))
	}
	return err
}

func (d *processDriver) Poll(ctx context.Context, max int) (int, error) {
	records, err := d.consumer.pollSlice(ctx, max, true)
	if _, evicted := errors.AsType[*PollTimeoutError](err); evicted {
		return 0, ctx.Err() // the next poll joins again
	}
	if err != nil || len(records) == 0 {
		return 0, err
	}

	d.records = records
	d.from, d.to = offsetRanges(records) // before fn can modify the records
	d.consumer.beginTransform(d.from, d.to)
	return len(records), nil
}

// offsetRanges returns each partition's position before and after rs.
func offsetRanges(rs []Record) (from map[TopicPartition]int64, to Offsets) {
	from, to = map[TopicPartition]int64{}, Offsets{}
	for i := range rs {
		tp := TopicPartition{Topic: rs[i].Topic, Partition: rs[i].Partition}
		if _, ok := from[tp]; !ok {
			from[tp] = rs[i].Offset
		}
		to[tp] = OffsetMetadata{Offset: rs[i].Offset + 1, LeaderEpoch: rs[i].LeaderEpoch}
	}
	return from, to
}

func (d *processDriver) Input() client.Spans {
	spans := client.Spans{}
	for tp, first := range d.from {
		spans[tp] = client.Span{First: first, Last: d.to[tp].Offset - 1}
	}
	return spans
}

func (d *processDriver) Assignment() []TopicPartition { return d.consumer.Assignment() }

func (d *processDriver) Begin(ctx context.Context) error {
	if d.consumer.retriesReset(d.to) {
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
	member, commits, err := d.consumer.commitsOf(d.to)
	if err != nil {
		return err
	}
	if member.notMember {
		return fmt.Errorf("%w: the consumer is not currently a member of group %s",
			kafka.ErrUnknownMember, kafka.Printable(d.group()))
	}
	d.commits = commits
	return d.txn.sendOffsets(ctx, member.Identity, commits)
}

func (d *processDriver) group() string { return d.consumer.c.Group }

func (d *processDriver) Commit(ctx context.Context) error { return d.txn.Commit(ctx) }
func (d *processDriver) Abort(ctx context.Context) error  { return d.txn.Abort(ctx) }

func (d *processDriver) InterceptCommit() {
	d.engine.pollTimeouts.onCommit(d.group(), d.commits)
	d.consumer.interceptCommit(d.commits)
}

func (d *processDriver) SeekBack() {
	for tp, offset := range d.from {
		_ = d.consumer.Seek(tp, offset) // if the partition has moved, its new owner starts at the committed offset
	}
}

func (d *processDriver) DropInput() {
	d.consumer.rewind(nil)
	d.records = nil // an idle loop must not keep them in memory
	d.commits = nil
}

func (d *processDriver) Sleep(ctx context.Context, delay time.Duration) error {
	over := make(chan struct{})
	timer := wheel.NewTimer(func() { close(over) })
	timers := d.engine.b.Wheel()
	timers.Schedule(timer, delay)
	defer timers.Cancel(timer)
	select {
	case <-over:
		return nil
	case <-d.consumer.closing:
		return kafka.ErrClosed
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (d *processDriver) CloseContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return d.engine.closeContext(ctx)
}

// processTxn is the transaction that fn gets, which it may not end.
type processTxn struct{ *transaction }

func (processTxn) Commit(context.Context) error { return client.ErrCommitInProcess }
func (processTxn) Abort(context.Context) error  { return client.ErrAbortInProcess }

// ProcessConfig configures Client.Process. Producer needs a TransactionalID, Consumer a Group.
type ProcessConfig struct {
	Producer   ProducerConfig
	Consumer   ConsumerConfig
	MaxRecords int // the maximum number of records in a transaction; the default is 500
	// DrainTimeout is how long the running function and its commit may continue after the context has ended. The function's
	// context ends that much later, and has no deadline. No further records are read. Process still returns the context's error,
	// joined with ErrTimeout or another cause if the transaction did not finish. The default, 0, aborts at once.
	DrainTimeout time.Duration
	// OnTxnEnd, if not nil, is called once after each call of the function, with the outcome of its transaction. It runs on the
	// same goroutine, before the next call and before Process returns. A function that keeps state in memory collects its
	// changes, and OnTxnEnd applies them after TxnCommitted and drops them otherwise. A panic in OnTxnEnd is not recovered, since
	// that state would be wrong.
	OnTxnEnd func(TxnOutcome)
}

// TxnOutcome says how a transaction of Process has ended. It is an int8 with one method:
//
//	func (o TxnOutcome) String() string // "aborted", "committed" or "unknown"
type TxnOutcome = client.TxnOutcome

const (
	// TxnAborted means that nothing has taken effect. The records are read again, by this member or another.
	TxnAborted = client.TxnAborted
	// TxnCommitted means that the output and the offsets are durable.
	TxnCommitted = client.TxnCommitted
	// TxnUnknown means that the storage or the cluster failed during the commit, and the outcome could not be found out
	// afterwards. Process then returns an error. State in memory has to be loaded again from what is committed.
	TxnUnknown = client.TxnUnknown
)
