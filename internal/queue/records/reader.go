// Package records reads the records of a queue's partitions, through a cache of checked and decompressed batches that all queues
// of an engine share. It knows no job. Only the Cache is safe for concurrent use; the rest needs the lock of its queue.
package records

import (
	"errors"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
)

// Record is a record with its partition. Its bytes stay valid, are shared, and must not be changed.
type Record struct {
	kafka.TopicPartition
	batch.Record
	Batch batch.Batch // decompressed
	// Round is set for a job that has continued, if the record is meant for a user; see Contents.
	Round *Round
}

// PlaceOnly returns a record with only a partition and an offset, to stand for a record that has left the log.
func PlaceOnly(tp kafka.TopicPartition, offset int64) Record {
	return Record{TopicPartition: tp, Offset: offset, Timestamp: kafka.NoTimestamp}
}

// Log is where the batches of a partition come from.
type Log interface {
	// Read returns a checked and decompressed copy of the batch that holds offset, and the offset after it. The batch
	// is nil if [offset, next) holds nothing to deliver. offset must be below limit. At or above the last stable offset,
	// it also returns the batches of open transactions.
	Read(offset, limit int64, d *batch.Decompressor) (b batch.Batch, next int64, err error)
	// Release frees the segment that Read holds.
	Release()
}

// Reader reads for one queue.
type Reader struct {
	cache        *Cache
	decompressor batch.Decompressor
	filter       batch.Filter // see Partition.KeepUpcoming
	reading      []*Partition // those that hold a segment

	bytes  int   // of the batches that have been read since Reset
	resets int64 // calls of Reset
}

// NewReader returns a reader that keeps its batches in the cache.
func NewReader(cache *Cache) *Reader {
	r := &Reader{cache: cache}
	r.DropBuffers()
	return r
}

// maxReadBytes is how much one round, or one step of the copier, may read. Whole batches count, since a small record keeps its batch in
// memory.
const maxReadBytes = 32 << 20

// IsFull reports whether so much has been read since Reset that the records should be passed on.
func (r *Reader) IsFull() bool { return r.bytes >= maxReadBytes }

// Reset begins the count for IsFull again.
func (r *Reader) Reset() {
	r.bytes = 0
	r.resets++
}

// count adds a batch to r.bytes, at most once between two resets. A cached batch counts too, since its records may outlive the cache's
// copy.
func (r *Reader) count(b *Batch, bytes int) {
	if b.countedIn != r.resets {
		b.countedIn = r.resets
		r.bytes += bytes
	}
}

// Release frees the segments that have been read. Call it before releasing the queue's lock.
func (r *Reader) Release() {
	for _, p := range r.reading {
		p.log.Release()
		p.isReading = false
	}
	r.reading = slices.Delete(r.reading, 0, len(r.reading))
}

// DropBuffers frees the memory that reading has needed.
func (r *Reader) DropBuffers() {
	r.decompressor = batch.Decompressor{IsTrusting: true}
	r.filter = batch.Filter{}
}

// Partition is a reader's batches of one log.
type Partition struct {
	reader    *Reader
	log       Log
	batches   []*Batch // by offset; the cache guards it
	upcoming  upcoming
	isReading bool // it is in Reader.reading
}

// Open returns a Partition that reads the log through the cache. The caller must call Partition.Drop when it is done.
func (r *Reader) Open(log Log) *Partition { return &Partition{reader: r, log: log} }

// BatchAt is Log.Read through the cache. The caller decides whether the cache keeps the batch.
func (p *Partition) BatchAt(offset, limit int64) (b *Batch, next int64, err error) {
	r := p.reader
	if b := r.cache.get(p, offset); b != nil {
		// A huge batch must not fill each round by itself, or its jobs would get a sync each.
		r.count(b, min(len(b.Batch), maxReadBytes/2))
		return b, b.LastOffset() + 1, nil
	}

	if !p.isReading {
		p.isReading = true
		r.reading = append(r.reading, p)
	}
	raw, next, err := p.log.Read(offset, limit, &r.decompressor)
	if raw == nil || err != nil {
		return nil, next, err
	}
	b = newBatch(p, raw)
	r.count(b, len(raw))
	return b, next, nil
}

// Keep adds a batch of the partition to the cache.
func (p *Partition) Keep(b *Batch) { p.reader.cache.add(b) }

// Forget takes a batch out of the cache, if it is there.
func (p *Partition) Forget(b *Batch) { p.reader.cache.remove(b) }

// Drop forgets all batches of the partition: they are not needed, or may hold records that have left the log.
func (p *Partition) Drop() {
	p.reader.cache.drop(p)
	p.upcoming = upcoming{}
}

// DamageEnd returns the end of the damage that err reports for a read at offset. If err reports no damage, it returns offset.
func DamageEnd(offset int64, err error) int64 {
	if err == nil {
		return offset
	}
	if d, ok := errors.AsType[*kafka.CorruptError](err); ok {
		return max(d.To, offset)
	}
	return offset
}
