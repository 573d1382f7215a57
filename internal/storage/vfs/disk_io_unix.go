//go:build darwin || dragonfly || freebsd || linux || netbsd || openbsd

package vfs

func (f *diskFile) readPlain(p []byte, off int64) (int, error) { return f.osf.ReadAt(p, off) }

func (f *diskFile) writePlain(p []byte, off int64) (int, error) { return f.osf.WriteAt(p, off) }
