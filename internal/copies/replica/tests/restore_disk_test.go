package replica_test

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/remote"
)

// RestoreRemote works with real files on both sides, and describes what it has restored. (R6)
func TestRestoreRemoteOnDisk(t *testing.T) {
	defer vfs.SkipSyncs(vfs.SkipSyncs(kit.PlainForm()))
	store := remote.Dir(t.TempDir())
	var then time.Time
	withStore(t, func(t *testing.T, _ *memstore.Store) {
		m := newMachine(t, store).open().ship().write("a").ship()
		then = time.Now()
		m.restartAfter(time.Minute).write("b").close()
	})

	dir := filepath.Join(t.TempDir(), "new", "data")
	var last stream.BackupProgress
	o := stream.BackupOptions{Progress: func(p stream.BackupProgress) { last = p }}
	info := kit.Must(stream.RestoreRemote(ctx, store, dir, then, o))(t)
	kit.Eq(t, "time", info.Time.UnixMilli(), then.UnixMilli())
	kit.Eq(t, "topics and partitions", []int{info.Topics, info.Partitions}, []int{1, 1})
	kit.Eq(t, "progress", last.Done, info.Copied+info.Metadata)

	m := &machine{t: t, Engine: kit.Must(stream.Open(dir, nil))(t)}
	defer m.close()
	kit.Eq(t, "records", m.read(events), "a")
	kit.Says(t, m.WaitRemote(ctx), stream.ErrInvalidConfig, "no Options.Remote")
	_, err := stream.RestoreRemote(ctx, store, dir, newest, o)
	kit.Says(t, err, stream.ErrLocked, dir)
	_, err = stream.RestoreRemote(ctx, nil, dir, newest, o)
	kit.Says(t, err, stream.ErrInvalidConfig, "nil")
}

// A download keeps other users from the records, which the copy may have had encrypted.
func TestDownloadIsPrivate(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("Windows has no such permissions")
	}
	root, store := t.TempDir(), memstore.New()
	open := func(dir string) {
		kit.Check(t, kit.Must(stream.Open(dir, &stream.Options{Remote: &stream.Remote{Store: store}}))(t).Close())
	}
	open(filepath.Join(root, "first"))
	for name, download := range map[string]func(string){
		"open":    open,
		"restore": func(dir string) { kit.Must(stream.RestoreRemote(ctx, store, dir, newest, stream.BackupOptions{}))(t) },
	} {
		mode := func(parts ...string) fs.FileMode { return kit.Must(os.Stat(filepath.Join(parts...)))(t).Mode().Perm() }
		created, given := filepath.Join(root, name), filepath.Join(root, name+"-given")
		download(created)
		kit.Eq(t, "a new directory", mode(created), 0o700)

		kit.Check(t, errors.Join(os.Mkdir(given, 0o755), os.Chmod(given, 0o755)))
		download(given)
		kit.Eq(t, "one that has existed", []fs.FileMode{mode(given), mode(given, "topics"), mode(given, "meta")}, []fs.FileMode{0o755, 0o700, 0o700})
	}
}

// On a real disk, a copy of the writer's directory is told from the directory itself. (R2)
func TestCopyOfADirectoryOnDisk(t *testing.T) {
	root, store := t.TempDir(), memstore.New()
	dir, clone := filepath.Join(root, "data"), filepath.Join(root, "clone")
	view := store.View()
	options := func(store remote.Store) *stream.Options {
		return &stream.Options{Remote: &stream.Remote{Store: store, Lease: day}, CloseTimeout: time.Millisecond}
	}
	eng := kit.Must(stream.Open(dir, options(view)))(t)
	kit.Check(t, eng.WaitRemote(ctx))
	view.SetDown(true)
	kit.Is(t, eng.Close(), stream.ErrTimeout)
	kit.Check(t, os.CopyFS(clone, os.DirFS(dir)))

	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	o := options(store)
	hidden.Of(o).ReportStandby = func(error) { cancel() }
	_, err := stream.OpenContext(waiting, clone, o)
	kit.Is(t, err, context.Canceled)
	_ = kit.Must(stream.Open(dir, options(store)))(t).Close() // its time is too short
}
