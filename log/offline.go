package log

import (
	"encoding/binary"
	"fmt"
	"math"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// This file serves tools that read and write a log's files without opening the log.

// Span is a part of a segment file: one valid batch, or the bytes between two valid batches.
type Span struct {
	Pos, Size int64       // in bytes; Size is 0 for a gap in the offsets
	From, To  int64       // offsets, To exclusive; To is -1 for invalid bytes at the end of the file
	Batch     batch.Batch // nil with Err; valid until the next span
	Err       error       // why this is no batch
}

// ScanFile calls fn with every span of a segment file, which holds offsets in [from, to). Leader epochs and records are not checked. No
// checksum covers a base offset, so a jump in the offsets counts as a gap only if the next batch confirms it. Set sparse for files that
// are expected to have gaps, such as a Kafka broker's: a jump then counts as a gap unless the next batch contradicts it. ScanFile
// returns the error of fn or of reading the file.
func ScanFile(f vfs.File, from, to int64, sparse bool, fn func(Span) error) (err error) {
	defer vfs.Catch(vfs.Arm(), f, &err)
	w := walker{f: f, limit: f.Size()}
	for pos := int64(0); pos < w.limit; {
		s, err := w.span(pos, from, to, sparse)
		if err == nil {
			err = fn(s)
		}
		if err != nil {
			return err
		}
		pos, from = pos+s.Size, s.To
	}
	return nil
}

// span returns the span that begins at pos, where offset due is expected: a valid batch, a gap in the offsets, or invalid bytes. See
// ScanFile for to and sparse.
func (w *walker) span(pos, due, to int64, sparse bool) (Span, error) {
	b, bad := w.whole(pos)
	if bad != nil && !isDamage(bad) {
		// The bytes could not be read, which does not show that they are damaged.
		return Span{}, bad
	}
	if bad == nil {
		base := b.BaseOffset()
		last := b.LastOffset()
		size := int64(len(b))
		if base == due && last < to {
			return Span{Pos: pos, Size: size, From: due, To: last + 1, Batch: b}, nil
		}
		bad = fmt.Errorf("%w: offsets %d to %d where %d is due", batch.ErrHeader, base, last, due)
		// The batch is intact but begins too late. Either the offsets before it are missing, or its base offset is damaged, since no
		// checksum covers that field. The next batch tells which: it continues these offsets only if they are right.
		if base > due && last < to {
			next, _, err := w.header(pos + size)
			if (err == nil && next.BaseOffset() == last+1) || (sparse && !w.offsetTooHigh(pos, due)) {
				// A gap has no bytes. The next call reads this batch again, and its offset is due then.
				return Span{Pos: pos, From: due, To: base, Err: errMissing}, nil
			}
		}
	}
	// This is damage, and it reaches to the next valid batch. It stands for at least one offset, so that batch begins after due.
	// The min keeps the sum from overflowing.
	at, base, err := w.resync(pos, min(due, math.MaxInt64-1)+1, to-1)
	return Span{Pos: pos, Size: at - pos, From: due, To: base, Err: bad}, err
}

// Snapshot is the content of a producer snapshot.
type Snapshot struct {
	Producers []ProducerState
	Aborted   *index.Aborted // of the segment that was active; may be nil
	// The owner. TopicID is "" in a Kafka broker's file.
	TopicID   string
	Partition int32
	Offset    int64
}

// DecodeSnapshot checks and decodes a producer snapshot. The result does not alias b.
func DecodeSnapshot(b []byte) (Snapshot, error) {
	ps, ms, owner, err := decodeProducers(b)
	s := Snapshot{Producers: ps.states(), Aborted: ms.aborted}
	if len(owner) > 0 {
		s.TopicID = string(owner[:metadataID])
		s.Partition = int32(binary.BigEndian.Uint32(owner[metadataID:]))
		s.Offset = int64(binary.BigEndian.Uint64(owner[metadataID+4:]))
	}
	return s, err
}

// Indexer derives a log's other files from its batches. Not safe for concurrent use.
type Indexer struct {
	l   *Log
	s   *segment // nil between segments
	pos int64
}

// NewIndexer returns an Indexer for a log. Of o, it uses TopicID, TopicPartition and IndexInterval.
func NewIndexer(o Options) *Indexer {
	l := newLog(o)
	l.Configure(o.Settings)
	l.mu.producers = producers{}
	return &Indexer{l: l}
}

// Add indexes the log's next batch. The first batch after Seal begins a new segment.
func (x *Indexer) Add(b batch.Batch) {
	l := x.l
	if x.s == nil {
		x.s, x.pos = l.newSegment(b.BaseOffset()), 0
		x.s.indexes.Store(newIndexes(b.BaseOffset()))
	}
	x.s.indexBatch(b, x.pos, l.settings.Load().IndexInterval)
	x.pos += int64(len(b))
	if b.Count()-1 != b.LastOffsetDelta() {
		l.hasMarkers.Store(true) // as with markers, Backlog must not count by offsets
	}
	p := l.mu.producers[b.ProducerID()]
	l.trackTxn(x.s, p, b, p.abortIfMarkerLost(b))
	p, t := l.mu.producers.update(p, b)
	l.trackTxn(x.s, p, b, t)
}

// OpenTxns returns the transactions that are open after the last batch.
func (x *Indexer) OpenTxns() []OpenTxn { return x.l.OpenTxns() }

// Seal ends a segment of at least one batch. It returns the index files by name, and the value for
// Checkpoints.SetTxnIndex if the segment has markers.
func (x *Indexer) Seal() (files map[string][]byte, txns *TxnIndex) {
	s := x.s
	x.s = nil
	s.sealTimeIndex()
	files = map[string][]byte{
		fileName("", s.base, suffixIndex):     s.indexes.Load().offsets.AppendTo(nil, 0),
		fileName("", s.base, suffixTimeIndex): s.indexes.Load().times.AppendTo(nil, 0),
	}
	if a := s.aborted.Load(); a != nil {
		files[fileName("", s.base, suffixTxnIndex)] = a.AppendTo(nil, 0)
	}
	t := sumOf(s.aborted.Load())
	if s.hasMarkers {
		txns = &t
	}
	return files, txns
}

// Snapshot returns the producer snapshot for a new segment at offset end.
func (x *Indexer) Snapshot(end int64) []byte {
	return x.l.mu.producers.encode(markers{any: x.l.hasMarkers.Load()}, x.l.owner(end))
}
