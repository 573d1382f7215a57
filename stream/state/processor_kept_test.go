package state_test

import (
	"context"
	"crypto/rand"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/repair"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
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
	kit.Eq(r, "a cache is kept", len(kit.Must(filepath.Glob(filepath.Join(r.config.Dir, "p.[kp]*")))(r)) > 0, want)
}

// The cache of a deleted topic outlasts restarts and further deletions, and goes once it has been imported.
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
		r.book("d")
		r.deleteStateTopic()
		r.settleLedger()
		kit.Contains(r, r.exportKept(), `"d"`)
		kit.Contains(r, r.log.String(), "only the latest and the largest", "has a cache of an earlier state")
		kit.Check(r, os.RemoveAll(r.keptDir()))
		file := kit.Must(r.tryExport(state.ExportOptions{Cache: r.config.Dir}))(r)
		r.mustImport(without(file, `"key"`), state.ImportOptions{})
		r.settleLedger()
		r.wantKept(true)
		r.mustImport(strings.Replace(file, "{", `{"accepts_loss":true,`, 1), state.ImportOptions{})
		r.settleLedger()
		r.wantKept(true)
		r.mustImport(file, replace)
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

// A topic that has the cache's state or a later one under another id, as after a move, is no loss.
func TestNothingIsKeptWithoutALoss(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.config.Dir = r.TempDir()
		r.book("a")
		r.deleteStateTopic()
		r.mustImport(`{"key":"a","value":1}`, state.ImportOptions{Table: sums.Name})
		r.book("b")
		r.eraseElsewhere(1)
		file := r.export()
		r.deleteStateTopic()
		r.mustImport(without(file, `"b"`), replace)
		kit.Contains(r, r.export(), `"erasures":1`)
		r.mustImport(r.export(), replace)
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

		kit.Eq(r, "notes", r.mustImport(r.exportKept(), state.ImportOptions{DryRun: true}), "")
		r.eraseElsewhere(1)
		r.settleLedger()
		r.wantKept(false)
	})
}

// On a disk with room for one cache, a service whose log has another state still starts. The cache of a deleted topic stays anyway.
func TestKeptWithoutRoom(t *testing.T) {
	for want, hasOtherState := range map[string]bool{"no room for two": true, keptAside: false} {
		inBubble(t, false, func(r *rig) {
			disk := vfs.NewSim(1)
			in := r.startOn(disk)
			kit.Check(r, in.putBlobs(20))
			in.stop()
			disk.SetFree(10 * blobBytes)
			kit.Check(r, repair.Delete(r.Context(), r.client, "p"))
			if hasOtherState {
				r.mustImport(`{"key":"a","value":1}`, state.ImportOptions{Table: recent.Name})
			}
			r.startOn(disk).wantSums("")
			kit.Contains(r, r.log.String(), want)
		})
	}
}

// eraseElsewhere lets an instance without the rig's Dir erase, so many times.
func (r *rig) eraseElsewhere(times int) {
	defer func(dir string) { r.config.Dir = dir }(r.config.Dir)
	r.config.Dir = ""
	in := r.start(script)
	defer in.stop()
	for range times {
		kit.Advance(time.Second)
		kit.Check(r, in.Erase(r.Context(), "anna"))
	}
}

// Only the erasures that a kept cache has missed make it go.
func TestKeptCacheOfTheSameTopic(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.config.Dir = r.TempDir()
		r.eraseElsewhere(1)
		r.book("a")
		r.mustImport(`{"key":"b","value":1}`, state.ImportOptions{Table: sums.Name, Replace: true, Force: true})
		r.settleLedger()
		r.wantKept(true)
		r.eraseElsewhere(2)
		r.settleLedger()
		r.wantKept(false)
	})
}

func TestUnreadableKeptCache(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.config.Dir = r.TempDir()
		r.book("a")
		r.deleteStateTopic()
		r.settleLedger()
		for _, table := range kit.Must(filepath.Glob(filepath.Join(r.keptDir(), "*.sst")))(r) {
			kit.Check(r, os.Remove(table))
		}
		r.settleLedger()
		r.wantKept(true)
		kit.Check(r, r.start(script).Erase(r.Context(), "a"))
		r.wantKept(false)
	})
}

