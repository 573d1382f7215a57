package log

import (
	"context"
	"errors"
	"io/fs"
	"math"
	"path"
	"sync"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/journal"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// A log is durable up to an offset if its segment is synced that far, or if the engine's journal has the rest. This
// file is the log's side of the journal.

// staging is what a log has copied into the journal.
type staging struct {
	writer *journal.Writer // nil without a journal
	dir    string          // the name of the log's directory

	mu struct {
		sync.Mutex
		group   *journal.SyncGroup // of the last copy; nil before the first
		segment *segment           // the segment that the last copy came from
		pos     int64              // the position after the last copy in that segment
		end     int64              // the offset after the last copy
	}
}

func (l *Log) joinJournal() {
	if l.o.Journal != nil && !l.o.ReadOnly {
		l.staging.writer = l.o.Journal.NewWriter(l.advance)
		l.staging.dir = path.Base(l.o.Dir)
	}
}

// protectJournal restricts the journal's permissions to those of the log's files. Call it before the journal gets any of the log's
// records.
func (l *Log) protectJournal() {
	if l.staging.writer == nil {
		return
	}
	names := []string{l.o.Dir}
	if s := l.segments.Load().active; s != nil {
		names = append(names, s.name(suffixLog))
	}
	l.o.Journal.Protect(vfs.PrivacyOf(l.o.FS, names...))
}

func (l *Log) journalTarget(s *segment) journal.Target {
	return journal.Target{Partition: l.staging.dir, TopicID: l.o.TopicID, Number: s.base}
}

// WaitDurable returns nil once every offset below upto survives a power cut. It shares a sync of the journal with other callers if they
// are waiting for other files, or if many of them are waiting for small records of this log. Otherwise it calls WaitSynced.
func (l *Log) WaitDurable(ctx context.Context, upto int64) error {
	if l.durable.Load() >= upto {
		return nil
	}
	group, worthCopying := l.findSyncGroup(upto)
	if worthCopying {
		if l.staging.writer.BeginOwnSync() {
			defer l.staging.writer.EndOwnSync()
		} else {
			group = l.stage(upto)
		}
	}
	if group != nil {
		if group.Wait(ctx) == nil {
			return nil
		}
		if ctx.Err() != nil {
			return kafka.ContextError(ctx)
		}
	}
	// The journal has not made the records durable, so the segment needs its own sync, unless one has covered them meanwhile.
	if l.durable.Load() >= upto {
		return nil
	}
	return l.WaitSynced(ctx, upto)
}

// Stage copies the records below upto into the journal, without waiting for a sync. If it returns true, the records become durable with
// the journal's next sync group at the latest, and reopening the log cannot lose them. It returns false if the log has too many
// unsynced bytes to copy, or if the log or the journal has failed.
func (l *Log) Stage(upto int64) bool {
	if l.durable.Load() >= upto {
		return true
	}
	group := l.stage(upto)
	if group == nil {
		// stage also returns nil if a sync has covered the records meanwhile.
		return l.durable.Load() >= upto
	}
	return !group.Failed()
}

// StageAhead copies records into the journal like Stage, on behalf of another goroutine that is going to wait for them. The call counts
// as a caller of the sync group, so the leader of the next sync waits for as many callers.
func (l *Log) StageAhead(upto int64) {
	if l.durable.Load() >= upto {
		return
	}
	if group := l.stage(upto); group != nil {
		group.Join()
	}
}

// findSyncGroup returns the journal's sync group that covers the records below upto. If there is none, worthCopying reports whether
// stage may succeed.
func (l *Log) findSyncGroup(upto int64) (group *journal.SyncGroup, worthCopying bool) {
	if l.staging.writer == nil {
		return nil, false
	}
	staged := &l.staging.mu
	staged.Lock()
	defer staged.Unlock()
	if upto <= staged.end {
		return staged.group, false
	}
	_, _, worthCopying = l.unstagedRange(l.segments.Load().active)
	return nil, worthCopying
}

// unstagedRange returns the range of bytes of s that are neither synced nor staged. ok is false if the range is unknown, or too large for
// the journal. staging.mu is held.
func (l *Log) unstagedRange(s *segment) (from, to int64, ok bool) {
	if s == nil || l.unsyncedNames.Load() { // the journal cannot be written back into a segment that has lost its name
		return 0, 0, false
	}
	from = s.syncedSize.Load()
	if from < 0 {
		// Between recovery and the first sync, it is unknown where the unsynced bytes begin.
		return 0, 0, false
	}
	if l.staging.mu.segment == s {
		from = max(from, l.staging.mu.pos)
	}
	to = s.written.Load()
	return from, to, to-from <= journal.MaxEnd
}

// copyBuffers holds the buffers of stage, as *[]byte.
var copyBuffers = sync.Pool{New: func() any { return new([]byte) }}

// stage copies the log's unsynced bytes into the journal, unless the journal already has the records below upto. It returns the sync
// group of these records, or nil.
func (l *Log) stage(upto int64) *journal.SyncGroup {
	if l.staging.writer == nil {
		return nil
	}
	staged := &l.staging.mu
	staged.Lock()
	defer staged.Unlock()
	if upto <= staged.end {
		return staged.group
	}

	end := l.end.Load() // before the segment: see segment.sealedSize
	s := l.segments.Load().active
	from, to, small := l.unstagedRange(s)
	if !small || upto > end || l.Err() != nil || l.closing.Load() || !s.acquire() {
		return nil
	}
	defer s.unref()
	f := s.file.Load()
	if f == nil {
		return nil // a file is closed only once it is synced
	}

	buf := copyBuffers.Get().(*[]byte)
	defer copyBuffers.Put(buf)
	data, err := copyBatches(*f, from, to, end, buf)
	if err != nil {
		return nil // the file's own sync will report the cause
	}
	if len(data) == 0 {
		l.onSynced(end) // a sync or a roll has covered more than it knew
		return nil
	}

	group := l.staging.writer.Stage(l.journalTarget(s), vfs.Patch{Pos: from, Data: data}, end)
	if group != nil {
		staged.group, staged.segment = group, s
		staged.pos, staged.end = from+int64(len(data)), end
	}
	return group
}

// copyBatches copies the batches in the bytes [from, to) of f that lie below the offset end. It checks the copy, since
// the kernel may have dropped a page that it could not write.
func copyBatches(f vfs.File, from, to, end int64, buf *[]byte) (data []byte, err error) {
	if from >= to {
		return nil, nil
	}
	defer vfs.Catch(vfs.Arm(), f, &err)
	window, err := f.Window(from, int(to-from), buf)
	if err != nil {
		return nil, err
	}
	*buf = append((*buf)[:0], window...)

	size := 0
	for size < len(*buf) {
		b, err := firstBatch((*buf)[size:])
		if err != nil {
			return nil, err
		}
		if b.BaseOffset() >= end {
			break // it is being published
		}
		size += len(b)
	}
	return (*buf)[:size], nil
}

// firstBatch returns the batch that data begins with, if that is whole and valid.
func firstBatch(data []byte) (batch.Batch, error) {
	if len(data) < batch.HeaderSize {
		return nil, batch.ErrHeader
	}
	size := batch.Batch(data).Size()
	if size < batch.HeaderSize || size > len(data) {
		return nil, batch.ErrHeader
	}
	return data[:size], batch.Check(data[:size])
}

// Journalled reports whether some durable records rely on the journal.
func (l *Log) Journalled() bool { return l.synced.Load() < l.durable.Load() }

// NeedsJournal reports whether the journal must be kept because it holds records of this log, durable or not.
func (l *Log) NeedsJournal() bool { return l.staging.writer != nil && l.staging.writer.NeedsJournal() }

// LeaveJournal frees the log's records in the journal. Call it only once the deletion of the log is durable.
func (l *Log) LeaveJournal() {
	if l.staging.writer != nil {
		l.staging.writer.Free()
	}
}

// WriteBack writes the staged records of a failed log from the journal back into the segment, and makes them durable there. It must
// succeed between Quiesce and the next Open: a staged record may come back after any crash, so no other record may take its place.
func (l *Log) WriteBack() error {
	staged := &l.staging.mu
	staged.Lock()
	defer staged.Unlock()
	if !l.NeedsJournal() {
		return nil
	}
	s := staged.segment
	patches, err := l.staging.writer.Staged(l.journalTarget(s))
	if err != nil {
		return err
	}

	if err := Unshare(l.o.FS, s.name(suffixLog), math.MaxInt64); err != nil { // a backup may be copying it
		return err
	}
	if l.syncFailed.Load() {
		if err := l.dropUnsynced(s, staged.pos, staged.end); err != nil {
			return err
		}
	}
	if err := journal.WriteBack(l.o.FS, s.name(suffixLog), patches); err != nil {
		l.syncFailed.Store(true)
		return err
	}
	l.onSynced(staged.end)
	return nil
}

// dropUnsynced truncates s to the end of its last successful sync. Later pages cannot be repaired by writing them again; see
// TrustedEnd. pos and offset are the end of the staged records. Any bytes after that end are quarantined as a torn tail.
func (l *Log) dropUnsynced(s *segment, pos, offset int64) (err error) {
	f, err := l.o.FS.Open(s.name(suffixLog), 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()

	synced := s.syncedSize.Load()
	pos = max(pos, synced)
	if tail, err := nonZero(f, pos, f.Size()); tail || err != nil {
		if err := l.cutTail(s, f, Cut{End: offset, Pos: pos}, true); err != nil {
			return err
		}
	}
	return f.Truncate(synced)
}

// Errors of FindJournalled.
var (
	ErrNoTopicID = errors.New("partition.metadata is missing or damaged")
	// ErrNoSegment may be temporary: the directory may be a volume that is not mounted yet.
	ErrNoSegment = errors.New("the segment is missing")
)

// FindJournalled returns the segment file in dir into which the journal's bytes for t must be written. It returns "" if these bytes are
// obsolete: either the directory belongs to another topic, or the segment was sealed, and therefore synced. Compaction may have reused
// the name of a sealed segment for other bytes.
//
// If the directory's topic id cannot be read, assumedID is used. If assumedID is empty too, the error is ErrNoTopicID.
func FindJournalled(fsys vfs.FS, dir string, t journal.Target, assumedID string) (string, error) {
	infos, err := fsys.List(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", err
	}
	last := int64(-1)
	for _, info := range infos {
		if base, suffix, ok := parseName(info.Name); ok && suffix == suffixLog {
			last = max(last, base)
		}
	}
	if last > t.Number {
		// A later segment exists, so this one was synced when it was sealed.
		return "", nil
	}
	if last < t.Number {
		return "", ErrNoSegment
	}

	id, err := ReadTopicID(fsys, dir)
	switch {
	case errors.Is(err, fs.ErrNotExist) && assumedID == "":
		return "", ErrNoTopicID
	case errors.Is(err, fs.ErrNotExist):
		id = assumedID
	case err != nil:
		return "", err
	}
	if sabotage.On(sabotage.ReplayAnyTopic) {
		id = t.TopicID
	}
	if id != t.TopicID {
		return "", nil
	}
	return fileName(dir, t.Number, suffixLog), nil
}

// JournalledEnd returns the offset after the batches in a patch of a segment.
func JournalledEnd(p vfs.Patch) (end int64) {
	for data := p.Data; len(data) > 0; {
		b, err := firstBatch(data)
		if err != nil {
			break
		}
		end = b.LastOffset() + 1
		data = data[len(b):]
	}
	return end
}
