package vfs

import (
	"path"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// DataEnd never lies before a written byte, even one that is not synced and follows unwritten space.
func TestDataEndCoversAllWrites(t *testing.T) {
	const size = 64 << 20
	fsys := NewDisk()
	defer fsys.Close()
	f := kit.Must(fsys.Create(path.Join(t.TempDir(), "f"), size))(t)
	defer f.Close()
	kit.Check(t, f.Reserve(size))
	for _, at := range []int64{0, size / 2, size - 1} {
		kit.Must(f.WriteAt([]byte{1}, at))(t)
		if end := DataEnd(f, 0); end <= at || end > size {
			t.Errorf("byte %d is written, and the data ends at %d", at, end)
		}
	}
}
