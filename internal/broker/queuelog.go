package broker

import (
	"bytes"
	"context"
	"errors"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
)

// queueLog implements ledger.Log. A queue reads only durable and staged records, so its offsets hold in every later
// LogHandle.
type queueLog struct {
	partition *Partition
	waiter    Waiter
	handle    *LogHandle // as of the last Bounds

	committedReader // its cursor is nil after Release
}

func (r *queueLog) Bounds() (ledger.Bounds, error) {
	if r.partition.t.Deleted() {
		return ledger.Bounds{}, r.partition.DeletedError()
	}
	f, err := r.partition.Log()
	if err != nil {
		return ledger.Bounds{}, err
	}
	if r.handle == nil {
		r.partition.AdmitReader()
	}
	if f != r.handle {
		r.Release()
		r.handle = f
		r.aborts = log.AbortFilter{}
	}
	b := ledger.Bounds{OpenedAt: f.epochStarts[0].offset, Epoch: f.epoch}
	b.Start, b.End, b.Durable = f.Bounds()
	b.Stable = f.LastStableOffset()
	b.End = max(b.End, b.Stable, b.Durable) // the log may have grown between the reads
	return b, nil
}

func (r *queueLog) OpenTxns() (txns []jobtable.OpenTxn) {
	for _, txn := range r.handle.l.OpenTxns() {
		txns = append(txns, jobtable.OpenTxn{ProducerID: txn.ProducerID, First: txn.First})
	}
	return txns
}

// GCWatermark returns the offset below which GC may have removed records that all readers had finished. A queue that was created later,
// or was set back, does not count these records as lost. Bounds must have succeeded.
func (r *queueLog) GCWatermark() int64 { return r.handle.l.GCWatermark() }

// errChecksum says that the copy of a batch is not valid.
var errChecksum = errors.New("a batch changed while it was read")

func (r *queueLog) Read(offset, limit int64, d *batch.Decompressor) (b batch.Batch, next int64, err error) {
	if r.cursor == nil {
		r.cursor = r.handle.NewCursor(offset)
	}
	// The filter remembers what is aborted below limit. Among open transactions, that holds only for one read.
	if stable := r.handle.LastStableOffset(); offset < stable {
		limit = min(limit, stable)
	} else {
		r.aborts = log.AbortFilter{}
		defer func() { r.aborts = log.AbortFilter{} }()
	}
	r.cursor.Check = log.CheckLater // read checks the copy, which cannot change afterwards
	b, next, err = r.read(offset, limit, d)
	if errors.Is(err, errChecksum) {
		r.cursor.Close()
		r.cursor.Check = log.CheckAlways // so that the cursor reports or skips the damage
		b, next, err = r.read(offset, limit, d)
	}
	if err != nil || r.handle.AtFileLimit() {
		r.Release()
	}
	return b, next, r.handle.ReadError(err)
}

// read is one attempt of Read.
func (r *queueLog) read(offset, limit int64, d *batch.Decompressor) (_ batch.Batch, next int64, err error) {
	r.cursor.MoveTo(offset)
	mapped, err := r.cursor.Next(limit)
	next = r.cursor.Offset()
	switch {
	case mapped == nil && next > offset: // damage that has been given up
		return nil, next, nil
	case err != nil:
		return nil, 0, err
	case mapped == nil:
		return nil, 0, kafka.ErrOffsetOutOfRange
	}

	defer vfs.Catch(vfs.Arm(), r.cursor.File(), &err)
	b := batch.Batch(bytes.Clone(mapped))
	switch {
	case batch.Check(b) != nil:
		return nil, 0, errChecksum
	case b.BaseOffset() > offset: // after damage that has been given up
		return nil, b.BaseOffset(), nil
	}
	plain, err := r.decode(b, limit, d, new([]byte), nil)
	return plain, next, err
}

func (r *queueLog) NoteJobs() { r.partition.NoteJobs() }

func (r *queueLog) Release() {
	if r.cursor != nil {
		r.cursor.Close()
		r.cursor = nil
	}
}

func (r *queueLog) Watch(on bool) {
	if on {
		r.partition.Watch(&r.waiter)
	} else {
		r.partition.Unwatch(&r.waiter)
	}
}

// current returns the partition's log. Unlike Partition.Log, it returns an open log even while the broker closes, because Close saves
// the queues.
func (r *queueLog) current() (*LogHandle, error) {
	if f := r.partition.handle.Load(); f != nil {
		return f, nil
	}
	return r.partition.Log()
}

func (r *queueLog) Sync(upTo int64) error {
	f, err := r.current()
	if err != nil {
		return err
	}
	return f.WaitDurable(context.Background(), upTo)
}

func (r *queueLog) Precede(upTo int64) (meta.Condition, bool) {
	f, err := r.current()
	if err != nil {
		return nil, false
	}
	return f.Precede(upTo)
}

func (r *queueLog) Count(from, to int64) (records, first int64, err error) {
	f, err := r.partition.Log()
	if err != nil {
		return 0, kafka.NoTimestamp, err
	}
	from = max(from, f.l.StartOffset())
	to = min(to, f.LastStableOffset())
	if from >= to {
		return 0, kafka.NoTimestamp, nil
	}
	records, first, err = f.Backlog(from, to, true)
	if err != nil {
		records = to - from
	}
	return records, first, err
}
