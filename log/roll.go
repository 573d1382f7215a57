package log

import (
	"errors"
	"io/fs"
	"time"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// roll seals the active segment, if there is one, and creates the next, with room for a batch of size bytes. The
// recovery point moves in between, so a crash can tear only the last segment.
func (l *Log) roll(old *segment, size int64) (*segment, error) {
	end := l.end.Load()
	if old != nil {
		if err := l.seal(old, true); err != nil {
			return nil, err
		}
		if err := l.sealTxns(old); err != nil {
			return nil, err
		}
		if err := l.checkpoint(end, true); err != nil {
			return nil, err
		}
	}
	s := l.newSegment(end)
	f, err := l.o.FS.Create(s.name(suffixLog), max(l.settings.Load().SegmentBytes, size))
	if err != nil {
		return nil, l.storageError(err)
	}
	s.setFile(f)
	s.syncedSize.Store(0)
	l.o.Files.opened(s, l)
	s.indexes.Store(newIndexes(end))
	if !l.unsyncedNames.Load() && !sabotage.On(sabotage.NoDirSync) {
		if err := l.o.FS.SyncDir(l.o.Dir); err != nil {
			s.unref()
			return nil, l.fail(err)
		}
	}
	l.mu.snapshot = 0
	if old != nil {
		old.markSealed(end)
	}
	l.segments.Store(l.segments.Load().with(s))
	if old != nil && l.o.Events.Rolled != nil {
		l.o.Events.Rolled()
	}
	return s, nil
}

// Roll seals the active segment unless it is empty, and returns the end offset and the size of the sealed segments.
func (l *Log) Roll() (sealedEnd, bytes int64, err error) {
	l.segmentsMu.Lock()
	defer l.segmentsMu.Unlock()
	if err := l.usable(); err != nil {
		return 0, 0, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if s := l.segments.Load().active; s != nil && s.written.Load() > 0 {
		err = l.rollNow(s)
	}
	sealedEnd = l.end.Load()
	return sealedEnd, l.SealedBytes(sealedEnd), l.wrapDiskFull(err)
}

// SealedBytes returns the size of the sealed segments that begin below an offset.
func (l *Log) SealedBytes(below int64) (bytes int64) {
	for _, s := range l.segments.Load().sealed() {
		if s.base < below {
			bytes += s.sealedSize.Load()
		}
	}
	return bytes
}

// seal trims a segment to its end, writes its indexes and the producer state at that end. It syncs the segment, and with
// syncHints the others too.
func (l *Log) seal(s *segment, syncHints bool) error {
	end := s.written.Load()
	if s.sealedAt == end {
		return nil // an earlier roll got this far
	}
	f, err := s.open()
	if err != nil {
		return l.storageError(err)
	}
	if s.reserved != end {
		if err := l.trim(s, f, end); err != nil {
			return l.storageError(err)
		}
	}
	// The data first: the indexes are hints about it. If only the trim is new, a power cut can bring back no more than zeros.
	if syncHints || l.synced.Load() < l.end.Load() || l.unsyncedNames.Load() {
		if err := l.syncExclusive(f); err != nil {
			return err
		}
	}
	_ = l.storeAppendTime(s) // if the store has failed, so does the recovery point that follows
	s.sealTimeIndex()
	if err := s.writeIndexes(l.o.FS, syncHints); err != nil {
		return l.storageError(err)
	}
	if err := l.sealProducers(s, syncHints); err != nil {
		return l.storageError(err)
	}
	s.sealedAt = end
	return nil
}

// sealProducers writes the producer snapshot at the end of s. If s is empty, the existing snapshot at its base is kept: a
// crash during a rewrite would lose that snapshot, and a replay of older segments would miss the batches that compaction has removed.
func (l *Log) sealProducers(s *segment, sync bool) error {
	if s.written.Load() == 0 && l.mu.lastSnapshot == s.base && s.base > 0 {
		return nil
	}
	if err := l.writeSnapshot(l.takeSnapshot(s, l.mu.closed), sync); err != nil {
		return err
	}
	_ = l.dropSnapshot(s) // a failure only costs space
	return nil
}

// trim frees the space reserved after a segment's end. It tries to keep the modification time, which retention may use.
func (l *Log) trim(s *segment, f vfs.File, end int64) error {
	info, serr := l.o.FS.Stat(s.name(suffixLog))
	if err := f.Truncate(end); err != nil {
		return err
	}
	s.reserved = end
	if serr == nil {
		_ = l.o.FS.SetModTime(s.name(suffixLog), info.ModTime)
	}
	return nil
}

// sealTimeIndex adds the last entry of a sealed segment's time index: its greatest timestamp.
func (s *segment) sealTimeIndex() {
	if s.maxTime.Timestamp >= 0 {
		s.indexes.Load().times.Append(s.maxTime.Timestamp, s.maxTime.Offset)
	}
}

// syncExclusive syncs the active segment, never at the same time as a group commit. Of two concurrent syncs the kernel
// reports an error to only one, and a sync after a failed one proves nothing. mu is held.
func (l *Log) syncExclusive(f vfs.File) error {
	l.flush.begin(true)
	defer l.flush.end()
	return l.syncActive(f, true)
}

// syncActive is syncExclusive for the holder of flush.running. Without withNames it opens no file, and the records are not yet durable
// if their names are not.
func (l *Log) syncActive(f vfs.File, withNames bool) error {
	if err := l.Err(); err != nil {
		return err
	}
	if withNames {
		if err := l.syncNames(); err != nil {
			return err
		}
	}
	if err := l.syncFile(f); err != nil {
		return l.failSync(err)
	}
	s := l.segments.Load().active
	s.syncedSize.Store(s.written.Load())
	if !l.unsyncedNames.Load() {
		l.onSynced(l.end.Load())
	}
	return nil
}

func (l *Log) syncFile(f vfs.File) error {
	began := time.Now()
	defer func() {
		l.o.Counts.Syncs.Add(1)
		took := time.Since(began)
		l.o.Counts.SyncNanos.Add(int64(took))
		l.o.Counts.SyncTimes.Observe(took)
	}()
	if l.o.Syncs != nil {
		l.o.Syncs <- struct{}{}
		defer func() { <-l.o.Syncs }()
	}
	err := f.Sync()
	if sabotage.On(sabotage.RetrySync) {
		if err != nil {
			err = f.Sync()
		}
	}
	return err
}

// writeIndexes brings the index files up to date: entries are added after those that were saved.
func (s *segment) writeIndexes(fsys vfs.FS, sync bool) error {
	x := s.indexes.Load()
	n, m := x.offsets.Len(), x.times.Len()
	if a := s.aborted.Load(); a != nil {
		if err := writeTail(fsys, s.name(suffixTxnIndex), a.AppendTo, s.saved.aborted, index.AbortedEntrySize,
			sync); err != nil {
			return err
		}
		s.saved.aborted = a.Len()
	}
	if err := writeTail(fsys, s.name(suffixIndex), x.offsets.AppendTo, s.saved.offsets, index.OffsetEntrySize,
		sync); err != nil {
		return err
	}
	if err := writeTail(fsys, s.name(suffixTimeIndex), x.times.AppendTo, s.saved.times, index.TimeEntrySize,
		sync); err != nil {
		return err
	}
	s.saved.offsets, s.saved.times = n, m
	return nil
}

// writeTail brings an index file up to date with the entries from encode. saved is how many the file already has.
func writeTail(fsys vfs.FS, name string, encode func(dst []byte, from int) []byte, saved, size int, sync bool) (err error) {
	var f vfs.File
	if saved > 0 {
		if err = Unshare(fsys, name, int64(saved*size)); err == nil {
			f, err = fsys.Open(name, 0)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	if f == nil {
		return writeFile(fsys, name, encode(nil, 0), sync)
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	at := int64(saved * size)
	if err := f.Truncate(at); err != nil {
		return err
	}
	if b := encode(nil, saved); len(b) > 0 {
		if _, err := f.WriteAt(b, at); err != nil {
			return err
		}
	}
	if sync {
		return f.Sync()
	}
	return nil
}
