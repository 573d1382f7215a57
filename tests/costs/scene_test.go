package costs

import (
	"context"
	"math/rand/v2"
	"net"
	"reflect"
	"sync/atomic"
	"testing"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// scene is a machine that counts what it writes to its disk, and what it sends to an object store or a cluster.
type scene struct {
	*testing.T
	disk   *vfs.Sim
	store  *memstore.Store
	random *rand.ChaCha8

	written, syncs, sent, requests atomic.Int64
	storeBefore                    memstore.Counts
}

func newScene(t *testing.T) *scene {
	s := &scene{T: t, disk: vfs.NewSim(1), store: memstore.New(), random: rand.NewChaCha8([32]byte{})}
	s.disk.OnOp(func(op vfs.Op) {
		switch op.Kind {
		case vfs.OpWrite:
			s.written.Add(int64(op.Len))
		case vfs.OpSync, vfs.OpSyncDir:
			s.syncs.Add(1)
		}
	})
	return s
}

// takeFigures returns the counts since its last call.
func (s *scene) takeFigures() figures {
	now, before := s.store.Counts(), s.storeBefore
	s.storeBefore = now
	requestsOf := func(c memstore.Counts) int64 { return c.Creates + c.Gets + c.Lists + c.Deletes }
	sent := s.sent.Swap(0) + now.BytesIn - before.BytesIn
	return figures{s.written.Swap(0) / 1000, s.syncs.Swap(0), sent / 1000, s.requests.Swap(0) + requestsOf(now) - requestsOf(before)}
}

func (s *scene) open(o stream.Options) *stream.Engine {
	internals.SetFS(&o, s.disk)
	eng := kit.Must(stream.Open("/data", &o))(s)
	s.Cleanup(func() { kit.Check(s, eng.Close()) })
	return eng
}

// keepCacheOnDisk puts the caches of a processor, and of its other shards, on the scene's disk. Package state has no call for that.
func (s *scene) keepCacheOnDisk(p *state.Processor) {
	field := reflect.ValueOf(p).Elem().FieldByName("inner")
	inner := reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Elem().Interface()
	inner.(interface{ Instance() *instance.Instance }).Instance().Disk = s.disk
}

// noise returns bytes that do not compress.
func (s *scene) noise(size int) []byte {
	bytes := make([]byte, size)
	_, _ = s.random.Read(bytes)
	return bytes
}

// fill produces so many records of 1 kB.
func (s *scene) fill(c stream.Client, topic string, count int, headers ...stream.Header) {
	p := kit.Must(c.NewProducer(s.Context(), stream.ProducerConfig{}))(s)
	records := make([]stream.Record, count)
	for i := range records {
		records[i] = stream.Record{Topic: topic, Value: s.noise(1000), Headers: headers}
	}
	kit.Must(p.ProduceAll(s.Context(), records, nil))(s)
	kit.Check(s, p.Close(s.Context()))
}

// linkTo returns the options of a client whose traffic counts.
func (s *scene) linkTo(server *streamtest.KafkaBroker) *cluster.Options {
	return &cluster.Options{Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := server.Dial(ctx, network, address)
		return countingConn{conn, s}, err
	}}
}

// countingConn takes each Write for a request, as franz-go makes them.
type countingConn struct {
	net.Conn
	scene *scene
}

func (c countingConn) Write(request []byte) (int, error) {
	c.scene.sent.Add(int64(len(request)))
	c.scene.requests.Add(1)
	return c.Conn.Write(request)
}
