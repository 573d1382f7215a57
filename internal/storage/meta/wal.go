package meta

import (
	"sync/atomic"

	pebblevfs "github.com/cockroachdb/pebble/v2/vfs"
)

// walFile is a new write-ahead log. A sync of a file that has grown must also write its inode, which doubles its cost. So once
// the log has been synced often, walFile extends it with zeros, many blocks at once. Pebble treats the zeros as the end of the
// log, as it treats the old contents of a reused log.
type walFile struct {
	pebblevfs.File
	syncs     atomic.Int64
	end, size int64 // after pebble's last byte, and after the zeros
}

const (
	walZerosAfter = 32       // syncs
	walZeros      = 64 << 10 // bytes
)

func (f *walFile) Write(p []byte) (int, error) {
	n, err := f.File.Write(p)
	if f.end += int64(n); err == nil && f.end > f.size && f.syncs.Load() >= walZerosAfter {
		f.size = f.end + walZeros - f.end%walZeros
		_, _ = f.WriteAt(make([]byte, f.size-f.end), f.end) // failing costs only time
	}
	return n, err
}

func (f *walFile) SyncData() error {
	f.syncs.Add(1)
	return f.File.SyncData()
}
