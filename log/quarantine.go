package log

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"path"
	"regexp"
	"strconv"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// Cut describes bytes that recovery removed from after the log end.
type Cut struct {
	End        int64  // log end offset
	File       string // segment file that held the bytes
	Pos, Bytes int64  // their position and number, reserved space included
	Quarantine string // file that holds them now; "" if the copy failed
	BatchCount        // the valid batches among them
}

// BatchCount counts batches whose checksums match, and their records.
type BatchCount struct {
	Batches, Records int64
	end              int64 // position after the last of them
}

// cut ends the log at the end of s. It quarantines any tail, then truncates and syncs the file before the first append,
// so that stale bytes never reappear. later holds the base offsets of the segments after s.
func (l *Log) cut(s *segment, tail bool, later []int64) error {
	f, end := *s.file.Load(), l.end.Load()
	if tail {
		neverDurable := l.o.TrustedEnd != nil || l.o.DurableEndKnown
		if err := l.cutTail(s, f, Cut{End: end, Pos: s.written.Load()}, neverDurable); err != nil {
			return err
		}
	}
	for _, base := range later {
		if err := l.moveAway(base, end); err != nil {
			return err
		}
	}
	if len(later) > 0 {
		if err := l.o.FS.SyncDir(l.o.Dir); err != nil {
			return err
		}
	}
	// A file without reserved space may have been cut by a recovery that was killed before its sync. The disk then still has the tail.
	mayBeCut := l.o.Dirty && f.Size() == s.written.Load()
	if !tail && len(later) == 0 && !mayBeCut {
		return nil
	}
	if err := l.syncFile(f); err != nil {
		return err
	}
	if !l.unsyncedNames.Load() { // otherwise the records become durable with the names, at the next sync
		l.recoverAsSynced(end)
	}
	return nil
}

// cutTail moves the bytes of s from c.Pos on to the quarantine. c.End is the offset there.
func (l *Log) cutTail(s *segment, f vfs.File, c Cut, neverDurable bool) (err error) {
	pos := c.Pos
	c.File, c.Bytes = s.name(suffixLog), f.Size()-pos
	c.BatchCount, _ = countWhole(f, pos, c.End) // as far as it can be read
	// Bytes that were never durable are copied if the disk allows it. They must not keep the partition offline.
	if c.Quarantine, err = l.copyTail(f, c); err != nil && !neverDurable {
		return err
	}
	if !sabotage.On(sabotage.KeepTail) {
		if err := f.Truncate(pos); err != nil {
			return err
		}
		s.reserved = pos
	}
	if l.o.Events.TailCut != nil {
		l.o.Events.TailCut(l.o.TopicPartition, c)
	}
	return nil
}

// countWhole counts the valid batches of f from pos on, where offset due is expected. On error it returns the count so
// far.
func countWhole(f vfs.File, pos, due int64) (n BatchCount, err error) {
	defer vfs.Catch(vfs.Arm(), f, &err)
	w := walker{f: f, limit: f.Size()}
	for pos < w.limit && err == nil {
		var b batch.Batch
		if b, err = w.whole(pos); isDamage(err) {
			pos, due, err = w.resync(pos, due+1, math.MaxInt64)
		} else if err == nil {
			n.Batches++
			if !b.Control() {
				n.Records += int64(b.Count())
			}
			pos += int64(len(b))
			n.end = pos
			due += int64(b.LastOffsetDelta()) + 1
		}
	}
	return n, err
}

// copyTail copies the bytes of c to the quarantine, durably, and returns the copy's name.
func (l *Log) copyTail(f vfs.File, c Cut) (string, error) {
	if err := l.makeQuarantine(); err != nil {
		return "", err
	}
	suffix := ".tail"
	if c.Batches > 0 {
		suffix = fmt.Sprintf(".%d-batches.tail", c.Batches)
	}
	name := l.quarantineName(c.End, suffix)
	out, err := createEmpty(l.o.FS, name) // left by an interrupted recovery
	if err != nil {
		return "", err
	}
	keepPrivate(l.o.FS, name, f.Name())
	err = copyReadable(out, f, c.Pos, c.BatchCount.end)
	if err == nil {
		err = out.Sync()
	}
	if err = errors.Join(err, out.Close()); err != nil {
		return "", errors.Join(err, l.o.FS.Remove(name))
	}
	return name, l.o.FS.SyncDir(l.o.Quarantine)
}

// quarantineName returns the path in the quarantine for bytes from the given offset. The name includes the leader epoch, which rises
// with each recovery, so only a repeated recovery reuses a name.
func (l *Log) quarantineName(offset int64, suffix string) string {
	rest := fmt.Sprintf("-%d.epoch-%d.%0*d%s", l.o.TopicPartition.Partition, l.o.Epoch, digits, offset, suffix)
	return path.Join(l.o.Quarantine, vfs.FitName(l.o.TopicPartition.Topic, rest))
}

