package log

import (
	"log/slog"
	"syscall"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/journal"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

const firstSegment = "/d/topics/t-0/00000000000000000000.log"

// journalledLog returns a log with a journal, one synced record and one that is only written.
func journalledLog(t *testing.T) (*env, *vfs.Sim, *Log) {
	sim := vfs.NewSim(1)
	kit.Check(t, sim.Mkdir("/d"))
	e := newEnv(t, sim, "/d")
	dir := datadir.Dir{FS: sim, Path: "/d"}
	kit.Must(dir.EnsureRunnel())(t)
	j := journal.New(journal.Options{Dir: dir, Logger: slog.New(slog.DiscardHandler), Filling: func() {}}, false)
	e.opts = func(o *Options) { o.Journal = j }
	l := e.open()
	t.Cleanup(func() {
		l.Abandon()
		j.Close()
	})
	mustAppend(t, l, plain(val(0, 10)))
	wait(t, l)
	mustAppend(t, l, plain(val(1, 10)))
	return e, sim, l
}

// failOps makes one kind of operation fail on the files whose names contain part.
func failOps(sim *vfs.Sim, kind vfs.OpKind, part string) {
	sim.Inject(vfs.Failing(kind, part, syscall.EIO))
}

// failByAWrite fails the log without a failed sync.
func failByAWrite(t *testing.T, sim *vfs.Sim, l *Log) {
	failOps(sim, vfs.OpWrite, suffixLog)
	_, err := l.Append(plain(val(2, 10)))
	kit.Eq(t, "the append fails", err != nil, true)
	sim.Inject(nil)
	l.Quiesce()
}

// After a failed sync group, a waiter syncs the segment itself, and Stage no longer vouches for the records. (J5, J2)
func TestFailedSyncGroupFallsBackToTheSegment(t *testing.T) {
	e, sim, l := journalledLog(t)
	kit.Eq(t, "staged", l.Stage(2), true)
	failOps(sim, vfs.OpSync, "JOURNAL")
	group, _ := l.findSyncGroup(2)
	kit.Eq(t, "the round fails", group.Wait(t.Context()) != nil, true)
	kit.Eq(t, "staged after that", l.Stage(2), false)

	wait(t, l)
	e.fs, e.opts = sim.Cut(vfs.Cut{}), nil
	restarted := e.open()
	defer restarted.Abandon()
	kit.Eq(t, "the end after a power cut", restarted.EndOffset(), 2)
}

// The journal takes no bytes that the kernel may have dropped: neither a damaged batch nor any of a failed log. (J4)
func TestStageRefusesDoubtfulBytes(t *testing.T) {
	_, sim, l := journalledLog(t)
	kit.Check(t, sim.FlipBit(firstSegment, l.segments.Load().active.written.Load()-1))
	kit.Eq(t, "a damaged batch is staged", l.Stage(2), false)

	_, sim, l = journalledLog(t)
	failByAWrite(t, sim, l)
	kit.Eq(t, "a failed log is staged", l.Stage(2), false)
}

// A write-back whose sync fails counts as a failed sync of the log, so the next one trusts no cached page. (J6, F4)
func TestFailedWriteBackDistrustsTheCache(t *testing.T) {
	_, sim, l := journalledLog(t)
	kit.Eq(t, "staged", l.Stage(2), true)
	failByAWrite(t, sim, l)
	kit.Eq(t, "distrusted before", l.TrustedEnd() != nil, false)
	failOps(sim, vfs.OpSync, suffixLog)
	kit.Eq(t, "the write-back fails", l.WriteBack() != nil, true)
	kit.Eq(t, "distrusted", l.TrustedEnd() != nil, true)
}

// A write-back changes no file that a backup is copying. (H3)
func TestWriteBackLeavesALinkedFileAlone(t *testing.T) {
	_, sim, l := journalledLog(t)
	kit.Eq(t, "staged", l.Stage(2), true)
	failByAWrite(t, sim, l)
	kit.Check(t, vfs.Link(sim, firstSegment, "/d/linked"))
	kit.Check(t, l.WriteBack())
	kit.Eq(t, "the segment is still shared", kit.Must(vfs.Shared(sim, firstSegment))(t), false)
}

// Records for which the journal of the last run stands are not durable until the log has synced them. (J3)
func TestJournalledEndIsNotSynced(t *testing.T) {
	e, sim, _ := journalledLog(t)
	e.fs = sim.Crash()
	e.opts = func(o *Options) { o.JournalledEnd, o.CacheIntact = 2, true }
	recovered := e.open()
	defer recovered.Abandon()
	kit.Check(t, recovered.Flush(t.Context()))

	e.fs, e.opts = e.fs.(*vfs.Sim).Cut(vfs.Cut{}), nil
	restarted := e.open()
	defer restarted.Abandon()
	kit.Eq(t, "the end after a power cut", restarted.EndOffset(), 2)
}
