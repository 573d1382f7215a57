package broker

import (
	"context"
	"errors"
	"fmt"
	"math"
	"runtime"
	"slices"
	"sync/atomic"

	"github.com/runnelmq/runnel/log"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/kafka"
)

// LogHandle is a partition's log from one opening to the next. A partition that has failed and is opened again begins
// another one, whose end may lie before that of the last: offsets, sequences and cursors of one life mean nothing in
// another, so whoever appends or reads holds on to a Life.
type LogHandle struct {
	p     *Partition
	l     *log.Log
	epoch int32 // leader epoch of what is appended in it
	// begins says where this life and those before it began, since the engine was opened.
	begins []begin
	looked atomic.Int64 // when refresh is due again, in ns
	forgot atomic.Int64 // when forget last was, in ms of the wall clock
}

// begin is where a life began: its leader epoch, and the log end offset then.
type begin struct {
	epoch  int32
	offset int64
}

// ValidUpTo is the offset up to which the log is what it was in an earlier life: what was read behind it may be gone,
// and other records stand in its place. The lives are different ones.
func (f *LogHandle) ValidUpTo(old *LogHandle) int64 {
	return leastOffset(f.begins[len(old.begins):])
}

// Append appends a sealed batch; see log.Log.Append. It is synced in the background; WaitDurable waits for that.
func (f *LogHandle) Append(bt batch.Batch) (log.Appended, error) {
	p := f.p
	if p.b.closed.Load() {
		return log.Appended{}, kafka.ErrClosed
	}
	n := int64(len(bt))
	a, err := f.l.Append(bt)
	if err != nil {
		if errors.Is(err, kafka.ErrDiskFull) {
			p.refused.Store(n)
			p.note(kafka.PartitionDiskFull, err)
		}
		return a, f.explain(err)
	}
	f.appended(a, n)
	return a, nil
}

// appended tells whoever has to know of an append of n bytes.
func (f *LogHandle) appended(a log.Appended, n int64) {
	p := f.p
	if p.state.Load() == int32(kafka.PartitionDiskFull) {
		p.better(kafka.PartitionDiskFull)
	}
	if a.Duplicate {
		return
	}
	if u := p.unsynced.Add(n); u >= p.b.o.SyncBytes || !p.queued.Load() {
		p.b.flush.add(p, u >= p.b.o.SyncBytes)
	}
	if p.watchers.any() {
		p.watchers.wake()
		// The woken reader gets to run while this goroutine still does: 3 µs instead of 140.
		runtime.Gosched()
	}
}

// WaitDurable waits until everything below offset upto is durable; see log.Log.WaitDurable.
func (f *LogHandle) WaitDurable(ctx context.Context, upto int64) error {
	return f.explain(f.l.WaitDurable(ctx, upto))
}

// NextSequence is the sequence that follows the last batch of a producer in this epoch.
func (f *LogHandle) NextSequence(producerID int64, epoch int16) int32 {
	return f.l.NextSequence(producerID, epoch)
}

// DurableEnd is the offset up to which nothing can be lost any more.
func (f *LogHandle) DurableEnd() int64 { return f.l.DurableEnd() }

// Backlog is log.Log.Behind.
func (f *LogHandle) Backlog(from, to int64, committed bool) (records, oldest int64, err error) {
	records, oldest, err = f.l.Backlog(from, to, committed)
	return records, oldest, f.ReadError(err)
}

// BytesFrom is log.Log.BytesFrom.
func (f *LogHandle) BytesFrom(offset int64) (int64, error) {
	n, err := f.l.BytesFrom(offset)
	return n, f.ReadError(err)
}

// Err is why the life is at its end, matching kafka.ErrPartitionFailed, or nil.
func (f *LogHandle) Err() error { return f.l.Err() }

// Epoch is the leader epoch of what is appended in this life.
func (f *LogHandle) Epoch() int32 { return f.epoch }

// keptOf is the offset up to which records of a leader epoch can be in the log: where a later one has begun.
func (f *LogHandle) keptOf(epoch int32) int64 {
	i := slices.IndexFunc(f.begins, func(b begin) bool { return b.epoch > epoch })
	if i < 0 {
		return math.MaxInt64
	}
	return leastOffset(f.begins[i:])
}

func leastOffset(bs []begin) int64 {
	least := int64(math.MaxInt64)
	for _, b := range bs {
		least = min(least, b.offset)
	}
	return least
}

// EndOffset is the log end offset.
func (f *LogHandle) EndOffset() int64 { return f.l.EndOffset() }

// Bounds returns the log start offset, the log end offset and the durable end.
func (f *LogHandle) Bounds() (start, end, durable int64) {
	f.refresh()
	return f.l.StartOffset(), f.l.EndOffset(), f.l.DurableEnd()
}

// LastStableOffset is the offset up to which every transaction is decided.
func (f *LogHandle) LastStableOffset() int64 { return f.l.LastStableOffset() }

// AtFileLimit reports whether too many files are open: cursors that are not needed are to be closed.
func (f *LogHandle) AtFileLimit() bool { return f.p.b.files.AtLimit() }

// NewCursor returns a cursor at offset, which the caller closes.
func (f *LogHandle) NewCursor(offset int64) *log.Cursor { return f.l.NewCursor(offset) }

// ReadError is what a reader of the life is told of an error of its cursor. Damage that he has found is the partition's
// state from then on.
func (f *LogHandle) ReadError(err error) error {
	if errors.Is(err, kafka.ErrCorrupt) && f.p.life.Load() == f && f.l.Err() == nil {
		f.p.damaged(err)
	}
	if err = kafka.Storage(f.explain(err)); errors.Is(err, kafka.ErrStorage) {
		err = fmt.Errorf("%s: %w", f.p.tp, err)
	}
	return err
}

// explain says of a log that was closed why.
func (f *LogHandle) explain(err error) error {
	if !errors.Is(err, kafka.ErrClosed) {
		return err
	}
	if f.p.t.Deleted() {
		return f.p.DeletedError()
	}
	if ferr := f.l.Err(); ferr != nil {
		return ferr // it was closed to be opened again
	}
	return err
}

// DeletedError is the error of a partition whose topic was deleted.
func (p *Partition) DeletedError() error {
	return fmt.Errorf("%w: %q was deleted", kafka.ErrUnknownTopic, p.tp.Topic)
}
