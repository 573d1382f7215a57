package queue

import (
	"errors"
	"slices"
	"sort"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// Record is a record with its place. Its bytes stay valid, are shared, and must not be changed.
type Record struct {
	kafka.TopicPartition
	batch.Record
	Batch batch.Batch // decompressed
}

// seek looks for the first record in [from, to), within the batch that holds from. next is its offset or, without ok,
// where to go on. The offsets before next hold nothing to deliver, and become finished. An error changes nothing.
func (p *partition) seek(from, to int64) (rec Record, ok bool, next int64, err error) {
	isNew := from == p.runs.next
	b, next, err := p.batchAt(from, isNew)
	if err != nil {
		return rec, false, from, err
	}

	p.endFailure(from, next)
	next = min(next, to)
	if b != nil {
		rec = Record{TopicPartition: p.tp, Batch: b.Batch}
		ok = b.find(from, &rec.Record) && rec.Offset < to
		if ok {
			next = rec.Offset
		}

		// Offsets without a record inside a batch are compaction's work. What it had removed before the queue began was
		// never the queue's.
		if isNew {
			p.removed += max(next-max(from, p.cleanedBefore, p.log.SweptBefore()), 0)
		} else {
			p.removed += next - from
		}
		if isNew && next >= b.LastOffset() {
			p.hold(nil) // the batch is used up
		}
	}
	p.set(from, next, finished)
	return rec, ok, next, nil
}

// passOver handles an error in reading the start of r, and reports whether reading can go on. Damaged records stay
// open and are tried again later, so they hold up no others.
func (p *partition) passOver(r run, err error) bool {
	if errors.Is(err, kafka.ErrOffsetOutOfRange) && p.refresh() && p.runs.floor > r.from {
		return true // retention has removed it meanwhile
	}

	end := damageEnd(r, err)
	if end == r.from {
		p.fail(r.from, err)
		return false
	}

	p.endFailure(r.from, end)
	p.damage.note(err, p.elapsed())
	r.due = p.damage.retryAt
	p.set(r.from, end, r.status)
	return true
}

// damageEnd returns the offset up to which err says that r is damaged, or r.from.
func damageEnd(r run, err error) int64 {
	if d, ok := errors.AsType[*kafka.CorruptError](err); ok {
		return min(max(d.To, r.from), r.to)
	}
	return r.from
}

// isDamage reports whether err says that the record at the offset is damaged.
func isDamage(offset int64, err error) bool {
	return damageEnd(run{from: offset, to: offset + 1}, err) > offset
}

// recordAt reads the record at an offset that has been read before. Without ok, it has left the log, and skipped says
// whether that was because damage has been given up.
func (p *partition) recordAt(offset int64) (rec Record, ok, skipped bool, err error) {
	if offset < p.start {
		return rec, false, false, nil
	}
	b, _, err := p.batchAt(offset, false)
	if errors.Is(err, kafka.ErrOffsetOutOfRange) && p.refresh() && offset < p.start {
		return rec, false, false, nil
	}
	if b == nil {
		return rec, false, true, err
	}
	rec = Record{TopicPartition: p.tp, Batch: b.Batch}
	return rec, b.find(offset, &rec.Record) && rec.Offset == offset, false, nil
}

// recordOf reads the record of a job in the book. If that has left the log, the job is finished.
func (p *partition) recordOf(job meta.Job) (rec Record, ok bool, err error) {
	rec, ok, skipped, err := p.recordAt(job.Offset)
	if ok || err != nil {
		return rec, ok, err
	}
	if job.Cancelled {
		return Record{}, false, nil
	}
	if err := p.finishUnasked(job); err != nil {
		return Record{}, false, err
	}
	if !skipped {
		p.removed++
	}
	return Record{}, false, nil
}

// batchAt is Log.Read through the batches that the queue has in memory. isNew says that the offset has never been
// delivered.
func (p *partition) batchAt(offset int64, isNew bool) (b *indexedBatch, next int64, err error) {
	q := p.queue
	if p.current != nil && p.current.holds(offset) {
		b = p.current
	} else if !isNew {
		b = q.cache.get(p, offset)
	}
	if b != nil {
		return b, b.LastOffset() + 1, nil
	}

	p.enlist(&q.reading, &p.reading)
	// What has a state was durable and decided, even if a log that has just recovered does not know that yet.
	raw, next, err := p.log.Read(offset, max(p.limit, p.runs.next), &q.decompressor)
	if raw == nil || err != nil {
		return nil, next, err
	}

	q.readBytes += len(raw)
	b = &indexedBatch{Batch: raw, partition: p, at: position{raw.BaseOffset(), raw.Iter()}}
	if isNew {
		p.hold(b)
	} else if raw.Count() > 1 {
		q.cache.add(b)
	}
	return b, next, nil
}

// hold makes b, which may be nil, the batch that new records come from.
func (p *partition) hold(b *indexedBatch) {
	if p.current != nil {
		p.queue.heldBytes -= len(p.current.Batch)
	}
	p.current = b
	if b != nil {
		p.queue.heldBytes += len(b.Batch)
	}
}

// dropBatches forgets the partition's batches: they are not needed, or may hold records that have left the log.
func (p *partition) dropBatches() {
	p.hold(nil)
	p.queue.cache.drop(p)
}

// indexedBatch finds the records of a batch by offset, without decoding it from its start each time.
type indexedBatch struct {
	batch.Batch
	partition *partition
	at        position   // after the last record found
	marks     []position // every markInterval offsets, as far as the batch has been read
}

// position is an iterator whose next record is the first at or after offset.
type position struct {
	offset int64
	iter   batch.Iter
}

// markInterval bounds the records that find decodes to go back in a batch.
const markInterval = 64

func (b *indexedBatch) holds(offset int64) bool {
	return b.BaseOffset() <= offset && offset <= b.LastOffset()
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

// batchCache holds the batches that were last read for retries and dead records, the latest last.
type batchCache []*indexedBatch

const (
	maxCachedBatches = 256
	maxCachedBytes   = 32 << 20
)

// get returns the batch that holds offset, and makes it the latest. It returns nil if there is none.
func (c *batchCache) get(p *partition, offset int64) *indexedBatch {
	for i, b := range slices.Backward(*c) {
		if b.partition == p && b.holds(offset) {
			*c = append(slices.Delete(*c, i, i+1), b)
			return b
		}
	}
	return nil
}

// add keeps b whatever its size, and evicts the least recently used batches that no longer fit.
func (c *batchCache) add(b *indexedBatch) {
	bytes := len(b.Batch)
	for i, old := range slices.Backward(*c) {
		bytes += len(old.Batch)
		if bytes > maxCachedBytes || len(*c)-i >= maxCachedBatches {
			*c = slices.Delete(*c, 0, i+1)
			break
		}
	}
	*c = append(*c, b)
}

// trimCache drops the batches of partitions without retries, if the queue is idle.
func (q *Queue) trimCache() {
	if len(q.leases) == 0 && q.listings == 0 && len(q.dying) == 0 {
		q.cache = slices.DeleteFunc(q.cache, func(b *indexedBatch) bool { return !b.partition.hasRetries() })
	}
}

// hasRetries reports whether records that have been read are likely to be read again soon.
func (p *partition) hasRetries() bool {
	return p.book.Count(meta.ByAge) > 0 || p.runs.first(deliver) != nil || p.runs.first(adopt) != nil
}

func (c *batchCache) drop(p *partition) {
	*c = slices.DeleteFunc(*c, func(b *indexedBatch) bool { return b.partition == p })
}
