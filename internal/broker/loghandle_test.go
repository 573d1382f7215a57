package broker

import (
	"errors"
	"path"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A reader's handle can be compared with the one that SkipCorrupt opens after a reopen has found records missing.
func TestHandlesStayComparableAcrossSkipCorrupt(t *testing.T) {
	withFlusher(t, func(t *testing.T, d *syncHook, p *Partition, write func()) {
		segment := path.Join(p.dir(), "00000000000000000000.log")
		p.b.Injection.SuspendJournal(true)
		fail := func() *LogHandle {
			var broken atomic.Bool // from the segment's sync on, so that the first attempt to reopen it fails too
			d.Inject(func(op vfs.Op) error {
				if path.Base(op.Name) != path.Base(segment) {
					return nil
				}
				if op.Kind == vfs.OpSync {
					broken.Store(true)
				}
				if broken.Load() {
					return syscall.EIO
				}
				return nil
			})
			defer d.Inject(nil)
			var bt batch.Builder
			bt.Reset(nil)
			bt.Append(1, nil, []byte("v"), nil)
			f := kit.Must(p.Log())(t)
			a := kit.Must(f.Append(bt.Seal(batch.NoProducer())))(t)
			kit.Eq(t, "the sync fails", f.WaitDurable(t.Context(), a.Last+1) != nil, true)
			synctest.Wait()
			return f
		}
		write()
		kit.Advance(time.Minute)
		fail()
		kit.Advance(time.Minute)
		second := fail()
		kit.Check(t, d.Remove(segment))
		kit.Advance(time.Minute)
		var lost *kafka.CorruptError
		if _, err := p.Log(); !errors.As(err, &lost) {
			t.Fatalf("without its segment the partition reports %v", err)
		}
		kit.Check(t, p.SkipCorrupt(lost.From, lost.To))
		kit.Eq(t, "valid up to", kit.Must(p.Log())(t).ValidUpTo(second), 1)
	})
}
