package queue

import (
	"bytes"
	"errors"
	"slices"
	"sort"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Record is a record with its partition. Its bytes stay valid, are shared, and must not be changed.
type Record struct {
	kafka.TopicPartition
	batch.Record
	Batch batch.Batch // decompressed
}

// gap is offsets whose records have left the log.
type gap struct {
	end        int64
	wasDamaged bool // they have been given up
}

// recordAt reads the record of a job. Without ok it has left the log, as have the others in the gap.
func (p *partition) recordAt(offset int64) (rec Record, ok bool, _ gap, err error) {
	b, missing, err := p.batchOfJob(offset)
	if b == nil {
		return rec, false, missing, err
	}
	if b.Count() > 1 {
		p.keepBatch(b)
	}
	return p.recordIn(b, offset)
}

// recordToStart is recordAt for the first job of a span, which is about to start.
func (p *partition) recordToStart(span *jobtable.Job) (rec Record, ok bool, _ gap, err error) {
	b, missing, err := p.batchOfJob(span.Offset)
	if b == nil {
		return rec, false, missing, err
	}
	switch {
	case span.Attempts == 0 && span.Offset == b.LastOffset(): // most jobs start once, and in order
		p.queue.cache.remove(b)
	case span.State == jobtable.Ready && span.Followers == 0 && !b.wasCached:
		p.keepBatch(p.upcomingOf(b, span.Offset))
	case b.Count() > 1:
		p.keepBatch(b)
	}
	return p.recordIn(b, span.Offset)
}

func (p *partition) recordIn(b *indexedBatch, offset int64) (rec Record, ok bool, _ gap, _ error) {
	rec = Record{TopicPartition: p.tp, Batch: b.Batch}
	if !b.find(offset, &rec.Record) {
		return Record{}, false, gap{end: b.LastOffset() + 1}, nil
	}
	return rec, rec.Offset == offset, gap{end: rec.Offset}, nil
}

// batchOfJob is batchAt for an offset that has been classified. Without a batch, it returns the gap or an error.
func (p *partition) batchOfJob(offset int64) (*indexedBatch, gap, error) {
	if offset >= jobtable.NoRecord {
		return nil, gap{end: never}, nil
	}
	if offset < p.bounds.Start {
		return nil, gap{end: p.bounds.Start}, nil
	}
	b, next, err := p.batchAt(offset)
	if errors.Is(err, kafka.ErrOffsetOutOfRange) && p.refresh() && offset < p.bounds.Start {
		return nil, gap{end: p.bounds.Start}, nil
	}
	return b, gap{end: next, wasDamaged: true}, err
}

// batchAt is Log.Read through the cache. The caller decides whether the cache keeps the batch.
func (p *partition) batchAt(offset int64) (b *indexedBatch, next int64, err error) {
	q := p.queue
	q.uses++
	if b := q.cache.get(p, offset); b != nil {
		// A huge batch must not fill each round by itself, or its jobs would get a sync each.
		q.countRead(b, min(len(b.Batch), maxReadBytes/2))
		return b, b.LastOffset() + 1, nil
	}

	p.enlist(&q.reading, &p.reading)
	// What has a state was durable, even if a log that has just recovered does not know that yet.
	raw, next, err := p.log.Read(offset, max(p.limit, p.table.Next(), offset+1), &q.decompressor)
	if err != nil {
		// A failed read uses no budget. If it used up the budget, the next round would begin at once, without the pause
		// that has to follow a failure.
		return nil, next, err
	}
	q.spend(recordCost + len(raw)/bytesPerCost)
	if raw == nil {
		return nil, next, nil
	}
	b = newIndexedBatch(p, raw)
	q.countRead(b, len(raw))
	return b, next, nil
}

// countRead adds a batch to readBytes, once. A cached one counts too, since its records may outlive the cache's copy.
func (q *Queue) countRead(b *indexedBatch, bytes int) {
	if b.countedIn != q.readResets {
		b.countedIn = q.readResets
		q.readBytes += bytes
	}
}

func (q *Queue) resetReadBytes() {
	q.readBytes = 0
	q.readResets++
}

func (p *partition) keepBatch(b *indexedBatch) { p.queue.cache.add(b) }

// dropBatches forgets the partition's batches: they are not needed, or may hold records that have left the log.
func (p *partition) dropBatches() {
	p.queue.cache.drop(p)
	p.upcoming = upcoming{}
}

// damageEnd returns the offset up to which err says that the log is damaged from an offset on, or that offset.
func damageEnd(offset int64, err error) int64 {
	if err == nil {
		return offset
	}
	if d, ok := errors.AsType[*kafka.CorruptError](err); ok {
		return max(d.To, offset)
	}
	return offset
}

// upcoming is the jobs that start next after a wait. Retries come in any order, so with more of them than the cache holds
// batches, each would decompress a whole batch. The cache then keeps only the records of these jobs.
type upcoming struct {
	offsets []int64 // sorted
	misses  int     // jobs that have started since, and were not among them
}

// The bounds of upcoming: smaller batches are cheap to read again, and more jobs would take long to list.
const (
	minPartialRecords = 16
	maxUpcoming       = 16384
)

// upcomingOf returns what the cache should keep of a batch that has been read for the ready job at an offset.
func (p *partition) upcomingOf(b *indexedBatch, offset int64) *indexedBatch {
	room := int64(p.queue.limits.CacheBytes/2) * int64(b.Count()) / int64(len(b.Batch)) // in records
	waiting := p.table.Count(jobtable.Ready.Index()) + p.table.Count(jobtable.Retrying.Index()) +
		p.table.Count(jobtable.Scheduled.Index())
	if b.Count() < minPartialRecords || waiting < room {
		return b
	}

	u := &p.upcoming
	if _, isListed := slices.BinarySearch(u.offsets, offset); !isListed {
		// A miss costs about as much as listing some thousand jobs.
		u.misses++
		if u.misses*1024 < len(u.offsets) {
			return b
		}
		*u = upcoming{offsets: p.listUpcoming(int(max(min(room, maxUpcoming), 1)))}
	}

	from, _ := slices.BinarySearch(u.offsets, b.BaseOffset())
	to, _ := slices.BinarySearch(u.offsets, b.LastOffset()+1)
	wanted := u.offsets[from:to]
	kept, _, err := p.queue.filter.Apply(b.Batch, func(r *batch.Record) bool {
		_, isWanted := slices.BinarySearch(wanted, r.Offset)
		return isWanted
	}, -1)
	if err != nil {
		return b
	}
	partial := newIndexedBatch(p, bytes.Clone(kept))
	partial.isPartial = true
	return partial
}

// listUpcoming returns the offsets of about n jobs, sorted. It is only a hint, so it ignores errors.
func (p *partition) listUpcoming(n int) (offsets []int64) {
	for _, state := range []jobtable.State{jobtable.Ready, jobtable.Retrying, jobtable.Scheduled} {
		entries, _ := p.table.Entries(state.Index(), jobtable.Start, max(n-len(offsets), 1))
		for _, e := range entries {
			offsets = append(offsets, e.Offset)
		}
	}
	slices.Sort(offsets)
	return offsets
}

// indexedBatch finds the records of a batch by offset, without decoding it from its start each time.
type indexedBatch struct {
	batch.Batch
	partition *partition
	last      int64      // LastOffset, without a look at the bytes
	isPartial bool       // the log may have records that it lacks
	wasCached bool       // it has come from the cache
	countedIn int64      // the value of Queue.readResets at which it was last read
	at        position   // after the last record found
	marks     []position // every markInterval offsets, as far as the batch has been read

	newer, older *indexedBatch // in batchCache; nil if it is not there
}

func newIndexedBatch(p *partition, b batch.Batch) *indexedBatch {
	return &indexedBatch{Batch: b, partition: p, last: b.LastOffset(), at: position{b.BaseOffset(), b.Iter()}}
}

// position is an iterator whose next record is the first at or after offset.
type position struct {
	offset int64
	iter   batch.Iter
}

// markInterval bounds the records that find decodes to go back in a batch.
const markInterval = 64

// has reports whether the batch can tell what the log has at an offset within its bounds.
func (b *indexedBatch) has(offset int64) bool {
	if !b.isPartial {
		return true
	}
	var r batch.Record
	return b.find(offset, &r) && r.Offset == offset
}

// find reads the first record at or after offset, and reports whether there is one.
func (b *indexedBatch) find(offset int64, r *batch.Record) bool {
	marked := b.BaseOffset()
	if len(b.marks) > 0 {
		marked = b.marks[len(b.marks)-1].offset
	}

	if offset < b.at.offset || offset >= b.at.offset+markInterval { // start again at the last mark that is not after it
		b.at = position{b.BaseOffset(), b.Iter()}
		if i := sort.Search(len(b.marks), func(i int) bool { return b.marks[i].offset > offset }); i > 0 {
			b.at = b.marks[i-1]
		}
	}

	for b.at.iter.Next(r) {
		b.at.offset = r.Offset + 1
		if b.at.offset >= marked+markInterval {
			b.marks = append(b.marks, b.at)
			marked = b.at.offset
		}
		if r.Offset >= offset {
			return true
		}
	}
	return false
}
