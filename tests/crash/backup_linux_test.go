package crash

import (
	"errors"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// backupPowerCuts is the number of power cuts on each file system in TestBackupPowerCut.
func backupPowerCuts() int { return kit.Rounds(0, 3) }

// A real file system that loses power while a backup is updated keeps the last one that succeeded, or a later one. (H2)
func TestBackupPowerCut(t *testing.T) {
	for _, fs := range FileSystems() {
		if fs.Name != "ext4 writeback" && fs.Name != "xfs" {
			continue
		}
		t.Run(fs.Name, func(t *testing.T) {
			m, r := NewMount(t, "", fs), kit.Rand(t)
			w, dir := newBackupLoad(t, t.TempDir(), stream.Options{}), filepath.Join(m.Dir, "backup")
			for range backupPowerCuts() {
				var kept backupSteps
				w.during(t, func(windDown func()) {
					windDown()
					began, cut := time.Now(), make(chan error, 1)
					kept = w.acknowledged()
					kit.Check(t, w.eng.Backup(t.Context(), dir))
					kind := CutKind(1 + r.IntN(2))
					var cutBegun atomic.Bool
					time.AfterFunc(time.Duration(r.Int64N(int64(2*time.Since(began)))), func() {
						cutBegun.Store(true)
						cut <- m.Cut(kind)
					})
					for {
						acked := w.acknowledged()
						err := w.eng.Backup(t.Context(), dir)
						// A sync that overlaps the cut may succeed without an effect: see Loop.PowerCut.
						if err != nil || cutBegun.Load() {
							break
						}
						kept = acked
					}
					kit.Check(t, <-cut)
				})
				kit.Check(t, errors.Join(m.Unmount(), m.Mount()))
				checkBackup(t, dir, stream.Options{ReadOnly: true}, kept)
			}
			restored := filepath.Join(m.Dir, "restored")
			info := kit.Must(stream.Restore(t.Context(), dir, restored, stream.BackupOptions{}))(t)
			kit.Eq(t, "reflinks are used", info.Linked > 0, fs.Type == "xfs")
			checkBackup(t, restored, stream.Options{}, backupSteps{})
		})
	}
}

// A mount point that runs full keeps its older backup, and takes the update once there is space. (H2)
func TestBackupToAFullDisk(t *testing.T) {
	m := NewMount(t, "", Tmpfs(8<<20))
	w, filler := newBackupLoad(t, t.TempDir(), stream.Options{}), filepath.Join(m.Dir, "filler")
	older := w.run(t, 20)
	kit.Check(t, w.eng.Backup(t.Context(), m.Dir))
	newer := w.run(t, 2)
	_ = os.WriteFile(filler, make([]byte, 8<<20), 0o644)
	for size, free := kit.Must(os.Stat(filler))(t).Size(), int64(0); ; free = 2*free + 4096 {
		kit.Check(t, os.Truncate(filler, size-free))
		info, err := w.eng.BackupWith(t.Context(), m.Dir, stream.BackupOptions{})
		if err == nil && free > 0 && info.Reused > 0 && info.Linked == 0 {
			break
		}
		if !errors.Is(err, stream.ErrDiskFull) {
			t.Fatalf("H2: with %d bytes free: %+v, %v", free, info, err)
		}
		kit.Eq(t, "H2: steps", checkBackup(t, m.Dir, stream.Options{ReadOnly: true}, older), older)
	}
	checkBackup(t, m.Dir, stream.Options{ReadOnly: true}, newer)
}
