package backendtest

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/wire"
)

// The client ids of the instances.
const (
	keeperID = "keeper"
	workerID = "worker"
)

// instance is a process with a client of the cluster.
type instance struct {
	stream.Client
	network wire.DialFunc
	queues  *elected.Queues
	leaves  map[string]func(context.Context) // by queue; see elected.Queues.Open
	mu      struct {
		sync.Mutex
		isCutOff bool
		conns    []net.Conn
		caches   map[string]*stream.Engine
	}
}

func (c *Cluster) newInstance(clientID string) *instance {
	in := &instance{network: c.dial, leaves: map[string]func(context.Context){}}
	in.mu.caches = map[string]*stream.Engine{}
	// Scenarios sleep for hours, so an idle instance should do little.
	tuning := elected.Tuning{
		FS: vfs.NewMemory(), WallClock: c.options.WallClock, Slowdown: 180, RewriteBytes: c.RewriteBytes, KeepsQueues: true,
		OnNew: func(queues *elected.Queues) { in.queues = queues }, OnTerm: in.noteTerm,
	}
	if clientID == workerID {
		tuning.OnTerm = func(queue string, _ *stream.Engine) { c.t.Errorf("the worker has become the keeper of %q", queue) }
	}
	o := &cluster.Options{ClientID: clientID, Dial: in.dial, FullQueues: true, MetadataMaxAge: time.Hour, Logger: c.options.Logger}
	tuning.Apply(o)
	in.Client = kit.Must(cluster.Connect(c.t.Context(), []string{seed}, o))(c.t)
	return in
}

// stand makes the instance a candidate for a queue, as a worker's Run does, but gives the queue no worker and no settings.
func (in *instance) stand(config stream.QueueConfig) error {
	config.Topics = nil // the worker warns of missing ones
	leave, err := in.queues.Open(context.Background(), config)
	if err == nil {
		in.queues.NoteWorker(config.Group)
		in.leaves[config.Group] = leave
	}
	return err
}

func (in *instance) close() error {
	var leaving sync.WaitGroup
	for _, leave := range in.leaves {
		leaving.Go(func() { leave(context.Background()) })
	}
	leaving.Wait()
	return in.Close()
}

func (in *instance) noteTerm(queue string, cache *stream.Engine) {
	internals.Broker(cache).Injection.VirtualTime.Store(true)
	in.mu.Lock()
	defer in.mu.Unlock()
	in.mu.caches[queue] = cache
}

func (in *instance) cache(queue string) *stream.Engine {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.mu.caches[queue]
}

// dial hangs after cutOff, since a refusal would cost many retries.
func (in *instance) dial(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := in.connect(ctx, network, address)
	if err == errCutOff {
		<-ctx.Done()
	}
	return conn, err
}

var errCutOff = errors.New("the instance has been killed")

func (in *instance) connect(ctx context.Context, network, address string) (net.Conn, error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.mu.isCutOff {
		return nil, errCutOff
	}
	conn, err := in.network(ctx, network, address)
	if err == nil {
		in.mu.conns = append(in.mu.conns, conn)
	}
	return conn, err
}

// cutOff makes the instance dead to all others.
func (in *instance) cutOff() {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.mu.isCutOff = true
	for _, conn := range in.mu.conns {
		_ = conn.Close()
	}
}
