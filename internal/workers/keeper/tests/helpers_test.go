// These tests of package keeper import packages above it. Beside its inner tests, they would have those compiled again.
package keeper_test

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/wire"
)

// site is a server in virtual time, with the topics "jobs" and "out". The queue is "q".
type site struct {
	*testing.T
	disk    *vfs.Sim
	options wire.Options
	store   *memstore.Store // unless nil, the engine has Remote.Sync
	link    *memstore.View
	// isKafka says that the server only stands in for Kafka, and that the instances elect the keeper.
	isKafka bool
	terms   atomic.Int64
	keeper  atomic.Pointer[instance] // of the last term
	eng     *stream.Engine
	server  atomic.Pointer[wire.Server]
}

func onSite(t *testing.T, fn func(s *site)) { (&site{}).run(t, fn) }

func (s *site) run(t *testing.T, fn func(s *site)) {
	synctest.Test(t, func(t *testing.T) {
		s.T = t
		s.disk = vfs.NewSim(1)
		s.start()
		t.Cleanup(func() { _ = s.eng.Close() })
		for _, topic := range []string{"jobs", "out"} {
			kit.Check(t, s.eng.Admin().CreateTopic(t.Context(), topic, stream.TopicConfig{}))
		}
		fn(s)
	})
}

func (s *site) start() {
	o := &stream.Options{MinFree: -1}
	internals.SetFS(o, s.disk)
	if s.store != nil {
		s.link = s.store.View()
		s.link.Inject(memstore.Latency(20 * time.Millisecond))
		o.Remote = &stream.Remote{Store: s.link, Sync: true, Lease: 10 * time.Second}
	}
	s.eng = kit.Must(stream.Open("/data", o))(s)
	s.server.Store(kit.Must(wire.Serve(s.eng, nil, &s.options))(s))
}

func (s *site) stop() { kit.Check(s, s.eng.Close()) }

// cutPower stops the server first, so that it confirms nothing that the image lacks.
func (s *site) cutPower() {
	kit.Check(s, s.server.Load().Close())
	if s.link != nil {
		s.link.SetDown(true)
	}
	s.disk = s.disk.Cut(vfs.Cut{})
	internals.Broker(s.eng).Injection.Clients.Kill()
}

func (s *site) loseMachine() {
	s.cutPower()
	s.disk = vfs.NewSim(1)
}

func (s *site) enqueue(id, key string, headers ...stream.Header) {
	s.Helper()
	p := kit.Must(s.eng.NewProducer(s.Context(), stream.ProducerConfig{}))(s)
	defer p.Close(s.Context())
	kit.Must(p.ProduceSync(s.Context(), jobRecord(id, key, headers...)))(s)
}

func jobRecord(id, key string, headers ...stream.Header) *stream.Record {
	return &stream.Record{Topic: "jobs", Key: []byte(key), Headers: append(headers, stream.JobID(id))}
}

// wantJob lets a second pass first.
func (s *site) wantJob(id string, state stream.JobState, attempts int) {
	s.Helper()
	kit.Advance(time.Second)
	job := kit.Must(s.queueEngine().Jobs("q").Get(s.Context(), id))(s)
	if job.State != state || job.Attempts != attempts {
		s.Fatalf("job %s is %v after %d attempts (%s), want %v after %d", id, job.State, job.Attempts, job.LastError, state, attempts)
	}
}

// output returns the committed values of the topic "out".
func (s *site) output() (values []string) {
	config := stream.ConsumerConfig{Topics: []string{"out"}, Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted}
	c := kit.Must(s.eng.NewConsumer(s.Context(), config))(s)
	defer c.Close(s.Context())
	for {
		records := kit.Must(c.Poll(s.Context(), 0))(s)
		if len(records) == 0 {
			return values
		}
		for _, r := range records {
			values = append(values, string(r.Value))
		}
	}
}

// instance is a program on another machine, with a network that can fail.
type instance struct {
	stream.Client
	site  *site
	cache atomic.Pointer[stream.Engine] // of its last term

	isCutOff     atomic.Bool                   // all bytes vanish, and dials fail
	losesReplies atomic.Bool                   // the bytes from the server vanish
	thawed       atomic.Pointer[chan struct{}] // all bytes wait until it is closed
	conns        sync.Map                      // *faultyConn
}

