package broker

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"

	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/log"
)

const (
	backupChunk = 256 << 10
	// backupSyncBytes is how much is copied between two syncs. One large sync would delay those of the producers.
	backupSyncBytes = 16 << 20
)

// findReserve decides how much space the backup leaves. On the engine's file system, it must fail before appends do.
func (k *backup) findReserve() error {
	_, ours, err := k.b.o.FS.Free(k.b.o.Dir)
	_, theirs, err2 := k.dst.fs.Free(k.dst.dir)
	if ours == theirs && !k.b.o.ReadOnly { // two file systems of one size only cost the reserve
		k.keepFree = 2 * k.b.o.MinFree
	}
	return errors.Join(err, err2, k.checkSpace(0))
}

func (k *backup) checkSpace(need int64) error {
	free, _, err := k.dst.fs.Free(k.dst.dir)
	if err == nil && free-need < k.keepFree {
		return fmt.Errorf("%w: %d bytes are free, the next file needs %d, and %d are kept for the engine",
			vfs.ErrNoSpace, free, need, k.keepFree)
	}
	return err
}

// copyMeta durably stages the closed store. It was built in memory, because pebble may leave files open on a disk that
// fails, which then cannot be unmounted.
func (k *backup) copyMeta(memory vfs.FS) error {
	infos, err := memory.List(dirCopy)
	if err != nil {
		return err
	}
	for _, i := range infos {
		f, err := memory.OpenRead(path.Join(dirCopy, i.Name))
		if err != nil {
			return err
		}
		b, err := io.ReadAll(io.NewSectionReader(f, 0, i.Size))
		if err := errors.Join(err, f.Close(), k.checkSpace(i.Size)); err != nil {
			return err
		}
		if err := createSynced(k.dst.fs, k.dst.staged(path.Join(dirMeta, i.Name)), b); err != nil {
			return err
		}
	}
	return k.dst.fs.SyncDir(k.dst.staged(dirMeta))
}

// copyLog durably stages the directory of one partition.
func (k *backup) copyLog(c *capturedLog) error {
	defer c.image.Release()
	if len(c.files) == 0 {
		return nil
	}
	dir := path.Join(dirTopics, c.f.p.tp.String())
	if err := k.dst.fs.Mkdir(k.dst.staged(dir)); err != nil {
		return err
	}
	for _, f := range c.files {
		due := k.done + f.Size
		if err := errors.Join(k.stageFile(f, path.Join(dir, f.Name)), k.ctx.Err()); err != nil {
			return fmt.Errorf("%s: %w", c.f.p.tp, err)
		}
		if path.Dir(f.Path) == k.b.pinDir() {
			_ = k.b.o.FS.Remove(f.Path) // frees the space early; removePins tries again
		}
		k.advance(due - k.done)
	}
	if err := c.f.Err(); err != nil {
		return err // the bytes after its durable end cannot be trusted
	}
	return k.dst.fs.SyncDir(k.dst.staged(dir))
}

// stageFile stages a file in the cheapest way that works. name is relative to the data directory.
func (k *backup) stageFile(f log.ImageFile, name string) (err error) {
	to := k.dst.staged(name)
	if f.Encode != nil {
		b := f.Encode()
		k.info.Copied += int64(len(b))
		return createSynced(k.dst.fs, to, b)
	}
	if f.Sealed && k.o.FS == nil && !k.o.NoLinks && vfs.Link(k.dst.fs, f.Path, to) == nil {
		k.info.Linked += f.Size
		return nil
	}
	info, err := k.b.o.FS.Stat(f.Path)
	var src vfs.File
	if err == nil {
		src, err = k.b.o.FS.OpenRead(f.Path)
	}
	if f.Hint && errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, src.Close()) }()
	if k.buf == nil {
		k.buf = make([]byte, 2*backupChunk)
	}
	if f.Hint {
		f.Size = info.Size // it may have been written since it was listed
	}
	if older := k.dst.path(name); f.Sealed && k.reusable(older, src, info) && vfs.Link(k.dst.fs, older, to) == nil {
		k.info.Reused += f.Size
		return nil
	}
	dst, err := k.dst.fs.Create(to, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, dst.Close()) }()
	if f.Sealed && vfs.Clone(dst, src) {
		k.info.Linked += f.Size
	} else if err := k.copyBytes(dst, src, f); err != nil {
		return err
	}
	_ = k.dst.fs.SetModTime(to, info.ModTime) // some mounts refuse it, and a later time only delays retention
	if err := dst.Sync(); err != nil {
		return err
	}
	_ = dst.DropCache(0) // verification should read the disk
	return nil
}

// reusable reports whether a file of the older backup is a separate copy of src. It compares the bytes: compaction can
// keep a segment's name, size and time, and the older file may be damaged.
func (k *backup) reusable(older string, src vfs.File, info vfs.Info) bool {
	have, err := k.dst.fs.Stat(older)
	if err != nil || have.Size != info.Size || have.ID == info.ID && have.ID != 0 {
		return false
	}
	f, err := k.dst.fs.OpenRead(older)
	if err != nil {
		return false
	}
	defer f.Close()
	for at := int64(0); at < info.Size; at += backupChunk {
		n := int(min(info.Size-at, backupChunk))
		ours, theirs := k.buf[:n], k.buf[n:2*n]
		_, err := src.ReadAt(ours, at)
		_, err2 := f.ReadAt(theirs, at)
		if errors.Join(err, err2, k.throttle(n)) != nil || !bytes.Equal(ours, theirs) {
			return false
		}
	}
	return true
}

// copyBytes copies f. If the file is too short, verification judges the result.
func (k *backup) copyBytes(dst, src vfs.File, f log.ImageFile) error {
	for at := int64(0); at < f.Size; at += backupChunk {
		if at%backupSyncBytes == 0 {
			err := k.checkSpace(f.Size - at)
			if err == nil && at > 0 {
				err = dst.Sync()
			}
			if err != nil {
				return err
			}
		}
		n, err := src.ReadAt(k.buf[:min(f.Size-at, backupChunk)], at)
		if err != nil && err != io.EOF {
			return err
		}
		if n == 0 {
			return nil
		}
		if _, err := dst.WriteAt(k.buf[:n], at); err != nil {
			return err
		}
		if k.info.Copied += int64(n); !f.Hint {
			k.advance(int64(n))
		}
		if err := k.throttle(n); err != nil {
			return err
		}
	}
	return nil
}

func (k *backup) throttle(n int) error { return errors.Join(k.limiter.wait(k.ctx, n), k.ctx.Err()) }
