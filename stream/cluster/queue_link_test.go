package cluster_test

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/slowlink"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// farQueue is a cluster with the topics t and next. Its clients are either near it or behind a link.
type farQueue struct {
	seeds     []string
	near, far dialFunc
	link      *slowlink.Link
	direct    stream.Client
	log       kit.Log

	rewriteBytes int64 // see elected.Tuning
}

var (
	queueOfT    = stream.QueueConfig{Group: "q", Topics: []string{"t"}}
	slowestLink = slowlink.Config{Rate: slowest, RoundTrip: roundTrip}
)

func newFarQueue(t *testing.T, seeds []string, dial dialFunc, config slowlink.Config) *farQueue {
	f := &farQueue{seeds: seeds, near: dial, link: slowlink.New(dial, config)}
	f.far = f.link.Dial
	t.Cleanup(func() {
		f.link.Close()
		if t.Failed() {
			t.Logf("%.3000s", f.log.String())
		}
	})
	f.direct = connect(t, seeds, cluster.Options{Dial: dial, ShareGroups: true})
	create(t, f.direct, "t", 3)
	create(t, f.direct, "next", 1)
	return f
}

func onFarRunnel(t *testing.T, config slowlink.Config, fn func(t *testing.T, f *farQueue)) {
	synctest.Test(t, func(t *testing.T) {
		b := streamtest.Kafka(t)
		fn(t, newFarQueue(t, []string{b.Addr}, b.Dial, config))
	})
}

// onFarFake has three brokers, which send whole stored batches to a share group, as Kafka does. Unlike Kafka, they ignore
// the limit of bytes. Each leads one partition of t.
func onFarFake(t *testing.T, config slowlink.Config, fn func(t *testing.T, f *farQueue)) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		f := newFarQueue(t, k.ListenAddrs(), dial, config)
		for i := range int32(3) {
			kit.Check(t, k.MoveTopicPartition("t", i, i))
		}
		fn(t, f)
	})
}

func (f *farQueue) connect(t *testing.T, o cluster.Options) stream.Client {
	o.Logger = f.log.Logger()
	c := connect(t, f.seeds, o)
	t.Cleanup(func() { f.link.SetRate(fast) }) // for Close
	return c
}

// instance connects with FullQueues, and treats the cluster as Kafka.
func (f *farQueue) instance(t *testing.T, dial dialFunc) stream.Client {
	o := cluster.Options{FullQueues: true, Dial: dial, CacheDir: "/cache"}
	elected.Tuning{FS: vfs.NewMemory(), RewriteBytes: f.rewriteBytes}.Apply(&o)
	return f.connect(t, o)
}

// startKeeper starts an instance that stays the keeper, and takes no job of t.
func (f *farQueue) startKeeper(t *testing.T, dial dialFunc) {
	create(t, f.direct, "idle", 1)
	q := kit.Must(f.instance(t, dial).NewQueue(t.Context(), stream.QueueConfig{Group: "q", Topics: []string{"idle"}}))(t)
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { _ = q.Run(t.Context(), func(context.Context, *stream.Delivery) error { return nil }) })
	time.Sleep(10 * time.Second)
}

// queuesBehindLink has the ways in which a link can lie between jobs and a worker. Each returns the worker's client.
var queuesBehindLink = map[string]func(t *testing.T, f *farQueue) stream.Client{
	"share": func(t *testing.T, f *farQueue) stream.Client {
		return f.connect(t, cluster.Options{Dial: f.far, ShareGroups: true})
	},
	"full": func(t *testing.T, f *farQueue) stream.Client {
		return f.connect(t, cluster.Options{Dial: f.far, FullQueues: true})
	},
	"alone": func(t *testing.T, f *farQueue) stream.Client { return f.instance(t, f.far) },
	"farWorker": func(t *testing.T, f *farQueue) stream.Client {
		f.startKeeper(t, f.near)
		return f.instance(t, f.far)
	},
	"farKeeper": func(t *testing.T, f *farQueue) stream.Client {
		f.startKeeper(t, f.far)
		return f.instance(t, f.near)
	},
}

// backlog describes jobs and their handlers.
type backlog struct {
	jobs, bytes int
	workers     int
	lease       time.Duration
	runTime     time.Duration
	nextBytes   int // of a record with which each job finishes
	attempts    int // the most that a job may need; default: 1
}

func (f *farQueue) store(t *testing.T, b backlog) {
	config := stream.ProducerConfig{Linger: time.Second}
	kit.Must(produceAll(t, f.direct, config, noise("t", b.jobs, b.bytes)))(t)
}

