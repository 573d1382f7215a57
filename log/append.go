package log

import (
	"cmp"
	"errors"
	"fmt"
	"math"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// Appended is the result of an append. The compiler keeps it in registers as long as it has at most four fields.
type Appended struct {
	Base, Last int64 // offsets of its first and last record
	Time       int64 // log append time in ms; 0: the records keep their timestamps
	Duplicate  bool  // it was there already; nothing was written
}

// Append sets the next offsets and the log's leader epoch in b, copies it into the active segment and publishes it. It
// does not keep b. The caller validates batches of Kafka clients first.
//
// An error means that nothing was appended, unless it matches kafka.ErrOutcomeUnknown. Errors of the producer are
// kafka.ErrOutOfOrderSequence, kafka.ErrFenced and those of Options.MayBegin. kafka.ErrDiskFull ends when there is
// space.
func (l *Log) Append(b batch.Batch) (Appended, error) { return l.AppendWith(b, AppendOptions{}) }

// AppendOptions describes one append. The zero value is that of Append.
type AppendOptions struct {
	// Awaited says that the producer waits for a sync of the batch. The high watermark stays before the batch until it is durable.
	Awaited bool
	// LostFrom is the offset from which the log has lost acknowledged records. A producer that has appended nothing since the loss may
	// skip the sequence numbers of its lost batches.
	LostFrom int64
	// Keep is how many bytes of the file system the append leaves free. With 0 the log's Options decide.
	Keep int64
	// Now is the time of Options.Now, if the caller has just read it. With 0 the log reads the clock, which a small append notices.
	Now int64
}

// AppendWith appends like Append, with options.
func (l *Log) AppendWith(b batch.Batch, o AppendOptions) (Appended, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.hasOpenFile() || l.full(l.segments.Load().active, b) {
		defer l.awaitWritersTurn()()
	}
	if err := l.writable(); err != nil {
		return Appended{}, err
	}
	p := l.producer(b.ProducerID())
	dup, err := p.checkSequence(b)
	if err != nil && !(errors.Is(err, kafka.ErrOutOfOrderSequence) && p.skipsLostBatches(b, o.LostFrom)) {
		return Appended{}, err
	}
	if dup != nil {
		return Appended{Base: dup.base(), Last: dup.lastOffset, Duplicate: true}, nil
	}
	if l.o.MayBegin != nil && b.Transactional() && (p == nil || p.first < 0) {
		if err := l.o.MayBegin(b.ProducerID(), b.ProducerEpoch()); err != nil {
			return Appended{}, err
		}
	}
	return l.write(p, b, o)
}

// IsNext reports whether b follows its producer's last batch, so that Append would neither refuse its epoch or sequence, nor take it for
// a duplicate.
func (l *Log) IsNext(b batch.Batch) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	dup, err := l.producer(b.ProducerID()).checkSequence(b)
	return dup == nil && err == nil
}

// writable returns an error if the log accepts no appends. mu is held.
func (l *Log) writable() error {
	if l.mu.closed {
		return kafka.ErrClosed
	}
	if l.o.ReadOnly {
		return fmt.Errorf("%s: %w", l.o.TopicPartition, kafka.ErrReadOnly)
	}
	return l.Err()
}

// write appends a batch that has passed Append's checks. p is its producer, if known. mu is held.
func (l *Log) write(p *producer, b batch.Batch, o AppendOptions) (Appended, error) {
	at := l.appendTime(b)
	s, err := l.prepare(b, o.Keep)
	if err != nil {
		return Appended{}, err
	}
	l.noteAppend(s, max(s.maxTime.Timestamp, b.MaxTimestamp()), o.Now)
	l.o.Gate.pass()
	base := l.end.Load()
	b.SetOffset(base, l.o.Epoch)
	pos, f := s.written.Load(), *s.file.Load()
	if _, err := f.WriteAt(b, pos); err != nil {
		if errors.Is(err, vfs.ErrNoSpace) {
			// On file systems without reservations, a full disk shows only at the write.
			if terr := f.Truncate(pos); terr == nil {
				s.reserved = pos
				return Appended{}, l.diskFull(err)
			}
		}
		return Appended{}, kafka.OutcomeUnknown(l.fail(err))
	}
	s.indexBatch(b, pos, l.settings.Load().IndexInterval)
	p, t := l.mu.producers.update(p, b)
	l.mu.recent = p
	if t != (txnChange{}) {
		l.trackTxn(s, p, b, t)
	}
	s.written.Store(pos + int64(len(b)))
	l.o.Counts.appended(b.Count(), len(b))
	l.sketch.add(b, kafka.NoTimestamp)
	last := b.LastOffset()
	l.assertPublishable(s, b)
	if o.Awaited {
		l.awaited.add(base, last+1)
	}
	l.end.Store(last + 1)
	if t.ended {
		first := l.mu.open.firstOffset()
		l.assertStableMoves(first)
		l.firstUnstable.Store(first)
	}
	return Appended{Base: base, Last: last, Time: at}, nil
}

