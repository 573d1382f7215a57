package backendtest

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/wire"
)

// Cluster is an empty Kafka, or its stand-in, with two instances of a program. The scenario uses one of them, the worker. The
// other is the keeper of every queue that the worker has ever opened, so each call travels through the queue's topics.
//
// Its methods take no virtual time, except for a worker's drain. Only the test's goroutine may call them.
type Cluster struct {
	// RewriteBytes is that of elected.Tuning for later keepers. At first it is so low that they rewrite even a small state.
	RewriteBytes int64

	options        *stream.Options
	t              *testing.T
	dial           wire.DialFunc
	keeper, worker *instance // nil while stopped
	queues         []string
	closing        sync.WaitGroup // instances that have been replaced
}

// seed stands for any address, since dial knows the broker.
const seed = "127.0.0.1:0"

// NewCluster returns a cluster without instances for the caller's bubble. It ends with the test. Each instance takes
// WallClock and Logger from the options when it starts.
func NewCluster(t *testing.T, kind Kind, options *stream.Options) *Cluster {
	c := &Cluster{RewriteBytes: 1 << 10, t: t, options: options}
	if kind == Kafka {
		bridge := kit.Must(broker.NewBridge())(t)
		t.Cleanup(func() { kit.Check(t, bridge.Close()) })
		c.dial = bridge.Dial
	} else {
		o := &stream.Options{MinFree: -1, SyncInterval: time.Hour, CleanInterval: time.Hour}
		internals.SetFS(o, vfs.NewMemory())
		standIn := kit.Must(stream.Open("/kafka", o))(t)
		t.Cleanup(func() { kit.Check(t, standIn.Close()) })
		internals.Broker(standIn).Injection.VirtualTime.Store(true)
		c.dial = wire.Dialer(standIn)
	}
	t.Cleanup(func() {
		defer c.closing.Wait()
		kit.Check(t, c.Stop())
	})
	return c
}

// Start starts the instances that are not running, and returns the worker.
func (c *Cluster) Start() stream.Client {
	if c.keeper == nil {
		c.startKeeper()
	}
	if c.worker == nil {
		c.worker = c.newInstance(workerID)
	}
	return workerClient{c.worker.Client, c}
}

func (c *Cluster) startKeeper() {
	c.keeper = c.newInstance(keeperID)
	for _, queue := range c.queues {
		kit.Check(c.t, c.keeper.stand(stream.QueueConfig{Group: queue}))
	}
	synctest.Wait()
}

// workerClient has the keeper elected before it opens a queue.
type workerClient struct {
	stream.Client
	cluster *Cluster
}

func (w workerClient) NewQueue(ctx context.Context, config stream.QueueConfig) (stream.Queue, error) {
	c := w.cluster
	// The worker's own call reports what is wrong with the configuration.
	if !slices.Contains(c.queues, config.Group) && config.Validate() == nil && c.keeper.stand(config) == nil {
		c.queues = append(c.queues, config.Group)
		synctest.Wait() // it serves before it has joined the group, and the worker would begin a term too if it found that empty
	}
	defer synctest.Wait() // the keeper copies the records of new topics
	return w.Client.NewQueue(ctx, config)
}

// Metrics returns those of the keeper, once that has copied all records.
func (c *Cluster) Metrics() stream.Metrics {
	if c.keeper == nil {
		return stream.Metrics{}
	}
	synctest.Wait()
	return c.keeper.Metrics()
}

// Cache returns the engine in which the keeper runs a queue, or nil.
func (c *Cluster) Cache(queue string) *stream.Engine {
	synctest.Wait()
	return c.keeper.cache(queue)
}

// Stop closes both instances.
func (c *Cluster) Stop() error { return errors.Join(stop(&c.worker), stop(&c.keeper)) }

func stop(in **instance) error {
	if *in == nil {
		return nil
	}
	defer func() { *in = nil }()
	return (*in).close()
}

// HandOver closes the worker, and has the keeper leave its queues to a new one, as in a deploy.
func (c *Cluster) HandOver() {
	kit.Check(c.t, stop(&c.worker))
	old := c.keeper
	c.startKeeper()
	c.retire(old)
}

// retire closes an instance in the background, since that takes time without a network, or with a successor.
func (c *Cluster) retire(in *instance) {
	c.closing.Go(func() { _ = in.close() })
	synctest.Wait()
}

// Kill ends both instances, if they run, without a word to the broker.
func (c *Cluster) Kill() {
	if c.worker == nil {
		return
	}
	worker := c.worker
	worker.cutOff()
	c.worker = nil
	c.KillKeeper()
	c.retire(worker)
}

// KillKeeper ends the keeper without a word to the broker. Its cache is lost.
func (c *Cluster) KillKeeper() {
	c.keeper.cutOff()
	c.retire(c.keeper)
	c.keeper = nil
	c.emptyGroups()
}

// emptyGroups stands in for the session timeout. The worker goes first, so that it is not elected. It joins again by itself.
func (c *Cluster) emptyGroups() {
	if len(c.queues) == 0 {
		return
	}
	ctx := c.t.Context()
	admin := kit.Must(kgo.NewClient(kgo.SeedBrokers(seed), kgo.Dialer(c.dial), kgo.DisableClientMetrics()))(c.t)
	defer admin.Close()
	only := admin.SeedBrokers()[0]
	describe := &kmsg.DescribeGroupsRequest{Groups: c.queues}
	for _, group := range kit.Must(describe.RequestWith(ctx, only))(c.t).Groups {
		leave := &kmsg.LeaveGroupRequest{Group: group.Group}
		for _, clientID := range []string{workerID, keeperID} {
			for _, member := range group.Members {
				if member.ClientID == clientID {
					leave.Members = append(leave.Members, kmsg.LeaveGroupRequestMember{MemberID: member.MemberID})
				}
			}
		}
		kit.Eq(c.t, "error code of LeaveGroup", kit.Must(leave.RequestWith(ctx, only))(c.t).ErrorCode, 0)
	}
}

// Resign has the keeper leave a queue, which is then open nowhere unless the worker has it open.
func (c *Cluster) Resign(queue string) {
	c.queues = slices.DeleteFunc(c.queues, func(name string) bool { return name == queue })
	c.keeper.leaves[queue](c.t.Context())
	delete(c.keeper.leaves, queue)
	synctest.Wait()
}
