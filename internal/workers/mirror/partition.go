package mirror

import (
	"fmt"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/stream"
)

// copyBytes is the size at which a copy takes no further record. A job that starts out of order reads its whole copy.
const copyBytes = 8 << 10

// Partition is the copies of one partition. It is safe for concurrent use.
type Partition struct {
	kafka.TopicPartition
	id    meta.PartitionID
	store *meta.Store
	mu    struct {
		sync.Mutex
		at         meta.MirrorPosition
		openedAt   int64              // see Mirror.MarkOpened
		arrived    int64              // see NoteArrived
		openTxns   []jobtable.OpenTxn // among the records below arrived
		backlogEnd int64              // see NoteBacklog
		lastTime   int64              // the timestamp of the last record of Append, or kafka.NoTimestamp
		isRemoved  bool
		restarts   int
		watcher    *reader       // nil: none
		moved      chan struct{} // nil: no call waits
	}
}

// Record is a committed record of a cluster.
type Record struct {
	stream.Record
	// TxnProducer is the id of the producer whose transaction had the record, or kafka.NoProducer. A record in a transaction arrives
	// at its commit, so the queue needs this to tell whether it is a duplicate.
	TxnProducer int64
}

// unknownProducer is the TxnProducer of a record whose stored copy does not say whether it was in a transaction.
const unknownProducer = -2

// stampOf returns the stamp of a copy. The producer epoch is 0 if the copy says whether its records were in a transaction.
func stampOf(txnProducer int64) batch.Stamp {
	switch txnProducer {
	case unknownProducer:
		return batch.NoProducer()
	case kafka.NoProducer:
		return batch.Stamp{ProducerID: kafka.NoProducer, BaseSequence: kafka.NoSequence}
	}
	return batch.Stamp{ProducerID: txnProducer, Attributes: batch.AttrTransactional}
}

// txnProducerOf is the inverse of stampOf.
func txnProducerOf(copied batch.Batch) int64 {
	if copied.ProducerEpoch() == kafka.NoEpoch {
		return unknownProducer
	}
	return copied.ProducerID()
}

func emptyAt(offset int64) meta.MirrorPosition {
	return meta.MirrorPosition{Start: offset, End: offset, Epoch: -1}
}

// load reads the partition's position from the store, and drops the records that MarkLost has marked. It must be called before
// any other method.
func (p *Partition) load() (err error) {
	if p.mu.at, err = p.store.MirrorPosition(p.id); err == nil && p.mu.at.LostFrom != nil {
		err = p.truncate(*p.mu.at.LostFrom)
	}
	return err
}

// truncate drops the jobs and the copies from an offset on, since the cluster gives those offsets to other records.
func (p *Partition) truncate(end int64) error {
	if _, err := p.store.ClampQueues(p.id, end); err != nil {
		return err
	}
	copies, err := p.store.Copies(p.id, end, 1)
	if err != nil {
		return err
	}
	var kept []Record
	for _, straddling := range copies {
		var r batch.Record
		for it := straddling.Iter(); it.Next(&r) && r.Offset < end; {
			record := stream.Record{
				Offset: r.Offset, LeaderEpoch: straddling.LeaderEpoch(), Timestamp: time.UnixMilli(r.Timestamp),
				Key: r.Key, Value: r.Value, Headers: r.AppendHeaders(nil),
			}
			kept = append(kept, Record{record, txnProducerOf(straddling)})
		}
	}
	b := p.store.NewBatch()
	b.DeleteCopiesFrom(p.id, end)
	p.addCopies(b, kept)
	return p.moveTo(b, meta.MirrorPosition{Start: min(p.mu.at.Start, end), End: end, Epoch: -1})
}

// End returns the next offset to copy, and the leader epoch of the batch before it, or -1.
func (p *Partition) End() (offset int64, epoch int32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.at.End, p.mu.at.Epoch
}

