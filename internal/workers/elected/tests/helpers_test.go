// These tests of package elected import packages above it. Beside its inner tests, they would have those compiled again.
package elected_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/wire"
)

// These tests are about what only a queue on Kafka has. The scenarios of the packages stream and job, and the model of package
// keeper, run on it too.

const stateTopic = "_runnel.q.state"

// rig is an engine that stands in for Kafka, in virtual time. It has the topics "jobs" and "out", and the queue is "q".
type rig struct {
	*testing.T
	ctx     context.Context
	disk    *vfs.Sim
	kafka   *stream.Engine
	server  atomic.Pointer[wire.Server]
	keeper  atomic.Pointer[instance]      // of the last term
	keepers sync.Map                      // the same by queue
	engine  atomic.Pointer[stream.Engine] // of the last term
	log     kit.Log
	tuning  elected.Tuning // of the next instance
}

func withRig(t *testing.T, fn func(r *rig)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour) // heartbeats would hide a test that hangs
		defer cancel()
		r := &rig{T: t, ctx: ctx}
		r.start(vfs.NewSim(1))
		t.Cleanup(func() {
			_ = r.kafka.Close()
			if t.Failed() {
				t.Log(r.log.String())
			}
		})
		for _, topic := range []string{"jobs", "out"} {
			r.ok(r.kafka.Admin().CreateTopic(ctx, topic, stream.TopicConfig{}))
		}
		fn(r)
	})
}

func (r *rig) start(disk *vfs.Sim) {
	o := &stream.Options{MinFree: -1, SyncInterval: time.Hour}
	internals.SetFS(o, disk)
	r.disk = disk
	r.kafka = kit.Must(stream.Open("/data", o))(r)
	r.server.Store(kit.Must(wire.Serve(r.kafka, nil, nil))(r))
}

// restartOn replaces the cluster's data by an image of its disk.
func (r *rig) restartOn(image *vfs.Sim) {
	r.ok(r.kafka.Close())
	r.start(image)
}

func (r *rig) ok(err error) {
	r.Helper()
	kit.Check(r, err)
}

func job(id string, headers ...stream.Header) stream.Record {
	return stream.Record{Topic: "jobs", Value: []byte(id), Headers: append(headers, stream.JobID(id))}
}

func (r *rig) produce(records ...stream.Record) {
	r.Helper()
	p := kit.Must(r.kafka.NewProducer(r.ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}))(r)
	kit.Must(p.ProduceAll(r.ctx, records, nil))(r)
	r.ok(p.Close(r.ctx))
	synctest.Wait()
}

// read returns the committed records of a topic.
func (r *rig) read(topic string) (all []stream.Record) {
	config := stream.ConsumerConfig{Topics: []string{topic}, Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted}
	c := kit.Must(r.kafka.NewConsumer(r.ctx, config))(r)
	defer c.Close(r.ctx)
	for kit.Must(c.Lag(r.ctx))(r)[stream.TopicPartition{Topic: topic}].Records > 0 {
		all = append(all, kit.Must(c.Poll(r.ctx, 0))(r)...)
	}
	return all
}

// cut removes all records of a topic.
func (r *rig) cut(topic string) {
	r.ok(r.kafka.Admin().DeleteRecords(r.ctx, map[stream.TopicPartition]int64{{Topic: topic}: -1}))
}

// fetchesStartOfState reports whether a request is a fetch from the first offset of the state topic.
func (r *rig) fetchesStartOfState(request []byte) bool {
	offset, found := r.fetchedOffsetOfState(request)
	if !found {
		return false
	}
	state := stream.TopicPartition{Topic: stateTopic}
	return offset == kit.Must(r.kafka.Admin().StartOffsets(context.Background(), state))(r)[state].Offset
}

// fetchedOffsetOfState returns the offset from which a request fetches the state topic, if it does. In its bytes, the topic's id
// is followed by the number of partitions, and then by a partition, its leader epoch and the offset.
func (r *rig) fetchedOffsetOfState(request []byte) (offset int64, found bool) {
	if !hasKey(request, keyFetch) {
		return 0, false
	}
	// Clients still fetch while they are closed, after the test's context has ended. A failure here would end their goroutine.
	id := kit.Must(r.kafka.Admin().Topics(context.Background(), stateTopic))(r)[0].ID
	_, rest, found := bytes.Cut(request, id[:])
	if !found {
		return 0, false
	}
	return int64(binary.BigEndian.Uint64(rest[1+4+4:])), true
}

