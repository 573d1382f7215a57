package queue

import (
	"slices"
	"sort"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/kafka"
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
		if ok = b.find(from, &rec.Record) && rec.Offset < to; ok {
			next = rec.Offset
		}
		if isNew {
			p.removed += max(next-max(from, p.cleanedBefore), 0)
		} else {
			p.removed += next - from
		}
		if isNew && next >= b.LastOffset() {
			p.hold(nil)
		}
	}
	p.set(from, next, finished)
	return rec, ok, next, nil
}

// batchAt is Log.Read through the batches that the queue has in memory.
func (p *partition) batchAt(offset int64, isNew bool) (b *indexedBatch, next int64, err error) {
	q := p.q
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
	b = &indexedBatch{Batch: raw, p: p, at: position{raw.BaseOffset(), raw.Iter()}}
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
		p.q.heldBytes -= len(p.current.Batch)
	}
	if p.current = b; b != nil {
		p.q.heldBytes += len(b.Batch)
	}
}

func (p *partition) dropBatches() {
	p.hold(nil)
	p.q.cache.drop(p)
}

// indexedBatch finds the records of a batch by offset, without decoding it from its start each time.
type indexedBatch struct {
	batch.Batch
	p     *partition
	at    position   // after the last record found
	marks []position // every markInterval offsets, as far as the batch has been read
}

// position is an iterator whose next record is the first at or after offset.
type position struct {
	offset int64
	it     batch.Iter
}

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
	if offset != b.at.offset {
		b.at = position{b.BaseOffset(), b.Iter()}
		if i := sort.Search(len(b.marks), func(i int) bool { return b.marks[i].offset > offset }); i > 0 {
			b.at = b.marks[i-1]
		}
	}
	for b.at.it.Next(r) {
		if b.at.offset = r.Offset + 1; b.at.offset >= marked+markInterval {
			b.marks, marked = append(b.marks, b.at), b.at.offset
		}
		if r.Offset >= offset {
			return true
		}
	}
	return false
}

// batchCache holds the batches that were last read for retries and dead records, the latest last.
type batchCache []*indexedBatch

const maxCachedBatches, maxCachedBytes = 256, 32 << 20

func (c *batchCache) get(p *partition, offset int64) *indexedBatch {
	for i, b := range slices.Backward(*c) {
		if b.p == p && b.holds(offset) {
			*c = append(slices.Delete(*c, i, i+1), b)
			return b
		}
	}
	return nil
}

// add keeps b whatever its size.
func (c *batchCache) add(b *indexedBatch) {
	bytes := len(b.Batch)
	for i, old := range slices.Backward(*c) {
		if bytes += len(old.Batch); bytes > maxCachedBytes || len(*c)-i >= maxCachedBatches {
			*c = slices.Delete(*c, 0, i+1)
			break
		}
	}
	*c = append(*c, b)
}

// trimCache drops the batches of partitions without retries, if the queue is idle.
func (q *Queue) trimCache() {
	if q.leases == 0 && q.listings == 0 && len(q.dying) == 0 {
		q.cache = slices.DeleteFunc(q.cache, func(b *indexedBatch) bool { return b.p.runs.first(deliver) == nil })
	}
}

func (c *batchCache) drop(p *partition) {
	*c = slices.DeleteFunc(*c, func(b *indexedBatch) bool { return b.p == p })
}