// HasArrived reports whether the copy has reached an offset, or NoteArrived has been told of it.
func (p *Partition) HasArrived(end int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return end <= max(p.mu.arrived, p.mu.at.End)
}

// NoteArrived records that the cluster has all records below the offset end, which may lie beyond End. The records of the open
// transactions do not count as arrived yet. NoteArrived retains the list.
func (p *Partition) NoteArrived(end int64, open []jobtable.OpenTxn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if end > max(p.mu.arrived, p.mu.at.End) {
		p.mu.arrived = end
		p.mu.openTxns = open
		if p.mu.watcher != nil {
			p.mu.watcher.wake()
		}
	}
}

// Behind returns a channel that is closed when the copy next advances. It returns nil if the copy has reached the offset end, or
// has been removed.
func (p *Partition) Behind(end int64) <-chan struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.at.End >= end || p.mu.isRemoved {
		return nil
	}
	if p.mu.moved == nil {
		p.mu.moved = make(chan struct{})
	}
	return p.mu.moved
}

// Append copies all committed records between End and a new end, and returns their size. It does not retain the records.
func (p *Partition) Append(records []Record, end int64, epoch int32) (bytes int, err error) {
	b := p.store.NewBatch()
	p.addCopies(b, records)
	bytes = len(b.Changes())
	p.mu.Lock()
	defer p.mu.Unlock()
	at := p.mu.at
	at.End = end
	at.Epoch = epoch
	if len(records) > 0 {
		p.mu.lastTime = records[len(records)-1].Timestamp.UnixMilli()
	}
	return bytes, p.moveTo(b, at)
}

// NoteBacklog says that the cluster has records up to an offset, which are not copied for now. The queue counts them as ready.
func (p *Partition) NoteBacklog(end int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.backlogEnd = end
}

// addCopies puts neighbouring records of one leader epoch and one TxnProducer into the same copy.
func (p *Partition) addCopies(b *meta.Batch, records []Record) {
	var builder batch.Builder
	var buffer []byte
	for len(records) > 0 {
		first := &records[0]
		builder.Reset(buffer[:0])
		for i, r := range records {
			isAlike := r.LeaderEpoch == first.LeaderEpoch && r.TxnProducer == first.TxnProducer
			if r.Offset != first.Offset+int64(i) || !isAlike || builder.Len() >= copyBytes {
				break
			}
			builder.Append(r.Timestamp.UnixMilli(), r.Key, r.Value, r.Headers)
		}
		records = records[builder.Count():]
		sealed := builder.Seal(stampOf(first.TxnProducer))
		sealed.SetOffset(first.Offset, first.LeaderEpoch)
		b.SetCopy(p.id, sealed)
		buffer = sealed
	}
}

// MarkLost notes that the cluster has lost the records from an offset on. It takes effect at the next Load.
func (p *Partition) MarkLost(from int64) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	at := p.mu.at
	at.LostFrom = &from
	return p.moveTo(p.store.NewBatch(), at)
}

// moveTo commits a batch together with a position. It needs mu.
func (p *Partition) moveTo(b *meta.Batch, at meta.MirrorPosition) error {
	if err := p.check(); err != nil {
		return err
	}
	b.SetMirrorPosition(p.id, at)
	if err := b.Commit(false); err != nil {
		return err
	}
	p.mu.at = at
	p.notify()
	return nil
}

// check returns kafka.ErrUnknownTopic if the partition has been removed. The caller holds mu.
func (p *Partition) check() error {
	if p.mu.isRemoved {
		return fmt.Errorf("%w: %s has been deleted", kafka.ErrUnknownTopic, p.TopicPartition)
	}
	return nil
}

// notify wakes the queue's reader, and the callers that wait on Behind. The caller holds mu.
func (p *Partition) notify() {
	if p.mu.watcher != nil {
		p.mu.watcher.wake()
	}
	if p.mu.moved != nil {
		close(p.mu.moved)
		p.mu.moved = nil
	}
}

func (p *Partition) remove() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.isRemoved = true
	p.notify()
}
