package vfs

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

const segmentSize = 64 << 20

// BenchmarkDiskWriteAt appends to segments of 64 MiB, which it reserves in doubling steps, as the log does. That includes the kernel's
// cost for new pages, which varies tenfold between machines and runs.
func BenchmarkDiskWriteAt(b *testing.B) {
	for _, size := range []int{128, 16 << 10, 1 << 20} {
		b.Run(fmt.Sprint(size), func(b *testing.B) { benchmarkFresh(b, NewDisk(), b.TempDir(), size, segmentSize) })
	}
}

func BenchmarkMemoryWriteAt(b *testing.B) {
	for _, size := range []int{128, 16 << 10} {
		b.Run(fmt.Sprint(size), func(b *testing.B) { benchmarkFresh(b, NewMemory(), "/", size, 0) })
	}
}

func benchmarkFresh(b *testing.B, fs FS, dir string, size int, limit int64) {
	p := make([]byte, size)
	b.SetBytes(int64(size))
	b.ReportAllocs()
	var f File
	var off, reserved int64
	for n := 0; b.Loop(); n++ {
		if f == nil || off+int64(size) > segmentSize {
			b.StopTimer()
			if f != nil {
				kit.Check(b, f.Close())
				kit.Check(b, fs.Remove(f.Name()))
			}
			f = kit.Must(fs.Create(filepath.Join(dir, fmt.Sprint(n)), limit))(b)
			off, reserved = 0, 0
			b.StartTimer()
		}
		if off+int64(size) > reserved {
			reserved = min(max(64<<10, 2*reserved, off+int64(size)), segmentSize)
			kit.Check(b, f.Reserve(reserved))
		}
		if _, err := f.WriteAt(p, off); err != nil {
			b.Fatal(err)
		}
		off += int64(size)
	}
	kit.Check(b, f.Close())
}
