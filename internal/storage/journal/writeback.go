package journal

import (
	"errors"
	"hash/crc32"
	"io"

	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// WriteBack durably writes patches, in the order of their positions, into an existing file.
func WriteBack(fsys vfs.FS, name string, patches []vfs.Patch) error {
	if len(patches) == 0 {
		return nil
	}
	return rewriteAndSync(fsys, name, patches[0].Pos, func(file vfs.File) error {
		for _, p := range patches {
			if _, err := file.WriteAt(p.Data, p.Pos); err != nil {
				return err
			}
		}
		return nil
	})
}

// WriteBack makes an existing file durable with the bytes of t, which is one of Targets. It writes them even if the
// file seems to have them, since not every cached page can be dropped.
func (c Contents) WriteBack(t Target, name string) error {
	extents, err := c.extentsOf(t)
	if err != nil {
		return err
	}
	return rewriteAndSync(c.dir.FS, name, c.copies[t].runs[0].pos, func(file vfs.File) error {
		for p, err := range c.stream(extents) {
			if err == nil {
				_, err = file.WriteAt(p.Data, p.Pos)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}

// rewriteAndSync opens a file, drops its cached pages from a position on, calls write, and syncs the file.
func rewriteAndSync(fsys vfs.FS, name string, from int64, write func(vfs.File) error) (err error) {
	file, err := fsys.Open(name, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()

	// After a failed sync, cached pages can look as if they were written.
	if err := file.DropCache(from); err != nil {
		return err
	}
	if err := write(file); err != nil {
		return err
	}
	return file.Sync()
}

// IsIn reports whether a file reads as if it had all bytes of t. Unless one of its syncs has failed, they are then on the
// disk or on their way there.
func (c Contents) IsIn(t Target, name string) bool {
	file, err := c.dir.FS.OpenRead(name)
	if err != nil {
		return false
	}
	defer file.Close()
	runs := c.copies[t].runs
	return file.DropCache(runs[0].pos) == nil && hasRuns(file, runs) // see rewriteAndSync
}

// hasRuns reports whether a file is known to have these bytes.
func hasRuns(file vfs.File, runs []run) bool {
	buf := make([]byte, 32<<10)
	for _, r := range runs {
		sum := crc32.New(castagnoli)
		n, _ := io.CopyBuffer(sum, io.NewSectionReader(file, r.pos, r.end-r.pos), buf) // an error leaves n short
		if n < r.end-r.pos || sum.Sum32() != r.checksum {
			return false
		}
	}
	return true
}
