package meta

import (
	"sync"
	"syscall"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/guard"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Two operations that hit a full disk at once both use the freed ballast, and the store keeps running (F2).
func TestTwoMeetAFullDisk(t *testing.T) {
	sim := vfs.NewSim(13)
	sim.SetFree(1 << 20)
	b := ballast{fs: sim, name: "/BALLAST"}
	kit.Check(t, b.fill())
	g := &guard.FS{FS: sim.Pebble(), OnFull: func() { b.free() }, OnFailure: func() {}}
	var met, done sync.WaitGroup
	met.Add(2)
	for range 2 {
		done.Go(func() {
			tries := 0
			_ = g.Mutate(func() error {
				if tries++; tries > 1 {
					return nil
				}
				met.Done()
				met.Wait()
				return syscall.ENOSPC
			})
		})
	}
	done.Wait()
	kit.Check(t, g.Err())
}

// The ballast of the previous process lets the store open on a full disk (F2).
func TestBallastOfTheLastProcess(t *testing.T) {
	sim := vfs.NewSim(14)
	sim.SetFree(64 << 20)
	s := open(t, sim)
	kit.Check(t, s.SetName("n", ProducerIdentity{1, 1}))
	kit.Check(t, s.Close())
	sim.SetFree(0)
	s = open(t, sim)
	kit.Check(t, s.SetName("n", ProducerIdentity{1, 2}))
	kit.Check(t, s.Close())
}
