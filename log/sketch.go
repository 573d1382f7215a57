package log

import (
	"context"
	"encoding/binary"
	"errors"
	"io/fs"
	"math"
	"slices"
	"sync"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// A sketch estimates from memory what Log.Backlog reads from the files: how many records come after an offset, and how old the first of
// them is. It divides the offsets into a bounded number of spans. Markers and aborted batches fall between the spans. When there are
// too many spans, it merges the two neighbours that lose the least precision for their age.
//
// The sketch is only a hint. Nothing but metrics depends on it, and a missing, stale or damaged sketch only costs precision.
type sketch struct {
	mu    sync.Mutex // no other lock is taken under it
	spans []span     // by offset
	end   int64      // the offset after the last batch that it knows
}

// span is a range of offsets that began and ended with a record when it was written.
type span struct {
	from, to int64
	records  int64 // less than to - from after a merge across markers, or a compaction
	time     int64 // of its first record, in ms
	producer int64 // the producer whose open transaction contains all its records, or noTxn
	asked    int64 // estimates that began in it, up to maxAsked
}

const (
	maxSpans = 64
	// recentSpans are never merged, so that a reader that keeps up gets exact counts.
	recentSpans = 8
	// spanMillis is the difference of timestamps at which a batch begins a new span.
	spanMillis = 100
	// youngMillis is added to each age, or the last seconds would take most of the spans.
	youngMillis = 10_000
	maxAsked    = 32
	noTxn       = -1
)

// add records a batch in the sketch, unless the sketch already covers it. If there are unknown offsets before the batch, their
// timestamp is the argument earlier, or the batch's own timestamp if that argument is negative.
func (d *sketch) add(b batch.Batch, earlier int64) {
	// b may be mapped, and a fault must not happen under the lock.
	next := span{
		from: b.BaseOffset(), to: b.LastOffset() + 1, records: int64(b.Count()), time: b.BaseTimestamp(), producer: noTxn,
	}
	if _, replaced := b.DeleteHorizon(); replaced || b.LogAppendTime() {
		next.time = b.MaxTimestamp()
	}
	if b.Transactional() {
		next.producer = b.ProducerID()
	}
	isControl, aborts := b.Control(), false
	if isControl {
		marker, err := b.Marker()
		aborts = err == nil && !marker.Commit
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	if next.from < d.end {
		return
	}
	if next.from > d.end {
		if earlier < 0 {
			earlier = next.time
		}
		d.moveEnd(next.from, earlier)
	}
	d.end = next.to
	switch {
	case isControl:
		d.endTxn(next.producer, aborts)
	case next.records > 0:
		d.push(next)
	}
}

// push adds offsets after all others. mu is held.
func (d *sketch) push(next span) {
	if n := len(d.spans); n > 0 {
		last := &d.spans[n-1]
		if last.to == next.from && last.producer == next.producer && distance(last.time, next.time) < spanMillis {
			last.to = next.to
			last.records += next.records
			return
		}
	}
	if len(d.spans) >= maxSpans {
		d.mergeTwo(next.time)
	}
	d.spans = append(d.spans, next)
}

// distance is the time between two timestamps, which may be any that a producer has chosen.
func distance(a, b int64) float64 { return math.Abs(float64(a) - float64(b)) }

// mergeTwo merges two neighbouring spans to make room for a new one. The records of the second span then look as old as those of the
// first. A span in which many estimates begin is where a reader is stuck, so it is the last to lose its timestamp. mu is held.
func (d *sketch) mergeTwo(now int64) {
	best, least := 1, math.Inf(1)
	for i := 1; i < len(d.spans)-recentSpans; i++ {
		s, until := &d.spans[i], d.spans[i+1].time
		lost := distance(d.spans[i-1].time, s.time) + distance(s.time, until)
		if cost := lost * float64(1+s.asked*s.asked) / (distance(until, now) + youngMillis); cost < least {
			best, least = i, cost
		}
	}
	first, second := &d.spans[best-1], d.spans[best]
	first.to = second.to
	first.records += second.records
	if first.producer != second.producer {
		first.producer = noTxn
	}
	d.spans = slices.Delete(d.spans, best, best+1)
}

// endTxn applies a producer's marker to the spans of its open transaction. An abort deletes them, and a commit turns them into ordinary
// spans. mu is held.
func (d *sketch) endTxn(producer int64, aborted bool) {
	if aborted && producer != noTxn {
		d.spans = slices.DeleteFunc(d.spans, func(s span) bool { return s.producer == producer })
		return
	}
	for i := range d.spans {
		if d.spans[i].producer == producer {
			d.spans[i].producer = noTxn
		}
	}
}

// moveEnd extends or truncates the sketch to the given log end. Each added offset counts as one record with the given time. mu is held,
// unless the sketch is not shared yet.
func (d *sketch) moveEnd(end, time int64) {
	if end == d.end {
		return
	}
	for i := range d.spans {
		d.spans[i].producer = noTxn // its marker may be among the unknown offsets
	}
	if end > d.end {
		d.push(span{from: d.end, to: end, records: end - d.end, time: time, producer: noTxn})
	}
	d.spans = slices.DeleteFunc(d.spans, func(s span) bool { return s.from >= end })
	if n := len(d.spans); n > 0 {
		last := &d.spans[n-1]
		last.to = min(last.to, end)
		last.records = min(last.records, last.to-last.from)
	}
	d.end = end
}

// correct updates a span with the result of recounting it. old is the copy of the span that was counted; since then the span may have
// grown, or be gone.
func (d *sketch) correct(old span, records, oldest int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	i := slices.IndexFunc(d.spans, func(s span) bool { return s.from == old.from })
	if i < 0 {
		return
	}
	s := &d.spans[i]
	s.records += records - old.records
	if records > 0 {
		s.time = oldest
	}
	if s.records <= 0 {
		d.spans = slices.Delete(d.spans, i, i+1)
	}
}

// estimate returns an upper bound for the number of records in [from, to), and the time of the span that holds the first of them.
func (d *sketch) estimate(from, to int64) (records, oldest int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	var first *span
	for i := len(d.spans) - 1; i >= 0 && d.spans[i].to > from; i-- {
		s := &d.spans[i]
		if offsets := min(s.to, to) - max(s.from, from); offsets > 0 {
			records += min(s.records, offsets)
			first = s
		}
	}
	if first == nil {
		return 0, kafka.NoTimestamp
	}
	first.asked = min(first.asked+1, maxAsked)
	return records, first.time
}

// encode returns the stored form, without the spans below start. All numbers are signed varints:
//
//	bytes of the log, end, then for each span:
//	from - the last span's to, to - from, records, time - the last span's time, producer
func (d *sketch) encode(start, bytes int64) []byte {
	d.mu.Lock()
	defer d.mu.Unlock()
	stored := binary.AppendVarint(binary.AppendVarint(nil, bytes), d.end)
	var last span
	for _, s := range d.spans {
		if s.to <= start {
			continue
		}
		for _, n := range [...]int64{s.from - last.to, s.to - s.from, s.records, s.time - last.time, s.producer} {
			stored = binary.AppendVarint(stored, n)
		}
		last = s
	}
	return stored
}

// decode fills an empty sketch from its stored form, and returns the stored size of the log. If ok is false, the sketch is still empty.
func (d *sketch) decode(stored []byte) (bytes int64, ok bool) {
	ok = true
	next := func() int64 {
		n, size := binary.Varint(stored)
		ok = ok && size > 0
		stored = stored[max(size, 0):]
		return n
	}
	bytes = next()
	end := next()
	var spans []span
	var last span
	for ok && len(stored) > 0 {
		var s span
		s.from = last.to + next()
		s.to = s.from + next()
		s.records = next()
		s.time = last.time + next()
		s.producer = next()
		isInOrder := last.to <= s.from && s.from < s.to && s.to <= end
		ok = ok && isInOrder && s.records > 0 && s.records <= s.to-s.from && len(spans) < maxSpans
		spans = append(spans, s)
		last = s
	}
	if !ok || bytes < 0 || end < 0 {
		return 0, false
	}
	d.spans = spans
	d.end = end
	return bytes, true
}

// alignSketch moves the end of the sketch to the log end. Open and Refresh need it, because they move the log end without reading every
// batch.
func (l *Log) alignSketch() {
	newest := int64(kafka.NoTimestamp)
	if s := l.segments.Load().active; s != nil {
		newest = s.maxTime.Timestamp
	}
	if newest < 0 && l.o.Now != nil {
		newest = l.o.Now()
	}
	l.sketch.mu.Lock()
	defer l.sketch.mu.Unlock()
	l.sketch.moveEnd(l.end.Load(), newest)
}

// RecountSketch corrects the sketch after a compaction or GC run. It uses Backlog to recount the spans in the part of the log that
// compaction or GC has processed. A span that cannot be read stays as it is.
func (l *Log) RecountSketch(ctx context.Context) {
	l.sketch.mu.Lock()
	spans := slices.Clone(l.sketch.spans)
	l.sketch.mu.Unlock()
	for _, s := range spans {
		from := max(s.from, l.StartOffset())
		mayHaveHoles := from < min(s.to, max(l.cleaned.Load(), l.gcWatermark.Load()))
		if !mayHaveHoles || s.to > l.LastStableOffset() || ctx.Err() != nil {
			continue
		}
		if records, oldest, err := l.Backlog(from, s.to, true); err == nil {
			l.sketch.correct(s, records, oldest)
		}
	}
}

// Sketch returns the value for Options.Sketch and NewUnloaded, which the caller owns. It may be called after Close.
func (l *Log) Sketch() []byte { return l.sketch.encode(l.StartOffset(), l.BatchBytes()) }

// EstimateBacklog estimates the result of Backlog from memory, for the part of [from, to) that the log holds.
//
// The count is never too low, and is 0 after the last record. It leaves out markers and aborted records, unless they lie in a span that
// was merged. It includes the records that compaction and GC have removed from the span that contains from.
//
// oldest is the timestamp of the first record or of an earlier one. Only where the sketch was missing can it be the timestamp of a
// later record.
func (l *Log) EstimateBacklog(from, to int64) (records, oldest int64) {
	return l.sketch.estimate(max(from, l.StartOffset()), min(to, l.EndOffset()))
}

// Unloaded is what is known of a log that is not open. Its methods stand in for the methods of Log with the same names.
type Unloaded struct {
	start, bytes int64
	sketch       sketch
}

// NewUnloaded describes the log in dir, which has the offsets [start, end). It opens no file, and lists dir only if the
// stored sketch is missing or does not end there.
func NewUnloaded(fsys vfs.FS, dir string, stored []byte, start, end int64) (*Unloaded, error) {
	u := &Unloaded{start: start}
	if bytes, ok := u.sketch.decode(stored); ok && u.sketch.end == end {
		u.bytes = bytes
		return u, nil
	}

	infos, err := fsys.List(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, kafka.Storage(err)
	}
	written := int64(kafka.NoTimestamp)
	for _, info := range infos {
		if _, suffix, ok := parseName(info.Name); ok && suffix == suffixLog {
			u.bytes += info.Size
			written = max(written, info.ModTime.UnixMilli())
		}
	}
	u.sketch.moveEnd(end, written)
	return u, nil
}

// EstimateBacklog estimates the number of records in [from, to) and the time of the first; see Log.EstimateBacklog.
func (u *Unloaded) EstimateBacklog(from, to int64) (records, oldest int64) {
	return u.sketch.estimate(max(from, u.start), to)
}

// BatchBytes is the size of the log's segments; see Log.BatchBytes.
func (u *Unloaded) BatchBytes() int64 { return u.bytes }

// LastStableOffset is the log end offset: open transactions are known only once the log is open.
func (u *Unloaded) LastStableOffset() int64 { return u.sketch.end }
