package meta

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// workload writes keys long enough to cause log rotations and flushes, and remembers what was acknowledged.
type workload struct {
	s     *Store
	acked map[string]int64
	maybe map[string]int64 // the outcome is unknown
	next  int64
}

func newWorkload(s *Store) *workload {
	return &workload{s: s, acked: map[string]int64{}, maybe: map[string]int64{}}
}

// step writes one key and returns its error.
func (w *workload) step() error {
	w.next++
	n := ProducerIdentity{ProducerID: w.next, Epoch: int16(w.next % 7)}
	name := fmt.Sprintf("%03d%s", w.next%17, strings.Repeat("n", 2<<10))
	err := w.s.SetName(name, n)
	switch {
	case err == nil:
		w.acked[name] = w.next
		delete(w.maybe, name)
	case errors.Is(err, kafka.ErrOutcomeUnknown):
		w.maybe[name] = w.next
	}
	return err
}

// verify compares the store with what was acknowledged.
func (w *workload) verify() error {
	for name, want := range w.acked {
		n, ok, err := w.s.Name(name)
		if err != nil {
			return err
		}
		if !ok || n.ProducerID != want && n.ProducerID != w.maybe[name] {
			return fmt.Errorf("name %.3s: %+v %v, acknowledged is %d, possible %d", name, n, ok, want, w.maybe[name])
		}
		w.acked[name] = n.ProducerID
		delete(w.maybe, name)
	}
	return nil
}

// A transient or permanent storage error at any operation gives a typed error, with no panic and no lost acknowledged
// write. Nothing hangs, not even pebble.Open when its first flush fails. The store recovers with the disk (F4).
func TestFailureAtEveryOperation(t *testing.T) {
	defer func(size uint64) { maxMemTable = size }(maxMemTable)
	maxMemTable = 64 << 10 // about pebble's minimum
	const steps = 120
	sim := vfs.NewSim(11)
	count := 0
	sim.OnOp(func(vfs.Op) { count++ })
	s := open(t, sim)
	w := newWorkload(s)
	for range steps {
		kit.Check(t, w.step())
	}
	kit.Check(t, s.Close())
	t.Logf("%d operations", count)
	stride := 1
	if !kit.Long() {
		stride = 13
	}
	for _, reason := range []error{syscall.EIO, syscall.ENOSPC} {
		for _, forever := range []bool{false, true} {
			for at := 1; at <= count; at += stride {
				synctest.Test(t, func(t *testing.T) {
					if err := failAt(at, forever, reason, steps); err != nil {
						t.Errorf("operation %d, for ever %v, %v: %v", at, forever, reason, err)
					}
				})
			}
		}
	}
}

func failAt(at int, forever bool, reason error, steps int) (err error) {
	sim := vfs.NewSim(11)
	var requests atomic.Int32 // also from a compaction
	o := Options{FS: sim, Dir: dir, Create: true, NeedsRecovery: func() { requests.Add(1) }}
	n := 0
	var hit vfs.Op
	sim.Inject(func(op vfs.Op) error {
		switch op.Kind {
		case vfs.OpRead, vfs.OpWindow:
			return nil
		}
		n++
		if n == at || forever && n > at {
			if n == at {
				hit = op
			}
			return reason
		}
		return nil
	})
	defer func() {
		if err != nil {
			err = fmt.Errorf("%v: %w", hit, err)
		}
	}()
	s, err := Open(o)
	if err != nil {
		if !errors.Is(err, kafka.ErrMetaFailed) && !errors.Is(err, reason) {
			return err
		}
		sim.Inject(nil)
		if s, err = Open(o); err != nil {
			return fmt.Errorf("open after recovery: %w", err)
		}
		return s.Close()
	}
	w := newWorkload(s)
	var failed error
	for range steps {
		if err := w.step(); err != nil {
			if !errors.Is(err, kafka.ErrMetaFailed) {
				return err
			}
			failed = err
			// The disk works again.
			if forever && w.next%3 == 0 {
				sim.Inject(nil)
			}
			_ = s.Recover(s.Err())
		}
	}
	sim.Inject(nil)
	synctest.Wait() // a failure in pebble's background work may not have reached the store yet
	if failed != nil && requests.Load() == 0 {
		return errors.New("NeedsRecovery was not called")
	}
	if err := s.Recover(s.Err()); err != nil {
		return fmt.Errorf("recover: %w", err)
	}
	if err := w.verify(); err != nil {
		return fmt.Errorf("after recovery: %w", err)
	}
	if err := w.step(); err != nil {
		return fmt.Errorf("after recovery: %w", err)
	}
	_ = s.Close()
	if s, err = Open(Options{FS: sim, Dir: dir}); err != nil {
		return fmt.Errorf("reopen: %w", err)
	}
	w.s = s
	if err := w.verify(); err != nil {
		return fmt.Errorf("reopened: %w", err)
	}
	return s.Close()
}

// Once a call has returned a flush failure, Err reports it too, even before NeedsRecovery is called. Otherwise Recover
// would do nothing (F4).
func TestFailureOfAFlushIsKnownAtOnce(t *testing.T) {
	defer func(size uint64) { maxMemTable = size }(maxMemTable)
	maxMemTable = 64 << 10
	for _, kind := range []vfs.OpKind{vfs.OpCreate, vfs.OpWrite, vfs.OpSync} {
		sim := vfs.NewSim(15)
		told := 0
		s, err := Open(Options{FS: sim, Dir: dir, Create: true, NeedsRecovery: func() { told++ }})
		kit.Check(t, err)
		held := make(chan struct{})
		g := s.guard.Load()
		tell := g.OnFailure
		g.OnFailure = func() {
			<-held
			tell()
		}
		sim.Inject(func(op vfs.Op) error {
			if op.Kind == kind && strings.HasSuffix(op.Name, ".sst") {
				return syscall.EIO
			}
			return nil
		})
		w := newWorkload(s)
		for err == nil {
			err = w.step()
		}
		if !errors.Is(err, kafka.ErrMetaFailed) || !errors.Is(s.Err(), kafka.ErrMetaFailed) {
			t.Errorf("%v: a call has failed (%v), and the store says %v", kind, err, s.Err())
		}
		close(held)
		sim.Inject(nil)
		kit.Check(t, s.Recover(s.Err()))
		if told == 0 {
			t.Errorf("%v: NeedsRecovery was not called", kind)
		}
		kit.Check(t, w.verify())
		kit.Check(t, w.step())
		kit.Check(t, s.Close())
	}
}
