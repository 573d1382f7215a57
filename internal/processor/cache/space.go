package cache

import (
	"fmt"
	"slices"
	"strings"

	pebblevfs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/runnelmq/runnel/internal/storage/vfs"
)

const (
	// maxManifestBytes bounds pebble's log of its own files, which grows with each flush.
	maxManifestBytes = 64 << 10
	// maxFlushes is how many flushes wait for a compaction, if the disk has room for them.
	maxFlushes = 16
	// maxCompactionBytes is about the most that one compaction writes.
	maxCompactionBytes = 256 << 20
	// Reads get slow with more than maxSmallFiles files of less than smallFileBytes.
	maxSmallFiles  = 64
	smallFileBytes = 1 << 20
	// spaceCheckBytes is how much of a table is written between two looks at the free space.
	spaceCheckBytes = 64 << 10
)

// Size returns the bytes of the cache in a directory, or 0 if they cannot be found out.
func Size(fsys vfs.FS, dir string) (bytes int64) {
	files, _ := fsys.List(dir)
	for _, file := range files {
		bytes += file.Size
	}
	return bytes
}

// RoomToCompact returns the free bytes that a compaction of the cache in a directory may need.
func RoomToCompact(fsys vfs.FS, dir string) int64 { return min(Size(fsys, dir), maxCompactionBytes) }

// mayCompact puts off a compaction that would gain little, or that may not fit, since its failure would end the cache.
func (c *pebbleCache) mayCompact() bool {
	if isForced := c.forced.Load() > 0; isForced || c.isTrickling.Load() {
		return isForced
	}
	if room := c.room(); room >= maxCompactionBytes || room >= RoomToCompact(c.fs, c.dir) {
		return true
	}
	files, _ := c.fs.List(c.dir)
	small := slices.DeleteFunc(files, func(file vfs.Info) bool { return file.Size >= smallFileBytes })
	return len(small) > maxSmallFiles
}

// room returns how many more bytes the cache may write.
func (c *pebbleCache) room() int64 {
	free, _, err := c.fs.Free(c.dir)
	if err != nil {
		return vfs.Unlimited // a write reports what is wrong
	}
	return free - c.keep
}

// flushesPerCompaction is low on a disk with little room, since each flush may repeat the same keys.
func (c *pebbleCache) flushesPerCompaction() int {
	return int(min(max(c.room()/(3*flushBytes), 1), maxFlushes))
}

// limitTable makes a table file respect keep. The other files are small, and the cache could not be opened without them.
func (c *pebbleCache) limitTable(name string, file pebblevfs.File) pebblevfs.File {
	isTable := strings.HasSuffix(name, ".sst") || strings.HasSuffix(name, unfinishedTable)
	if c.keep == 0 || !isTable {
		return file
	}
	return &limitedFile{File: file, cache: c}
}

// limitedFile fails as on a full disk when its cache has no more room.
type limitedFile struct {
	pebblevfs.File
	cache   *pebbleCache
	allowed int64 // bytes that may be written before the next check
}

func (f *limitedFile) Write(p []byte) (int, error) {
	size := int64(len(p))
	if size > f.allowed {
		f.allowed = min(f.cache.room(), size+spaceCheckBytes)
	}
	if size > f.allowed {
		f.cache.guard.Hide(fmt.Errorf("%w: the last %d bytes are kept for the engine", vfs.ErrNoSpace, f.cache.keep))
	}
	f.allowed -= size
	return f.File.Write(p)
}
