package rig

import (
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// A SlowDisk is a simulated disk whose file syncs can be delayed. It holds no lock meanwhile, so it works in virtual
// time.
type SlowDisk struct {
	*vfs.Sim
	wait atomic.Pointer[func(name string)]
}

func (d *SlowDisk) wrap(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return slowFile{f, d}, nil
}

func (d *SlowDisk) Create(name string, limit int64) (vfs.File, error) {
	return d.wrap(d.Sim.Create(name, limit))
}

func (d *SlowDisk) Open(name string, limit int64) (vfs.File, error) {
	return d.wrap(d.Sim.Open(name, limit))
}

// OnSync runs fn before each sync of a log file, and the sync waits for it. nil removes the hook.
func (d *SlowDisk) OnSync(fn func(name string)) {
	if fn == nil {
		d.wait.Store(nil)
		return
	}
	d.wait.Store(&fn)
}

type slowFile struct {
	vfs.File
	d *SlowDisk
}

func (f slowFile) Sync() error {
	if w := f.d.wait.Load(); w != nil && strings.HasSuffix(f.Name(), ".log") {
		(*w)(f.Name())
	}
	return f.File.Sync()
}

// Hang makes syncs of log files wait until the returned function is called, which the test has to defer too.
func (d *SlowDisk) Hang() (release func()) {
	free := make(chan struct{})
	var once atomic.Bool
	release = func() {
		if once.CompareAndSwap(false, true) {
			d.OnSync(nil)
			close(free)
		}
	}
	d.OnSync(func(string) { <-free })
	return release
}

// OnSlowDisk runs fn in virtual time with an engine on a SlowDisk, without background syncs, and with a topic "a" that
// has some partitions. Each log takes its own syncs, as it does for large ends.
func OnSlowDisk(t *testing.T, partitions int, fn func(t *testing.T, d *SlowDisk, eng *stream.Engine)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		t.Helper()
		d := &SlowDisk{Sim: vfs.NewSim(1)}
		eng := kit.Must(stream.Open("/data", internals.OnFS(d, stream.Options{MinFree: -1, SyncInterval: Forever})))(t)
		internals.Broker(eng).SuspendJournal(true)
		defer func() {
			d.OnSync(nil)
			d.Inject(nil)
			Report(t, eng.Close())
		}()
		Create(t, eng, "a", partitions)
		fn(t, d, eng)
	})
}
