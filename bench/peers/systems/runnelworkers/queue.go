// Package runnelworkers adapts a queue whose instances connect with cluster.Options.FullQueues. They and Runnel's server
// share this process, and talk over loopback.
package runnelworkers

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/peers/systems/runnelwire"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

// keys is the number of keys to which the jobs belong. The jobs of a key run one at a time.
const keys = 10_000

type queue struct {
	ctx    context.Context
	config store.Config
	name   string       // of the topic and the queue
	logger *slog.Logger // of the instances; nil: none

	clients  []stream.Client // all that Close closes
	callers  []*instance
	handlers []*instance
}

type instance struct {
	stream.Client
	producer stream.Producer
	queue    stream.Queue // nil if it only enqueues
	// cutOff ends all its connections for good, which to the others is a kill.
	cutOff context.CancelFunc
}

// OpenEmbedded is a store.OpenQueue whose only instance is the engine.
func OpenEmbedded(ctx context.Context, c store.Config) (store.Queue, error) {
	e, err := stream.Open(c.Dir, nil)
	if err != nil {
		return nil, err
	}
	c.Instances.Count = 1
	q := &queue{ctx: ctx, config: c, name: c.Name(), clients: []stream.Client{e}}
	return q, q.closeIf(q.start(func() (*instance, error) { return &instance{Client: e}, nil }))
}

// OpenServed is a store.OpenQueue whose instances connect to an engine.
func OpenServed(ctx context.Context, c store.Config) (store.Queue, error) {
	e, err := stream.Open(c.Dir, nil)
	if err != nil {
		return nil, err
	}
	q := &queue{ctx: ctx, config: c, name: c.Name(), clients: []stream.Client{e}}
	if q.config.Address, err = runnelwire.Listen(e, nil); err == nil {
		err = q.start(q.connect)
	}
	return q, q.closeIf(err)
}

// OpenOnKafka is a store.OpenQueue on the broker at Config.Address. The first instance is the keeper.
func OpenOnKafka(ctx context.Context, c store.Config) (store.Queue, error) {
	q := &queue{ctx: ctx, config: c, name: c.Name()}
	return q, q.closeIf(q.start(q.connect))
}

// RemoveFromKafka deletes the queue of OpenOnKafka and its topic, if they exist.
func RemoveFromKafka(ctx context.Context, c store.Config) error {
	client, err := cluster.Connect(ctx, []string{c.Address}, &cluster.Options{FullQueues: true})
	if err != nil {
		return err
	}
	defer client.Close()
	if err := client.Admin().DeleteGroup(ctx, c.Name()); err != nil && !errors.Is(err, stream.ErrUnknownGroup) {
		return err
	}
	if err := client.Admin().DeleteTopic(ctx, c.Name()); !errors.Is(err, stream.ErrUnknownTopic) {
		return err
	}
	return nil
}

func (q *queue) connect() (*instance, error) {
	alive, cutOff := context.WithCancel(context.Background())
	o := &cluster.Options{FullQueues: true, CacheDir: q.config.Dir, Logger: q.logger}
	o.Dial = func(_ context.Context, network, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(alive, network, address)
		if err == nil {
			context.AfterFunc(alive, func() { _ = conn.Close() })
		}
		return conn, err
	}
	client, err := cluster.Connect(q.ctx, []string{q.config.Address}, o)
	if err == nil {
		q.clients = append(q.clients, client)
	}
	return &instance{Client: client, cutOff: cutOff}, err
}

// start opens the queue in each instance, and decides which of them enqueue and which run jobs.
func (q *queue) start(connect func() (*instance, error)) error {
	spread := q.config.Instances
	for range spread.Count {
		in, err := q.withProducer(connect)
		if err != nil {
			return err
		}
		in.queue, err = in.NewQueue(q.ctx, stream.QueueConfig{
			Group: q.name, Topics: []string{q.name}, Workers: spread.Workers, PerKey: 1, DedupWindow: time.Hour,
		})
		if err != nil {
			return err
		}
		q.handlers = append(q.handlers, in)
	}
	if spread.OnlyLast {
		q.handlers = q.handlers[spread.Count-1:]
	}
	q.callers = q.handlers
	if !spread.CallersApart {
		return nil
	}
	in, err := q.withProducer(connect)
	q.callers = []*instance{in}
	return err
}

func (q *queue) withProducer(connect func() (*instance, error)) (*instance, error) {
	in, err := connect()
	if err != nil {
		return nil, err
	}
	if _, err := in.Admin().EnsureTopic(q.ctx, q.name, stream.TopicConfig{}); err != nil {
		return nil, err
	}
	in.producer, err = in.NewProducer(q.ctx, stream.ProducerConfig{})
	return in, err
}

// Close closes the keeper or the engine last, so that nothing is handed over.
func (q *queue) Close() (err error) {
	for _, client := range slices.Backward(q.clients) {
		err = errors.Join(err, client.Close())
	}
	return err
}

func (q *queue) closeIf(err error) error {
	if err == nil {
		return nil
	}
	return errors.Join(err, q.Close())
}

func (q *queue) record(n int, job []byte, headers ...stream.Header) *stream.Record {
	return &stream.Record{
		Topic: q.name, Key: []byte(strconv.Itoa(n % keys)), Value: job, Headers: append(headers, stream.JobID(strconv.Itoa(n))),
	}
}

func (q *queue) Enqueue(job []byte) error {
	_, n, _ := dataset.Origin(job[:store.KeySize])
	return q.enqueue(q.callers[n%len(q.callers)], n, job)
}

func (q *queue) enqueue(from *instance, n int, job []byte) error {
	ticket, err := stream.JobsOf(from.Client, q.name).Enqueue(q.ctx, from.producer, q.record(n, job))
	if ticket.Duplicate {
		return store.ErrDuplicate
	}
	return err
}

func (q *queue) Work(ctx context.Context, handle func([]byte)) error {
	return harness.Parallel(len(q.handlers), func(i int) error { return q.handlers[i].work(ctx, handle) })
}

func (in *instance) work(ctx context.Context, handle func([]byte)) error {
	err := in.queue.Run(ctx, func(_ context.Context, d *stream.Delivery) error {
		handle(d.Value)
		return nil
	})
	if errors.Is(err, ctx.Err()) && !errors.Is(err, stream.ErrOutcomeUnknown) {
		return nil
	}
	return err
}

func (q *queue) Pending() (n int, _ error) {
	for _, err := range stream.JobsOf(q.callers[0].Client, q.name).List(q.ctx, stream.JobFilter{}) {
		if err != nil {
			return 0, err
		}
		n++
	}
	return n, nil
}
