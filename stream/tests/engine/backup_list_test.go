package engine_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// namesUnder returns the files below dir, relative to it, in the order in which rsync sends them.
func namesUnder(t *testing.T, dir string) (names []string) {
	kit.Check(t, fs.WalkDir(os.DirFS(dir), ".", func(name string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			names = append(names, name)
		}
		return err
	}))
	return names
}

// copyOver copies files as rsync does without --delete.
func copyOver(t *testing.T, to, from string, names []string) {
	for _, name := range names {
		target := filepath.Join(to, name)
		kit.Check(t, os.MkdirAll(filepath.Dir(target), 0o755))
		kit.Check(t, os.RemoveAll(target))
		kit.Check(t, os.WriteFile(target, kit.Must(os.ReadFile(filepath.Join(from, name)))(t), 0o644))
	}
}

const recordsOfSuccessor = 25

// twoNights leaves the backups "first" and "second" in the current directory. Between them topic "a" is deleted and
// made again with fewer records, and topic "gone" is deleted.
func twoNights(t *testing.T) {
	t.Chdir(t.TempDir())
	ctx, eng := t.Context(), backupSource(t, "data", stream.Options{})
	rig.Create(t, eng, "gone", 1)
	rig.Fill(t, eng, rig.TP("gone", 0), 0, 3)
	kit.Check(t, eng.Backup(ctx, "first"))
	kit.Check(t, errors.Join(eng.Admin().DeleteTopic(ctx, "a"), eng.Admin().DeleteTopic(ctx, "gone")))
	fillSealedSegments(t, eng, recordsOfSuccessor)
	kit.Check(t, eng.Backup(ctx, "second"))
	// Backups link to the engine's segments, and Wine removes no link to a file while another one is open.
	kit.Check(t, eng.Close())
}

// recordsIn opens a directory, and returns the values in a-0 or the first error.
func recordsIn(t *testing.T, dir string, o stream.Options) ([]string, error) {
	eng, err := stream.Open(dir, &o)
	if err != nil {
		return nil, err
	}
	defer func() { kit.Check(t, eng.Close()) }()
	if err := eng.Verify(t.Context(), func(d *stream.CorruptError) { err = d }); err != nil {
		return nil, err
	}
	if err != nil {
		return nil, err
	}
	return rig.Values(rig.ReadAll(t, eng, rig.TP("a", 0))), nil
}

func restoredRecords(t *testing.T, backup string) ([]string, error) {
	dir := filepath.Join(t.TempDir(), "restored")
	if _, err := stream.Restore(t.Context(), backup, dir, stream.BackupOptions{}); err != nil {
		return nil, err
	}
	return recordsIn(t, dir, stream.Options{})
}

// A backup that was copied over an older one has only its own records, whichever way it is used. (H5)
func TestBackupCopiedOverAnOlderOne(t *testing.T) {
	twoNights(t)
	want := rig.Numbers(0, recordsOfSuccessor)
	for name, use := range map[string]func(t *testing.T, mirror string) ([]string, error){
		"restore": restoredRecords,
		"read": func(t *testing.T, mirror string) ([]string, error) {
			return recordsIn(t, mirror, stream.Options{ReadOnly: true})
		},
		"open": func(t *testing.T, mirror string) ([]string, error) {
			got, err := recordsIn(t, mirror, stream.Options{})
			kept := kit.Must(filepath.Glob(mirror + "/backup.extra/*/topics/gone-0/*.log"))(t)
			kit.Eq(t, "segments of the deleted topic that are set aside", len(kept), 1)
			return got, err
		},
		"update": func(t *testing.T, mirror string) ([]string, error) {
			kit.Check(t, openUntilCleanup(t, "second", stream.Options{ReadOnly: true}).Backup(t.Context(), mirror))
			kit.Eq(t, "files", namesUnder(t, mirror+"/topics"), namesUnder(t, "second/topics"))
			return restoredRecords(t, mirror)
		},
	} {
		t.Run(name, func(t *testing.T) {
			mirror := vfs.NameOf(t.TempDir())
			copyOver(t, mirror, "first", namesUnder(t, "first"))
			copyOver(t, mirror, "second", namesUnder(t, "second"))
			kit.Eq(t, "records", kit.Must(use(t, mirror))(t), want)
		})
	}
}

