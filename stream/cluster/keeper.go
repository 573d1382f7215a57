package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/internal/workers/keeper"
	"github.com/runnelmq/runnel/stream"
)

// internal/workers/keeper makes this client a worker of each queue's keeper: the server if that is a Runnel, and otherwise one of the
// instances. With Options.FullQueues, Connect sets that up. Otherwise the first call that needs it does, so that a program without
// queues needs no further connection, and works with a server of any version.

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
	c.useElectedKeepers()
	return nil
}

// useElectedKeepers sets up c.keeper for Kafka, unless the client has one already, or is closed.
func (c *clusterClient) useElectedKeepers() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.closed != nil || c.keeper.Load() != nil {
		return
	}
	c.electedQueues = c.newElected(*cmp.Or(*hidden.Of(&c.options), &elected.Tuning{}))
	c.keeper.Store(keeper.NewClient(c.electedQueues, c.options.Logger, c.options.RequestTimeout))
}

// elected returns the transport of c.keeper on Kafka. It is nil on a Runnel, and while the client has no keeper.
func (c *clusterClient) elected() *elected.Queues {
	if c.keeper.Load() == nil {
		return nil
	}
	return c.electedQueues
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

// PreferKeeper implements backend.Cluster.
func (a admin) PreferKeeper(ctx context.Context, queue string) error {
	_, err := a.client.chooseKeeper(ctx, queue, true)
	return err
}

// chooseKeeper reports whether a queue gets a keeper, and if so sets up c.keeper. mayElect says that the queue gets one on Kafka too,
// without Options.FullQueues.
func (c *clusterClient) chooseKeeper(ctx context.Context, queue string, mayElect bool) (hasKeeper bool, err error) {
	if c.options.ShareGroups {
		return false, nil
	}
	if c.options.FullQueues || c.keeperLink.Load() != nil {
		return true, nil
	}
	switch isRunnel, err := c.isRunnel(ctx); {
	case err != nil:
		return false, err
	case isRunnel:
		ctx, cancel := context.WithTimeout(ctx, c.options.RequestTimeout)
		defer cancel()
		if err := c.connectToRunnel(ctx); !errors.Is(err, errNoQueueCalls) {
			return c.keeper.Load() != nil, err
		}
		return false, nil // see refuseOlderRunnel
	case !mayElect:
		return false, nil
	}

	// A keeper would not know which jobs a share group has finished, and would run them all again.
	if _, err := describeBy(ctx, queue, c.conn.describeShareGroup); !errors.Is(err, kafka.ErrUnknownGroup) {
		return false, c.nameKeeperRights(queue, err)
	}
	c.useElectedKeepers()
	return c.keeper.Load() != nil, nil
}

// isRunnel reports whether the server is a Runnel that the client does not take for Kafka.
func (c *clusterClient) isRunnel(ctx context.Context) (bool, error) {
	if *hidden.Of(&c.options) != nil || c.elected() != nil {
		return false, nil
	}
	return c.conn.isRunnel(ctx)
}

// nameKeeperRights adds all the rights of a queue on Kafka to a denial, since a broker names none, and denies one request at a time.
func (c *clusterClient) nameKeeperRights(queue string, err error) error {
	if !errors.Is(err, ErrAccessDenied) || isAny(err, kerr.SaslAuthenticationFailed, kerr.UnsupportedSaslMechanism) {
		return err
	}
	err = fmt.Errorf("%w; a queue with a keeper needs %s", err, elected.Rights(queue))
	if c.options.FullQueues {
		return err
	}
	return fmt.Errorf("%w; grant these rights, or set cluster.Options.ShareGroups for a share group, which needs fewer", err)
}

// hasFullQueues reports whether the client may use what only queues with a keeper have, such as DeleteFinished.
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
	if queues := c.elected(); err == nil && queues != nil {
		q.leave, err = queues.Open(ctx, config)
		err = c.nameKeeperRights(config.Group, err)
	}
	if err == nil {
		q.Worker, err = c.keeper.Load().NewWorker(ctx, config, opening)
	}
	if err != nil {
		q.handOver(ctx, c.options.RequestTimeout)
		return nil, err
	}
	if err := c.register(q); err != nil {
		_ = q.Close(client.WithoutGrace(ctx)) // it has no jobs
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
	if q.client.elected() != nil && !q.isWorker.Swap(true) {
		q.client.elected().NoteWorker(q.name)
	}
}

func (q *fullQueue) Close(ctx context.Context) error {
	ctx, done := q.client.grace.ExtendForQueue(usercode.OrBackground(ctx))
	defer done()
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
