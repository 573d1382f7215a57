package crash

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/tool/offline"
	"github.com/runnelmq/runnel/stream"
)

// backupEvery is the mean step between the operations of a backup that are cut or fail.
func backupEvery() int { return kit.OneIn(100, 25) }

// backups is the number of backups that TestBackupUnderLoad restores.
func backups() int { return kit.Rounds(3, 12) }

// A backup under load has all that was acknowledged before the call, and nothing by half. A read-only engine on it sees
// what the restored one sees. (H1)
func TestBackupUnderLoad(t *testing.T) {
	kit.Slow(t)
	home, disk := t.TempDir(), vfs.NewDisk()
	defer disk.Close()
	backup, restored := filepath.Join(home, "backup"), filepath.Join(home, "restored")
	var expired, compacted atomic.Int64
	w := newBackupLoad(t, filepath.Join(home, "data"), stream.Options{Events: stream.Events{
		Expired:   func(stream.TopicPartition, int, int64, int64) { expired.Add(1) },
		Compacted: func(stream.TopicPartition, int64, int64, int64, int64) { compacted.Add(1) },
	}})
	for i := 0; i < backups() && !t.Failed(); i++ {
		var acked backupSteps
		w.during(t, func(windDown func()) {
			acked = w.acknowledged()
			kit.Must(w.eng.BackupWith(t.Context(), backup, stream.BackupOptions{
				NoHardLinks: i%4 >= 2, Progress: func(stream.BackupProgress) { windDown() },
			}))(t)
		})
		kit.Must(offline.Check(t.Context(), offline.Options{FS: disk, Dir: backup, Report: func(f offline.Finding) {
			if f.Damage {
				t.Errorf("H1: %+v", f)
			}
		}}))(t)
		seen := checkBackup(t, backup, stream.Options{ReadOnly: true}, acked)
		kit.Must(stream.Restore(t.Context(), backup, restored, stream.BackupOptions{}))(t)
		kit.Eq(t, "H1: restored", checkBackup(t, restored, stream.Options{}, acked), seen)
		kit.Check(t, os.RemoveAll(restored))
	}
	t.Logf("%d backups; steps %v, %d removals by retention, %d compactions",
		backups(), w.acknowledged(), expired.Load(), compacted.Load())
}

// checkInterrupted checks /backup after an interrupted call. It holds the older steps or the newer ones. Without an
// older backup, it may be refused instead.
func checkInterrupted(t *testing.T, disk *vfs.Sim, older, newer backupSteps) {
	if older == (backupSteps{}) {
		eng, err := stream.Open("/backup", internals.OnFS(disk, stream.Options{ReadOnly: true}))
		if errors.Is(err, os.ErrNotExist) {
			return
		}
		if err != nil {
			_, _ = offline.Repair(t.Context(), offline.Options{FS: disk, Dir: "/backup", Report: func(offline.Finding) {}})
			if _, err = stream.Open("/backup", internals.OnFS(disk, stream.Options{})); !strings.Contains(fmt.Sprint(err), "not finished") {
				t.Fatalf("H2: open an unfinished backup: %v", err)
			}
			return
		}
		kit.Check(t, eng.Close())
	}
	have := checkBackup(t, "/backup", *internals.OnFS(disk, stream.Options{ReadOnly: true}), older)
	if have != older && have != newer {
		t.Fatalf("H2: the backup has steps %v, want %v or %v", have, older, newer)
	}
	kit.Eq(t, "H2: opened for writing", checkBackup(t, "/backup", *internals.OnFS(disk.Crash(), stream.Options{}), have), have)
}

