//go:build unix

package engine_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/remote"
)

// eachUnder calls fn for each file and directory under dir.
func eachUnder(t *testing.T, dir string, fn func(name string, info fs.FileInfo)) {
	t.Helper()
	kit.Check(t, filepath.Walk(dir, func(name string, info fs.FileInfo, err error) error {
		if errors.Is(err, fs.ErrNotExist) && name != dir { // an open engine has removed it
			return nil
		}
		if err == nil && name != dir {
			fn(name, info)
		}
		return err
	}))
}

func wantModesUnder(t *testing.T, dir string, ofDirs, ofFiles fs.FileMode) {
	t.Helper()
	eachUnder(t, dir, func(name string, info fs.FileInfo) {
		want := ofFiles
		if info.IsDir() {
			want = ofDirs
		}
		if info.Mode().Perm() != want {
			t.Errorf("%s has the mode %v, want %v", name, info.Mode().Perm(), want)
		}
	})
}

// openToOthers does what chmod -R o+rX does.
func openToOthers(t *testing.T, dir string) {
	kit.Check(t, os.Chmod(dir, 0o755))
	eachUnder(t, dir, func(name string, info fs.FileInfo) {
		kit.Check(t, os.Chmod(name, info.Mode()|info.Mode()&0o050>>3))
	})
}

// addTopic makes the engine create a directory and a segment.
func addTopic(t *testing.T, eng *stream.Engine, topic string) {
	kit.Check(t, eng.Admin().CreateTopic(t.Context(), topic, stream.TopicConfig{}))
	kit.Must(rig.NewProducer(t, eng, stream.ProducerConfig{}).ProduceSync(t.Context(), &stream.Record{Topic: topic}))(t)
}

// A new store, its backup and its restore give no rights to other users, also in a directory that does, and whatever the umask. (H7)
func TestNewStoreIsClosedToOthers(t *testing.T) {
	inOpenDirectory(t)
	syscall.Umask(0)
	kit.Check(t, errors.Join(os.MkdirAll("given/data", 0o755), os.Mkdir("given/backup", 0o755), os.Mkdir("given/restored", 0o755)))
	for _, parent := range []string{"new", "given"} {
		kit.Check(t, backupSource(t, parent+"/data", stream.Options{}).Close())
		eng := openUntilCleanup(t, parent+"/data", stream.Options{})
		addTopic(t, eng, "b")
		kit.Check(t, eng.Backup(t.Context(), parent+"/backup"))
		kit.Must(stream.Restore(t.Context(), parent+"/backup", parent+"/restored", stream.BackupOptions{}))(t)
		for _, dir := range []string{"/data", "/backup", "/restored"} {
			wantModesUnder(t, parent+dir, 0o750, 0o640)
		}
	}
	wantModesUnder(t, "new", 0o750, 0o640)
	wantMode(t, "given/data", 0o755)
}

// A sidecar that reads a store or a backup as another user can read its next files too. A new copy of it is closed. (H7)
func TestStoreThatOthersCanReadKeepsItsModes(t *testing.T) {
	inOpenDirectory(t)
	eng := backupSource(t, "data", stream.Options{})
	kit.Check(t, errors.Join(eng.Backup(t.Context(), "data-backup"), eng.Close()))
	openToOthers(t, "data")
	openToOthers(t, "data-backup")

	eng = openUntilCleanup(t, "data", stream.Options{})
	addTopic(t, eng, "b")
	backUp := func() {
		kit.Must(eng.BackupWith(t.Context(), "data-backup", stream.BackupOptions{NoHardLinks: true}))(t)
	}
	backUp()
	wantModesUnder(t, "data", 0o755, 0o644)
	wantModesUnder(t, "data-backup", 0o755, 0o644)

	kit.Check(t, os.RemoveAll("data-backup"))
	backUp()
	wantMode(t, "data-backup", 0o750)
	wantModesUnder(t, "data-backup", 0o750, 0o640)

	kit.Check(t, errors.Join(eng.Close(), os.Chmod("data", 0o750)))
	eng = openUntilCleanup(t, "data", stream.Options{})
	addTopic(t, eng, "c")
	wantModesUnder(t, "data/topics/c-0", 0o755, 0o644)

	kit.Check(t, errors.Join(eng.Close(), os.Chmod("data", 0o700)))
	addTopic(t, openUntilCleanup(t, "data", stream.Options{}), "d")
	wantModesUnder(t, "data/topics/d-0", 0o750, 0o640)
}

// A remote copy in a directory, and a download from it, are the owner's alone. (H7)
func TestRemoteCopyStaysOwnerOnly(t *testing.T) {
	inOpenDirectory(t)
	kit.Check(t, os.Mkdir("copy", 0o755))
	for _, dir := range []string{"data", "downloaded"} {
		eng := openUntilCleanup(t, dir, stream.Options{Remote: &stream.Remote{Store: remote.Dir("copy")}})
		addTopic(t, eng, dir)
		kit.Check(t, eng.Close())
	}
	wantModesUnder(t, "copy", 0o700, 0o600)
	wantMode(t, "downloaded", 0o700)
}

// After a command under sudo, the program that owns the store can still read all of it.
func TestRootLeavesAStoreToItsOwner(t *testing.T) {
	const owner = 65532
	inOpenDirectory(t)
	kit.Check(t, backupSource(t, "data", stream.Options{}).Close())
	if err := os.Chown("data", owner, owner); err != nil || os.Geteuid() != 0 {
		t.Skip("only root can give files away")
	}
	eachUnder(t, "data", func(name string, _ fs.FileInfo) { kit.Check(t, os.Chown(name, owner, owner)) })

	eng := openUntilCleanup(t, "data", stream.Options{})
	addTopic(t, eng, "b")
	kit.Check(t, eng.Close())
	eachUnder(t, "data", func(name string, info fs.FileInfo) {
		stat := info.Sys().(*syscall.Stat_t)
		kit.Eq(t, "the owner of "+name, []uint32{stat.Uid, stat.Gid}, []uint32{owner, owner})
	})
}
