package crash

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// viewReadOnly opens a directory read-only and returns its view. No byte or file time may change.
func viewReadOnly(t *testing.T, dir string) (v view) {
	t.Helper()
	before := describeTree(t, dir)
	var damage error
	eng, err := stream.Open(dir, &stream.Options{ReadOnly: true, Events: stream.Events{
		Corrupt: func(err *stream.CorruptError) { damage = err },
	}})
	if err != nil {
		t.Errorf("F5: open %s read only: %v", dir, err)
		return v
	}
	v, err = viewOf(t, eng)
	if err := errors.Join(err, eng.Verify(hangContext(t), func(d *stream.CorruptError) {
		t.Errorf("F5: %s: %v", dir, d)
	})); err != nil {
		t.Errorf("F5: %s: %v", dir, err)
	}
	if _, err := eng.NewProducer(hangContext(t), stream.ProducerConfig{}); !errors.Is(err, stream.ErrReadOnly) {
		t.Errorf("F5: a producer: %v", err)
	}
	if err := errors.Join(damage, eng.Close()); err != nil {
		t.Errorf("F5: close %s: %v", dir, err)
	}
	if after := describeTree(t, dir); after != before {
		t.Errorf("F5: %s has changed:\n%s\nbefore:\n%s", dir, after, before)
	}
	return v
}

// asOpened opens a directory for writing, with recovery, and checks that it matches the read-only view.
func asOpened(t *testing.T, dir string, saw view) {
	t.Helper()
	eng := openAt(t, dir, stream.Options{MinFree: -1, CleanRate: 1}) // throttles compaction
	v, err := viewOf(t, eng)
	if err := errors.Join(err, eng.Close()); err != nil {
		t.Errorf("%s: %v", dir, err)
	}
	if fmt.Sprint(v) != fmt.Sprint(saw) {
		t.Errorf("F5: %s, read only:\n%v\nopened:\n%v", dir, saw, v)
	}
}

// On a read-only mount or a full disk, a directory shows what Open would recover: after Close, a kill, a kill during a
// compaction's swap, or a power cut that tears the tail. No byte or file time changes. Verify accepts the indexes of
// compacted segments after a power cut. (F5)
func TestReadOnlyMount(t *testing.T) {
	kit.LongOnly(t, "mounts file systems")
	m := NewMount(t, fastDir(), FileSystems()[0])
	cut := cutForView(t, m)
	dirs := viewDirs(t, m.Dir)
	dirs["power cut"] = cut
	torn := filepath.Join(m.Dir, "torn")
	kit.Check(t, os.CopyFS(torn, os.DirFS(dirs["killed"])))
	tearTails(t, torn)
	dirs["torn"] = torn

	kit.Check(t, m.Remount(unix.MS_RDONLY))
	saw := map[string]view{}
	for _, how := range slices.Sorted(maps.Keys(dirs)) {
		t.Run(how, func(t *testing.T) { saw[how] = viewReadOnly(t, dirs[how]) })
	}
	kit.Check(t, m.Remount(0))
	t.Run("full", func(t *testing.T) {
		filler := filepath.Join(m.Dir, "filler")
		fillUp(t, filler)
		for how, dir := range dirs {
			if v := viewReadOnly(t, dir); fmt.Sprint(v) != fmt.Sprint(saw[how]) {
				t.Errorf("F5: %s, on a full disk:\n%v\nbefore:\n%v", how, v, saw[how])
			}
		}
		if err := os.Remove(filler); err != nil {
			t.Error(err)
		}
	})
	for how, dir := range dirs {
		asOpened(t, dir, saw[how])
	}
}

// A user without write permission can read a directory. Verify does not compare a .swap file with its source's indexes.
// (F5)
func TestReadOnlyUser(t *testing.T) {
	kit.LongOnly(t, "needs root")
	if args := childArgs(); args != nil {
		asUnprivileged(t, args)
		return
	}
	if os.Geteuid() != 0 {
		t.Skip("not root")
	}
	home := fastTempDir(t)
	dirs := viewDirs(t, home)
	kit.Check(t, os.Chmod(home, 0o755))
	runInChild(t, slices.Collect(maps.Values(dirs))...)
}

// asUnprivileged reads directories as an unprivileged user in their group.
func asUnprivileged(t *testing.T, dirs []string) {
	const unprivileged = 65534
	kit.Check(t, syscall.Setuid(unprivileged))
	for _, dir := range dirs {
		if err := os.WriteFile(filepath.Join(dir, "file"), nil, 0o644); !errors.Is(err, os.ErrPermission) {
			t.Fatalf("a file in %s: %v", dir, err)
		}
		viewReadOnly(t, dir)
		if _, err := stream.Open(dir, nil); !errors.Is(err, os.ErrPermission) {
			t.Errorf("F5: open %s for writing: %v", dir, err)
		}
	}
}

// cutForView cuts the power of a directory's file system while it has unsynced records, some of whose pages have
// reached the disk.
func cutForView(t *testing.T, m *Mount) string {
	t.Helper()
	r := random(kit.Seed(t), 31)
	dir := filepath.Join(m.Dir, "power-cut")
	eng := openAt(t, dir, stream.Options{MinFree: -1, SyncInterval: 10 * hang})
	fillForViews(t, eng)
	ctx := hangContext(t)
	p, err := eng.NewProducer(ctx, stream.ProducerConfig{Acks: stream.AcksWritten, Partitioner: stream.ManualPartitioner()})
	kit.Check(t, err)
	for offset := int64(viewRecords); offset < viewRecords+8; offset++ {
		for _, tp := range viewTPs() {
			kit.Must(p.ProduceSync(ctx, viewRecord(tp, offset)))(t)
		}
	}
	kit.Must(m.writeBack(r))(t)
	kit.Check(t, m.Cut(CutAtOnce))
	if err := eng.Close(); err == nil {
		t.Error("F4: closed without a disk")
	}
	kit.Check(t, m.Reboot())
	return dir
}

// tearTails writes half a batch into the preallocated space after each partition's log end.
func tearTails(t *testing.T, dir string) {
	t.Helper()
	for _, tp := range viewTPs() {
		logs, err := filepath.Glob(filepath.Join(dir, "topics", tp.String(), "*.log"))
		if err != nil || len(logs) == 0 {
			t.Fatalf("%v: %v", tp, err)
		}
		last := logs[len(logs)-1]
		text := kit.Must(os.ReadFile(last))(t)
		end := len(text)
		for end > 0 && text[end-1] == 0 {
			end--
		}
		copy(text[end:], text[:end/2+20])
		kit.Check(t, os.WriteFile(last, text, 0o644))
	}
}

// fillUp uses up all free space.
func fillUp(t *testing.T, name string) {
	t.Helper()
	f, err := os.Create(name)
	kit.Check(t, err)
	for chunk := make([]byte, 1<<20); len(chunk) > 0; {
		if _, err := f.Write(chunk); err != nil {
			kit.Is(t, err, unix.ENOSPC)
			chunk = chunk[:len(chunk)/2]
		}
	}
	kit.Check(t, f.Close())
}
