package cluster

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
)

// conn is a set of connections to the brokers. A broker serves a connection's requests one by one, so each producer and
// consumer has its own set.
type conn struct {
	*kgo.Client
	timeout      time.Duration
	leaders      *sync.Map // topic → the last known leader of one of its partitions
	coordinators *sync.Map // coordinatorKey → broker id
	// dials counts the connections that were made.
	dials *atomic.Int64
}

// maxVersions selects the transaction protocol that Kafka 3 and 4 share, and requests that name their topics. Fetch
// uses topic ids, so that a position is never applied to a new topic of the same name.
var maxVersions = map[kmsg.Key]int16{
	kmsg.Produce: 11, kmsg.AddPartitionsToTxn: 3, kmsg.EndTxn: 4, kmsg.TxnOffsetCommit: 4, kmsg.InitProducerID: 5,
	kmsg.OffsetCommit: 9, kmsg.OffsetFetch: 7, kmsg.OffsetDelete: 0, kmsg.Fetch: 13,
	kmsg.ShareFetch: 2, kmsg.ShareAcknowledge: 2,
}

// versions caps the request versions at maxVersions. Otherwise franz-go would pick the newest that the broker knows. The table is
// built once, because building it would be much of the cost of newConn.
var versions = sync.OnceValue(func() *kversion.Versions {
	all := kversion.Stable()
	for key, v := range maxVersions {
		all.SetMaxKeyVersion(int16(key), v)
	}
	return all
})

// newConn returns a set of connections, which are opened on first use. opts override the client's own.
func (c *clusterClient) newConn(opts ...kgo.Opt) (*conn, error) {
	dials := new(atomic.Int64)
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		nc, err := c.dial(ctx, network, address)
		if err == nil {
			dials.Add(1)
		}
		return nc, err
	}
	all := []kgo.Opt{kgo.SeedBrokers(c.seeds...), kgo.ClientID(c.options.ClientID), kgo.Dialer(dial),
		kgo.MaxVersions(versions()), kgo.DisableClientMetrics(), kgo.MetadataMinAge(10 * time.Millisecond),
		kgo.RetryBackoffFn(backoff), kgo.RequestRetries(5), kgo.BrokerMaxReadBytes(1 << 30), kgo.WithHooks(&c.throttling, &c.links)}
	if m := c.options.SASL.mechanism; m != nil {
		all = append(all, kgo.SASL(m))
	}

	cl, err := kgo.NewClient(slices.Concat(all, c.connOptions, opts)...)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", kafka.ErrInvalidConfig, err)
	}
	return &conn{Client: cl, timeout: c.options.RequestTimeout, leaders: new(sync.Map), coordinators: new(sync.Map), dials: dials}, nil
}

// dial connects to a broker. It turns every error into a *net.OpError with the Op "dial", since franz-go tries another broker only
// after that type of error.
func (c *clusterClient) dial(ctx context.Context, network, address string) (net.Conn, error) {
	dial := c.options.dial
	if link := c.keeperLink.Load(); link != nil {
		dial = link.dial
	}
	start := time.Now()
	nc, err := dial(ctx, network, address)
	if err == nil {
		c.links.connectTime.Store(int64(time.Since(start)))
		err = runAfterDial(ctx, nc)
	}
	if err == nil {
		return &linkConn{Conn: nc, link: c.links.at(address), activity: &c.links.activity}, nil
	}
	if op, ok := errors.AsType[*net.OpError](err); !ok || op.Op != "dial" {
		err = &net.OpError{Op: "dial", Net: network, Err: err}
	}
	return nil, err
}

type afterDialKey struct{}

// withAfterDial returns the context for a request that may use a new connection only if check succeeds once that is open. franz-go
// connects by itself, with the context of the request. check must not use the connections of that request's conn.
func withAfterDial(ctx context.Context, check func(context.Context) error) context.Context {
	return context.WithValue(ctx, afterDialKey{}, check)
}

// runAfterDial runs the check of withAfterDial, if there is one, and closes the connection if that fails.
func runAfterDial(ctx context.Context, nc net.Conn) error {
	check, _ := ctx.Value(afterDialKey{}).(func(context.Context) error)
	if check == nil {
		return nil
	}
	if err := check(withAfterDial(ctx, nil)); err != nil {
		_ = nc.Close() // nothing has been written
		return fmt.Errorf("%w: %w", errConnect, err)
	}
	return nil
}

// backoff is the pause after a number of failed requests, counted from 0. It is shorter than client.RetryBackoff,
// because most of these failures only mean that a leader or a coordinator has moved.
func backoff(failures int) time.Duration {
	return kafka.Backoff{First: 2 * time.Millisecond, Longest: 512 * time.Millisecond}.After(failures + 1)
}

