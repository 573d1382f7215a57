package crash

import "github.com/runnelmq/runnel/internal/storage/vfs"

// syncFS calls back just before a file's Sync starts and just before it returns. Another goroutine's append at either
// moment must not count as durable.
type syncFS struct {
	vfs.FS
	around func(name string, done bool)
}

func (s syncFS) wrap(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return syncFile{f, s.around}, nil
}

func (s syncFS) Create(name string, limit int64) (vfs.File, error) {
	return s.wrap(s.FS.Create(name, limit))
}

func (s syncFS) Open(name string, limit int64) (vfs.File, error) {
	return s.wrap(s.FS.Open(name, limit))
}

type syncFile struct {
	vfs.File
	around func(name string, done bool)
}

func (f syncFile) Sync() error {
	f.around(f.Name(), false)
	err := f.File.Sync()
	f.around(f.Name(), true)
	return err
}
