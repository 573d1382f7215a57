package streamtest

import (
	"testing"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
)

// WithRemote gives the engine a remote copy, in place of Options.Remote, so that LoseDisk works. If r.Store is nil, each
// call of New, Run or Kafka gets an empty store in memory. Torture does not take this option.
//
// With r.Sync, each acknowledgement waits for up to r.Interval. Use Run, where that costs nothing, or a short interval.
func WithRemote(r stream.Remote) Option {
	return func(c *config) {
		c.remote = new(r)
		if r.Store == nil {
			c.remote.Store = memstore.New()
		}
	}
}

// LoseDisk is like Restart, but the new engine starts on an empty disk and restores the remote copy, as after the loss of
// the machine. It does not wait for the old engine's lease. eng needs WithRemote or Options.Remote.
//
// With Remote.Sync, all that was acknowledged as durable survives. Without it, all changes since the last upload are lost,
// and History.Check reports those that were acknowledged. Call Engine.WaitRemote first to keep them. A test that expects
// a loss should use Run, where no upload begins until Remote.Interval has passed since the one before.
func LoseDisk(t testing.TB, eng *stream.Engine) *stream.Engine {
	t.Helper()
	if m := instanceOf(t, eng).machine; m != nil && m.o.Remote == nil {
		t.Fatalf("streamtest: LoseDisk needs a remote copy; open the engine with WithRemote")
	}
	return crash(t, eng, func(*vfs.Sim) *vfs.Sim { return vfs.NewSim(0) })
}
