package wire

import (
	"bytes"
	"io"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// rig is a server with the topic "t" of three partitions, and a client. A panic in the server fails the test.
type rig struct {
	*rawClient
	s      *Server
	eng    *stream.Engine
	id     [16]byte
	logged *kit.Log
}

type rigConfig struct {
	Options
	dir string // on the disk
	sim vfs.FS // with neither, the engine is in memory
	tcp bool

	cleanInterval time.Duration
}

func newRig(t testing.TB, c rigConfig) *rig {
	t.Helper()
	r := &rig{logged: new(kit.Log), rawClient: &rawClient{t: t}}
	o := &stream.Options{Logger: slog.New(slog.NewTextHandler(r.logged, nil)), SyncInterval: time.Hour}
	o.CleanInterval = c.cleanInterval
	var eng *stream.Engine
	if c.sim != nil {
		hidden.Of(o).FS, c.dir = c.sim, "/d"
	}
	if c.dir != "" {
		eng = kit.Must(stream.Open(c.dir, o))(t)
	} else {
		eng = kit.Must(stream.OpenMemory(o))(t)
	}
	t.Cleanup(func() {
		_ = eng.Close() // some tests break the disk
		if r.logged.Count("panicked") > 0 {
			t.Error(r.logged)
		}
	})
	r.eng = eng
	kit.Must(internals.Broker(eng).Catalog.EnsureTopic("t", 3, nil))(t)
	r.id = kit.Must(internals.Broker(eng).Catalog.Topic("t"))(t).ID()
	var ln net.Listener
	if c.tcp {
		var err error
		if ln, err = net.Listen("tcp", "127.0.0.1:0"); err != nil {
			t.Skipf("no loopback: %v", err)
		}
	}
	r.s = kit.Must(Serve(eng, ln, &c.Options))(t)
	return r.another()
}

func (r *rig) dial() net.Conn {
	if r.s.ln != nil {
		return kit.Must(net.Dial("tcp", r.s.Addr()))(r.t)
	}
	return connect(r.t, r.s).Conn
}

// another returns the rig with a new connection.
func (r *rig) another() *rig {
	other, nc := *r, r.dial()
	other.rawClient = &rawClient{Conn: nc, t: r.t}
	r.t.Cleanup(func() { nc.Close() })
	return &other
}

// awaitClose returns how long the server takes to close the connection, without another response.
func (r *rig) awaitClose() time.Duration {
	r.t.Helper()
	start := time.Now()
	kit.Eq(r.t, "bytes before the end", len(kit.Must(io.ReadAll(r))(r.t)), 0)
	return time.Since(start)
}

func (r *rig) connections() int {
	r.s.mu.Lock()
	defer r.s.mu.Unlock()
	return r.s.mu.conns
}

// stampedBatch has a record without a key for each timestamp, with a value of size bytes.
func stampedBatch(s batch.Stamp, size int, times ...int64) batch.Batch {
	var b batch.Builder
	b.Reset(nil)
	for _, ts := range times {
		b.Append(ts, nil, bytes.Repeat([]byte{'v'}, size), nil)
	}
	return b.Seal(s)
}

func sizedBatch(size int) batch.Batch { return stampedBatch(batch.NoProducer(), size, 1) }

func (r *rig) produceRequest(b []byte, partitions ...int32) *kmsg.ProduceRequest {
	t := kmsg.ProduceRequestTopic{Topic: "t", TopicID: r.id}
	for _, n := range partitions {
		t.Partitions = append(t.Partitions, kmsg.ProduceRequestTopicPartition{Partition: n, Records: b})
	}
	return &kmsg.ProduceRequest{Version: 12, Acks: acksAll, Topics: []kmsg.ProduceRequestTopic{t}}
}

func (r *rig) produced(req *kmsg.ProduceRequest) kmsg.ProduceResponseTopicPartition {
	r.t.Helper()
	return call[*kmsg.ProduceResponse](r.rawClient, req).Topics[0].Partitions[0]
}

func (r *rig) put(b []byte, partitions ...int32) {
	r.t.Helper()
	kit.Eq(r.t, "code of Produce", r.produced(r.produceRequest(b, partitions...)).ErrorCode, 0)
}

func (r *rig) fetchRequest(offset int64, partitions ...int32) *kmsg.FetchRequest {
	t := kmsg.FetchRequestTopic{Topic: "t", TopicID: r.id}
	for _, n := range partitions {
		p := kmsg.NewFetchRequestTopicPartition()
		p.Partition, p.FetchOffset, p.PartitionMaxBytes = n, offset, 1<<20
		t.Partitions = append(t.Partitions, p)
	}
	req := kmsg.NewPtrFetchRequest()
	req.Version, req.MinBytes, req.Topics = 12, 1, []kmsg.FetchRequestTopic{t}
	return req
}

func (r *rig) fetched(req *kmsg.FetchRequest) (ps []kmsg.FetchResponseTopicPartition) {
	r.t.Helper()
	resp := call[*kmsg.FetchResponse](r.rawClient, req)
	kit.Eq(r.t, "code of Fetch", resp.ErrorCode, 0)
	for _, t := range resp.Topics {
		ps = append(ps, t.Partitions...)
	}
	return ps
}

// bases verifies the fetched batches, and returns their base offsets.
func (r *rig) bases(p kmsg.FetchResponseTopicPartition) (offsets []int64) {
	r.t.Helper()
	kit.Eq(r.t, "code of the partition", p.ErrorCode, 0)
	for b := batch.Batch(p.RecordBatches); len(b) > 0; b = b[b.Size():] {
		kit.Check(r.t, batch.Check(b[:b.Size()]))
		offsets = append(offsets, b.BaseOffset())
	}
	return offsets
}