// makeQuarantine durably creates the directory. An existing one may not have been synced before a crash.
func (l *Log) makeQuarantine() error {
	if err := l.o.FS.Mkdir(l.o.Quarantine); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	keepPrivate(l.o.FS, l.o.Quarantine, l.o.Dir, path.Dir(l.o.Dir))
	return l.o.FS.SyncDir(path.Dir(l.o.Quarantine))
}

const copyChunk = 256 << 10

// copyReadable copies src from pos on. Unreadable pages count as zeros. Trailing zeros are reserved space and are
// omitted, except before position keep: a batch may end in zeros.
func copyReadable(dst, src vfs.File, pos, keep int64) error {
	const page = 4 << 10
	buf := make([]byte, copyChunk)
	for at, size := pos, src.Size(); at < size; at += copyChunk {
		b := buf[:min(size-at, copyChunk)]
		if _, err := src.ReadAt(b, at); err != nil {
			for i := 0; i < len(b); {
				p := b[i:min(len(b), i+page-int((at+int64(i))%page))]
				if n, err := src.ReadAt(p, at+int64(i)); err != nil {
					clear(p[n:])
				}
				i += len(p)
			}
		}
		if !allZero(b) || at < keep {
			if _, err := dst.WriteAt(b, at-pos); err != nil {
				return err
			}
		}
	}
	return nil
}

// moveAway quarantines a segment after the log end, or deletes it if it is empty.
func (l *Log) moveAway(base, end int64) error {
	name := fileName(l.o.Dir, base, suffixLog)
	f, err := l.o.FS.OpenRead(name)
	if err != nil {
		return err
	}
	c := Cut{End: end, File: name, Bytes: f.Size()}
	c.BatchCount, _ = countWhole(f, 0, base) // as far as it can be read
	dirty, err := nonZero(f, 0, c.Bytes)
	dirty = dirty || err != nil
	if err := f.Close(); err != nil {
		return err
	}
	for _, suffix := range []string{suffixIndex, suffixTimeIndex} {
		if err := removeFile(l.o.FS, fileName(l.o.Dir, base, suffix)); err != nil {
			return err
		}
	}
	if !dirty {
		return removeFile(l.o.FS, name)
	}
	if c.Quarantine, err = l.setAside(name, base); err != nil {
		return err
	}
	if l.o.Events.TailCut != nil {
		l.o.Events.TailCut(l.o.TopicPartition, c)
	}
	return nil
}

// setAside moves a file of the partition to the quarantine and returns its name there. The partition's directory is not
// synced.
func (l *Log) setAside(name string, offset int64) (to string, err error) {
	if err := l.makeQuarantine(); err != nil {
		return "", err
	}
	to = l.quarantineName(offset, suffixLog)
	for i := 1; ; i++ { // after a clean shutdown the epoch does not rise
		if _, err := l.o.FS.Stat(to); errors.Is(err, fs.ErrNotExist) {
			break
		} else if err != nil {
			return "", err
		}
		to = l.quarantineName(offset, fmt.Sprintf(".%d%s", i, suffixLog))
	}
	if err := l.o.FS.Rename(name, to); err != nil {
		return "", err
	}
	return to, l.o.FS.SyncDir(l.o.Quarantine)
}

// nonZero reports whether any byte of f in [pos, size) is not zero.
func nonZero(f vfs.File, pos, size int64) (yes bool, err error) {
	defer vfs.Catch(vfs.Arm(), f, &err)
	var buf []byte
	for pos < size {
		n := min(size-pos, copyChunk)
		b, err := f.Window(pos, int(n), &buf)
		if err != nil {
			return false, err
		}
		if !allZero(b) {
			return true, nil
		}
		pos += n
	}
	return false, nil
}

func allZero(b []byte) bool { return bytes.Count(b, []byte{0}) == len(b) }

// Quarantined is a file in the quarantine.
type Quarantined struct {
	kafka.TopicPartition       // from the file's name, in which a very long topic name is cut short
	Offset               int64 // at which the log ended, or the segment's base offset
	File                 string
	BatchCount
	Err error // why the file could not be read to its end
}

var quarantinedName = regexp.MustCompile(`^(.+)-(\d{1,9})\.epoch-\d+\.(\d{20})\.`)

// ListQuarantine reads the files that recovery has put into dir, which may be missing, and calls fn with each.
func ListQuarantine(ctx context.Context, fsys vfs.FS, dir string, fn func(Quarantined)) error {
	infos, err := fsys.List(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, i := range infos {
		if ctx.Err() != nil {
			return kafka.ContextError(ctx)
		}
		if i.Dir {
			continue
		}
		q := Quarantined{File: path.Join(dir, i.Name)}
		if m := quarantinedName.FindStringSubmatch(i.Name); m != nil {
			partition, _ := strconv.Atoi(m[2])
			q.Topic, q.Partition = m[1], int32(partition)
			q.Offset, _ = strconv.ParseInt(m[3], 10, 64)
		}
		f, err := fsys.OpenRead(q.File)
		if err == nil {
			q.BatchCount, err = countWhole(f, 0, q.Offset)
			err = errors.Join(err, f.Close())
		}
		q.Err = err
		if !errors.Is(err, fs.ErrNotExist) {
			fn(q)
		}
	}
	return nil
}