// A cache that a kill has left behind the damage is kept too. The input supplies the rest.
func TestKeptCacheFromBeforeTheDamage(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.config.Dir = r.TempDir()
		r.countThree()
		behind := r.copyOfCache()
		in := r.start(summing)
		kit.Check(r, in.Wait(r.Context(), r.send("b", 1)))
		kit.Check(r, in.Wait(r.Context(), r.send("c", 1)))
		in.stop()
		records := r.read(stateTopic)
		lost := records[slices.IndexFunc(records, func(s stream.Record) bool { return strings.HasSuffix(string(s.Key), "sumsb") })]
		streamtest.FlipBit(r, r.eng, stateTopic, 0, lost.Offset)
		var damage *stream.CorruptError
		_ = r.eng.Verify(r.Context(), func(d *stream.CorruptError) { damage = d })
		kit.Check(r, r.eng.SkipCorrupt(r.Context(), damage.TopicPartition, damage.From, damage.To))

		r.config.Dir = behind
		kit.Says(r, r.start(summing).wait(), stream.ErrCorrupt, "p.previous")
		kit.Says(r, r.start(summing).wait(), stream.ErrCorrupt, "p.previous")
		r.mustImport(kit.Must(r.tryExport(state.ExportOptions{Cache: filepath.Join(behind, "p.previous")}))(r), force)
		in = r.start(summing)
		r.settle()
		in.wantSums("a:7 b:1 c:1")
	})
}

// An import that loses what the cache has does not take the cache along.
func TestKeptAfterAnImportThatLosesState(t *testing.T) {
	kit.Slow(t)
	for _, mistake := range []string{"an old export", "an accepted loss", "rows", "rows, compacted"} {
		t.Run(mistake, func(t *testing.T) {
			everywhere(t, func(r *rig) {
				r.config.Dir = r.TempDir()
				r.book("a")
				old := r.export()
				r.book("b")
				switch mistake {
				case "an old export":
					r.mustImport(old, force)
				case "an accepted loss":
					r.loseOldest("a")
					r.mustImport(kit.Must(r.tryExport(state.ExportOptions{AcceptLoss: true}))(r), replace)
				default:
					r.mustImport(`{"key":"c","value":1}`, state.ImportOptions{Table: sums.Name, Replace: true, Force: true})
				}
				if mistake == "rows, compacted" {
					r.compact()
				}
				before := kit.Must(r.tryExport(state.ExportOptions{Cache: r.config.Dir}))(r)
				r.settleLedger()
				kit.Eq(r, "the kept cache", r.exportKept(), before)
				r.mustImport(before, force)
				r.wantLedger("a:1 b:1")
			})
		})
	}
}

// The file of a killed import may have been a pipe, so a start leaves the cache as it is.
func TestCacheOutlastsAnUnfinishedImport(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.config.Dir = r.TempDir()
		r.book("a")
		file := r.export()
		_, err := state.Import(r.Context(), &dying{Client: r.connect(), commitsLeft: 2}, "p", strings.NewReader(without(file, `"a"`)), replace)
		kit.Is(r, err, errBroken)
		kit.Is(r, r.start(script).wait(), fault.ErrImporting)
		kit.Eq(r, "the cache", kit.Must(r.tryExport(state.ExportOptions{Cache: r.config.Dir}))(r), file)
	})
}

// An old export in a new topic does not supersede a later cache, however far another instance has taken it.
func TestKeptAfterADeletionAndAnOldExport(t *testing.T) {
	onEngine(t, func(r *rig) {
		dir := r.TempDir()
		r.config.Dir = dir
		r.book("a")
		old := r.export()
		r.book("b")
		r.deleteStateTopic()
		r.mustImport(old, replace)
		r.config.Dir = ""
		r.book("v", "w", "x", "y", "z")
		r.config.Dir = dir
		r.settleLedger()
		kit.Contains(r, r.exportKept(), `"b"`)
	})
}

// A kept cache goes if it has missed an erasure, even if it has had as many as the log's state. Earlier ones leave it alone.
func TestKeptCacheWithErasuresOfItsOwn(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.config.Dir = r.TempDir()
		r.eraseElsewhere(1)
		old := r.export()
		r.eraseElsewhere(1)
		r.book("anna")
		r.deleteStateTopic()
		r.mustImport(old, replace)
		behind := r.copyOfCache()
		r.settleLedger()
		r.wantKept(true)

		r.eraseElsewhere(1)
		file := r.export()
		r.deleteStateTopic()
		r.mustImport(file, replace)
		for _, r.config.Dir = range []string{r.config.Dir, behind} {
			r.settleLedger()
			r.wantKept(false)
		}
	})
}

