package broker

import (
	"log/slog"
	"path"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// syncHook is a simulated disk that calls a function before each sync of a log file. Nothing of the disk is locked
// meanwhile, so the function may append.
type syncHook struct {
	*vfs.Sim
	before atomic.Pointer[func()]
}

func (d *syncHook) Create(name string, limit int64) (vfs.File, error) {
	f, err := d.Sim.Create(name, limit)
	if err != nil || !strings.HasSuffix(name, ".log") {
		return f, err
	}
	return hookedFile{f, d}, nil
}

type hookedFile struct {
	vfs.File
	d *syncHook
}

func (f hookedFile) Sync() error {
	if before := f.d.before.Load(); before != nil {
		(*before)()
	}
	return f.File.Sync()
}

// withFlusher runs fn in virtual time with a partition that is synced a second after an append, and not before.
func withFlusher(t *testing.T, fn func(t *testing.T, d *syncHook, p *Partition, write func())) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		d := &syncHook{Sim: vfs.NewSim(1)}
		b, err := Open(Options{
			FS: d, Dir: root, Logger: slog.New(slog.DiscardHandler), SyncInterval: time.Second, SyncBytes: 1 << 30,
		})
		kit.Check(t, err)
		defer func() { kit.Check(t, b.Close()) }()
		kit.Check(t, b.Catalog.CreateTopic("a", 1, nil))
		p := kit.Must(b.Catalog.Partition(kafka.TopicPartition{Topic: "a"}))(t)
		f := kit.Must(p.Log())(t)
		fn(t, d, p, func() {
			var bt batch.Builder
			bt.Reset(nil)
			bt.Append(1, nil, []byte("v"), nil)
			kit.Must(f.Append(bt.Seal(batch.NoProducer())))(t)
		})
	})
}

// A record that is appended while the background sync runs is synced by the next one, also if nothing else is appended.
func TestAppendBesideTheBackgroundSync(t *testing.T) {
	withFlusher(t, func(t *testing.T, d *syncHook, p *Partition, write func()) {
		beside := func() {
			d.before.Store(nil)
			write()
		}
		d.before.Store(&beside)
		write()
		kit.Advance(1100 * time.Millisecond)
		if _, end, durable, err := p.Bounds(); err != nil || end != 2 || durable != 1 {
			t.Fatalf("the log ends at %d and is durable up to %d, %v: this test needs an append beside the first sync",
				end, durable, err)
		}
		kit.Advance(time.Minute)
		if _, end, durable, _ := p.Bounds(); durable != end {
			t.Fatalf("a minute after the last append the log ends at %d and is durable up to %d", end, durable)
		}
	})
}

// A background sync makes its recovery point durable, so recovery does not reread data synced long before (A9).
func TestBackgroundSyncMakesRecoveryPointsDurable(t *testing.T) {
	withFlusher(t, func(t *testing.T, d *syncHook, p *Partition, write func()) {
		write()
		kit.Advance(time.Minute)
		s, err := meta.Open(meta.Options{FS: d.Cut(vfs.Cut{}), Dir: path.Join(root, datadir.Meta)})
		kit.Check(t, err)
		defer func() { kit.Check(t, s.Close()) }()
		if st, err := s.Partition(p.id); err != nil || st.RecoveryPoint != 1 {
			t.Fatalf("A9: the log was synced up to offset 1 a minute before the power cut, recovery begins at %d, %v",
				st.RecoveryPoint, err)
		}
	})
}

// With SpareBursts, SyncBytes starts a sync only while heavy traffic continues.
func TestBurstWaitsForTheSyncInterval(t *testing.T) {
	withFlusher(t, func(t *testing.T, _ *syncHook, p *Partition, write func()) {
		p.b.o.SyncBytes, p.b.o.SpareBursts = 100, true // two batches
		for i, step := range []struct{ batches, unsynced int64 }{{5, 5}, {2, 0}, {2, 0}, {1, 1}, {5, 5}} {
			for range step.batches {
				write()
			}
			synctest.Wait()
			if _, end, durable, _ := p.Bounds(); end-durable != step.unsynced {
				t.Fatalf("step %d: %d records are not synced, want %d", i, end-durable, step.unsynced)
			}
			kit.Advance(1100 * time.Millisecond)
		}
	})
}
