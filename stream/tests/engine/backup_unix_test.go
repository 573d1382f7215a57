//go:build unix

package engine_test

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// inOpenDirectory moves the test to a new directory, with a umask that lets all users read new files.
func inOpenDirectory(t *testing.T) {
	t.Chdir(t.TempDir())
	before := syscall.Umask(0o022)
	t.Cleanup(func() { syscall.Umask(before) })
}

func wantMode(t *testing.T, name string, want fs.FileMode) {
	t.Helper()
	kit.Eq(t, "mode of "+name, kit.Must(os.Stat(name))(t).Mode().Perm(), want)
}

// wantOwnerOnly checks name and all under it.
func wantOwnerOnly(t *testing.T, name string) {
	t.Helper()
	kit.Check(t, filepath.Walk(name, func(name string, info fs.FileInfo, err error) error {
		if err == nil && info.Mode()&0o077 != 0 {
			t.Errorf("%s has mode %v", name, info.Mode())
		}
		return err
	}))
}

func chmodAll(t *testing.T, pattern string, mode fs.FileMode) {
	for _, name := range kit.Must(filepath.Glob(pattern))(t) {
		kit.Check(t, os.Chmod(name, mode))
	}
}

// A backup, its update and its restore are as private as the source, and no more. (H7)
func TestBackupStaysPrivate(t *testing.T) {
	inOpenDirectory(t)
	eng := backupSource(t, "data", stream.Options{})
	copies := func(check func(dir string)) {
		t.Helper()
		kit.Must(eng.BackupWith(t.Context(), "backup", stream.BackupOptions{NoHardLinks: true}))(t)
		kit.Check(t, os.RemoveAll("restored"))
		kit.Must(stream.Restore(t.Context(), "backup", "restored", stream.BackupOptions{}))(t)
		check("backup")
		check("restored")
	}
	copies(func(dir string) {
		wantMode(t, dir, 0o750)
		wantMode(t, dir+segmentZero+".log", 0o640)
	})
	chmodAll(t, "data"+segmentZero+".log", 0o600)
	chmodAll(t, "data/meta", 0o700)
	copies(func(dir string) {
		wantMode(t, dir, 0o750)
		wantMode(t, dir+segmentZero+".log", 0o600)
		wantOwnerOnly(t, dir+"/meta")
	})
	if os.Chown("data", -1, os.Getgid()+1) == nil { // the copy's group is another one
		copies(func(dir string) { wantMode(t, dir+"/topics", 0o700) })
	}
	chmodAll(t, "data", 0o700)
	copies(func(dir string) { wantModesUnder(t, dir, 0o700, 0o600) })

	kit.Check(t, eng.Backup(t.Context(), "linked"))
	wantMode(t, "linked", 0o700)
	wantMode(t, "data"+segmentZero+".index", 0o640)
}

// A directory that exists keeps its mode, whatever that is. What the backup creates in it is as private as the source, and a group
// that is locked out by that is worth a warning. (H7)
func TestBackupLeavesItsDirectoryAlone(t *testing.T) {
	const ofAgent = fs.ModeSetgid | 0o770
	for name, test := range map[string]struct {
		source, mode  fs.FileMode
		hasOtherGroup bool
		inside        fs.FileMode
		warnings      int
	}{
		"an agent in the source's group":  {source: 0o750, mode: ofAgent, inside: 0o750},
		"an agent in another group":       {source: 0o750, mode: ofAgent, hasOtherGroup: true, inside: 0o700, warnings: 1},
		"the same without setgid":         {source: 0o750, mode: 0o770, hasOtherGroup: true, inside: 0o750, warnings: 1},
		"an agent, and a private source":  {source: 0o700, mode: ofAgent, inside: 0o700, warnings: 1},
		"a volume that all users can use": {source: 0o700, mode: 0o777, inside: 0o700},
	} {
		t.Run(name, func(t *testing.T) {
			inOpenDirectory(t)
			var log kit.Log
			eng := backupSource(t, "data", stream.Options{Logger: log.Logger()})
			kit.Check(t, errors.Join(os.Chmod("data", test.source), os.Mkdir("backup", 0o700)))
			if test.hasOtherGroup && (runtime.GOOS != "linux" || os.Chown("backup", -1, os.Getgid()+1) != nil) {
				t.Skip("needs root, and the groups that Linux gives to new files")
			}
			kit.Check(t, os.Chmod("backup", test.mode))
			kit.Check(t, eng.Backup(t.Context(), "backup"))
			kit.Eq(t, "mode", kit.Must(os.Stat("backup"))(t).Mode(), fs.ModeDir|test.mode)
			wantMode(t, "backup/topics", test.inside)
			wantMode(t, "backup/meta", test.inside)
			kit.Check(t, eng.Close())
			kit.Eq(t, "warnings in "+log.String(), log.Count("group cannot read"), test.warnings)
		})
	}
}

// The copies that an engine makes of its own records are as private as those: by compaction, of a file with a second
// link, and in the quarantine. (H7)
func TestEngineCopiesStayPrivate(t *testing.T) {
	inOpenDirectory(t)
	synctest.Test(t, func(t *testing.T) {
		eng := openUntilCleanup(t, "data", stream.Options{})
		kit.Check(t, eng.Admin().CreateTopic(t.Context(), "a", stream.TopicConfig{
			SegmentBytes: 1 << 10, Cleanup: stream.CleanupCompact,
			Config: map[string]string{"min.compaction.lag.ms": "60000"},
		}))
		p := rig.NewProducer(t, eng, stream.ProducerConfig{})
		for i := range 40 {
			kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Key: fmt.Append(nil, i%2), Value: []byte{1}}))(t)
		}
		chmodAll(t, "data/topics/a-0/*.log", 0o600)
		time.Sleep(time.Hour)
		kit.Eq(t, "compacted", len(rig.ReadAll(t, eng, rig.TP("a", 0))) < 40, true)
		wantMode(t, "data"+segmentZero+".log", 0o600)
		kit.Check(t, errors.Join(eng.Backup(t.Context(), "crashed"), eng.Close(), os.Remove("crashed/BACKUP")))
	})
	segments := kit.Must(filepath.Glob("crashed/topics/a-0/*.log"))(t)
	last := segments[len(segments)-1]
	disk := vfs.NewDisk()
	defer disk.Close()
	overwriteAt(t, disk, last, kit.Must(os.Stat(last))(t).Size()) // a torn tail
	kit.Check(t, errors.Join(os.Link(last, "link"), os.Chmod("crashed/topics", 0o700)))
	kit.Check(t, openUntilCleanup(t, "crashed", stream.Options{}).Close())
	wantMode(t, last, 0o600)
	wantOwnerOnly(t, "crashed/quarantine")
}
