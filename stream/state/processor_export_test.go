package state

import "github.com/runnelmq/runnel/internal/storage/vfs"

// UseDisk puts Config.Dir on another file system. Call it before Run.
func (p *Processor) UseDisk(disk vfs.FS) { p.inner.Instance().Disk = disk }