func (b backlog) open(t *testing.T, c stream.Client) stream.Queue {
	config := queueOfT
	config.Workers = b.workers
	config.Lease = b.lease
	return kit.Must(c.NewQueue(t.Context(), config))(t)
}

// workOff runs all jobs. It fails if none ends for ten minutes, or one needs too many attempts.
func (b backlog) workOff(t *testing.T, q stream.Queue) {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	next := noise("next", b.jobs, b.nextBytes)
	ended := make(chan *stream.Delivery, 10*b.jobs)
	running.Go(func() {
		_ = q.Run(ctx, func(ctx context.Context, d *stream.Delivery) error {
			chans.Sleep(ctx, b.runTime)
			err := ctx.Err()
			if err == nil && b.nextBytes > 0 {
				i, _ := strconv.Atoi(string(d.Key))
				err = d.Finish(ctx, nil, next[i])
			}
			if err == nil {
				ended <- d
			}
			return err
		})
	})

	start := time.Now()
	for seen := map[string]bool{}; len(seen) < b.jobs; {
		d := kit.Receive(t, 10*time.Minute, fmt.Sprint("the end of a job after ", len(seen)), ended)
		if d.Attempt > cmp.Or(b.attempts, 1) {
			t.Fatalf("after %d jobs, one has needed %d attempts", len(seen), d.Attempt)
		}
		seen[string(d.Key)] = true
	}
	bits := 8 * b.jobs * (b.bytes + b.nextBytes)
	t.Logf("%v, %.0f kbit/s", time.Since(start), float64(bits)/1000/time.Since(start).Seconds())
}

// withEachQueue runs fn for each of queuesBehindLink.
func withEachQueue(t *testing.T, config slowlink.Config, fn func(t *testing.T, kind string, f *farQueue, c stream.Client)) {
	for kind, connect := range queuesBehindLink {
		t.Run(kind, func(t *testing.T) {
			if kind == "farKeeper" {
				kit.LongOnly(t, "has each job cross the link three times")
			}
			onFarRunnel(t, config, func(t *testing.T, f *farQueue) { fn(t, kind, f, connect(t, f)) })
		})
	}
}

func TestQueuesWorkOffABacklogBehindALink(t *testing.T) {
	kit.Sample(t, 3)
	links := []slowlink.Config{
		slowestLink, {Rate: slowest, RoundTrip: 600 * time.Millisecond, Buffer: 4 << 20},
		{Rate: slowlink.Mbit, RoundTrip: roundTrip}, {Rate: 10 * slowlink.Mbit, RoundTrip: roundTrip},
	}
	for _, config := range kit.Size(links[:1], links) {
		t.Run(fmt.Sprint(config.Rate, "-", config.RoundTrip), func(t *testing.T) {
			withEachQueue(t, config, func(t *testing.T, kind string, f *farQueue, c stream.Client) {
				runTime := 40 * time.Second * slowest / time.Duration(config.Rate)
				b := backlog{jobs: kit.Size(250, 600), bytes: 10_000, workers: 100, runTime: runTime}
				if kind == "farKeeper" && config.Buffer > 0 { // behind that buffer, its answers can come too late for the workers
					b.attempts = 2
				}
				f.store(t, b)
				b.workOff(t, b.open(t, c))
			})
		})
	}
}

func TestQueuesBehindALinkThatTurnsSlow(t *testing.T) {
	kit.Sample(t, 3)
	withEachQueue(t, slowlink.Config{Rate: fast, RoundTrip: roundTrip}, func(t *testing.T, kind string, f *farQueue, c stream.Client) {
		b := backlog{jobs: 200, bytes: 10_000, workers: 100, runTime: time.Second}
		if kind == "alone" || kind == "farKeeper" { // the first slow append to the state holds up all renewals
			b.attempts = 3
		}
		q := b.open(t, c)
		for _, rate := range []int{fast, slowest, fast} {
			f.link.SetRate(rate)
			f.store(t, b)
			start := time.Now()
			b.workOff(t, q)
			kit.Eq(t, "slow", time.Since(start) > 15*time.Second, rate == slowest)
		}
		kit.Eq(t, "failed terms", f.log.Count("cannot run the queue"), 0)
	})
}

// Each job needs two leases to cross the link.
func TestLargestJobsBehindALink(t *testing.T) {
	kit.Slow(t)
	withEachQueue(t, slowestLink, func(t *testing.T, kind string, f *farQueue, c stream.Client) {
		b := backlog{jobs: 3, bytes: 1_000_000, runTime: time.Second}
		if kind == "share" || kind == "full" { // one job runs while the next arrives
			b.workers = 2
			b.runTime = time.Minute
		}
		if kind == "farKeeper" { // it answers nothing while it copies such a job
			b.attempts = 3
		}
		f.store(t, b)
		b.workOff(t, b.open(t, c))
	})
}

