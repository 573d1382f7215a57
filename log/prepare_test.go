package log

import (
	"log/slog"
	"slices"
	"syscall"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/journal"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// deferringEnv returns the environment of a log with DefersNames, on a simulated disk.
func deferringEnv(t *testing.T) (*env, *vfs.Sim) {
	sim := vfs.NewSim(1)
	kit.Check(t, sim.Mkdir("/d"))
	e := newEnv(t, sim, "/d")
	e.opts = func(o *Options) { o.DefersNames = true }
	return e, sim
}

// on returns the environment with its present checkpoints, on another disk.
func (e *env) on(fsys vfs.FS) *env {
	checkpoints := *e.cp
	return &env{t: e.t, fs: fsys, dir: e.dir, cp: &checkpoints, opts: e.opts}
}

// syncsOf returns the names of what fn syncs.
func syncsOf(sim *vfs.Sim, fn func()) (names []string) {
	sim.OnOp(func(op vfs.Op) {
		if op.Kind == vfs.OpSync || op.Kind == vfs.OpSyncDir {
			names = append(names, op.Name)
		}
	})
	defer sim.OnOp(nil)
	fn()
	return names
}

// wantAfterCut checks that a power cut that keeps nothing unsynced leaves these records, and the topic's id.
func wantAfterCut(t *testing.T, e *env, sim *vfs.Sim, want ...record) {
	t.Helper()
	after := e.on(sim.Cut(vfs.Cut{}))
	kit.Eq(t, "topic id", kit.Must(ReadTopicID(after.fs, after.options().Dir))(t), after.options().TopicID)
	l := after.open()
	defer l.Abandon()
	wantRecords(t, l, want)
}

func TestDeferredNamesAreSyncedWithTheFirstRecords(t *testing.T) {
	for name, sync := range map[string]func(t *testing.T, l *Log){
		"wait":        func(t *testing.T, l *Log) { wait(t, l) },
		"flush":       func(t *testing.T, l *Log) { kit.Check(t, l.Flush(t.Context())) },
		"quick close": func(t *testing.T, l *Log) { kit.Must(l.CloseQuickly())(t) },
		"eviction": func(t *testing.T, l *Log) {
			sim := l.o.FS.(retryWhenOutOfFiles).FS.(*vfs.Sim)
			sim.SetMaxOpen(1)
			kit.Eq(t, "closed without a free descriptor", l.closeIdle(l.segments.Load().active, true), true)
			kit.Eq(t, "durable end", l.DurableEnd(), 0)
			wait(t, l)
			kit.Eq(t, "durable end", l.DurableEnd(), 1)
			sim.SetMaxOpen(0)
		},
	} {
		t.Run(name, func(t *testing.T) {
			e, sim := deferringEnv(t)
			o := e.options()
			o.Files = NewFileBudget(10)
			l := kit.Must(Open(o))(t)
			defer l.Abandon()
			kit.Eq(t, "syncs of the append", syncsOf(sim, func() { mustAppend(t, l, plain(val(0, 10))) }), []string{"d/topics"})
			sync(t, l)
			wantAfterCut(t, e, sim, val(0, 10))
		})
	}
}

func TestPrepareLeavesNoSyncToTheAppend(t *testing.T) {
	e, sim := deferringEnv(t)
	e.opts = nil
	l := e.open()
	defer l.Abandon()
	kit.Eq(t, "prepared", l.Prepared(), false)
	for range 2 {
		kit.Check(t, l.Prepare())
	}
	kit.Eq(t, "prepared and dirty", l.Prepared() && e.cp.dirty, true)
	kit.Eq(t, "syncs", syncsOf(sim, func() { mustAppend(t, l, plain(val(0, 10))) }), nil)
	e.close(l)
	kit.Is(t, l.Prepare(), kafka.ErrClosed)
}

// The journal could not be written back into a segment whose name is lost. (J1)
func TestJournalWaitsForTheNames(t *testing.T) {
	e, sim := deferringEnv(t)
	dir := datadir.Dir{FS: sim, Path: "/d"}
	kit.Must(dir.EnsureRunnel())(t)
	o := e.options()
	o.Journal = journal.New(journal.Options{Dir: dir, Logger: slog.New(slog.DiscardHandler), Filling: func() {}}, false)
	defer o.Journal.Close()
	l := kit.Must(Open(o))(t)
	defer l.Abandon()
	mustAppend(t, l, plain(val(0, 10)))
	kit.Eq(t, "staged before the first sync", l.Stage(1), false)
	wait(t, l)
	mustAppend(t, l, plain(val(1, 10)))
	kit.Eq(t, "staged after it", l.Stage(2), true)
}

// A process that is killed before its first sync leaves the names to the next one. (A1, A2)
func TestRecoveryResumesTheNames(t *testing.T) {
	e, sim := deferringEnv(t)
	l := e.open()
	mustAppend(t, l, plain(val(0, 10)))
	l.Abandon()
	l = e.open()
	defer l.Abandon()
	wait(t, l)
	wantAfterCut(t, e, sim, val(0, 10))
}

// Cutting a torn tail syncs the segment, which does not make its records durable without the names. (A2)
func TestCutTailWaitsForTheNames(t *testing.T) {
	e, sim := deferringEnv(t)
	l := e.open()
	mustAppend(t, l, plain(val(0, 10)))
	s := l.segments.Load().active
	kit.Must((*s.file.Load()).WriteAt([]byte("a torn batch"), s.written.Load()))(t)
	l.Abandon()
	l = e.open()
	defer l.Abandon()
	kit.Eq(t, "cuts", len(e.cuts), 1)
	wait(t, l)
	wantAfterCut(t, e, sim, val(0, 10))
}

// Whatever a power cut leaves of the names, the log opens, and can be removed with its topic.
func TestPowerCutBeforeTheNames(t *testing.T) {
	e, sim := deferringEnv(t)
	l := e.open()
	defer l.Abandon()
	mustAppend(t, l, plain(val(0, 10)))
	for seed := range uint64(100) {
		after := e.on(sim.Cut(vfs.Cut{Seed: seed, Keep: -1}))
		if seed%2 == 0 { // the topic may have been deleted just before the cut
			after.open().Abandon()
			kit.Eq(t, "topic id", isIdentified(after), true)
		}
		left, err := Remove(after.fs, after.options().Dir, after.options().TopicID)
		if err != nil || len(left) > 0 {
			t.Fatalf("seed %d: Remove has left %v: %v", seed, left, err)
		}
	}
}

// isIdentified reports whether the log's directory has its topic id, or no segment.
func isIdentified(e *env) bool {
	o := e.options()
	id, _ := ReadTopicID(e.fs, o.Dir)
	return id == o.TopicID || !kit.Must(HasFiles(e.fs, o.Dir))(e.t)
}

// No record is durable while its names are not. (F4)
func TestFailedSyncOfTheNames(t *testing.T) {
	for _, c := range []struct {
		kind vfs.OpKind
		part string
	}{{vfs.OpSync, fileMetadata}, {vfs.OpWrite, fileMetadata}, {vfs.OpSyncDir, "t-0"}} {
		e, sim := deferringEnv(t)
		l := e.open()
		mustAppend(t, l, plain(val(0, 10)))
		failOps(sim, c.kind, c.part)
		kit.Is(t, l.WaitDurable(t.Context(), 1), kafka.ErrPartitionFailed, syscall.EIO)
		_, err := l.CloseQuickly()
		kit.Is(t, err, kafka.ErrPartitionFailed)
		kit.Eq(t, "durable end", l.DurableEnd(), 0)

		sim.Inject(nil)
		l = e.open()
		wait(t, l)
		wantAfterCut(t, e, sim, val(0, 10))
		l.Abandon()
	}
}

// A lack of file descriptors passes, so it fails only the wait. (F11)
func TestNamesWithoutAFreeDescriptor(t *testing.T) {
	e, sim := deferringEnv(t)
	l := e.open()
	defer l.Abandon()
	mustAppend(t, l, plain(val(0, 10)))
	sim.SetMaxOpen(1)
	kit.Is(t, l.WaitDurable(t.Context(), 1), syscall.EMFILE)
	sim.SetMaxOpen(0)
	wait(t, l)
	wantAfterCut(t, e, sim, val(0, 10))
}

// The sync that lacks a descriptor does not wait for itself when the budget tries to close the log's own file. (F11)
func TestNamesWithoutAFreeDescriptorInABudget(t *testing.T) {
	e, sim := deferringEnv(t)
	deferring := e.opts
	e.opts = func(o *Options) {
		deferring(o)
		o.Files = NewFileBudget(4)
	}
	l := e.open()
	defer l.Abandon()
	mustAppend(t, l, plain(val(0, 10)))
	sim.SetMaxOpen(1)
	kit.Is(t, l.WaitDurable(t.Context(), 1), syscall.EMFILE)
	sim.SetMaxOpen(0)
	wait(t, l)
}

// A fetch that continues where the last one has ended fails like any other if it cannot open the file. (F11)
func TestFetchWithoutAFreeDescriptor(t *testing.T) {
	e, sim := deferringEnv(t)
	deferring, files := e.opts, NewFileBudget(4)
	e.opts = func(o *Options) {
		deferring(o)
		o.Files = files
	}
	l := e.open()
	defer l.Abandon()
	for i := range 2 {
		mustAppend(t, l, plain(val(i, 10)))
	}
	kit.Check(t, l.WaitDurable(t.Context(), 2))
	fetch := func(from int64) error {
		_, err := l.Fetch(FetchRequest{From: from, Limit: from + 1, MaxBytes: 1000, Buffer: func(n int) []byte { return make([]byte, n) }})
		return err
	}
	kit.Check(t, fetch(0))
	files.evict(files.Count())
	other := kit.Must(sim.Create("other", 0))(t)
	sim.SetMaxOpen(1)
	kit.Is(t, fetch(1), syscall.EMFILE)
	kit.Check(t, other.Close())
	kit.Check(t, fetch(1))
}

// The directory is durable before the dirty mark, which would otherwise report it as removed.
func TestFailedSyncOfTheParent(t *testing.T) {
	e, sim := deferringEnv(t)
	l := e.open()
	defer l.Abandon()
	failOps(sim, vfs.OpSyncDir, "d/topics")
	kit.Is(t, l.Prepare(), syscall.EIO)
	kit.Eq(t, "dirty", e.cp.dirty, false)
}

func TestCloseQuicklySyncsTheLastRecords(t *testing.T) {
	e, sim := deferringEnv(t)
	l := e.open()
	mustAppend(t, l, plain(val(0, 10)))
	wait(t, l)
	mustAppend(t, l, plain(val(1, 10)))
	kit.Must(l.CloseQuickly())(t)
	wantAfterCut(t, e, sim, val(0, 10), val(1, 10))
}

func TestCloseQuicklyLosesOnlyHints(t *testing.T) {
	e, sim := deferringEnv(t)
	l := e.open()
	var want []record
	for i := range 40 {
		want = append(want, val(i, 1000))
		mustAppend(t, l, plain(want[i]))
	}
	wait(t, l)
	kit.Eq(t, "syncs", syncsOf(sim, func() { kit.Must(l.CloseQuickly())(t) }), nil)
	e.cp.dirty, e.cp.recoveryPoint = false, l.EndOffset()
	for seed := range uint64(100) {
		after := e.on(sim.Cut(vfs.Cut{Seed: seed, Keep: -1}))
		l := after.open()
		mustAppend(t, l, plain(val(40, 10)))
		wantRecords(t, l, append(slices.Clip(want), val(40, 10)))
		kit.Eq(t, "cuts", after.cuts, nil)
		l.Abandon()
	}
}

func TestFlushSkipsTheIndexesOfFewBytes(t *testing.T) {
	e, sim := deferringEnv(t)
	e.opts = func(o *Options) { o.SegmentBytes = 1 << 20 }
	l := e.open()
	defer l.Abandon()
	var sizes []int64
	for range 4 {
		for range 20 {
			mustAppend(t, l, plain(val(0, minIndexGap/30)))
		}
		kit.Check(t, l.Flush(t.Context()))
		info, _ := sim.Stat(fileName(e.options().Dir, 0, suffixIndex))
		sizes = append(sizes, info.Size/8)
	}
	kit.Eq(t, "entries after each flush", sizes, []int64{0, 39, 39, 79})
}
