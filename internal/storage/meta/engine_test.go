package meta

import (
	"sync/atomic"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// The next run detects an unclean shutdown and raises the incarnation. A clean shutdown keeps it (A9).
func TestCleanMark(t *testing.T) {
	sim := vfs.NewSim(1)
	begin := func() (bool, int32) {
		t.Helper()
		s := open(t, sim)
		clean, incarnation, err := s.MarkOpen()
		kit.Check(t, err)
		kit.Check(t, s.Close())
		return clean, incarnation
	}
	wantLife := func(wantClean bool, want int32) {
		t.Helper()
		if clean, n := begin(); clean != wantClean || n != want {
			t.Fatalf("clean %v, incarnation %d, want %v %d", clean, n, wantClean, want)
		}
	}
	wantLife(true, 0)
	wantLife(false, 1)
	s := open(t, sim)
	_, _, err := s.MarkOpen()
	kit.Check(t, err)
	kit.Check(t, s.MarkClean(nil, false)) // a partition failed
	kit.Check(t, s.Close())
	wantLife(false, 3)
	s = open(t, sim)
	_, _, err = s.MarkOpen()
	kit.Check(t, err)
	kit.Check(t, s.MarkClean(nil, true))
	kit.Check(t, s.Close())
	wantLife(true, 4)
	wantLife(false, 5)
}

// Once MarkOpen has returned, no power cut at any storage operation brings the clean mark back (A9).
func TestCleanMarkIsGoneBeforeBeginReturns(t *testing.T) {
	sim := vfs.NewSim(2)
	s := open(t, sim)
	_, _, err := s.MarkOpen()
	kit.Check(t, err)
	kit.Check(t, s.MarkClean(nil, true))
	kit.Check(t, s.Close())
	s = open(t, sim)
	clean, _, err := s.MarkOpen()
	kit.Check(t, err)
	if !clean {
		t.Fatal("not clean")
	}
	var images []*vfs.Sim
	for seed := range uint64(50) {
		images = append(images, sim.Cut(vfs.Cut{Seed: seed, Keep: -1}), sim.Cut(vfs.Cut{Seed: seed, Keep: 0}))
	}
	kit.Check(t, s.Close())
	for i, image := range images {
		s := open(t, image)
		clean, n, err := s.MarkOpen()
		kit.Check(t, err)
		if clean || n != 1 {
			t.Fatalf("image %d: clean %v, incarnation %d", i, clean, n)
		}
		kit.Check(t, s.Close())
	}
}

// No producer id is used twice, after a power cut at any operation (C4).
func TestProducerIDsAreGivenOutOnce(t *testing.T) {
	sim := vfs.NewSim(3)
	given := map[int64]bool{}
	type image struct {
		sim   *vfs.Sim
		given int
	}
	var images []image
	s := open(t, sim)
	var order []int64
	var count atomic.Int64 // of order: pebble's goroutines operate on the disk too
	sim.OnOp(func(op vfs.Op) {
		images = append(images, image{sim.Cut(vfs.Cut{Seed: uint64(op.N), Keep: -1}), int(count.Load())})
	})
	for run := range 3 {
		ids := s.ProducerIDs()
		for range idBlock + 3 + run {
			n := kit.Must(ids.Next())(t)
			if given[n] {
				t.Fatalf("%d again", n)
			}
			given[n] = true
			order = append(order, n)
			count.Add(1)
		}
		kit.Check(t, s.Close())
		s = open(t, sim)
	}
	sim.OnOp(nil)
	kit.Check(t, s.Close())
	if len(images) < 20 {
		t.Fatalf("%d images", len(images))
	}
	for i, im := range images {
		s := open(t, im.sim)
		n := kit.Must(s.ProducerIDs().Next())(t)
		for _, old := range order[:im.given] {
			if old == n {
				t.Fatalf("image %d gives out %d again", i, n)
			}
		}
		kit.Check(t, s.Close())
	}
}

// Producer ids of a new store begin at 1<<40. Those of an existing store go on where they are.
func TestFirstProducerID(t *testing.T) {
	for _, want := range []int64{1 << 40, 0, 3000} {
		s := open(t, vfs.NewSim(1))
		if want != 1<<40 {
			kit.Check(t, s.set(keyIncarnation, make([]byte, 4), true))
		}
		if want == 3000 {
			kit.Check(t, s.set(keyProducerID, putInt64(want), true))
		}
		for range 2 {
			_, _, err := s.MarkOpen()
			kit.Check(t, err)
		}
		if got, err := s.ProducerIDs().Next(); got != want || err != nil {
			t.Errorf("first id %d, error %v, want %d", got, err, want)
		}
		kit.Check(t, s.Close())
	}
}

// The stored form of a clock jump stays readable.
func TestClockJumpKeepsItsBytes(t *testing.T) {
	s := open(t, vfs.NewSim(1))
	defer s.Close()
	kit.Eq(t, "without the key", kit.Must(s.ClockJump())(t), 0)
	kit.Check(t, s.set([]byte("\x00clock-jump"), []byte("\x00\x00\x01\x8b\xcf\xe5\x68\x00"), false))
	kit.Eq(t, "jump", kit.Must(s.ClockJump())(t), 1_700_000_000_000)
}
