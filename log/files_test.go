package log

import (
	"testing"

	"github.com/runnelmq/runnel/internal/vfs"
)

// A1: the file of the active segment may be closed because too many are open, but not before it is synced: without a
// file WaitDurable takes all records for durable, and a power cut must not take one of them.
func TestActiveFileIsSyncedBeforeItIsClosed(t *testing.T) {
	e, sim := simEnv(t)
	e.opts = func(o *Options) { o.Files = NewFileBudget(1) }
	l := e.open()
	defer func() { l.Abandon() }()
	want := []record{val(0, 10), val(1, 10)}
	mustAppend(t, l, plain(want...))
	l.o.Files.evict(1)
	if n := l.o.Files.Count(); n != 0 {
		t.Fatalf("%d files are open: this test needs the active one closed", n)
	}
	wait(t, l)
	l.Abandon()
	e.fs, e.epoch = sim.Cut(vfs.Cut{}), 1
	l = e.open()
	if end := l.EndOffset(); end != 2 {
		t.Fatalf("A1: WaitDurable has returned for offset 2, and after the power cut the log ends at %d", end)
	}
	wantRecords(t, l, want)
}
