package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/internal/workers/keeper"
	"github.com/runnelmq/runnel/stream"
)

// With Options.FullQueues, internal/workers/keeper makes this client a worker of each queue's keeper: the server if that is a Runnel,
// and otherwise one of the instances.

// connectFullQueues finds out whether the server is a Runnel or Kafka, and sets up c.keeper to match.
func (c *clusterClient) connectFullQueues(ctx context.Context) error {
	tuning := *hidden.Of(&c.options)
	if tuning == nil {
		if err := c.connectToRunnel(ctx); !errors.Is(err, errNoQueueCalls) {
			return err
		}
	}
	if err := c.ping(ctx); err != nil {
		return err
	}
	if tuning == nil {
		if err := c.refuseOlderRunnel(ctx); err != nil {
			return err
		}
	}
	c.elected = c.newElected(*cmp.Or(tuning, &elected.Tuning{}))
	c.keeper.Store(keeper.NewClient(c.elected, c.options.Logger, c.options.RequestTimeout))
	return nil
}

func (c *clusterClient) connectToRunnel(ctx context.Context) error {
	link := newKeeperLink(&c.options, c.seeds)
	link.isProbing.Store(true)
	defer link.isProbing.Store(false)
	_, err := link.connection(ctx)
	// If the seeds include a standby, it may be that none of them listens during a takeover.
	for len(c.seeds) > 1 && errors.Is(err, keeper.ErrAway) && ctx.Err() == nil {
		chans.Sleep(ctx, standbyPause)
		_, again := link.connection(ctx)
		if ctx.Err() == nil {
			err = again
		}
	}
	if err != nil {
		link.close()
		return err
	}
	if !c.adoptLink(link) {
		link.close()
	}
	return nil
}

// adoptLink makes a link the transport of c.keeper, and reports whether it has. It has not if the client has one already, or is closed.
func (c *clusterClient) adoptLink(link *keeperLink) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.closed != nil || c.keeper.Load() != nil {
		return false
	}
	c.keeperLink.Store(link)
	c.keeper.Store(keeper.NewClient(link, c.options.Logger, c.options.RequestTimeout))
	return true
}

// PreferFullQueues implements backend.Cluster. Connect does not do this, so that a program without jobs needs no further connection, and
// works with a server of any version.
func (a admin) PreferFullQueues(ctx context.Context) error {
	c := a.client
	takesForKafka := *hidden.Of(&c.options) != nil
	if c.hasFullQueues() || takesForKafka {
		return nil
	}
	if isRunnel, err := c.conn.isRunnel(ctx); !isRunnel {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, c.options.RequestTimeout)
	defer cancel()
	if err := c.connectToRunnel(ctx); !errors.Is(err, errNoQueueCalls) {
		return err
	}
	return nil
}

// hasFullQueues reports whether the client may use what only queues with a keeper have, such as ids and DeleteFinished.
func (c *clusterClient) hasFullQueues() bool { return c.options.FullQueues || c.keeper.Load() != nil }

// refuseOlderRunnel returns an error if the server is a Runnel that is too old to be a keeper. The client must not treat that
// server as Kafka: after the server's upgrade, each queue would start over.
func (c *clusterClient) refuseOlderRunnel(ctx context.Context) error {
	isRunnel, err := c.conn.isRunnel(ctx)
	if isRunnel {
		return fmt.Errorf("%w: it is an older Runnel; upgrade it, or connect without Options.FullQueues", errNoQueueCalls)
	}
	return err
}

// fullQueue is a worker that the client's Close closes.
type fullQueue struct {
	*keeper.Worker
	client  *clusterClient
	name    string
	closing chans.Mutex
	leave   func(context.Context) // see elected.Queues.Open; nil once it has been called, and on a Runnel

	isWorker atomic.Bool // see noteWorker
}

func (c *clusterClient) newFullQueue(ctx context.Context, config stream.QueueConfig) (stream.Queue, error) {
	q := &fullQueue{client: c, name: config.Group, closing: make(chans.Mutex, 1)}
	opening := backend.OpeningOf(ctx)
	err := config.Validate()
	if err == nil && c.elected != nil {
		q.leave, err = c.elected.Open(ctx, config)
	}
	if err == nil {
		q.Worker, err = c.keeper.Load().NewWorker(ctx, config, opening)
	}
	if err != nil {
		q.handOver(ctx, c.options.RequestTimeout)
		return nil, err
	}
	if err := c.register(q); err != nil {
		_ = q.Close(ctx) // it has no jobs
		return nil, err
	}
	return q, nil
}

func (q *fullQueue) Run(ctx context.Context, fn func(ctx context.Context, d *stream.Delivery) error) error {
	q.noteWorker()
	return q.Worker.Run(ctx, fn)
}

func (q *fullQueue) Receive(ctx context.Context, max int) ([]*stream.Delivery, error) {
	q.noteWorker()
	return q.Worker.Receive(ctx, max)
}

// noteWorker tells the election that this instance runs jobs. To have the queue open is not enough, as a mere enqueuer has it too.
func (q *fullQueue) noteWorker() {
	if q.client.elected != nil && !q.isWorker.Swap(true) {
		q.client.elected.NoteWorker(q.name)
	}
}

func (q *fullQueue) Close(ctx context.Context) error {
	ctx = usercode.OrBackground(ctx)
	defer q.client.unregister(q)
	defer q.handOver(ctx, q.DrainTimeout())
	return q.Worker.Close(ctx)
}

func (q *fullQueue) handOver(ctx context.Context, limit time.Duration) {
	if q.closing.LockWithin(ctx) != nil {
		return
	}
	defer q.closing.Unlock()
	if q.leave != nil {
		ctx, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		q.leave(ctx)
		q.leave = nil
	}
}

// insideCallback is false, because Close waits for a handler no longer than DrainTimeout.
func (q *fullQueue) insideCallback() bool { return false }

// fullAdmin asks the keeper about queues. It is the client's backend.Backend.
type fullAdmin struct {
	admin
	*keeper.Client
}

var _ internals.Backend = fullAdmin{}

func (a fullAdmin) QueueNames(ctx context.Context) (names []string, _ error) {
	groups, err := a.admin.Groups(ctx)
	for _, g := range groups {
		if g.Queue != nil {
			names = append(names, g.Group)
		}
	}
	return names, err
}

func (a fullAdmin) FindOpenJob(ctx context.Context, topic, id string) (queue, state string, err error) {
	return a.FindOpenJobAt(ctx, "", topic, id)
}

func (a fullAdmin) Groups(ctx context.Context, names ...string) ([]stream.GroupInfo, error) {
	ctx = usercode.OrBackground(ctx)
	groups, err := a.admin.Groups(ctx, names...)
	if err != nil {
		return nil, err
	}
	for i, g := range groups {
		if g.Queue == nil {
			continue
		}
		described, err := a.DescribeQueue(ctx, g.Group)
		if err == nil {
			groups[i] = described
		} else if !errors.Is(err, kafka.ErrUnknownGroup) { // the queue has just been deleted
			return nil, err
		}
	}
	return groups, nil
}

func (a fullAdmin) Explain(ctx context.Context, group string) ([]stream.Explanation, error) {
	ctx = usercode.OrBackground(ctx)
	explanations, err := a.ExplainQueue(ctx, group)
	if isAny(err, kafka.ErrInconsistentProtocol, kafka.ErrUnknownGroup) {
		return a.admin.Explain(ctx, group)
	}
	return explanations, err
}
