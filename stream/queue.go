package stream

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/diskwatch"
	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/member"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// ErrLeaseLost: the delivery has been acknowledged already, or its lease has run out (INVALID_RECORD_STATE).
var ErrLeaseLost error = kafka.ErrLeaseLost

// Queue hands each durable, committed record of its topics to one free worker, at least once. Kafka calls this a share group.
// Order is guaranteed only with QueueConfig.PerKey. Queue values with the same Group share the records, which are called jobs;
// see Engine.Jobs. It is safe for concurrent use.
//
// Accept, Release, Reject and Renew apply to all their deliveries or to none. They apply to none if they return ErrLeaseLost or
// ErrClosed, or if ctx has already ended. Accept, Release and Reject are acknowledgements, and return when they are durable. After
// ErrOutcomeUnknown the acknowledgement is in effect in this process and is stored as soon as possible; do not repeat it.
//
// During a storage error, Run and Receive wait instead of failing. They skip damaged records, which stay in the queue until
// Engine.SkipCorrupt gives them up. The cause is logged, and Admin.Explain names it.
//
// # Backlogs
//
// Lists and counts can be inexact while the queue has not read its backlog; see Jobs.List. Groups, Explain, Page and the web page
// read a backlog with ids if it has up to 100 000 records, and spend at most 3 s on it. Beyond that, their counts are estimates,
// which include duplicates and replaced jobs.
//
// A burst of jobs with ids or due times slows its producer to the pace at which an open queue can read them:
//
//   - Each record waits up to 100 ms. It does not wait if the producer's MaxBlock is shorter, or if its context has less than 30 s
//     left.
//   - A transaction waits at the end of Commit, when it is already committed. The more such jobs it has, the longer it waits.
//   - A Kafka client's request waits up to 1 s.
type Queue interface {
	// Run calls fn for each record, on QueueConfig.Workers goroutines. fn's context has the values of ctx. What fn returns
	// decides what happens to the record:
	//
	//   - nil accepts it. Run does not wait until the accept is durable.
	//   - An error from Reject makes it dead.
	//   - An error from Snooze, Suspend or RetryAfter sets the delay until it is delivered again.
	//   - Any other error, a panic or runtime.Goexit releases it, with the delay of QueueConfig.Backoff.
	//
	// fn may also call Accept, Release, Reject or Finish for its delivery; what it returns is then ignored.
	//
	// Run stops when ctx ends or the queue is closed, and returns ctx's error or ErrClosed. It first gives running handlers
	// DrainTimeout to finish. Then it ends their contexts, waits up to 100 ms for them, and gives their records back to the queue
	// without using an attempt. All outcomes are durable when Run returns, unless the error says otherwise. If the process is
	// killed while Run is stopping, no attempt is used either. A handler that is past MaxRunTime uses its attempt in both cases.
	Run(ctx context.Context, fn func(ctx context.Context, d *Delivery) error) error
	// Receive blocks until there is a record or ctx ends, and returns up to max deliveries. max below 1 means 500, and max is
	// capped at 10000. Call Accept, Release or Reject for each within QueueConfig.Lease. Errors: ErrClosed; ctx's, together with
	// any error that keeps records from being delivered. With a keeper it waits while the server is unreachable, as Run does,
	// and returns ErrUnknownGroup if the server comes back without the queue.
	Receive(ctx context.Context, max int) ([]*Delivery, error)
	// Accept finishes the records.
	Accept(ctx context.Context, ds ...*Delivery) error
	// Release gives the records back to the queue, which delivers them again after the given delay. A negative delay selects
	// QueueConfig.Backoff. A record that has had its last attempt becomes dead instead, as with Reject.
	Release(ctx context.Context, after time.Duration, ds ...*Delivery) error
	// Reject makes the records dead. They keep the first 1024 bytes of the reason, which may be nil. If the copy for
	// QueueConfig.DeadLetter fails for now, Reject returns that error; the record is dead all the same, and the copy is
	// tried again.
	Reject(ctx context.Context, reason error, ds ...*Delivery) error
	// Renew restarts the leases and sets each Deadline. It does not extend MaxRunTime.
	Renew(ctx context.Context, ds ...*Delivery) error
	// Close stops Run and waits for it; if ctx ends first, running handlers do not get the rest of DrainTimeout. Records that
	// have not been acknowledged go back to the queue without using an attempt. Close is idempotent. A handler that calls it
	// waits for DrainTimeout.
	//
	// If ctx has already ended, Close gets half of what is left of the 5 s that Producer.Close describes. The other half remains for
	// the producers, whose records would be lost.
	Close(ctx context.Context) error
}

// queueClient implements Queue. The state of the records is in internal/queue, and all values of one name share it.
type queueClient struct {
	engine  *Engine
	config  QueueConfig
	logger  *slog.Logger
	member  *queue.Member
	life    *client.QueueLife
	backoff client.JobBackoff
	txns    *queueTxns
}

