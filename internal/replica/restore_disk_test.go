package replica_test

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/remote"
)

// RestoreRemote works with real files on both sides, and describes what it has restored. (R6)
func TestRestoreRemoteOnDisk(t *testing.T) {
	defer vfs.SkipSyncs(vfs.SkipSyncs(kit.ShortForm()))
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