func (s *site) connect() *instance {
	in := &instance{site: s}
	o := &cluster.Options{Dial: in.dial, FullQueues: true}
	if s.isKafka {
		elected.Tuning{FS: vfs.NewMemory(), RewriteBytes: 4 << 10, OnTerm: in.noteTerm}.Apply(o)
	}
	in.Client = kit.Must(cluster.Connect(s.Context(), []string{"runnel:9092"}, o))(s)
	s.Cleanup(func() { _ = in.Close() })
	return in
}

func (in *instance) noteTerm(_ string, cache *stream.Engine) {
	in.cache.Store(cache)
	in.site.keeper.Store(in)
	in.site.terms.Add(1)
}

// queueEngine returns the engine that runs the queue.
func (s *site) queueEngine() *stream.Engine {
	if s.isKafka {
		return s.keeper.Load().cache.Load()
	}
	return s.eng
}

func (in *instance) dial(ctx context.Context, network, address string) (net.Conn, error) {
	if in.isCutOff.Load() {
		return nil, errors.New("no route")
	}
	nc, err := in.site.server.Load().Dial(ctx, network, address)
	if err != nil {
		return nil, err
	}
	c := &faultyConn{nc, in}
	in.conns.Store(c, nil)
	return c, nil
}

// reconnect breaks all connections, and lets new ones work.
func (in *instance) reconnect() {
	for c := range in.conns.Range {
		_ = c.(*faultyConn).Close()
		in.conns.Delete(c)
	}
	in.isCutOff.Store(false)
	in.losesReplies.Store(false)
}

// loseReplies does so for a second.
func (in *instance) loseReplies() {
	synctest.Wait()
	in.losesReplies.Store(true)
	time.AfterFunc(time.Second, in.reconnect)
}

// freeze holds back all bytes for a time, and then delivers them late.
func (in *instance) freeze(d time.Duration) {
	thawed := make(chan struct{})
	in.thawed.Store(&thawed)
	time.Sleep(d)
	close(thawed)
}

func (in *instance) awaitThaw() {
	if thawed := in.thawed.Load(); thawed != nil {
		<-*thawed
	}
}

type faultyConn struct {
	net.Conn
	of *instance
}

func (c *faultyConn) Write(p []byte) (int, error) {
	c.of.awaitThaw()
	if c.of.isCutOff.Load() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

func (c *faultyConn) Read(p []byte) (int, error) {
	for {
		n, err := c.Conn.Read(p)
		c.of.awaitThaw()
		if err != nil || !c.of.isCutOff.Load() && !c.of.losesReplies.Load() {
			return n, err
		}
	}
}

func (in *instance) queue(c stream.QueueConfig) stream.Queue {
	c.Group = "q"
	c.Topics = []string{"jobs"}
	c.KeepFinished = 24 * time.Hour
	return kit.Must(in.NewQueue(in.site.Context(), c))(in.site)
}

func (in *instance) jobs() *stream.Jobs { return stream.JobsOf(in, "q") }

// attempt is a handler that waits for the test.
type attempt struct {
	*stream.Delivery
	ctx    context.Context
	result chan error
}

// run runs the queue with handlers that return when they get a result, or with nil when their context ends.
func (in *instance) run(c stream.QueueConfig) chan attempt {
	attempts := make(chan attempt, 100)
	q := in.queue(c)
	go q.Run(context.Background(), func(ctx context.Context, d *stream.Delivery) error {
		a := attempt{d, ctx, make(chan error)}
		attempts <- a
		select {
		case err := <-a.result:
			return err
		case <-ctx.Done():
			return nil
		}
	})
	synctest.Wait()
	return attempts
}

// next fails unless a value comes within ten minutes. Pings would keep a test that hangs from being noticed.
func next[T any](t testing.TB, values <-chan T) T {
	t.Helper()
	return kit.Receive(t, 10*time.Minute, "the next value", values)
}
