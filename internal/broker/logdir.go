package broker

import "github.com/runnelmq/runnel/internal/vfs"

// LogDir returns the engine's directory, and the free and total bytes of its file system: -1 if they are unknown.
func (b *Broker) LogDir() (dir string, free, total int64) {
	free, total, err := b.o.FS.Free(b.o.Dir)
	if err != nil || total == vfs.Unlimited {
		return b.o.Dir, -1, -1
	}
	return b.o.Dir, free, total
}

// BatchBytes is log.Log.BatchBytes.
func (f *LogHandle) BatchBytes() int64 {
	f.refresh()
	return f.l.BatchBytes()
}
