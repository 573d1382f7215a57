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
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/internal/workers/keeper"
	"github.com/runnelmq/runnel/stream"
)

// Connect returns a client of the cluster that has brokers at seeds, each given as "host:port" (bootstrap.servers). o may be nil.
// Connect fails unless one of the seeds responds. ctx limits only this call; afterwards the client reconnects by itself. The client
// is safe for concurrent use.
//
// Connect accepts brokers of any version. If a later call needs a request that the broker does not support, that call returns
// stream.ErrUnsupported. With Options.FullQueues, Connect itself returns stream.ErrUnsupported if the server is a Runnel whose
// release cannot be a keeper.
//
// Errors: stream.ErrInvalidConfig, ErrAccessDenied, and network errors.
func Connect(ctx context.Context, seeds []string, o *Options) (stream.Client, error) {
	ctx = usercode.OrBackground(ctx)
	full, err := o.withDefaults()
	if err = errors.Join(err, checkSeeds(seeds)); err != nil {
		return nil, err
	}

	c := newClient(seeds, full)
	if tuning := *hidden.Of(&full); tuning != nil && tuning.Slowdown > 1 {
		c.connOptions = []kgo.Opt{kgo.ConnIdleTimeout(15 * time.Minute)} // or each slowed heartbeat would connect anew
	}
	c.options.Logger = usercode.Logger(full.Logger.Handler(), &c.logs)
	if c.conn, err = c.newConn(); err != nil {
		return nil, err
	}

	// franz-go connects on first use. A wrong address or password should fail here, and not in some later call.
	ctx, cancel := context.WithTimeout(ctx, full.RequestTimeout)
	defer cancel()
	greet := c.ping
	if full.FullQueues {
		greet = c.connectFullQueues
	}
	if err := greet(ctx); err != nil {
		c.conn.Close()
		if errors.Is(err, context.DeadlineExceeded) {
			err = fmt.Errorf("%w (nothing has answered in Kafka's protocol; check the port)", err)
		}
		return nil, fmt.Errorf("cluster at %v: %w", seeds, err)
	}
	return c, nil
}

func checkSeeds(seeds []string) error {
	malformed := func(seed string) bool { return seed == "" || strings.ContainsAny(seed, ", /") }
	if len(seeds) == 0 || slices.ContainsFunc(seeds, malformed) {
		return fmt.Errorf("%w: the seeds are %q; give one or more, each as host:port", kafka.ErrInvalidConfig, seeds)
	}
	if err := kgo.ValidateOpts(kgo.SeedBrokers(seeds...)); err != nil {
		return fmt.Errorf("%w: %w", kafka.ErrInvalidConfig, err)
	}
	return nil
}

// newClient returns a client without connections. The caller must set its conn.
func newClient(seeds []string, o Options) *clusterClient {
	c := &clusterClient{options: o, seeds: slices.Clone(seeds), decompressor: &decompressor{others: kgo.DefaultDecompressor()}}
	c.throttling.options = &c.options
	c.mu.open = map[child]struct{}{}
	c.mu.producers = map[string]stream.ProducerMetrics{}
	c.mu.queues = map[string]stream.QueueMetrics{}
	return c
}

func (c *clusterClient) ping(ctx context.Context) error {
	if err := c.conn.Ping(ctx); err != nil {
		return c.options.connectError(err)
	}
	return nil
}

// connectError names the likely cause if a listener expects other security settings, or is full. Brokers often just hang up.
func (o *Options) connectError(err error) error {
	_, hasHungUp := errors.AsType[*kgo.ErrFirstReadEOF](err)
	switch err = requestError(err); {
	case errors.Is(err, kerr.IllegalSaslState):
		return fmt.Errorf("%w: Options.SASL is set, but the listener does not use SASL: %w", kafka.ErrInvalidConfig, err)
	case o.TLS == nil && errors.Is(err, io.ErrUnexpectedEOF):
		return fmt.Errorf("%w (if the listener uses TLS, set Options.TLS)", err)
	case o.TLS != nil && !strings.Contains(err.Error(), "SASL") && isAny(err, io.EOF, syscall.ECONNRESET, syscall.EPIPE):
		return fmt.Errorf("%w (check that the listener uses TLS, and whether it needs a client certificate)", err)
	case hasHungUp:
		// franz-go's message names only security settings.
		return fmt.Errorf("%w (a server also hangs up at its limit of connections)", err)
	}
	return err
}

