package mirror

import (
	"math"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// reader is the queue's view of a partition. The copies are committed and share the queue's store, so nothing is ever waited for.
type reader struct {
	*Partition
	wake func()
}

var _ ledger.CopiedLog = (*reader)(nil)

func (r *reader) NoteJobs()                            {}
func (r *reader) Release()                             {}
func (r *reader) Sync(int64) error                     { return nil }
func (r *reader) Precede(int64) (meta.Condition, bool) { return nil, false }

// OpenTxns returns the transactions of NoteArrived that the copy has not reached. The copy reaches a transaction only after the
// transaction has ended.
func (r *reader) OpenTxns() (open []jobtable.OpenTxn) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, txn := range r.mu.openTxns {
		if txn.First >= r.mu.at.End {
			open = append(open, txn)
		}
	}
	return open
}

// GCWatermark covers all offsets, because only finished records leave the copy.
func (r *reader) GCWatermark() int64 { return math.MaxInt64 }

func (r *reader) Bounds() (ledger.Bounds, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	at := r.mu.at
	return ledger.Bounds{
		Start: at.Start, Durable: at.End, Stable: at.End, End: at.End, OpenedAt: min(r.mu.openedAt, at.End), Epoch: max(at.Epoch, 0),
		Uncopied: max(r.mu.arrived-at.End, 0),
	}, r.check()
}

func (r *reader) Read(offset, _ int64, _ *batch.Decompressor) (_ batch.Batch, next int64, _ error) {
	end, _ := r.End() // before the store is read, so that no copy arrives in between
	copies, err := r.store.Copies(r.id, offset, 1)
	switch {
	case err != nil:
		return nil, 0, err
	case offset >= end:
		return nil, 0, kafka.ErrOffsetOutOfRange
	case len(copies) == 0:
		return nil, end, nil
	case copies[0].BaseOffset() > offset:
		return nil, copies[0].BaseOffset(), nil
	}
	return copies[0], copies[0].LastOffset() + 1, nil
}

func (r *reader) Watch(on bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if on {
		r.mu.watcher = r
	} else if r.mu.watcher == r {
		r.mu.watcher = nil
	}
}

// maxCounted limits how many steps of copiesPerStep Count reads. Beyond that, it counts one record for each offset.
const maxCounted = 4

// Count returns the number of records in a range, and the timestamp of the first. It counts one record for each offset of
// NoteBacklog, and assumes that these records are no older than the last copy.
func (r *reader) Count(from, to int64) (records, first int64, err error) {
	r.mu.Lock()
	end, lastTime := r.mu.at.End, r.mu.lastTime
	uncopied := max(min(to, r.mu.backlogEnd)-max(from, end), 0)
	r.mu.Unlock()
	records, first, err = r.countCopies(from, min(to, end))
	if records == 0 && uncopied > 0 {
		first = lastTime
	}
	return records + uncopied, first, err
}

func (r *reader) countCopies(from, to int64) (records, first int64, _ error) {
	first = kafka.NoTimestamp
	for steps := 0; from < to && steps < maxCounted; steps++ {
		copies, err := r.store.Copies(r.id, from, copiesPerStep)
		if err != nil {
			return records + to - from, first, err
		}
		if len(copies) == 0 {
			return records, first, nil
		}
		for _, c := range copies {
			var record batch.Record
			for it := c.Iter(); it.Next(&record) && record.Offset < to; {
				if record.Offset < from {
					continue
				}
				if records == 0 {
					first = record.Timestamp
				}
				records++
			}
		}
		from = copies[len(copies)-1].LastOffset() + 1
	}
	return records + max(to-from, 0), first, nil
}

func (r *reader) RestartAt(offset int64) error {
	b := r.store.NewBatch()
	b.DeleteCopiesFrom(r.id, 0)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.restarts++
	return r.moveTo(b, emptyAt(offset))
}
