package journal

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// files are the open files of a journal.
type files struct {
	dir     datadir.Dir
	minFree int64
	id      uint64
	open    [2]vfs.File
	privacy vfs.Privacy // of the last call of restrict
}

// createFiles durably creates an empty journal, and names it in RUNNEL.
func createFiles(dir datadir.Dir, minFree int64) (_ *files, err error) {
	f := &files{dir: dir, minFree: minFree, id: newID()}
	defer func() {
		if err != nil {
			f.close()
		}
	}()
	if err := RemoveFiles(dir); err != nil { // a crash may have left files that RUNNEL does not name
		return nil, err
	}

	for i, name := range datadir.JournalFiles {
		file, err := dir.FS.Create(dir.Join(name), 0)
		if err != nil {
			return nil, err
		}
		f.open[i] = file
	}
	f.restrict(vfs.PrivacyOf(dir.FS, dir.Join(datadir.Topics), dir.Join(datadir.Meta)))
	if err := dir.FS.SyncDir(dir.Path); err != nil {
		return nil, err
	}
	if err := dir.SetJournal(f.id); err != nil {
		return nil, err
	}
	return f, nil
}

// restrict makes the files at least as private as p.
func (f *files) restrict(p vfs.Privacy) {
	if p == f.privacy {
		return
	}
	f.privacy = p
	for _, name := range datadir.JournalFiles {
		_ = vfs.Restrict(f.dir.FS, f.dir.Join(name), p) // it fails only on a file system without permissions
	}
}

// newID returns a random number that is not 0.
func newID() uint64 {
	var b [8]byte
	rand.Read(b[:])
	return binary.BigEndian.Uint64(b[:]) | 1<<63
}

func (f *files) close() {
	for _, file := range f.open {
		if file != nil {
			_ = file.Close() // all that counts has been synced
		}
	}
}

// write writes a sync group at pos of one file, and syncs it.
func (f *files) write(index int, pos int64, group []byte) error {
	file := f.open[index]
	end := pos + int64(len(group))
	size := file.Size()
	// If the file has to grow, it doubles, but by no more than maxGrowth. It reaches at least the next multiple of minGrowth after end.
	grown := min(2*size, size+maxGrowth)
	grown = max(grown, end+minGrowth-end%minGrowth)
	if end > size {
		if err := f.checkSpace(grown - size); err != nil {
			return err
		}
	}

	if _, err := file.WriteAt(group, pos); err != nil {
		return err
	}
	if end > size {
		if err := writeZeros(file, end, grown); err != nil {
			return err
		}
	}
	if sabotage.On(sabotage.JournalNoSync) {
		return nil
	}
	return file.Sync()
}

// A sync of a file that has grown must also write its inode. So a file grows by zeros, many blocks at once.
const (
	minGrowth = 4 << 10
	maxGrowth = 256 << 10
)

// zeros is never written to. Its size bounds the folios that the kernel creates.
var zeros [32 << 10]byte

func writeZeros(file vfs.File, from, to int64) error {
	const step = int64(len(zeros))
	for from < to {
		n, err := file.WriteAt(zeros[:min(step-from%step, to-from)], from)
		if err != nil {
			return err
		}
		from += int64(n)
	}
	return nil
}

// checkSpace returns vfs.ErrNoSpace unless n more bytes leave the reserve free.
func (f *files) checkSpace(n int64) error {
	if f.minFree == 0 {
		return nil
	}
	free, _, err := f.dir.FS.Free(f.dir.Path)
	if err == nil && free-n < f.minFree {
		return fmt.Errorf("%w: %d bytes free, %d are kept", vfs.ErrNoSpace, free, f.minFree)
	}
	return err
}

// Remove durably ends the journal of a locked directory. All its targets must be synced.
func Remove(dir datadir.Dir) error {
	if err := dir.SetJournal(0); err != nil {
		return err
	}
	return RemoveFiles(dir)
}

// RemoveFiles removes the files of a journal that RUNNEL does not name. A read-only engine may have them open.
func RemoveFiles(dir datadir.Dir) error {
	for _, name := range datadir.JournalFiles {
		if err := vfs.RemoveOpen(dir.FS, dir.Join(name), dir.Path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}
