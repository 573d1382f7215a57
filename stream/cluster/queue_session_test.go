package cluster_test

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

// fakeQueue is an open queue on kfake with MaxAttempts 2. Broker i leads partition i of topic t.
type fakeQueue struct {
	stream.Queue
	cfg  stream.QueueConfig
	k    *kfake.Cluster
	c    stream.Client
	log  kit.Log
	mute atomic.Bool // broker 1 gets no ShareFetch
}

type mutedConn struct {
	net.Conn
	mute *atomic.Bool
}

func (c mutedConn) Write(p []byte) (int, error) {
	if c.mute.Load() && kmsg.Key(p[5]) == kmsg.ShareFetch {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

func onFakeQueue(t *testing.T, fn func(t *testing.T, q *fakeQueue)) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		q := &fakeQueue{k: k, cfg: stream.QueueConfig{Group: "q", Topics: []string{"t"}, MaxAttempts: 2}}
		addrs := k.ListenAddrs()
		muting := func(ctx context.Context, network, address string) (net.Conn, error) {
			nc, err := dial(ctx, network, address)
			if err == nil && address == addrs[1] {
				nc = mutedConn{nc, &q.mute}
			}
			return nc, err
		}
		q.c = connect(t, addrs, cluster.Options{Dial: muting, Logger: q.log.Logger(), ShareGroups: true})
		create(t, q.c, "t", 2)
		for i := range int32(2) {
			kit.Check(t, k.MoveTopicPartition("t", i, i))
		}
		q.Queue = kit.Must(q.c.NewQueue(t.Context(), q.cfg))(t)
		fn(t, q)
	})
}

// A broker that hangs delays neither the acknowledgements nor the records of the others.
func TestQueueBesideAHangingBroker(t *testing.T) {
	onFakeQueue(t, func(t *testing.T, q *fakeQueue) {
		fill(t, q.c, tp("t", 0), 0, 1)
		d := receive(t, q, "0", 1)
		q.mute.Store(true)
		requireEmpty(t, q)
		start := time.Now()
		kit.Check(t, q.Release(t.Context(), 0, d))
		receive(t, q, "0", 2)
		kit.Eq(t, "prompt", time.Since(start) < 2*time.Second, true)
	})
}

// A queue follows a new leader while its coordinator is away.
func TestQueueWithoutItsCoordinator(t *testing.T) {
	onFakeQueue(t, func(t *testing.T, q *fakeQueue) {
		fill(t, q.c, tp("t", 0), 0, 1)
		defer q.k.Fault(kfake.Fault{
			Keys: []kmsg.Key{kmsg.ShareGroupHeartbeat}, Err: kerr.CoordinatorNotAvailable, Count: -1,
		}).Remove()
		start := <-time.After(2 * time.Second)
		kit.Check(t, q.k.MoveTopicPartition("t", 0, 2))
		receive(t, q, "0", 1)
		kit.Eq(t, "prompt", time.Since(start) < 2*time.Second, true)
	})
}

// A queue stays in its group when the coordinator moves.
func TestQueueFollowsItsCoordinator(t *testing.T) {
	onFakeQueue(t, func(t *testing.T, q *fakeQueue) {
		for old := q.k.CoordinatorFor("q"); q.k.CoordinatorFor("q") == old; {
			q.k.RehashCoordinators()
		}
		<-time.After(50 * time.Second)
		kit.Eq(t, "open", kit.Must(q.c.Admin().Groups(t.Context(), "q"))(t)[0].Queue.Open, 1)
	})
}

// One broker's lasting error is logged once, and Receive names it until it ends.
func TestQueueReportsAProblemOnce(t *testing.T) {
	onFakeQueue(t, func(t *testing.T, q *fakeQueue) {
		fault := q.k.Fault(kfake.Fault{
			Keys: []kmsg.Key{kmsg.ShareFetch}, Topic: "t", Partitions: []int32{1}, Err: kerr.KafkaStorageError, Count: -1,
		})
		for range 4 {
			kit.ErrorOf(t, "Receive", tryReceive(t, q), stream.ErrPartitionFailed)
		}
		kit.Eq(t, "log lines", q.log.Count("\n"), 1)
		fault.Remove()
		kit.Eq(t, "afterwards", tryReceive(t, q), context.DeadlineExceeded)
	})
}