// appendTime stamps b with the log append time, if configured. That time never decreases, even if the clock does.
func (l *Log) appendTime(b batch.Batch) int64 {
	if !l.settings.Load().AppendTime {
		return 0
	}
	now := l.o.Now()
	if s := l.segments.Load().active; l.mu.appended == 0 && s != nil && isPlausible(s.maxTime.Timestamp, now) {
		l.mu.appended = s.maxTime.Timestamp // from before Open
	}
	l.mu.appended = max(l.mu.appended, now)
	b.SetAppendTime(l.mu.appended)
	return l.mu.appended
}

// producer returns a producer's state, or nil if it is unknown.
func (l *Log) producer(id int64) *producer {
	if p := l.mu.recent; p != nil && p.id == id {
		return p
	}
	return l.mu.producers[id]
}

func (l *Log) diskFull(err error) error {
	return fmt.Errorf("%s: %w: %w", l.o.TopicPartition, kafka.ErrDiskFull, err)
}

// indexBatch adds index entries for the batch at pos if more than interval bytes have been written since the last entry. As in Kafka,
// this batch is not counted yet, so the first batch of a segment never gets an entry.
func (s *segment) indexBatch(b batch.Batch, pos, interval int64) {
	t := b.MaxTimestamp()
	if s.firstTime < 0 {
		s.firstTime = t
	}
	if t > s.maxTime.Timestamp {
		s.maxTime = index.TimeEntry{Timestamp: t, Offset: b.LastOffset()}
	}
	if s.unindexed > interval {
		x := s.indexes.Load()
		x.offsets.Append(b.LastOffset(), int32(pos))
		x.times.Append(s.maxTime.Timestamp, s.maxTime.Offset)
		s.unindexed = 0
	}
	s.unindexed += int64(len(b))
}

// prepare returns the active segment with room for b. See AppendOptions for keep.
func (l *Log) prepare(b batch.Batch, keep int64) (*segment, error) {
	if err := l.markDirty(); err != nil {
		return nil, err
	}
	s := l.segments.Load().active
	size := int64(len(b))
	if s == nil || l.full(s, b) {
		next, err := l.roll(s, size)
		if err != nil {
			return nil, err
		}
		s = next
	}
	if _, err := s.open(); err != nil {
		return nil, l.storageError(err)
	}
	size += s.written.Load()
	if size <= s.reserved {
		return s, nil
	}
	usual := l.o.MinFree
	if l.o.Reserve != nil {
		usual = l.o.Reserve()
	}
	if b.Control() { // markers unblock readers, so they may use more of the disk
		keep = l.lastReserve()
	}
	return s, l.reserve(s, size, usual, cmp.Or(keep, usual))
}

// lastReserve returns the bytes that even markers and compaction leave free. It does not grow with a large MinFree, which others on a
// shared disk may have used up.
func (l *Log) lastReserve() int64 { return min(l.o.MinFree/4, 128<<20) }

// full reports whether b needs a new segment.
func (l *Log) full(s *segment, b batch.Batch) bool {
	size, set := s.written.Load(), l.settings.Load()
	if size == 0 {
		return false
	}
	if size+int64(len(b)) > set.SegmentBytes {
		return true
	}
	if l.end.Load()+int64(b.LastOffsetDelta())-s.base > math.MaxInt32 {
		return true
	}
	if b.MaxTimestamp()-s.firstTime > set.SegmentAge.Milliseconds() {
		return true
	}
	x := s.indexes.Load()
	return x.offsets.Full(set.IndexBytes) || x.times.Full(set.IndexBytes)
}

// storageError classifies an error that left the log unchanged. Anything but a lack of space or files fails the log.
func (l *Log) storageError(err error) error {
	if errors.Is(err, vfs.ErrNoSpace) {
		return l.diskFull(err)
	}
	if vfs.IsTooManyOpen(err) {
		return fmt.Errorf("%s: %w", l.o.TopicPartition, kafka.Storage(err)) // transient
	}
	return l.fail(err)
}

// Reservation grows by doubling between these bounds: an idle partition costs little, a busy one few system calls.
const (
	reserveMin = 64 << 10
	reserveMax = 64 << 20
)

// reserve allocates blocks for size bytes of the segment's file, and leaves keep bytes free on the file system. It allocates ahead
// only if that leaves the usual number of bytes free.
func (l *Log) reserve(s *segment, size, usual, keep int64) error {
	if size <= s.reserved {
		return nil
	}
	step := min(max(s.reserved, reserveMin), reserveMax)
	want := min(s.reserved+step, max(l.settings.Load().SegmentBytes, size))
	want = max(want, size)
	if err := l.reserveTo(s, want, usual); err != nil {
		// The batch alone may fit where the full step did not.
		if (want == size && keep == usual) || !errors.Is(err, kafka.ErrDiskFull) {
			return err
		}
		return l.reserveTo(s, size, keep)
	}
	return nil
}

func (l *Log) reserveTo(s *segment, size, keep int64) error {
	if keep > 0 {
		free, _, err := l.o.FS.Free(l.o.Dir)
		if err != nil {
			return l.storageError(err)
		}
		if free-(size-s.reserved) < keep {
			return l.diskFull(fmt.Errorf("%d bytes free, %d are kept", free, keep))
		}
	}
	if err := (*s.file.Load()).Reserve(size); err != nil {
		return l.storageError(err)
	}
	s.reserved = size
	return nil
}