// NewQueue opens a queue, and creates it durably if it is new. It logs a warning if one of the topics does not exist yet,
// and if its settings differ from those of a queue that is open.
//
// Errors: ErrInvalidConfig; ErrInconsistentProtocol if the name belongs to a consumer group, but see QueueConfig.FromGroup;
// ErrGroupNotEmpty if that group has members; ErrUnknownTopic if DeadLetter does not exist; ErrReadOnly; ErrMetaFailed;
// ErrClosed.
func (e *Engine) NewQueue(ctx context.Context, c QueueConfig) (Queue, error) {
	ctx = usercode.OrBackground(ctx)
	backoff := client.JobBackoff{Custom: c.Backoff, Logger: e.o.Logger, Queue: c.Group}
	opening := backend.OpeningOf(ctx)
	options := member.Options{Backoff: &backoff, DefersSettings: opening.DefersSettings}
	member, err := e.joinQueue(ctx, &c, options)
	if err != nil {
		return nil, err
	}
	q := &queueClient{
		engine: e, config: c, logger: e.o.Logger, member: member, life: client.NewQueueLife(), backoff: backoff,
		txns: e.txnsOf(c.Group),
	}
	if err := e.register(q); err != nil {
		member.Leave()
		return nil, err
	}
	if opening.Opened != nil {
		opening.Opened(member.Declare)
	}
	return q, nil
}

// joinQueue adds a member to the queue that c names. It first validates c, fills in its defaults, and completes options from c.
func (e *Engine) joinQueue(ctx context.Context, c *QueueConfig, options member.Options) (*queue.Member, error) {
	if err := e.checkQueue(ctx, c); err != nil {
		return nil, err
	}
	c.setDefaults()

	settings := meta.Queue{Topics: c.Topics, MaxRunTime: c.MaxRunTime}
	meta.CopyQueueSettings(&settings, c)
	options.Rate = c.Rate
	options.Prioritize = c.Prioritize
	options.FromGroup = c.FromGroup
	name := c.Group
	member, err := diskwatch.Result(ctx, e.b.Disk(), func() (*queue.Member, error) { return e.b.Queues().Join(ctx, name, settings, options) },
		func(member *queue.Member) { member.Leave() })
	if err != nil {
		return nil, err
	}
	if err := e.b.Remote.Await(ctx); err != nil {
		member.Leave()
		return nil, err
	}
	for _, topic := range c.Topics {
		if _, err := e.b.Catalog.Topic(topic); errors.Is(err, kafka.ErrUnknownTopic) && !e.b.IsCache() {
			e.o.Logger.Warn(client.WarnMissingTopic, "queue", c.Group, "topic", topic)
		}
	}
	return member, nil
}

// checkQueue checks the arguments of NewQueue, and creates the topics if Options.AutoCreate is set.
func (e *Engine) checkQueue(ctx context.Context, c *QueueConfig) error {
	switch err := c.Validate(); {
	case err != nil:
		return err
	case ctx.Err() != nil:
		return kafka.ContextError(ctx)
	case e.o.ReadOnly:
		return kafka.ErrReadOnly
	case c.FromGroup == c.Group && len(e.consumers(c.Group)) > 0:
		return fmt.Errorf("%w: %q has open consumers", kafka.ErrGroupNotEmpty, c.Group)
	case len(e.consumers(c.Group)) > 0:
		return kafka.NotAQueue(c.Group)
	case e.b.IsCache():
		return nil // the worker has looked for the topics in its cluster
	}
	for _, t := range c.Topics {
		if _, err := e.topic(t); err != nil && !errors.Is(err, kafka.ErrUnknownTopic) {
			return err
		}
	}
	if c.DeadLetter != "" {
		if _, err := e.topic(c.DeadLetter); err != nil {
			return fmt.Errorf("dead-letter topic: %w", err)
		}
	}
	return nil
}

func (q *queueClient) Receive(ctx context.Context, max int) ([]*Delivery, error) {
	ctx = usercode.OrBackground(ctx)
	if q.life.IsClosing() {
		return nil, kafka.ErrClosed
	}
	leases, err := q.member.Acquire(ctx, client.PollLimit(max))
	if err != nil {
		return nil, err
	}
	ds := make([]*Delivery, len(leases))
	for i, l := range leases {
		ds[i] = q.newDelivery(l)
	}
	q.interceptConsume(ds...)
	return ds, nil
}

// newDelivery returns the delivery for a lease. It takes the record out of the lease, so call it only once for each lease.
func (q *queueClient) newDelivery(lease *lease.Lease) *Delivery {
	attempt := q.newAttempt(lease, ownRecord(lease.TakeRecord()))
	d := &attempt.delivery
	d.Deadline = lease.FirstDeadline
	d.Snoozed = lease.HasSnoozed()
	hidden.Of(d).Bind(d, q.config.Group, attempt)
	return d
}