// A power cut or a kill at any operation leaves the older backup or the new one, and the next backup succeeds. (H2)
func TestBackupSurvivesEveryCut(t *testing.T) {
	kit.Slow(t)
	r := kit.Rand(t)
	disk := newDisk(r.Uint64())
	w := newBackupLoad(t, "/data", *internals.OnFS(disk, stream.Options{}))
	var older backupSteps
	for round := range 3 {
		newer := w.run(t, 7)
		var images []*vfs.Sim
		disk.OnOp(func(op vfs.Op) {
			if r.IntN(backupEvery()) == 0 || op.Kind == vfs.OpRename && round == 1 {
				images = append(images, disk.Cut(vfs.Cut{Seed: r.Uint64(), Keep: -1}))
			}
			if op.Kind == vfs.OpRename && round == 1 {
				images = append(images, disk.Crash())
			}
		})
		kit.Must(w.eng.BackupWith(t.Context(), "/backup", stream.BackupOptions{NoHardLinks: round > 0}))(t)
		disk.OnOp(nil)
		checkInterrupted(t, disk.Cut(vfs.Cut{}), newer, newer)
		for _, image := range images {
			checkInterrupted(t, image, older, newer)
			eng := kit.Must(stream.Open("/data", internals.OnFS(image, stream.Options{})))(t)
			if _, err := image.Stat("/data/backup.links"); err == nil {
				t.Fatal("H2: Open has left the links of a backup")
			}
			kit.Check(t, errors.Join(eng.Backup(t.Context(), "/backup"), eng.Close()))
		}
		t.Logf("%d images", len(images))
		older = newer
	}
}

// A destination that fails or is full, once or from some operation on, keeps a whole backup. The error names the cause,
// and the engine goes on. (H2)
func TestBackupSurvivesFailingOperations(t *testing.T) {
	kit.Slow(t)
	r := kit.Rand(t)
	disk := newDisk(r.Uint64())
	w := newBackupLoad(t, "/data", *internals.OnFS(disk, stream.Options{}))
	older := w.run(t, 10)
	for at := int64(1); ; at += 1 + r.Int64N(int64(2*backupEvery()-1)) {
		kit.Check(t, w.eng.Backup(t.Context(), "/backup"))
		newer, lasting := w.run(t, 1), r.IntN(2) == 0
		fault, want := error(syscall.EIO), stream.ErrStorage
		if r.IntN(2) == 0 {
			fault, want = errors.Join(syscall.ENOSPC, vfs.ErrNoSpace), stream.ErrDiskFull
		}
		var ops atomic.Int64
		disk.Inject(func(op vfs.Op) error {
			ours := strings.HasPrefix(op.Name, "backup") && op.Kind != vfs.OpRead && op.Kind != vfs.OpWindow
			if ours || op.Kind == vfs.OpLink {
				if n := ops.Add(1); n == at || n > at && lasting {
					return &os.PathError{Op: op.Kind.String(), Path: op.Name, Err: fault}
				}
			}
			return nil
		})
		err := w.eng.Backup(t.Context(), "/backup")
		disk.Inject(nil)
		if err == nil {
			older = newer
		} else if !errors.Is(err, want) {
			t.Errorf("H2: operation %d fails with %v: %v", at, fault, err)
		}
		checkInterrupted(t, disk.Cut(vfs.Cut{Seed: r.Uint64(), Keep: -1}), older, newer)
		older = newer
		if ops.Load() < at {
			t.Logf("%d operations", ops.Load())
			return
		}
	}
}

// After a kill at any operation, a read-only engine reads the committed records that recovery will leave, also of
// transactions that are decided and lack markers. (H4)
func TestReadOnlyReadsCommittedAfterAKill(t *testing.T) {
	disk := vfs.NewSim(1)
	w := newBackupLoad(t, "/data", *internals.OnFS(disk, stream.Options{}))
	acked := w.run(t, 4)
	var images []*vfs.Sim
	disk.OnOp(func(op vfs.Op) {
		if kit.Long() || op.Kind == vfs.OpWrite && strings.HasSuffix(op.Name, ".log") {
			images = append(images, disk.Crash())
		}
	})
	for range kit.Size(1, 2) {
		kit.Check(t, w.step(txnWorker))
	}
	disk.OnOp(nil)
	for _, image := range images {
		var seen [2][]int64
		for i := range seen {
			c := backupCheck{t, kit.Must(stream.Open("/data", internals.OnFS(image, stream.Options{ReadOnly: i == 0})))(t)}
			n := c.last("left")
			c.within("left", n, acked[txnWorker], 1<<62)
			seen[i] = append(c.read("right"), n)
			kit.Check(t, c.eng.Close())
		}
		kit.Eq(t, "H4: read-only", seen[0], seen[1])
	}
}
