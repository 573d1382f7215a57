package broker

import (
	"cmp"
	"context"
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
)

// committedReader turns the batches of a cursor into what Kafka's read_committed shows. Queues and ScanCommitted use it.
// Only the consumer has a path of its own, which decodes many batches at once.
type committedReader struct {
	cursor *log.Cursor
	aborts log.AbortFilter
}

// decode decodes the batch that the cursor has just returned, or a copy of it, with batch.Decompressor.EachRecord. It returns nil for a
// marker or a batch of an aborted transaction. limit must be after the batch, and must not exceed the last stable offset.
func (r *committedReader) decode(
	b batch.Batch, limit int64, decompressor *batch.Decompressor, buf *[]byte, visit func(*batch.Record) bool,
) (plain batch.Batch, err error) {
	defer vfs.Catch(vfs.Arm(), r.cursor.File(), &err)
	if b.Control() {
		return nil, nil
	}
	if aborted, err := r.aborts.Aborted(r.cursor, b, limit); aborted || err != nil {
		return nil, err
	}

	plain, err = decompressor.EachRecord(b, buf, log.MaxDecompressed, visit)
	if err != nil {
		return nil, r.cursor.Unreadable(b, err)
	}
	return plain, nil
}

// ScanCommitted visits the committed records at the offsets [from, to), until visit returns false. to must not exceed
// the last stable offset. A record may alias the file, and is valid only during its visit.
func (f *LogHandle) ScanCommitted(ctx context.Context, from, to int64, visit func(*batch.Record) bool) error {
	if err := f.p.b.beginCall(); err != nil {
		return err
	}
	defer f.p.b.endCall()

	reader := committedReader{cursor: f.NewCursor(from)}
	cursor := reader.cursor
	defer cursor.Close()
	cursor.Check = log.CheckAlways
	stable := f.LastStableOffset()

	stopped := false
	visitInRange := func(r *batch.Record) bool {
		switch {
		case r.Offset >= to:
			stopped = true
		case r.Offset >= from:
			stopped = !visit(r)
		}
		return !stopped
	}

	var decompressor batch.Decompressor
	var buf []byte
	for !stopped && cursor.Offset() < to {
		b, err := cursor.Next(stable)
		if err == nil && b != nil {
			_, err = reader.decode(b, stable, &decompressor, &buf, visitInRange)
		} else if err == nil && cursor.Offset() < to {
			err = fmt.Errorf("%w: offset %d cannot be read yet", kafka.ErrOffsetOutOfRange, cursor.Offset())
		}
		if err := cmp.Or(f.ReadError(err), ctx.Err()); err != nil {
			return err
		}
	}
	return nil
}

// SyncStable returns an offset below which all records are durable and all transactions decided. Unless the broker is
// read-only, it syncs up to the last stable offset.
func (f *LogHandle) SyncStable(ctx context.Context) (int64, error) {
	stable := f.LastStableOffset()
	if !f.p.b.o.ReadOnly {
		return stable, f.WaitDurable(ctx, stable)
	}
	st, err := f.p.storedState()
	if st.Dirty {
		stable = min(stable, st.RecoveryPoint)
	}
	return stable, err
}
