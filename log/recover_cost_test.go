package log

import (
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// countingFS counts the bytes that are read from segments. It knows exactly how far each has been written.
type countingFS struct {
	vfs.FS
	read    int
	written map[string]int64
}

type countedFile struct {
	vfs.File
	fs *countingFS
}

func (c *countingFS) wrap(f vfs.File, err error) (vfs.File, error) {
	if err != nil || !strings.HasSuffix(f.Name(), suffixLog) {
		return f, err
	}
	return countedFile{f, c}, nil
}

func (c *countingFS) Create(name string, n int64) (vfs.File, error) {
	return c.wrap(c.FS.Create(name, n))
}
func (c *countingFS) Open(name string, n int64) (vfs.File, error) { return c.wrap(c.FS.Open(name, n)) }
func (c *countingFS) OpenRead(name string) (vfs.File, error)      { return c.wrap(c.FS.OpenRead(name)) }

func (f countedFile) DataEnd(off int64) int64 { return max(off, f.fs.written[f.Name()]) }

func (f countedFile) WriteAt(p []byte, off int64) (int, error) {
	f.fs.written[f.Name()] = f.DataEnd(off + int64(len(p)))
	return f.File.WriteAt(p, off)
}

func (f countedFile) ReadAt(p []byte, off int64) (int, error) {
	f.fs.read += len(p)
	return f.File.ReadAt(p, off)
}

func (f countedFile) Window(off int64, n int, buf *[]byte) ([]byte, error) {
	f.fs.read += n
	return f.File.Window(off, n, buf)
}

// Open reads little more than what was written since the last flush. It reads no sealed segment, no reserved space, and
// not the flushed part of the active segment, whatever the order of the timestamps.
func TestOpenReadsOnlyWhatIsNew(t *testing.T) {
	for name, step := range map[string]int64{"rising": 1, "equal": 0, "falling": -1} {
		e := memEnv(t)
		fsys := &countingFS{FS: e.fs, written: map[string]int64{}}
		e.fs, e.opts = fsys, func(o *Options) { o.SegmentBytes, o.CacheIntact = 4<<20, true }
		l, r := e.open(), record{value: make([]byte, 8<<10), ts: 1e6}
		for i := range 800 {
			r.ts += step
			mustAppend(t, l, plain(r))
			if i == 795 {
				kit.Check(t, l.Flush(t.Context()))
			}
		}
		l.Abandon()
		for _, after := range []string{"kill", "close"} {
			fsys.read = 0
			l = e.open()
			if fsys.read > 512<<10 || l.EndOffset() != 800 {
				t.Errorf("%s timestamps, after %s: read %d KiB, log end %d", name, after, fsys.read>>10, l.EndOffset())
			}
			e.close(l)
		}
	}
}

// The snapshot does not vouch for a time index that has lost the greatest timestamp, before or after its offset. (A13)
func TestOpenNoticesShortTimeIndex(t *testing.T) {
	for _, peak := range []int64{50, 160} {
		e := memEnv(t)
		e.opts = func(o *Options) { o.SegmentBytes = 4 << 20 }
		l := e.open()
		for i := range int64(170) {
			r := record{value: make([]byte, 8<<10), ts: 1000}
			if i == peak {
				r.ts = 2000
			}
			mustAppend(t, l, plain(r))
			if i == 150 || i == 169 {
				kit.Check(t, l.Flush(t.Context()))
			}
		}
		l.Abandon()
		name := fileName(l.o.Dir, 0, suffixTimeIndex)
		entries := kit.Must(readFile(e.fs, name))(t)
		kit.Check(t, writeFile(e.fs, name, entries[:len(entries)/2], true))
		l = e.open()
		kit.Eq(t, "offset of the greatest timestamp", l.segments.Load().active.maxTime.Offset, peak)
		l.Abandon()
	}
}

// Flushes keep one older snapshot beside the newest, for a power cut. Close removes it.
func TestSpareSnapshot(t *testing.T) {
	e := memEnv(t)
	l := e.open()
	for i, want := range [][]int64{{1}, {2}, {2, 3}, {2, 4}, {4, 5}} {
		mustAppend(t, l, plain(kv("k", "v")))
		l.mu.snapshot = int64(i) * snapshotEvery / 2 // as if so much had been written
		kit.Check(t, l.saveHints(l.takeSnapshot(l.segments.Load().active, true)))
		kit.Eq(t, "snapshots", kit.Must(l.list())(t).snapshots, want)
	}
	e.close(l)
	kit.Eq(t, "snapshots", kit.Must(l.list())(t).snapshots, []int64{5})
}
