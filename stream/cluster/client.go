package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// Connect returns a client of the cluster that has brokers at seeds, each "host:port" (bootstrap.servers). o may be
// nil. ctx limits only this call, which fails unless a seed responds. Later the client reconnects by itself. It is safe
// for concurrent use. Errors: stream.ErrInvalidConfig, ErrAccessDenied, and those of the network.
func Connect(ctx context.Context, seeds []string, o *Options) (stream.Client, error) {
	full, err := o.withDefaults()
	malformed := func(seed string) bool { return seed == "" || strings.ContainsAny(seed, ", /") }
	if len(seeds) == 0 || slices.ContainsFunc(seeds, malformed) {
		err = errors.Join(err, fmt.Errorf("%w: the seeds are %q; give one or more, each as host:port",
			kafka.ErrInvalidConfig, seeds))
	}
	if err != nil {
		return nil, err
	}
	c := &client{o: full, seeds: slices.Clone(seeds), decompressor: &decompressor{others: kgo.DefaultDecompressor()}}
	c.mu.open = map[child]struct{}{}
	c.mu.producers, c.mu.queues = map[string]stream.ProducerMetrics{}, map[string]stream.QueueMetrics{}
	if c.conn, err = c.newConn(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, full.RequestTimeout)
	defer cancel()
	if err := c.conn.Ping(ctx); err != nil {
		c.conn.Close()
		return nil, fmt.Errorf("cluster at %v: %w", seeds, full.connectError(err))
	}
	return c, nil
}

// connectError names the likely cause if a listener expects other security settings. Brokers often just hang up.
func (o *Options) connectError(err error) error {
	switch err = requestError(err); {
	case errors.Is(err, kerr.IllegalSaslState):
		return fmt.Errorf("%w: Options.SASL is set, but the listener does not use SASL: %w", kafka.ErrInvalidConfig, err)
	case o.TLS == nil && errors.Is(err, io.ErrUnexpectedEOF):
		return fmt.Errorf("%w (if the listener uses TLS, set Options.TLS)", err)
	case o.TLS != nil && !strings.Contains(err.Error(), "SASL") && isAny(err, io.EOF, syscall.ECONNRESET, syscall.EPIPE):
		return fmt.Errorf("%w (check that the listener uses TLS, and whether it needs a client certificate)", err)
	}
	return err
}

// client implements stream.Client.
type client struct {
	o            Options
	seeds        []string
	conn         *conn // for requests that a broker answers without waiting
	decompressor kgo.Decompressor
	topics       sync.Map     // name → *cachedTopic
	topicChanges atomic.Int64 // counts this client's changes, which its consumers follow at once
	mu           struct {
		sync.Mutex
		closed chan struct{} // nil until Close is called; closed when it has finished
		open   map[child]struct{}
		// The counters of closed producers and queues, by name, and each queue's last known state.
		producers map[string]stream.ProducerMetrics
		queues    map[string]stream.QueueMetrics
	}
}

// child is a producer, a consumer or a queue.
type child interface {
	Close(ctx context.Context) error
}

func (c *client) register(ch child) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.closed != nil {
		return kafka.ErrClosed
	}
	c.mu.open[ch] = struct{}{}
	return nil
}

func (c *client) unregister(ch child) {
	addTo := countersOf(ch, false)
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, open := c.mu.open[ch]; open {
		delete(c.mu.open, ch)
		addTo(stream.Metrics{Producers: c.mu.producers, Queues: c.mu.queues})
	}
}

func (c *client) Close() error {
	c.mu.Lock()
	if closed := c.mu.closed; closed != nil {
		c.mu.Unlock()
		<-closed
		return nil
	}
	c.mu.closed = make(chan struct{})
	defer close(c.mu.closed)
	open := slices.Collect(maps.Keys(c.mu.open))
	c.mu.Unlock()
	defer c.conn.Close()
	// Handlers may need their producers, and output is flushed before its input is committed.
	return errors.Join(closeAll[*queue](c, open), closeAll[*producer](c, open), closeAll[*consumer](c, open))
}

// closeAll closes the children of one type, all at once.
func closeAll[T child](c *client, open []child) error {
	ctx, cancel := context.WithTimeout(context.Background(), c.o.RequestTimeout)
	defer cancel()
	errs := make([]error, len(open))
	var all sync.WaitGroup
	for i, ch := range open {
		if _, ok := ch.(T); ok {
			all.Go(func() { errs[i] = ch.Close(ctx) })
		}
	}
	all.Wait()
	return errors.Join(errs...)
}

func (c *client) Admin() stream.Admin { return admin{c} }

// callRecovering runs application code, and logs a panic in it.
func (c *client) callRecovering(fn func()) {
	defer func() {
		if v := recover(); v != nil {
			c.o.Logger.Error("callback panicked", "panic", v)
		}
	}()
	fn()
}
