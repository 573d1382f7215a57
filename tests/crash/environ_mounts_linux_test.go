package crash

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// mountAt mounts source on dir until the test ends, or skips the test.
func mountAt(t *testing.T, dir, kind, source, options string) {
	t.Helper()
	if _, err := run("mount", "-t", kind, "-o", options, source, dir); err != nil {
		t.Skip(err)
	}
	t.Cleanup(func() { kit.Check(t, unix.Unmount(dir, unix.MNT_DETACH)) })
}

// A full copy-on-write file system refuses writes even to reserved space. That is ErrDiskFull and has no effect, also
// under an overlay, which hides the kind of the file system. (F2)
func TestFullBtrfs(t *testing.T) {
	for _, overlay := range []bool{false, true} {
		t.Run(fmt.Sprintf("overlay=%t", overlay), func(t *testing.T) {
			m := NewMount(t, fastDir(), FileSystem{Name: "btrfs", Type: "btrfs", Bytes: 128 << 20})
			dir := m.Dir
			if overlay {
				for _, name := range []string{"lower", "upper", "work"} {
					kit.Check(t, os.Mkdir(filepath.Join(m.Dir, name), 0o755))
				}
				dir = t.TempDir()
				mountAt(t, dir, "overlay", "overlay",
					fmt.Sprintf("lowerdir=%s/lower,upperdir=%[1]s/upper,workdir=%[1]s/work", m.Dir))
			}
			ctx, options := hangContext(t), stream.Options{SyncInterval: hang}
			eng := openAt(t, filepath.Join(dir, "data"), options)
			defer func() { kit.Check(t, eng.Close()) }()
			createTopic(t, eng, "t", stream.TopicConfig{})
			p := kit.Must(eng.NewProducer(ctx, stream.ProducerConfig{}))(t)
			acked := 0
			send := func() error {
				_, err := p.ProduceSync(ctx, &stream.Record{Topic: "t", Value: make([]byte, 1000)})
				if err == nil {
					acked++
				}
				return err
			}
			for range 150 {
				kit.Check(t, send())
			}
			filler := kit.Must(os.Create(filepath.Join(m.Dir, "filler")))(t)
			defer filler.Close()
			for refused := 0; refused < 3; {
				for err := error(nil); err == nil; {
					_, err = filler.Write(make([]byte, 4096))
				}
				if err := send(); errors.Is(err, stream.ErrDiskFull) && !errors.Is(err, stream.ErrOutcomeUnknown) {
					refused++
				} else if err != nil {
					t.Fatalf("F2: %v", err)
				}
			}
			wantRecordCount(t, eng, 1, acked)
			kit.Check(t, filler.Truncate(0))
			kit.Check(t, unix.Syncfs(int(filler.Fd())))
			eventually(t, "append to a disk with space", send)
			kit.Check(t, eng.Close())
			eng = openAt(t, filepath.Join(dir, "data"), options)
			wantRecordCount(t, eng, 1, acked)
		})
	}
}

// A new directory can be opened below a file system whose directories cannot be synced, as the root of an appliance.
func TestParentCannotBeSynced(t *testing.T) {
	data := NewMount(t, "", Tmpfs(32<<20))
	tree, image, root := t.TempDir(), filepath.Join(t.TempDir(), "image"), t.TempDir()
	kit.Check(t, os.Mkdir(filepath.Join(tree, "var"), 0o755))
	if _, err := run("mksquashfs", tree, image); err != nil {
		t.Skip(err)
	}
	mountAt(t, root, "squashfs", image, "loop")
	mountAt(t, filepath.Join(root, "var"), "none", data.Dir, "bind")
	for _, dir := range []string{"var/lib/data", "var"} {
		eng := openAt(t, filepath.Join(root, dir), stream.Options{})
		createTopic(t, eng, "t", stream.TopicConfig{})
		writeInTurn(t, eng, 1, 1, 10)
		kit.Check(t, eng.Close())
	}
}