func TestFinishBehindALink(t *testing.T) {
	kit.Slow(t)
	for name, b := range map[string]backlog{
		"many":    {jobs: 60, bytes: 10, workers: 50, nextBytes: 20_000},
		"large":   {jobs: 2, bytes: 10, nextBytes: 250_000},
		"largest": {jobs: 2, bytes: 10, nextBytes: 1_000_000},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "largest" {
				kit.LongOnly(t, "repeats the scenario with other sizes")
			}
			withEachQueue(t, slowestLink, func(t *testing.T, kind string, f *farQueue, c stream.Client) {
				if kind == "share" {
					return // it has no Finish
				}
				b := b
				if kind == "farKeeper" { // it reads the calls of all workers in their order
					b.lease = 5 * time.Minute
				}
				f.store(t, b)
				b.workOff(t, b.open(t, c))
			})
		})
	}
}

// A caller that gives up before 1 MB has arrived gets less the next time.
func TestImpatientReceiveBehindALink(t *testing.T) {
	kit.Slow(t)
	withEachQueue(t, slowestLink, func(t *testing.T, _ string, f *farQueue, c stream.Client) {
		b := backlog{jobs: 200, bytes: 10_000}
		f.store(t, b)
		q := b.open(t, c)
		for start, accepted := time.Now(), 0; accepted < 50; {
			if time.Since(start) > 10*time.Minute {
				t.Fatalf("stuck after %d jobs", accepted)
			}
			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
			ds, _ := q.Receive(ctx, 0)
			cancel()
			for _, d := range ds {
				kit.Eq(t, "attempt", d.Attempt, 1)
			}
			if len(ds) > 0 {
				kit.Check(t, q.Accept(t.Context(), ds...))
			}
			accepted += len(ds)
		}
	})
}

// A leader whose response is slow keeps its turn. The jobs of other leaders would wait for the worker until their leases had run out.
func TestWholeBatchesBehindALink(t *testing.T) {
	kit.Slow(t)
	onFarFake(t, slowestLink, func(t *testing.T, f *farQueue) {
		b := backlog{jobs: 15, bytes: 20_000, runTime: 40 * time.Second}
		f.store(t, b)
		b.workOff(t, b.open(t, f.connect(t, cluster.Options{Dial: f.far, ShareGroups: true})))
		kit.Eq(t, "warnings", f.log.Count("a whole batch for a few of its records"), 1)
	})
}

