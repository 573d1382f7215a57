package replica

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"path"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
)

// tails is the records that only a directory has.
type tails struct {
	view datadir.Dir // with the bytes of its journal
	all  []tail
	size int64
}

// tail is the end of a segment, from the first batch on that the copy lacks.
type tail struct {
	dir, name string
	at, size  int64
	newName   string // by its first offset
}

// sealMargin allows for a file system whose times differ from those of the engine's clock.
const sealMargin = time.Minute

// findTails searches all segments of the directory for records that the copy lacks. copiedAt is a time whose state the copy has
// had. Segments that were sealed by then are skipped: the copy may have deleted them since, but has not missed them.
func (s *standby) findTails(matches fileSizes, copiedAt time.Time) (found tails, err error) {
	found.view.Path = s.o.Dir.Path
	if found.view.FS, err = s.o.View(); err != nil {
		return found, err
	}
	logs, err := s.o.Dir.FS.List(s.o.Dir.Join(datadir.Topics))
	if err != nil {
		return found, err
	}
	for _, l := range logs {
		if !l.Dir || !isLogDir(l.Name) {
			continue
		}
		files, err := s.o.Dir.FS.List(path.Join(s.o.Dir.Path, datadir.Topics, l.Name))
		if err != nil {
			return found, err
		}
		segments := slices.DeleteFunc(files, func(f vfs.Info) bool {
			return !log.IsImageName(f.Name) || !log.ImageFile{Name: f.Name}.IsSegment()
		})
		for i, f := range segments {
			if isSealed := i < len(segments)-1; isSealed && f.ModTime.Before(copiedAt.Add(-sealMargin)) {
				continue
			}
			t := tail{dir: l.Name, name: f.Name, newName: f.Name}
			if err := t.measure(found.view, matches[l.Name][f.Name]); err != nil {
				return found, err
			}
			if t.size > 0 {
				found.all = append(found.all, t)
				found.size += t.size
			}
		}
	}
	return found, nil
}

func (t *tail) pathIn(dir datadir.Dir) string {
	return path.Join(dir.Path, datadir.Topics, t.dir, t.name)
}

// measure sets the tail to the batches that do not lie within the first shared bytes of the segment. The batches end at the zeros
// that an active segment has reserved. After damage it cannot find their end, and takes the whole rest of the file.
func (t *tail) measure(dir datadir.Dir, shared int64) error {
	f, err := dir.FS.OpenRead(t.pathIn(dir))
	if err != nil {
		return err
	}
	defer f.Close()
	in := bufio.NewReaderSize(io.NewSectionReader(f, 0, f.Size()), readBytes)
	for at := int64(0); f.Size() > shared && at+batch.HeaderSize <= f.Size(); {
		header, err := in.Peek(batch.HeaderSize)
		if err != nil {
			return err
		}
		size, err := batch.Peek(header)
		if err != nil || at+int64(size) > f.Size() {
			if isReserved := at >= shared && len(bytes.Trim(header, "\x00")) == 0; !isReserved {
				if t.size == 0 {
					t.at = max(at, shared)
				}
				t.size = f.Size() - t.at
			}
			return nil
		}
		if at+int64(size) > shared {
			if t.size == 0 {
				t.at = at
				t.newName = fmt.Sprintf("%020d%s", batch.Batch(header).BaseOffset(), path.Ext(t.name))
			}
			t.size += int64(size)
		}
		if _, err := in.Discard(size); err != nil {
			return err
		}
		at += int64(size)
	}
	return nil
}