// A handler's context ends when the broker has taken its record back.
func TestQueueLostLeaseStopsItsHandler(t *testing.T) {
	onFakeQueue(t, func(t *testing.T, q *fakeQueue) {
		fill(t, q.c, tp("t", 0), 0, 1)
		ctx, stop := context.WithCancel(t.Context())
		var cause error
		_ = q.Run(ctx, func(ctx context.Context, _ *stream.Delivery) error {
			defer stop()
			ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
			defer cancel()
			err := q.k.MoveTopicPartition("t", 0, 2)
			<-ctx.Done()
			cause = context.Cause(ctx)
			return err
		})
		kit.ErrorOf(t, "the cause", cause, stream.ErrLeaseLost)
	})
}

// A record that dies because its last lease runs out, or the queue closes, is logged.
func TestQueueLogsEveryDeath(t *testing.T) {
	onFakeQueue(t, func(t *testing.T, q *fakeQueue) {
		for i, wait := range []time.Duration{31 * time.Second, 0} {
			fill(t, q.c, tp("t", 0), i, i+1)
			kit.Check(t, q.Release(t.Context(), 0, receive(t, q, strconv.Itoa(i), 1)))
			receive(t, q, strconv.Itoa(i), 2)
			if wait > 0 {
				<-time.After(wait)
			}
		}
		kit.Check(t, q.Close(t.Context()))
		kit.Eq(t, "deaths", q.log.Count("record is dead"), 2)
	})
}

// A record that arrives just after its Receive has given up does not lose its last attempt by waiting.
func TestQueueKeepsAnUnseenLastAttempt(t *testing.T) {
	onFakeQueue(t, func(t *testing.T, q *fakeQueue) {
		fill(t, q.c, tp("t", 0), 0, 1)
		kit.Check(t, q.Release(t.Context(), 0, receive(t, q, "0", 1)))
		ctx, cancel := context.WithCancel(t.Context())
		q.k.ControlKey(int16(kmsg.ShareFetch), func(kmsg.Request) (kmsg.Response, error, bool) {
			if q.k.CurrentNode() == 0 {
				cancel()
			}
			return nil, nil, false
		})
		_, err := q.Receive(ctx, 1)
		kit.ErrorOf(t, "Receive", err, context.Canceled)
		<-time.After(31 * time.Second)
		receive(t, q, "0", 2)
	})
}

// MaxAttempts and Lease of the last NewQueue apply to older Queue values.
func TestQueueFollowsTheLastSettings(t *testing.T) {
	onFakeQueue(t, func(t *testing.T, q *fakeQueue) {
		q.cfg.MaxAttempts, q.cfg.Lease = 3, 20*time.Second
		kit.Check(t, kit.Must(q.c.NewQueue(t.Context(), q.cfg))(t).Close(t.Context()))
		<-time.After(7 * time.Second)
		fill(t, q.c, tp("t", 0), 0, 1)
		for attempt := 1; attempt <= 3; attempt++ {
			d := receive(t, q, "0", attempt)
			kit.Eq(t, "lease", time.Until(d.Deadline), q.cfg.Lease)
			kit.Check(t, q.Release(t.Context(), 0, d))
		}
	})
}

