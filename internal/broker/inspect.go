package broker

import "github.com/runnelmq/runnel/internal/vfs"

// OwnedDir returns the directory if it is on this machine's file system and this broker holds its lock.
func (b *Broker) OwnedDir() (dir string, ok bool) {
	return b.o.Dir, vfs.IsDisk(b.o.FS) && !b.o.ReadOnly
}

// LockedByOther reports whether this broker is read-only and lacks the metadata, because another engine had the
// directory open first.
func (b *Broker) LockedByOther() bool { return b.lockedByOther }
