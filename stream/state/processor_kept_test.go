package state_test

import (
	"crypto/rand"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
)

const keptAside = "that cache is kept aside"

func (r *rig) deleteStateTopic() { kit.Check(r, r.eng.Admin().DeleteTopic(r.Context(), stateTopic)) }
func (r *rig) keptDir() string   { return filepath.Join(r.config.Dir, "p.kept") }

func (r *rig) exportKept() string {
	r.Helper()
	return kit.Must(r.tryExport(state.ExportOptions{Cache: r.keptDir()}))(r)
}

func (r *rig) wantKept(want bool) {
	r.Helper()
	_, err := os.Stat(r.keptDir())
	kit.Eq(r, "a cache is kept", err == nil, want)
}

// The cache of a deleted topic outlasts restarts and a second deletion, and goes once it has been imported.
func TestCacheIsKeptAside(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.config.Dir = r.TempDir()
		r.book("a", "b")
		r.deleteStateTopic()
		r.book("c")
		kit.Contains(r, r.log.String(), "level=ERROR", keptAside, "--cache")
		_, err := r.tryExport(state.ExportOptions{Cache: r.config.Dir})
		kit.Says(r, err, stream.ErrInvalidConfig, "p.kept (2 keys")
		r.wantRefused(r.exportKept(), replace, state.ErrImportConflict, "would be lost")

		r.deleteStateTopic()
		r.settleLedger()
		kit.Contains(r, r.log.String(), "a larger one is kept aside", "has a cache of an earlier state")
		file := kit.Must(r.tryExport(state.ExportOptions{Cache: r.config.Dir}))(r)
		r.mustImport(file, state.ImportOptions{Drop: []string{sums.Name}})
		r.settleLedger()
		r.wantKept(true)
		r.mustImport(file, state.ImportOptions{})
		r.settleLedger()
		r.wantKept(false)
		r.wantLedger("a:1 b:1")
	})
}

// settleLedger runs a ledger for a moment.
func (r *rig) settleLedger() {
	in := r.start(script)
	kit.Advance(time.Minute)
	in.stop()
}

func TestDeletionUnderARunningProcessor(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.config.Dir = r.TempDir()
		in := r.start(summing)
		kit.Check(r, in.Wait(r.Context(), r.send("a", 1)))
		r.deleteStateTopic()
		r.send("a", 2)
		kit.Says(r, in.wait(), state.ErrPosition, "p.kept")
		r.mustImport(r.exportKept(), replace)
		r.wantTotal(3)
	})
}

// A topic that has the cache's state under another id, as after a move, is no loss.
func TestNothingIsKeptWithoutALoss(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.config.Dir = r.TempDir()
		r.book("a")
		r.deleteStateTopic()
		r.mustImport(`{"key":"a","value":1}`, state.ImportOptions{Table: sums.Name})
		r.book("b")
		file := r.export()
		r.deleteStateTopic()
		r.mustImport(without(file, `"b"`), replace)
		r.settleLedger()
		r.wantKept(false)
		kit.Eq(r, "errors", r.log.Count("level=ERROR"), 0)
	})
}

// The owner's Erase takes only its keys from a kept cache. That of another instance deletes the cache.
func TestEraseReachesAKeptCache(t *testing.T) {
	onEngine(t, func(r *rig) {
		dir, secret := r.TempDir(), rand.Text()
		r.config.Dir = dir
		r.book("ann", "anna", "bob", "eve")
		in := r.start(script)
		in.mustUpdate(func(tx *state.Tx) { alarm.Set(tx, state.Key("ann", "x"), epoch.Add(day), secret) })
		kit.Check(r, in.Erase(r.Context(), "nothing"))
		in.stop()
		r.deleteStateTopic()

		in = r.start(script)
		kit.Eq(r, "files with the value", filesWith(r, dir, secret[4:20]), 1)
		together(3, func(i int) { kit.Check(r, in.Erase(r.Context(), []string{"ann", "bob", "eve"}[i])) })
		kit.Eq(r, "files with the value", filesWith(r, dir, secret[4:20]), 0)
		in.stop()
		r.settleLedger()
		kit.Eq(r, "the rest", bodyOf(bodyOf(r.exportKept())), `{"table":"sums","key":"anna","value":1}`+"\n"+`{"end":true}`+"\n")

		r.config.Dir = ""
		in = r.start(script)
		kit.Check(r, in.Erase(r.Context(), "anna"))
		in.stop()
		r.config.Dir = dir
		r.settleLedger()
		r.wantKept(false)
	})
}

// A service whose log has another state starts as well on a disk that has room for only one cache.
func TestNothingIsKeptWithoutRoom(t *testing.T) {
	onEngine(t, func(r *rig) {
		disk := vfs.NewSim(1)
		in := r.startOn(disk)
		kit.Check(r, in.putBlobs(20))
		in.stop()
		disk.SetFree(10 * blobBytes)
		r.deleteStateTopic()
		r.mustImport(`{"key":"a","value":1}`, state.ImportOptions{Table: sums.Name})
		r.startOn(disk).wantSums("a:1")
		kit.Contains(r, r.log.String(), "no room for two")
	})
}
