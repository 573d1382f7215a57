package rig

import (
	"path"
	"slices"
	"strconv"
	"strings"
	"testing"

	"go.uber.org/goleak"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// OpenMemory returns an engine that is closed at the end of the test.
func OpenMemory(t *testing.T) *stream.Engine {
	t.Helper()
	eng := kit.Must(stream.OpenMemory(nil))(t)
	t.Cleanup(func() { kit.Check(t, eng.Close()) })
	return eng
}

// IgnoreBroker excuses the goroutine that waits for the process of -kafka.
var IgnoreBroker = goleak.IgnoreAnyFunction("os/exec.(*Cmd).Wait")

// Dir is a directory on some file system, in which one engine is opened and closed repeatedly.
type Dir struct {
	T    *testing.T
	FS   vfs.FS   // for inspection; on a real disk the engine has its own
	Sim  *vfs.Sim // FS, if it is the simulation
	Disk bool
	Dir  string
	Eng  *stream.Engine
}

// OnFileSystems runs fn on the heap, on a simulated disk and, as slow tests, under Windows' rules and on a real one.
func OnFileSystems(t *testing.T, fn func(t *testing.T, g *Dir)) {
	t.Helper()
	t.Run("memory", func(t *testing.T) { (&Dir{T: t, FS: vfs.NewMemory(), Dir: "/data"}).Run(fn) })
	t.Run("simulation", func(t *testing.T) { OnSim(t, fn) })
	t.Run("windows", func(t *testing.T) {
		kit.Slow(t)
		sim := vfs.NewSim(1).UseWindowsRules()
		(&Dir{T: t, FS: sim, Sim: sim, Dir: "/data"}).Run(fn)
	})
	t.Run("disk", func(t *testing.T) {
		kit.Slow(t)
		(&Dir{T: t, FS: vfs.NewDisk(), Disk: true, Dir: t.TempDir()}).Run(fn)
	})
}

// OnSim runs fn on a simulated disk, for tests that make it fail or wait.
func OnSim(t *testing.T, fn func(t *testing.T, g *Dir)) {
	t.Helper()
	sim := vfs.NewSim(1)
	(&Dir{T: t, FS: sim, Sim: sim, Dir: "/data"}).Run(fn)
}

// Run calls fn, and closes the engine and the file system at the end of the test.
func (g *Dir) Run(fn func(t *testing.T, g *Dir)) {
	g.T.Helper()
	g.T.Cleanup(func() {
		g.Close()
		kit.Check(g.T, g.FS.Close())
	})
	fn(g.T, g)
}

// Open applies change to the options and opens the engine.
func (g *Dir) Open(change ...func(*stream.Options)) *stream.Engine {
	g.T.Helper()
	o := *internals.OnFS(g.FS, stream.Options{MinFree: -1})
	if g.Disk {
		hidden.Of(&o).FS = nil
	}
	for _, f := range change {
		f(&o)
	}
	g.Eng = kit.Must(stream.Open(g.Dir, &o))(g.T)
	return g.Eng
}

// Close closes the engine, if it is open, and checks for leaked goroutines.
func (g *Dir) Close() {
	g.T.Helper()
	if g.Eng == nil {
		return
	}
	kit.Check(g.T, g.Eng.Close())
	g.Eng = nil
	goleak.VerifyNone(g.T, IgnoreBroker)
}

func (g *Dir) Reopen(change ...func(*stream.Options)) *stream.Engine {
	g.T.Helper()
	g.Close()
	return g.Open(change...)
}

// Segments returns the base offsets of a partition's segments.
func (g *Dir) Segments(tp stream.TopicPartition) (bases []int64) {
	g.T.Helper()
	for _, i := range kit.Must(g.FS.List(path.Join(g.Dir, "topics", tp.String())))(g.T) {
		if base, ok := strings.CutSuffix(i.Name, ".log"); ok {
			bases = append(bases, kit.Must(strconv.ParseInt(base, 10, 64))(g.T))
		}
	}
	slices.Sort(bases)
	return bases
}