// A copy that was interrupted after any file, in either order of files, is one of the two backups or is refused. (H5)
func TestInterruptedCopyOfABackup(t *testing.T) {
	kit.Slow(t)
	twoNights(t)
	names := namesUnder(t, "second")
	for _, order := range []string{"forward", "backward"} {
		mirror := t.TempDir()
		copyOver(t, mirror, "first", namesUnder(t, "first"))
		refused := 0
		for _, name := range names {
			copyOver(t, mirror, "second", []string{name})
			got, err := restoredRecords(t, mirror)
			switch {
			case errors.Is(err, stream.ErrCorrupt):
				refused++
				_, err = recordsIn(t, mirror, stream.Options{ReadOnly: true})
				kit.Is(t, err, stream.ErrCorrupt)
				_, err = recordsIn(t, mirror, stream.Options{})
				kit.Contains(t, err.Error(), "copy it again")
			case err != nil || len(got) != recordsOfSuccessor && len(got) != backupRecords:
				t.Fatalf("%s, after %s: %d records, %v", order, name, len(got), err)
			}
		}
		if refused < len(names)/2 {
			t.Errorf("%s: %d of %d copies were refused", order, refused, len(names))
		}
		kit.Eq(t, "records", len(kit.Must(restoredRecords(t, mirror))(t)), recordsOfSuccessor)
		slices.Reverse(names)
	}
}

// Only the checksum tells a segment from that of a deleted topic with the same sizes. A hint that differs is no
// damage. (H5)
func TestDamagedBackup(t *testing.T) {
	twoNights(t)
	flip := func(name string) func(*testing.T, string) {
		return func(t *testing.T, dir string) {
			data := kit.Must(os.ReadFile(dir + name))(t)
			data[len(data)/2] ^= 1
			kit.Check(t, os.WriteFile(dir+name, data, 0o644))
		}
	}
	for name, c := range map[string]struct {
		harm func(t *testing.T, dir string)
		file string
	}{
		"old segment": {func(t *testing.T, dir string) {
			copyOver(t, dir, "first", []string{segmentZero + ".log"})
		}, segmentZero + ".log"},
		"flipped list": {flip("/BACKUP"), "/BACKUP"},
		"short list":   {func(t *testing.T, dir string) { kit.Check(t, os.Truncate(dir+"/BACKUP", 300)) }, "/BACKUP"},
		"flipped hint": {flip(segmentZero + ".index"), ""},
	} {
		t.Run(name, func(t *testing.T) {
			dir := vfs.NameOf(t.TempDir())
			copyOver(t, dir, "second", namesUnder(t, "second"))
			c.harm(t, dir)
			if c.file != "" {
				_, restoreErr := restoredRecords(t, dir)
				_, verifyErr := recordsIn(t, dir, stream.Options{ReadOnly: true})
				_, openErr := recordsIn(t, dir, stream.Options{})
				for _, err := range []error{restoreErr, verifyErr, openErr} {
					kit.Is(t, err, stream.ErrCorrupt)
					kit.Contains(t, err.Error(), dir+c.file)
				}
				return
			}
			kit.Eq(t, "records", len(kit.Must(restoredRecords(t, dir))(t)), recordsOfSuccessor)
		})
	}
}

// A version that knows no backups leaves BACKUP in a directory that it writes to. Its list must not hide what is newer.
func TestOutdatedListIsIgnored(t *testing.T) {
	twoNights(t)
	list := kit.Must(os.ReadFile("second/BACKUP"))(t)
	eng := openUntilCleanup(t, "second", stream.Options{})
	rig.Fill(t, eng, rig.TP("a", 0), recordsOfSuccessor, 60)
	kit.Check(t, errors.Join(eng.Close(), os.WriteFile("second/BACKUP", list, 0o644)))
	for _, o := range []stream.Options{{ReadOnly: true}, {}} {
		kit.Eq(t, "records", kit.Must(recordsIn(t, "second", o))(t), rig.Numbers(0, 60))
	}
}

// A backup whose list is cut off before it begins does not pass for one without a list. (H5)
func TestRestoreRefusesACutOffLabel(t *testing.T) {
	twoNights(t)
	label := kit.Must(os.ReadFile("second/BACKUP"))(t)
	for _, size := range []int{0, 3, 20} {
		kit.Check(t, os.WriteFile("second/BACKUP", label[:size], 0o644))
		_, err := restoredRecords(t, "second")
		kit.Is(t, err, stream.ErrCorrupt)
	}
}

// A restore takes no record that an unfinished update appends to the backup meanwhile. (H5)
func TestRestoreBesideAnUpdateThatFails(t *testing.T) {
	t.Chdir(t.TempDir())
	eng := kit.Must(stream.Open("data", nil))(t)
	defer eng.Close()
	rig.Create(t, eng, "a", 1)
	rig.Fill(t, eng, rig.TP("a", 0), 0, 3)
	kit.Check(t, eng.Backup(t.Context(), "backup"))
	rig.Fill(t, eng, rig.TP("a", 0), 3, 6)
	kit.Check(t, eng.Backup(t.Context(), "later"))

	reader := kit.Must(stream.Open("backup", &stream.Options{ReadOnly: true}))(t) // as Restore does
	defer reader.Close()
	const segment = "/topics/a-0/00000000000000000000.log"
	kit.Check(t, os.WriteFile("backup"+segment, kit.Must(os.ReadFile("later"+segment))(t), 0o644))
	kit.Is(t, reader.Backup(t.Context(), "restored"), stream.ErrLocked)
}
