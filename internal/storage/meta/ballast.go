package meta

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"sync"

	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// ballastMax is the maximum size of the ballast. It also takes at most a sixteenth of the file system.
const ballastMax = 8 << 20

// ballast is a file that reserves space and is deleted when the disk is full. So offsets can still be committed and
// topics deleted while appends are refused.
type ballast struct {
	fs   vfs.FS
	name string
	mu   struct {
		sync.Mutex
		reserved bool
	}
}

// fill reserves the space unless it is already held. An unlimited file system needs no ballast.
func (b *ballast) fill() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.mu.reserved || b.name == "" {
		return nil
	}
	free, total, err := b.fs.Free(path.Dir(b.name))
	if err != nil {
		return err
	}
	if total >= vfs.Unlimited {
		return nil
	}
	size := min(ballastMax, total/16)
	have := int64(0)
	if info, err := b.fs.Stat(b.name); err == nil {
		have = info.Size // left by the previous process
	}
	if have < size && free+have < 2*size {
		// An attempt would briefly take the remaining space from the store.
		return fmt.Errorf("%w: %d bytes are free, the ballast needs %d", vfs.ErrNoSpace, free, size)
	}
	f, err := b.fs.Create(b.name, 0)
	if errors.Is(err, fs.ErrExist) {
		f, err = b.fs.Open(b.name, 0)
	}
	if err != nil {
		return err
	}
	err = f.Reserve(size)
	if err = errors.Join(err, f.Close()); err != nil {
		return errors.Join(err, b.fs.Remove(b.name))
	}
	b.mu.reserved = true
	return nil
}

// free gives the space back, and reports whether any was held.
func (b *ballast) free() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.mu.reserved {
		return false
	}
	b.mu.reserved = false
	return b.fs.Remove(b.name) == nil
}