// A cluster that would silently make no dead-letter copies is refused.
func TestQueueOnAnOldShareVersion(t *testing.T) {
	onFakeQueue(t, func(t *testing.T, q *fakeQueue) {
		// The open queue's connections name the same software, and one of them could get this response.
		kit.Check(t, q.Close(t.Context()))
		synctest.Wait()
		q.k.ControlKey(int16(kmsg.ApiVersions), func(req kmsg.Request) (kmsg.Response, error, bool) {
			resp := req.ResponseKind().(*kmsg.ApiVersionsResponse)
			resp.ApiKeys = []kmsg.ApiVersionsResponseApiKey{{ApiKey: int16(kmsg.ShareAcknowledge), MaxVersion: 2}}
			resp.FinalizedFeatures = []kmsg.ApiVersionsResponseFinalizedFeature{{Name: "share.version", MaxVersionLevel: 1}}
			return resp, nil, req.(*kmsg.ApiVersionsRequest).ClientSoftwareName == "runnel"
		})
		q.cfg.DeadLetter = "dlq.t"
		_, err := q.c.NewQueue(t.Context(), q.cfg)
		kit.ErrorOf(t, "NewQueue", err, stream.ErrUnsupported)
	})
}

// A delivery does not keep the whole response in memory that it came in.
func TestQueueDeliveryOwnsItsBytes(t *testing.T) {
	kit.Slow(t)
	onFakeQueue(t, func(t *testing.T, q *fakeQueue) {
		rs := make([]stream.Record, 100)
		for i := range rs {
			rs[i] = stream.Record{Topic: "t", Key: []byte("k"), Value: make([]byte, 8000)}
		}
		kit.Must(newProducer(t, q.c, stream.ProducerConfig{Linger: time.Second}).ProduceAll(t.Context(), rs, nil))(t)
		before := kit.LiveHeap()
		for range rs {
			kit.Must(q.Receive(t.Context(), 1))(t)
		}
		if grown := kit.LiveHeap() - before; grown > 20<<20 {
			t.Errorf("800 kB of records hold %d bytes", grown)
		}
	})
}

// No job is lost, and the workers go on, while each of three real brokers in turn is dead.
func TestQueueWhileBrokersAreKilled(t *testing.T) {
	onThreeBrokers(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		const perPartition = 100
		create(t, c, "t", 3)
		cfg := stream.QueueConfig{
			Group: fmt.Sprint("q", time.Now().UnixNano()), Topics: []string{"t"}, Workers: 4, Lease: 15 * time.Second,
			Backoff: func(int) time.Duration { return time.Second },
		}
		var done sync.Map
		var distinct, repeats atomic.Int64
		work := func(ctx context.Context, d *stream.Delivery) error {
			<-time.After(50 * time.Millisecond)
			if ctx.Err() != nil || d.Offset%5 == 0 && d.Attempt == 1 {
				return errBoom
			}
			if _, again := done.LoadOrStore(string(d.Value), true); again {
				repeats.Add(1)
			} else {
				distinct.Add(1)
			}
			return nil
		}
		var runs sync.WaitGroup
		defer runs.Wait()
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		for range 2 {
			q := kit.Must(dial().NewQueue(ctx, cfg))(t)
			runs.Go(func() { _ = q.Run(ctx, work) })
		}
		jobs := 0
		add := func() {
			for p := range int32(3) {
				fill(t, c, tp("t", p), jobs, jobs+perPartition)
				jobs += perPartition
			}
		}
		for id := range 3 {
			add()
			kit.Await(t, hang, "jobs are in work", func() bool { return int(distinct.Load()) > jobs-2*perPartition })
			kafka.Kill(id)
			killed, open := time.Now(), jobs-int(distinct.Load())
			add()
			for n := distinct.Load(); int(n) < jobs; n = distinct.Load() {
				kit.Await(t, hang, fmt.Sprint("more than ", n, " jobs are done"), func() bool { return distinct.Load() > n })
			}
			kit.Await(t, hang, "all jobs are accepted", func() bool {
				gs, err := c.Admin().Groups(ctx, cfg.Group)
				return err == nil && len(gs[0].Lag) == 3 && gs[0].Queue.Ready == 0 && gs[0].Queue.Open == 2
			})
			t.Logf("broker %d killed with %d jobs open; after %v: %d done, %d repeats",
				id, open, time.Since(killed), jobs, repeats.Load())
			kit.Check(t, kafka.Revive(ctx))
			awaitReplicas(t)
		}
	})
}
