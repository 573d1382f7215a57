package broker

import (
	"bytes"
	"context"
	"errors"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/log"
)

// queueLog implements queue.Log. A queue reads only durable records, so its offsets hold in every later LogHandle.
type queueLog struct {
	p      *Partition
	waiter Waiter
	handle *LogHandle // as of the last Bounds
	cur    *log.Cursor
	aborts log.AbortFilter
}

func (r *queueLog) Bounds() (start, durable, stable int64, err error) {
	if r.p.t.Deleted() {
		return 0, 0, 0, r.p.DeletedError()
	}
	f, err := r.p.Log()
	if err != nil {
		return 0, 0, 0, err
	}
	if f != r.handle {
		r.Release()
		r.handle, r.aborts = f, log.AbortFilter{}
	}
	start, _, durable = f.Bounds()
	return start, durable, f.LastStableOffset(), nil
}

// errChecksum says that the copy of a batch is not valid.
var errChecksum = errors.New("a batch changed while it was read")

func (r *queueLog) Read(offset, limit int64, d *batch.Decompressor) (b batch.Batch, next int64, err error) {
	if r.cur == nil {
		r.cur = r.handle.NewCursor(offset)
	}
	r.cur.Check = log.CheckLater
	if b, next, err = r.read(offset, limit, d); errors.Is(err, errChecksum) {
		r.cur.Close()
		r.cur.Check = log.CheckAlways // so that the cursor reports or skips the damage
		b, next, err = r.read(offset, limit, d)
	}
	if err != nil || r.handle.AtFileLimit() {
		r.Release()
	}
	return b, next, r.handle.ReadError(err)
}

func (r *queueLog) read(offset, limit int64, d *batch.Decompressor) (_ batch.Batch, next int64, err error) {
	r.cur.MoveTo(offset)
	mapped, err := r.cur.Next(limit)
	next = r.cur.Offset()
	switch {
	case mapped == nil && next > offset: // damage that has been given up
		return nil, next, nil
	case err != nil:
		return nil, 0, err
	case mapped == nil:
		return nil, 0, kafka.ErrOffsetOutOfRange
	}
	defer vfs.Catch(vfs.Arm(), r.cur.File(), &err)
	b := batch.Batch(bytes.Clone(mapped))
	switch {
	case batch.Check(b) != nil:
		return nil, 0, errChecksum
	case b.BaseOffset() > offset: // after damage that has been given up
		return nil, b.BaseOffset(), nil
	case b.Control():
		return nil, next, nil
	}
	if aborted, err := r.aborts.Aborted(r.cur, b, limit); aborted || err != nil {
		return nil, next, err
	}
	plain, err := d.Decompress(b, new([]byte), log.MaxDecompressed)
	if err == nil {
		it := plain.Iter()
		for rec := new(batch.Record); it.Next(rec); {
		}
		err = it.Err()
	}
	if err != nil {
		return nil, next, r.cur.Unreadable(b, err)
	}
	return plain, next, nil
}

func (r *queueLog) Release() {
	if r.cur != nil {
		r.cur.Close()
		r.cur = nil
	}
}

func (r *queueLog) Watch(on bool) {
	if on {
		r.p.Watch(&r.waiter)
	} else {
		r.p.Unwatch(&r.waiter)
	}
}

func (r *queueLog) Sync(upTo int64) error {
	f, err := r.p.Log()
	if err != nil {
		return err
	}
	return f.WaitDurable(context.Background(), upTo)
}

func (r *queueLog) Count(from, to int64) (records, first int64, err error) {
	f, err := r.p.Log()
	if err != nil {
		return 0, kafka.NoTimestamp, err
	}
	return f.Backlog(max(from, f.l.StartOffset()), min(to, f.LastStableOffset()), true)
}
