package follower

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path"
	"path/filepath"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

const (
	scratchPrefix = "runnel-state-"
	scratchBase   = "scratch"
)

// OpenScratch returns a directory among the system's temporary files, which Close removes. On a host that has no place for those,
// it is in memory.
func OpenScratch(logger *slog.Logger) *Directory {
	d := &Directory{fs: vfs.NewDisk(), isScratch: true}
	removeAbandoned(d.fs)
	dir, err := os.MkdirTemp("", scratchPrefix)
	if err == nil {
		d.base = path.Join(vfs.NameOf(dir), scratchBase)
		if d.lock, err = d.fs.Lock(d.base + lockSuffix); err == nil {
			return d
		}
		_ = os.RemoveAll(dir)
	}
	_ = d.fs.Close()
	logger.Warn("the state is held in memory, since there is no place for temporary files; set TMPDIR for a large one", "error", err)
	return &Directory{fs: vfs.NewMemory(), base: "/" + scratchBase, isScratch: true, isInMemory: true}
}

// removeAbandoned removes the directories of killed processes, which have copies of a state. One that has no cache yet may be about to
// be locked.
func removeAbandoned(disk vfs.FS) {
	caches, _ := filepath.Glob(filepath.Join(os.TempDir(), scratchPrefix+"*", scratchBase+stateSuffix))
	for _, found := range caches {
		dir := filepath.Dir(found)
		isHeld, _, err := disk.Locked(path.Join(vfs.NameOf(dir), scratchBase+lockSuffix))
		if !isHeld && err == nil {
			_ = os.RemoveAll(dir) // it may be another user's
		}
	}
}

// OpenCache opens a cache in a directory from OpenScratch that has no Store.
func (d *Directory) OpenCache() (cache.Cache, error) { return d.open(stateSuffix) }

// AboutScratch says where a temporary cache is, if an error is from a cache.
func AboutScratch(err error) error {
	if errors.Is(err, cache.ErrEnded) {
		return fmt.Errorf("the temporary copy of the state in %s, for which TMPDIR chooses the place: %w", os.TempDir(), err)
	}
	return err
}