// ownRecord copies a record out of its batch, which later attempts read again.
func ownRecord(r *records.Record) Record {
	out := Record{
		Topic: r.Topic, Partition: r.Partition, Offset: r.Offset, LeaderEpoch: r.Batch.LeaderEpoch(),
		Timestamp: time.UnixMilli(r.Timestamp),
	}
	out.Value, out.Headers = r.Contents()

	// One allocation holds all bytes. A nil slice stays nil: it is a tombstone, or no key.
	size := len(r.Key) + len(out.Value)
	for _, h := range out.Headers {
		size += len(h.Value)
	}
	buf := make([]byte, size)
	own := func(b []byte) []byte {
		if b != nil {
			n := copy(buf, b)
			b, buf = buf[:n:n], buf[n:]
		}
		return b
	}
	out.Key, out.Value = own(r.Key), own(out.Value)
	for i, h := range out.Headers {
		out.Headers[i].Value = own(h.Value)
	}
	return out
}

func (q *queueClient) Accept(ctx context.Context, ds ...*Delivery) error {
	ctx = usercode.OrBackground(ctx)
	if err := q.acknowledge(ctx, lease.Ack{Type: lease.Accept}, ds); err != nil {
		return err
	}
	for _, d := range ds {
		q.interceptAccept(leaseOf(d))
	}
	return nil
}

func (q *queueClient) Release(ctx context.Context, after time.Duration, ds ...*Delivery) error {
	ctx = usercode.OrBackground(ctx)
	return q.acknowledge(ctx, lease.Ack{Type: lease.Release, Delay: after}, ds)
}

func (q *queueClient) Reject(ctx context.Context, reason error, ds ...*Delivery) error {
	ctx = usercode.OrBackground(ctx)
	return q.acknowledge(ctx, lease.Ack{Type: lease.Reject, Reason: Reject(reason).Error()}, ds)
}

// acknowledge gives all deliveries the same acknowledgement, and waits until it is durable.
func (q *queueClient) acknowledge(ctx context.Context, a lease.Ack, ds []*Delivery) error {
	if err := kafka.ContextError(ctx); err != nil {
		return err
	}
	acks := make([]lease.Ack, len(ds))
	for i, d := range ds {
		a.Lease = leaseOf(d)
		acks[i] = a
		if a.Delay < 0 && a.Lease != nil {
			acks[i].Delay = q.backoff.Delay(int(a.Lease.Attempt))
		}
	}
	commit, err := q.member.Acknowledge(acks...)
	if err != nil {
		return err
	}
	if commit == nil { // a Finish or Save has pinned a lease, and the acknowledgement waits for its end
		for _, a := range acks {
			if err := a.Lease.AwaitPins(ctx); err != nil {
				return kafka.OutcomeUnknown(err)
			}
		}
	}

	// A release or a reject can make a record dead, and must then wait for its dead-letter copy. An accept need not.
	shared := q.member.Queue()
	if a.Type == lease.Accept && commit != nil {
		shared.Hurry(commit)
		return q.engine.confirm(ctx, commit.Wait(ctx))
	}
	copyErr := shared.AwaitCopies(ctx, acks)
	return errors.Join(copyErr, q.engine.confirm(ctx, shared.Flush(ctx)))
}

func (q *queueClient) Renew(ctx context.Context, ds ...*Delivery) error {
	ctx = usercode.OrBackground(ctx)
	if err := kafka.ContextError(ctx); err != nil {
		return err
	}
	leases := make([]*lease.Lease, len(ds))
	for i, d := range ds {
		leases[i] = leaseOf(d)
	}
	deadlines, err := q.member.Renew(leases...)
	for i, t := range deadlines {
		ds[i].Deadline = t
	}
	return err
}

func (q *queueClient) Close(ctx context.Context) error {
	ctx, done := q.engine.grace.ExtendForQueue(usercode.OrBackground(ctx))
	defer done()
	first := q.life.BeginClose()
	q.member.StopAcquiring()
	stopAborting := context.AfterFunc(ctx, q.life.Abort)
	defer stopAborting()
	q.life.AwaitRuns()

	q.member.Leave()
	defer q.engine.unregister(q)
	err := q.member.Queue().Drain(ctx)
	if first {
		return q.engine.confirmClose(ctx, err)
	}
	return q.engine.errIfKilled()
}

// insideCallback is false, because Close waits for a handler no longer than DrainTimeout.
func (q *queueClient) insideCallback() bool { return false }

// closeQueues closes queues, all at once. It comes first in Engine.Close, because handlers may still need their
// producers.
func (e *Engine) closeQueues(queues []*queueClient) {
	ctx, cancel := e.closeContext(context.Background())
	defer cancel()
	var all sync.WaitGroup
	for _, q := range queues {
		all.Go(func() { _ = q.Close(ctx) }) // the broker stores the rest, and reports if it cannot
	}
	all.Wait()

	e.mu.Lock()
	txns := slices.Collect(maps.Values(e.mu.queueTxns))
	e.mu.Unlock()
	ctx, cancel = e.closeContext(context.Background())
	defer cancel()
	for _, t := range txns {
		t.close(ctx)
	}
}