// clusterClient implements stream.Client. It holds what its producers, consumers and queues share: the options, a cache of topics,
// and connections for short requests. Each of them has connections of its own for requests that wait. The comments on the types
// producer, consumer and queue explain how each works. conn.go has the retries that all of them use.
type clusterClient struct {
	options     Options
	seeds       []string
	connOptions []kgo.Opt // only tests have any
	throttling  throttleLog
	links       links
	conn        *conn          // for requests that a broker answers without waiting
	logs        usercode.Queue // runs the calls of Options.Logger

	isElected bool // it is the client of an electedCluster

	keeper atomic.Pointer[keeper.Client] // nil without Options.FullQueues, until chooseKeeper sets it up
	// keeperLink is the transport of keeper if the server is a Runnel. It is atomic because conn may already be dialing when
	// Connect sets it: franz-go refreshes its metadata in the background.
	keeperLink atomic.Pointer[keeperLink]
	// electedQueues is the transport of keeper otherwise. It is written once, before keeper, so read it through the method elected.
	electedQueues *elected.Queues

	outboxes   client.Reports[stream.OutboxMetrics]
	processors client.Processors
	notices    client.Notices
	grace      client.Grace

	hasUpgradedSequences atomic.Bool // so that not each named producer repeats the warning

	decompressor kgo.Decompressor
	topics       sync.Map     // name → *cachedTopic
	altered      sync.Map     // name → time.Time at which this client last changed the topic's settings
	ageAdvised   sync.Map     // name → true if the topic needs no warning of its segment.ms any more
	queueTopics  sync.Map     // name → true if the client has opened a queue with the topic
	shareQueues  sync.Map     // name → true if the client has opened the queue as a share group
	readTopics   sync.Map     // queueTopic → true if the client has opened that queue with that topic
	topicChanges atomic.Int64 // counts this client's changes of topics, so that its consumers notice them at once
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
	// insideCallback reports whether the caller runs in a callback that Close would wait for.
	insideCallback() bool
}

// register adds a child to those that the client's Close closes. It fails once Close has begun.
func (c *clusterClient) register(ch child) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.closed != nil {
		return kafka.ErrClosed
	}
	c.mu.open[ch] = struct{}{}
	return nil
}

// unregister forgets a closed child, but keeps its counters, so that those of Metrics never go down.
func (c *clusterClient) unregister(ch child) {
	addTo := countersOf(ch, false)
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, open := c.mu.open[ch]; open {
		delete(c.mu.open, ch)
		addTo(stream.Metrics{Producers: c.mu.producers, Queues: c.mu.queues})
	}
}

// Close closes queues, producers and consumers, in that order. A second call waits for the first.
func (c *clusterClient) Close() error {
	c.mu.Lock()
	first := c.mu.closed == nil
	if first {
		c.mu.closed = make(chan struct{})
	}
	closed := c.mu.closed
	open := slices.Collect(maps.Keys(c.mu.open))
	c.mu.Unlock()

	// A deferred Close during a panic must not commit the records that caused the panic.
	if usercode.Unwinding() {
		for _, co := range childrenOfType[*consumer](open) {
			co.closedByPanic.Store(true)
		}
	}

	if !first {
		// The first Close waits for callbacks and the logger, so they must not wait for it.
		if !c.logs.IsCurrent() && !slices.ContainsFunc(open, child.insideCallback) {
			<-closed
		}
		return nil
	}
	defer close(closed)
	defer c.logs.Settle()
	defer c.conn.Close()
	defer c.processors.CloseCopies()
	if link := c.keeperLink.Load(); link != nil {
		defer link.close()
	}
	if queues := c.elected(); queues != nil {
		defer queues.Close()
	}
	// Handlers may need their producers, and output is flushed before its input is committed.
	queuesErr := errors.Join(closeAll(c, open, (*queue).Close), closeAll(c, open, (*fullQueue).Close))
	producersErr := closeAll(c, open, (*producer).Close)
	consumersErr := closeAll(c, open, (*consumer).close)
	return errors.Join(queuesErr, producersErr, consumersErr)
}

// consumersOf returns the open consumers that have a group.
func (c *clusterClient) consumersOf(group string) []*consumer {
	c.mu.Lock()
	open := slices.Collect(maps.Keys(c.mu.open))
	c.mu.Unlock()
	return slices.DeleteFunc(childrenOfType[*consumer](open), func(co *consumer) bool { return co.config.Group != group })
}

func childrenOfType[T child](open []child) (found []T) {
	for _, ch := range open {
		if typed, ok := ch.(T); ok {
			found = append(found, typed)
		}
	}
	return found
}

// closeAll closes the children of one type, all at once.
func closeAll[T child](c *clusterClient, open []child, closeOne func(T, context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), c.options.RequestTimeout)
	defer cancel()
	return usercode.CloseAll(ctx, childrenOfType[T](open), T.insideCallback, closeOne)
}

func (c *clusterClient) Admin() stream.Admin {
	k := c.keeper.Load()
	if k == nil {
		return c.admin()
	}
	if queues := c.elected(); queues != nil {
		return electedAdmin{fullAdmin{c.admin(), k}, queues}
	}
	return fullAdmin{c.admin(), k}
}

func (c *clusterClient) admin() admin { return admin{client: c, conn: c.conn} }

// callRecovering runs application code, and logs a panic in it.
func (c *clusterClient) callRecovering(fn func()) { client.CallRecovering(c.options.Logger, fn) }
