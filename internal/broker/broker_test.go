package broker

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

func TestMain(m *testing.M) {
	vfs.SkipSyncs(kit.PlainForm())
	goleak.VerifyTestMain(m)
}

const root = "/data"

func tryOpen(sim *vfs.Sim, ev Events) (*Broker, error) {
	return Open(Options{
		FS: sim, Dir: root, Logger: slog.New(slog.DiscardHandler), SyncInterval: time.Hour, SyncBytes: 1 << 30, Events: ev,
	})
}

func open(t testing.TB, sim *vfs.Sim) *Broker {
	t.Helper()
	return kit.Must(tryOpen(sim, Events{}))(t)
}

// put appends records to a partition, durably.
func put(t testing.TB, b *Broker, tp kafka.TopicPartition, n int) {
	t.Helper()
	p := kit.Must(b.Catalog.Partition(tp))(t)
	for i := range n {
		var bt batch.Builder
		bt.Reset(nil)
		bt.Append(1, nil, fmt.Append(nil, i), nil)
		f := kit.Must(p.Log())(t)
		a := kit.Must(f.Append(bt.Seal(batch.NoProducer())))(t)
		kit.Check(t, f.WaitDurable(context.Background(), a.Last+1))
	}
}

func end(t testing.TB, b *Broker, tp kafka.TopicPartition) int64 {
	t.Helper()
	p := kit.Must(b.Catalog.Partition(tp))(t)
	_, end, _, err := p.Bounds()
	kit.Check(t, err)
	return end
}

// An image is what a power cut after one storage operation may leave, with the number of steps completed by then.
type image struct {
	sim  *vfs.Sim
	op   vfs.Op
	done int
}

func images(sim *vfs.Sim, fn func(step func())) (all []image) {
	var done atomic.Int64 // pebble's goroutines operate on the disk too
	sim.OnOp(func(op vfs.Op) {
		for i, keep := range []float64{0, 1, -1} {
			all = append(all, image{sim.Cut(vfs.Cut{Seed: uint64(op.N*3 + i), Keep: keep}), op, int(done.Load())})
		}
	})
	fn(func() { done.Add(1) })
	sim.OnOp(nil)
	return all
}

// Open completes a directory whose creation a crash interrupted, and an acknowledged topic survives (A10).
func TestCutAtEveryOperationOfTheFirstRun(t *testing.T) {
	kit.Slow(t)
	sim := vfs.NewSim(1)
	tp := kafka.TopicPartition{Topic: "a"}
	all := images(sim, func(step func()) {
		b := open(t, sim)
		step()
		kit.Check(t, b.Catalog.CreateTopic("a", 1, nil))
		step()
		put(t, b, tp, 1)
		step()
		kit.Check(t, b.Close())
		step()
	})
	for _, im := range all {
		b, err := tryOpen(im.sim, Events{})
		if err != nil {
			t.Fatalf("after %v: %v", im.op, err)
		}
		_, err = b.Catalog.Partition(tp)
		if im.done >= 2 && err != nil {
			t.Fatalf("after %v: %v", im.op, err)
		}
		if err != nil {
			kit.Check(t, b.Catalog.CreateTopic("a", 1, nil))
		}
		if n := end(t, b, tp); im.done >= 3 && n != 1 {
			t.Fatalf("after %v: the log ends at %d", im.op, n)
		}
		put(t, b, tp, 1)
		kit.Check(t, b.Close())
	}
}