// instance is a program on another machine.
type instance struct {
	stream.Client
	rig   *rig
	queue stream.Queue
	jobs  *stream.Jobs
	kill  context.CancelFunc // ends its connections for good
	// onRequest, if set, sees each request before it is sent.
	onRequest atomic.Pointer[func(request []byte)]
}

func (r *rig) connect() *instance {
	alive, kill := context.WithCancel(context.Background())
	in := &instance{rig: r, kill: kill}
	o := &cluster.Options{FullQueues: true, CacheDir: "/cache", Logger: slog.New(slog.NewTextHandler(&r.log, nil))}
	o.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		if alive.Err() != nil {
			return nil, net.ErrClosed
		}
		nc, err := r.server.Load().Dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		context.AfterFunc(alive, func() { _ = nc.Close() })
		return watchedConn{nc, in, alive}, nil
	}
	tuning, onTerm := r.tuning, r.tuning.OnTerm
	tuning.OnTerm = func(queue string, e *stream.Engine) {
		r.engine.Store(e)
		r.keeper.Store(in)
		r.keepers.Store(queue, in)
		if onTerm != nil {
			onTerm(queue, e)
		}
	}
	if tuning.FS == nil {
		tuning.FS = vfs.NewMemory()
	}
	tuning.Apply(o)
	in.Client = kit.Must(cluster.Connect(r.ctx, []string{"kafka:9092"}, o))(r)
	in.jobs = stream.JobsOf(in.Client, "q")
	r.Cleanup(func() { _ = in.Close() })
	return in
}

type watchedConn struct {
	net.Conn
	of    *instance
	alive context.Context
}

func (c watchedConn) Write(p []byte) (int, error) {
	if watch := c.of.onRequest.Load(); watch != nil {
		(*watch)(p)
	}
	if c.alive.Err() != nil {
		return 0, net.ErrClosed
	}
	return c.Conn.Write(p)
}

func (in *instance) watch(fn func(request []byte)) { in.onRequest.Store(&fn) }

func (in *instance) tryOpen(c stream.QueueConfig) (err error) {
	c.Group = "q"
	c.Topics = []string{"jobs"}
	in.queue, err = in.NewQueue(in.rig.ctx, c)
	return err
}

// becomeWorker makes the election count the queue's instance as one that runs jobs. It takes none.
func becomeWorker(q stream.Queue) {
	ended, end := context.WithCancel(context.Background())
	end()
	_, _ = q.Receive(ended, 1)
}

// settleTime is enough for a rebalance of members that are alive.
const settleTime = 2500 * time.Millisecond

// open starts an instance that counts as a worker of the queue, and lets the group settle. The first one is the keeper.
func (r *rig) open(c stream.QueueConfig) *instance {
	r.Helper()
	in := r.connect()
	r.ok(in.tryOpen(c))
	becomeWorker(in.queue)
	time.Sleep(settleTime)
	return in
}

// receive checks what one call returns within a minute, written as "id#attempt ...".
func (in *instance) receive(want string) []*stream.Delivery {
	r := in.rig
	r.Helper()
	ctx, cancel := context.WithTimeout(r.ctx, time.Minute)
	defer cancel()
	deliveries, err := in.queue.Receive(ctx, 0)
	if ctx.Err() == nil {
		r.ok(err)
	}
	var got []string
	for _, d := range deliveries {
		got = append(got, fmt.Sprintf("%s#%d", d.ID, d.Attempt))
	}
	kit.Eq(r, "deliveries", strings.Join(got, " "), want)
	return deliveries
}

func (in *instance) accept(want string) {
	in.rig.Helper()
	in.rig.ok(in.queue.Accept(in.rig.ctx, in.receive(want)...))
}

// wantJobs checks all jobs, each written as "value state".
func (in *instance) wantJobs(want ...string) {
	r := in.rig
	r.Helper()
	var got []string
	for job, err := range in.jobs.List(r.ctx, stream.JobFilter{}) {
		r.ok(err)
		got = append(got, fmt.Sprintf("%s %v", job.Value, job.State))
	}
	kit.Eq(r, "jobs", got, want)
}

var plain stream.QueueConfig

func nextYear() stream.Header { return stream.NotBefore(time.Now().AddDate(1, 0, 0)) }