// retry repeats attempt while its error is transient, until ctx ends or RequestTimeout passes.
func (c *conn) retry(ctx context.Context, attempt func(ctx context.Context) error) error {
	// The end of ctx is the caller's error, and the end of limited is ErrTimeout with the last failure as its cause.
	limited, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	last := errNoResponse
	for failures := 0; limited.Err() == nil; failures++ {
		if c.Context().Err() != nil {
			return kafka.ErrClosed
		}
		err := attempt(limited)
		if err != nil && limited.Err() != nil {
			break
		}
		if !isTransient(err) {
			return err
		}
		if isAny(err, kerr.NotCoordinator, kerr.CoordinatorNotAvailable) {
			c.coordinators.Clear()
		}
		last = err
		if errors.Is(err, kerr.ConcurrentTransactions) {
			failures = min(failures, 3) // a takeover must hit the pause between two transactions of the older instance
		}
		chans.Sleep(limited, backoff(failures))
	}

	if ctx.Err() != nil {
		return kafka.ContextError(ctx)
	}
	return fmt.Errorf("%w: Options.RequestTimeout, %v, has passed: %v", kafka.ErrTimeout, c.timeout, last)
}

// query sends a request, with retries. handle reads each response and returns the error in it.
func query[R kmsg.Response](ctx context.Context, c *conn, req kmsg.Request, handle func(R) error) error {
	return c.retry(ctx, func(ctx context.Context) error {
		resp, err := c.Request(ctx, req)
		if err != nil {
			return requestError(err)
		}
		return handle(resp.(R))
	})
}

// update sends a request that changes the cluster, with retries like query. If no final response arrives, its error matches
// ErrOutcomeUnknown.
func update[R kmsg.Response](ctx context.Context, c *conn, req kmsg.Request, handle func(R) error) error {
	// Before the first request the outcome is certain: nothing has changed.
	if ctx.Err() != nil {
		return kafka.ContextError(ctx)
	}
	if c.Context().Err() != nil {
		return kafka.ErrClosed
	}

	err := query(ctx, c, req, handle)
	if isAny(err, kafka.ErrTimeout, kafka.ErrClosed) || (err != nil && errors.Is(err, ctx.Err())) {
		return kafka.OutcomeUnknown(err)
	}
	return err
}

// millis converts a timeout for a request, rounding up.
func millis(d time.Duration) int32 { return int32(min(ceilMillis(d), math.MaxInt32)) }

// ceilMillis converts d to milliseconds. It rounds up, because 0 means "not set" or "do not wait" to a broker.
func ceilMillis(d time.Duration) int64 {
	return kafka.SaturatingAdd(d, time.Millisecond-1).Milliseconds()
}

// nullable returns nil for the empty string.
func nullable(s string) *string {
	if s == "" {
		return nil
	}
	return &s
}

func orEmpty(s *string) string {
	if s == nil {
		return ""
	}
	return *s
}

// checkLength refuses names that the protocol cannot carry.
func checkLength(what string, names ...string) error {
	const limit = 32_000
	for _, name := range names {
		if len(name) > limit {
			return fmt.Errorf("%w: %s has more than %d bytes", kafka.ErrInvalidConfig, what, limit)
		}
	}
	return nil
}

// brokers asks once for the brokers that are alive.
func (c *conn) brokers(ctx context.Context) ([]kmsg.MetadataResponseBroker, error) {
	resp, err := (&kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{}}).RequestWith(ctx, c)
	if err != nil {
		return nil, requestError(err)
	}
	return resp.Brokers, nil
}

// isRunnel reports whether the server is a Runnel of any release, and not Kafka.
func (c *conn) isRunnel(ctx context.Context) (isRunnel bool, err error) {
	req := &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{}}
	err = query(ctx, c, req, func(resp *kmsg.MetadataResponse) error {
		isRunnel = datadir.IsClusterID(orEmpty(resp.ClusterID))
		return nil
	})
	return isRunnel, err
}

// lacks reports whether a broker says that it does not support a request. It returns false if the broker cannot be asked.
func (c *conn) lacks(ctx context.Context, key kmsg.Key) bool {
	resp, err := kmsg.NewPtrApiVersionsRequest().RequestWith(ctx, c)
	if err != nil || resp.ErrorCode != 0 {
		return false
	}
	return !slices.ContainsFunc(resp.ApiKeys, func(k kmsg.ApiVersionsResponseApiKey) bool { return k.ApiKey == key.Int16() })
}
