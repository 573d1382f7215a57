package vfs

import (
	"sync"
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// watchedFile is a mapped file that knows which of its chunks have had a window since they were last dropped.
type watchedFile struct {
	*diskFile
	t        *testing.T
	mu       sync.Mutex
	resident map[int64]bool
}

// onWatchedFile runs fn in virtual time, with a file of so many chunks. It is a hole but for its first bytes.
func onWatchedFile(t *testing.T, chunks int64, fn func(t *testing.T, f *watchedFile)) {
	synctest.Test(t, func(t *testing.T) {
		d := testDisk(t)
		f := &watchedFile{diskFile: mapped(t, d, chunks*chunkBytes), t: t, resident: map[int64]bool{}}
		kit.Must(f.WriteAt([]byte("content"), 0))(t)
		kit.Check(t, f.Truncate(chunks*chunkBytes))
		d.resident.dropPages = func(b []byte) error {
			f.mu.Lock()
			defer f.mu.Unlock()
			off := chunks*chunkBytes - int64(cap(b))
			for at := off; at < off+int64(len(b)); at += chunkBytes {
				delete(f.resident, at/chunkBytes)
			}
			return dropPages(b)
		}
		fn(t, f)
	})
}

// read takes a window of a chunk.
func (f *watchedFile) read(chunk int64) []byte {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.resident[chunk] = true
	return kit.Must(f.Window(chunk*chunkBytes, chunkBytes, new([]byte)))(f.t)
}

func (f *watchedFile) residentChunks() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.resident)
}

// What readers have released is dropped, but not right behind them, however many they are. Their windows stay valid.
func TestReleasedPagesAreDropped(t *testing.T) {
	const chunks = 8 * droppedAtOnce
	onWatchedFile(t, chunks, func(t *testing.T, f *watchedFile) {
		first := f.read(0)
		for chunk := range int64(chunks) {
			for range 3 {
				f.read(chunk)
				f.Release(chunk*chunkBytes, (chunk+1)*chunkBytes)
			}
			synctest.Wait()
			if n := f.residentChunks(); n > 2*droppedAtOnce || n < min(int(chunk), droppedAtOnce) {
				t.Fatalf("%d chunks are resident at chunk %d", n, chunk)
			}
		}
		kit.Eq(t, "the first window", string(first[:7]), "content")
	})
}

// Pages stay while they are used, and then go. An idle disk has no timer.
func TestUnusedPagesAreDropped(t *testing.T) {
	onWatchedFile(t, 100, func(t *testing.T, f *watchedFile) {
		for chunk := range int64(100) {
			f.read(chunk)
		}
		for range 5 {
			f.read(70)
			kit.Advance(sweepInterval * 3 / 4)
			kit.Eq(t, "the chunk in use is resident", f.resident[70], true)
		}
		kit.Eq(t, "chunks beside a reader", f.residentChunks(), 1)
		kit.Advance(2 * sweepInterval)
		kit.Eq(t, "chunks without a reader", f.residentChunks(), 0)
		kit.Eq(t, "a sweep is due", f.fs.resident.mu.isSweepDue, false)
	})
}

// The addresses of a closed file may belong to other memory, which a drop would wipe.
func TestPagesOfAClosedFileAreLeftAlone(t *testing.T) {
	onWatchedFile(t, 4, func(t *testing.T, f *watchedFile) {
		f.read(0)
		f.fs.resident.dropPages = func([]byte) error { panic("the mapping is gone") }
		kit.Check(t, f.Close())
		kit.Advance(3 * sweepInterval)
		kit.Eq(t, "mappings that are known", len(f.fs.resident.mu.mappings), 0)
	})
}
