package stream

import (
	"context"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/usercode"
)

// Reject returns the error with which a handler of Queue.Run makes its record dead at once. It may be wrapped further.
// It has the text of err and matches it. err may be nil.
func Reject(err error) error { return kafka.Reject(err) }

// TypedHandler returns a handler for Queue.Run that decodes each record for fn. A record that does not decode is
// rejected, with the *DecodeError as the reason.
func TypedHandler[K, V any](
	k Codec[K], v Codec[V], fn func(ctx context.Context, d *Delivery, r TypedRecord[K, V]) error,
) func(ctx context.Context, d *Delivery) error {
	codecs := &TypedConsumer[K, V]{k: k, v: v}
	return func(ctx context.Context, d *Delivery) error {
		r, err := codecs.decode(d.Record)
		if err != nil {
			return Reject(err)
		}
		return fn(ctx, d, r)
	}
}

func (q *queueClient) Run(ctx context.Context, fn func(ctx context.Context, d *Delivery) error) error {
	ctx = usercode.OrBackground(ctx)
	driver := &runDriver{queueClient: q}
	driver.request = queue.Request{Max: 1, RunTime: q.config.MaxRunTime, Backoff: q.backoff.DelayOnTimer, Owner: driver}
	// Each worker has one accept that is durable, and one that waits for the commit of its next attempt.
	driver.commits = make(chan struct{}, 2*q.config.Workers)
	driver.run = client.QueueRun[*queue.Lease, *Delivery]{
		Driver: driver, Life: q.life, Handler: fn,
		Interceptors: client.HandlerInterceptors[*Delivery](q.config.Interceptors),
		Workers:      q.config.Workers, DrainTimeout: q.config.DrainTimeout, Backoff: &q.backoff,
		Logger: q.logger, Queue: q.config.Group,
	}
	return driver.run.Run(ctx)
}

// runDriver implements client.QueueDriver on an engine, for one call of Run. The loop is in internal/client.
type runDriver struct {
	*queueClient
	run     client.QueueRun[*queue.Lease, *Delivery]
	request queue.Request // of every worker
	commits chan struct{} // a semaphore for the accepts whose OnCommit has not returned
}

func (d *runDriver) Acquire(ctx context.Context) (*queue.Lease, error) {
	leases, err := d.member.Acquire(ctx, d.request)
	if err != nil {
		return nil, err
	}
	return leases[0], nil
}

func (d *runDriver) Job(lease *queue.Lease) client.Job {
	return client.Job{Partition: lease.TopicPartition, Offset: lease.Offset, Attempt: int(lease.Attempt)}
}

// Limit only ends the context. The lease has a timer of its own, which releases the record.
func (d *runDriver) Limit(parent context.Context, lease *queue.Lease) (context.Context, context.CancelFunc) {
	return context.WithDeadline(parent, lease.FirstDeadline)
}

func (d *runDriver) Deliver(lease *queue.Lease) *Delivery {
	delivery := newDelivery(lease)
	d.interceptConsume(delivery)
	return delivery
}

var queueVerdicts = [...]queue.Verdict{
	client.Accept: queue.Accept, client.Release: queue.Release, client.Reject: queue.Reject, client.Return: queue.Return,
}

func (d *runDriver) Answer(lease *queue.Lease, answer client.Answer) {
	commit, err := d.member.Answer(queue.Answer{
		Lease: lease, Verdict: queueVerdicts[answer.Verdict], Delay: answer.Delay, Reason: answer.Reason,
	})
	// After an error the lease has run out, or the handler has answered by itself.
	if err != nil || answer.Verdict != client.Accept || len(d.config.Interceptors) == 0 {
		return
	}

	// OnCommit waits for the sync on another goroutine, so that the worker's next attempt can share that sync.
	d.commits <- struct{}{}
	d.run.Go(func() {
		defer func() { <-d.commits }()
		if commit.Wait(d.life.Aborted) == nil {
			d.interceptAccept(lease)
		}
	})
}

func (d *runDriver) Finish(ctx context.Context) error {
	d.member.ReturnAll(d)
	return d.member.Queue().Drain(ctx)
}