// An Erase that has reached only the kept cache does not stand in for that of another instance.
func TestKeptCacheAfterAFailedErase(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.config.Dir = r.TempDir()
		r.book("anna", "bob")
		r.deleteStateTopic()
		in := r.start(script)
		kit.Advance(time.Minute)
		lift := streamtest.FillDisk(r, r.eng)
		ctx, cancel := context.WithTimeout(r.Context(), time.Minute)
		defer cancel()
		kit.Eq(r, "Erase fails", in.Erase(ctx, "bob") != nil, true)
		in.stop()
		lift()
		r.settleLedger()
		kit.Eq(r, "bob is kept", strings.Contains(r.exportKept(), "bob"), false)

		r.eraseElsewhere(1)
		r.settleLedger()
		r.wantKept(false)
	})
}

// The erasures of another processor do not cost the cache that its export has displaced.
func TestKeptAfterAForeignExport(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.config.Dir = r.TempDir()
		r.book("a")
		r.deleteStateTopic()
		r.mustImport(`{"runnel_export":1,"processor":"other","commits":99,"id":"5","erasures":3}`+"\n"+`{"end":true}`, force)
		r.settleLedger()
		r.wantKept(true)
	})
}

// An Erase may be the call that finds the topic deleted.
func TestEraseMeetsADeletion(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.config.Dir = r.TempDir()
		r.book("a", "b")
		in := r.start(script)
		kit.Advance(time.Minute)
		r.deleteStateTopic()
		kit.Check(r, in.Erase(r.Context(), "a"))
		kit.Advance(time.Minute)
		in.stop()
		r.mustImport(r.exportKept(), replace)
		r.wantLedger("b:1")
	})
}

// A kept cache outlasts an Erase that is called before the new state's first commit has ended.
func TestEraseDuringTheFirstCommit(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.config.Dir = r.TempDir()
		r.book("a", "b")
		r.deleteStateTopic()
		hesitant := &hesitantClient{Client: r.client}
		hesitant.delaysNext.Store(true)
		r.client = hesitant
		in := r.start(script)
		kit.Check(r, in.Erase(r.Context(), "a"))
		kit.Advance(time.Minute)
		in.stop()
		r.mustImport(r.exportKept(), replace)
		r.wantLedger("b:1")
	})
}

// An erasure that comes back with an import deletes the kept cache that has missed it, but not one whose state has begun later.
func TestImportedErasure(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.config.Dir = r.TempDir()
		r.book("anna", "bob")
		r.eraseElsewhere(1)
		file := r.export()
		r.deleteStateTopic()
		r.book("later")
		kit.Contains(r, r.exportKept(), "anna")

		r.mustImport(file, force)
		r.settleLedger()
		kit.Contains(r, r.exportKept(), "later")
		kit.Eq(r, "files with the key", filesWith(r, r.config.Dir, "anna"), 0)
	})
}

func TestErasureAfterAWrongClock(t *testing.T) {
	onEngine(t, func(r *rig) {
		var lead atomic.Int64
		lead.Store(int64(365 * day))
		r.openOn(vfs.NewSim(1), stream.Options{WallClock: func() time.Time { return time.Now().Add(time.Duration(lead.Load())) }})
		r.config.Dir = r.TempDir()
		r.eraseElsewhere(1)
		lead.Store(0)
		r.book("anna")
		r.deleteStateTopic()
		in := r.start(script)
		kit.Check(r, in.Erase(r.Context(), "bob"))
		in.stop()
		r.wantKept(true)
		r.eraseElsewhere(1)
		r.settleLedger()
		r.wantKept(false)
	})
}

// Bringing a cache back after a restore keeps the one with the calls since.
func TestKeptAfterARestoreIsUndone(t *testing.T) {
	onEngine(t, func(r *rig) {
		disk := vfs.NewSim(1)
		r.openOn(disk, stream.Options{})
		r.config.Dir = r.TempDir()
		r.book("a")
		backup := disk.Crash()
		r.book("b", "c", "d", "e")
		r.openOn(backup, stream.Options{})
		r.book("later")
		r.mustImport(r.exportKept(), force)
		r.settleLedger()
		kit.Contains(r, r.exportKept(), "later")
	})
}
