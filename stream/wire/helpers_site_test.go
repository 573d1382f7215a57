package wire

import (
	"context"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// site is a server on a simulated disk that can be restarted. It has the topic "t" with sitePartitions partitions.
type site struct {
	t      *testing.T
	disk   *vfs.Sim
	dir    string
	o      Options
	remote *stream.Remote
	logger *slog.Logger
	eng    *stream.Engine
	server atomic.Pointer[Server]
	raw    *rawClient

	wrapDisk func(vfs.FS) vfs.FS // may be nil
}

const sitePartitions = 4

// onSite calls fn in virtual time.
func onSite(t *testing.T, fn func(t *testing.T, s *site)) {
	synctest.Test(t, func(t *testing.T) {
		s := &site{t: t, disk: vfs.NewSim(1), dir: "/d", logger: slog.New(slog.NewTextHandler(t.Output(), nil))}
		s.open()
		t.Cleanup(func() { _ = s.eng.Close() })
		kit.Check(t, s.eng.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{Partitions: sitePartitions}))
		fn(t, s)
	})
}

func (s *site) open() {
	var disk vfs.FS = s.disk
	if s.wrapDisk != nil {
		disk = s.wrapDisk(disk)
	}
	s.eng = kit.Must(stream.Open(s.dir, internals.OnFS(disk, stream.Options{Logger: s.logger, Remote: s.remote})))(s.t)
	s.server.Store(kit.Must(Serve(s.eng, nil, &s.o))(s.t))
	s.raw = s.connect()
}

// restartOn closes the engine, and opens one on disk: s.disk, or an image of it.
func (s *site) restartOn(disk *vfs.Sim) {
	_ = s.eng.Close()
	s.disk = disk
	s.open()
}

func (s *site) connect() *rawClient { return connect(s.t, s.server.Load()) }

func (s *site) dial(ctx context.Context, network, address string) (net.Conn, error) {
	return s.server.Load().Dial(ctx, network, address)
}

// is ends the test unless code is want's; nil stands for no error.
func (s *site) is(what string, code int16, want error) {
	s.t.Helper()
	kit.Eq(s.t, what, kerr.ErrorForCode(code), want)
}

// write appends n records to partition 0, without a sync.
func (s *site) write(n int) {
	p := kit.Must(s.eng.NewProducer(s.t.Context(), stream.ProducerConfig{
		Partitioner: stream.ManualPartitioner(), Acks: stream.AcksWritten,
	}))(s.t)
	for range n {
		kit.Must(p.ProduceSync(s.t.Context(), &stream.Record{Topic: "t", Key: []byte("k")}))(s.t)
	}
}

func (s *site) topicID() [16]byte { return kit.Must(s.server.Load().b.Catalog.Topic("t"))(s.t).ID() }

// upTo returns v, or the newest served version of an API if that is older.
func upTo(v int16, key kmsg.Key) int16 { return min(v, findAPI(key.Int16()).max) }