// Two fetches in a row take longer than a lease, so the first job is renewed between them.
func TestLocksAgeInTransitBehindALink(t *testing.T) {
	onFarFake(t, slowestLink, func(t *testing.T, f *farQueue) {
		b := backlog{jobs: 2, bytes: 300_000, workers: 2, runTime: time.Minute}
		q := b.open(t, f.connect(t, cluster.Options{Dial: f.far, ShareGroups: true}))
		p := newProducer(t, f.direct, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
		for i, r := range noise("t", b.jobs, b.bytes) {
			time.AfterFunc(time.Duration(i)*10*time.Second, func() { p.Produce(t.Context(), &r, nil) })
		}
		b.workOff(t, q)
	})
}

func TestBatchOutlastsItsLockBehindALink(t *testing.T) {
	onFarFake(t, slowestLink, func(t *testing.T, f *farQueue) {
		b := backlog{jobs: 1, bytes: 700_000}
		f.store(t, b)
		q := b.open(t, f.connect(t, cluster.Options{Dial: f.far, ShareGroups: true}))
		ds := kit.Must(q.Receive(t.Context(), 1))(t)
		kit.Is(t, q.Accept(t.Context(), ds...), stream.ErrLeaseLost)
		synctest.Wait()
		kit.Contains(t, f.log.String(), "lower the producers' BatchSize, raise QueueConfig.Lease")
	})
}

func TestRequestTimeoutLimitsAShareFetchBehindALink(t *testing.T) {
	onFarRunnel(t, slowestLink, func(t *testing.T, f *farQueue) {
		b := backlog{jobs: 1, bytes: 700_000}
		f.store(t, b)
		q := b.open(t, f.connect(t, cluster.Options{Dial: f.far, RequestTimeout: 30 * time.Second, ShareGroups: true}))
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := q.Receive(ctx, 1)
		kit.Says(t, err, context.DeadlineExceeded, "broker")
	})
}

// A job in transit is held only while its worker is heard of.
func TestWorkerDiesInTransitBehindALink(t *testing.T) {
	for _, isFull := range []bool{false, true} {
		onFarRunnel(t, slowestLink, func(t *testing.T, f *farQueue) {
			b := backlog{jobs: 1, bytes: 1_000_000}
			f.store(t, b)
			far := b.open(t, f.connect(t, cluster.Options{Dial: f.far, FullQueues: isFull, ShareGroups: !isFull}))
			near := b.open(t, f.connect(t, cluster.Options{Dial: f.near, FullQueues: isFull, ShareGroups: !isFull}))
			go far.Receive(t.Context(), 1)
			time.Sleep(45 * time.Second)
			f.link.SetDown(true)
			defer f.link.SetDown(false)
			f.link.Freeze()
			start := time.Now()
			kit.Must(near.Receive(t.Context(), 1))(t)
			took := time.Since(start)
			kit.Eq(t, fmt.Sprint("about a lease: ", took), 15*time.Second < took && took < 32*time.Second, true)
		})
	}
}

// The new keeper reads batches of 1 MB from the state topic, and rewrites it while it works.
func TestTakeoverBehindALink(t *testing.T) {
	kit.Slow(t)
	onFarRunnel(t, slowestLink, func(t *testing.T, f *farQueue) {
		b := backlog{jobs: 200, bytes: 10_000, workers: 100, runTime: 40 * time.Second}
		f.store(t, b)
		first := f.instance(t, f.near)
		b.open(t, first)
		time.Sleep(time.Second)
		kit.Check(t, first.Close())
		f.rewriteBytes = 1
		b.workOff(t, b.open(t, f.instance(t, f.far)))
		kit.Eq(t, "failed terms", f.log.Count("cannot run the queue"), 0)
	})
}

// The lookup waits for a fetch of a minute, and the dead letter takes as long.
func TestLookupAndDeadLetterBehindALink(t *testing.T) {
	onFarRunnel(t, slowestLink, func(t *testing.T, f *farQueue) {
		config := queueOfT
		config.DeadLetter = "next"
		c := f.instance(t, f.far)
		q := kit.Must(c.NewQueue(t.Context(), config))(t)
		kit.Must(produceAll(t, f.direct, stream.ProducerConfig{}, noise("t", 1, 900_000)))(t)
		for _, err := range stream.JobsOf(c, "q").List(t.Context(), stream.JobFilter{}) {
			kit.Check(t, err)
		}
		kit.Check(t, q.Reject(t.Context(), errBoom, kit.Must(q.Receive(t.Context(), 1))(t)...))
		kit.Eq(t, "dead letters", len(drain(t, f.direct, stream.ReadCommitted, tp("next", 0))), 1)
	})
}

// A worker gives up a partition of the replies that others fill faster than its link can follow.
func TestCrowdedRepliesBehindALink(t *testing.T) {
	onFarRunnel(t, slowestLink, func(t *testing.T, f *farQueue) {
		const replies = "_runnel.q.replies"
		f.startKeeper(t, f.near)
		b := backlog{jobs: 1, bytes: 10}
		q := b.open(t, f.instance(t, f.far))
		kit.Must(produceAll(t, f.direct, stream.ProducerConfig{BatchSize: 16 << 10}, noise(replies, 1000, 10_000)))(t)
		f.store(t, b)
		start := time.Now()
		b.workOff(t, q)
		kit.Eq(t, "within a lease", time.Since(start) < 30*time.Second, true)
	})
}

// Heartbeats reconnect, but they do not hold a job whose session is dead.
func TestDeadSessionBehindALinkFreesItsJob(t *testing.T) {
	onFarRunnel(t, slowlink.Config{}, func(t *testing.T, f *farQueue) {
		b := backlog{jobs: 1, bytes: 100_000}
		f.store(t, b)
		kit.Must(b.open(t, f.connect(t, cluster.Options{Dial: f.far, ShareGroups: true})).Receive(t.Context(), 1))(t)
		f.link.Freeze()
		other := b.open(t, f.direct)
		kit.Returns(t, 31*time.Second, "the second attempt", func() { _, _ = other.Receive(t.Context(), 1) })
	})
}

func TestFirstReceiveBehindAFastLinkIsWhole(t *testing.T) {
	withEachQueue(t, slowlink.Config{RoundTrip: roundTrip}, func(t *testing.T, _ string, f *farQueue, c stream.Client) {
		config := stream.ProducerConfig{Linger: time.Second, Partitioner: stream.ManualPartitioner()}
		kit.Must(produceAll(t, f.direct, config, noise("t", 100, 3000)))(t)
		kit.Eq(t, "jobs", len(kit.Must(backlog{}.open(t, c).Receive(t.Context(), 100))(t)), 100)
	})
}
