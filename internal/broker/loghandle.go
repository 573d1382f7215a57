package broker

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/log"
)

// LogHandle is a partition's log from one open to the next. Reopening a failed partition creates a new handle, whose
// log may end earlier, and makes the old one stale. Offsets, sequences and cursors of one handle mean nothing in
// another, so writers and readers keep the handle that they started with.
type LogHandle struct {
	p     *Partition
	l     *log.Log
	epoch int32 // leader epoch of appended batches
	// epochStarts has an entry for this handle and each earlier one since the engine was opened.
	epochStarts []epochStart
	refreshes   throttle
	staysFailed atomic.Bool  // the log failed at least reopenPatience ago
	watchesSync atomic.Bool  // a timer of syncIfStuckAt is set or running
	lastExpiry  atomic.Int64 // last run of expireProducers, in wall clock ms
}

// epochStart is a handle's leader epoch and the log end offset when it was opened.
type epochStart struct {
	epoch  int32
	offset int64
}

// ValidUpTo returns the offset up to which records read through old are still in the log. Later ones may have been lost
// and replaced. old must be an earlier handle than f.
func (f *LogHandle) ValidUpTo(old *LogHandle) int64 {
	return minOffset(f.epochStarts[len(old.epochStarts):])
}

// Append appends a sealed batch; see log.Log.Append. It is synced in the background; WaitDurable waits for that.
func (f *LogHandle) Append(bt batch.Batch) (log.Appended, error) {
	return f.AppendWith(bt, log.AppendOptions{})
}

// AppendWith appends like Append, with options. A caller that is going to wait for the sync sets o.Awaited.
func (f *LogHandle) AppendWith(bt batch.Batch, o log.AppendOptions) (log.Appended, error) {
	p := f.p
	if p.b.closed.Load() {
		return log.Appended{}, kafka.ErrClosed
	}
	n := int64(len(bt))
	a, err := f.l.AppendWith(bt, o)
	if errors.Is(err, kafka.ErrDiskFull) {
		if keep, mayUseReserve := p.keptFrom(bt); mayUseReserve {
			p.b.hurryGC()
			o.Keep = keep
			a, err = f.l.AppendWith(bt, o)
		}
	}
	if err != nil {
		if errors.Is(err, kafka.ErrDiskFull) {
			p.refusedBytes.Store(n)
			p.b.cleaner.room.askForAppend(n)
			p.setState(kafka.PartitionDiskFull, err)
		}
		if p.b.closed.Load() && (errors.Is(err, kafka.ErrInvalidTxnState) || errors.Is(err, kafka.ErrFenced)) {
			return a, kafka.ErrClosed // Close has aborted the transaction since the check above
		}
		return a, f.explainClosed(err)
	}
	p.noteDeletion(bt, a)
	f.onAppended(a, n)
	return a, nil
}

// onAppended updates the partition's state, the flusher and waiting readers after an append of n bytes.
func (f *LogHandle) onAppended(a log.Appended, n int64) {
	p := f.p
	if p.state.Load() == int32(kafka.PartitionDiskFull) {
		p.clearState(kafka.PartitionDiskFull)
	}
	if a.Duplicate {
		return
	}
	// A sync competes with the writer, so a burst of appends ends sooner without one. Sustained traffic gains from overlapping the two.
	urgent := p.unsynced.Add(n) >= p.b.o.SyncBytes && (p.sustained.Load() || !p.b.o.SpareBursts)
	if urgent || !p.queued.Load() {
		p.b.flusher.enqueue(p, urgent)
	}
	p.watchers.wake()
}

// WaitDurable waits until everything below offset upto is durable; see log.Log.WaitDurable.
func (f *LogHandle) WaitDurable(ctx context.Context, upto int64) error {
	if err := f.injectSyncFault(ctx, upto); err != nil {
		return err
	}
	return f.explainClosed(f.l.WaitDurable(ctx, upto))
}

// WaitSynced waits until the segment itself is synced up to offset upto, without using the journal. It suits records that come in bulk;
// see log.Log.WaitSynced.
func (f *LogHandle) WaitSynced(ctx context.Context, upto int64) error {
	if err := f.injectSyncFault(ctx, upto); err != nil {
		return err
	}
	return f.explainClosed(f.l.WaitSynced(ctx, upto))
}

// NextSequence returns the sequence number that the producer's next batch must have in this epoch.
func (f *LogHandle) NextSequence(producerID int64, epoch int16) int32 {
	return f.l.NextSequence(producerID, epoch)
}

// DurableEnd is the offset up to which nothing can be lost any more.
func (f *LogHandle) DurableEnd() int64 { return f.l.DurableEnd() }

// Backlog counts the records in [from, to) and returns the timestamp of the first; see log.Log.Backlog.
func (f *LogHandle) Backlog(from, to int64, committed bool) (records, oldest int64, err error) {
	records, oldest, err = f.l.Backlog(from, to, committed)
	return records, oldest, f.ReadError(err)
}

// GroupBacklog counts the records up to the log end for a group whose isolation level is unknown, and returns the timestamp of the
// first. Aborted records do not count, since a reader of committed records never commits them. Records of open transactions do count.
func (f *LogHandle) GroupBacklog(from int64) (records, oldest int64, err error) {
	stable := f.LastStableOffset()
	start, end, _ := f.Bounds()
	from = max(from, start)
	stable = max(min(stable, end), from)
	if records, oldest, err = f.Backlog(from, stable, true); err != nil || stable >= end {
		return records, oldest, err
	}
	undecided, first, err := f.Backlog(stable, end, false)
	if records == 0 {
		oldest = first
	}
	return records + undecided, oldest, err
}

// BytesFrom returns the bytes from the batch that holds offset to the log end; see log.Log.BytesFrom.
func (f *LogHandle) BytesFrom(offset int64) (int64, error) {
	n, err := f.l.BytesFrom(offset)
	return n, f.ReadError(err)
}

// Err returns why the log has failed, matching kafka.ErrPartitionFailed, or nil.
func (f *LogHandle) Err() error { return f.l.Err() }

// Epoch is the leader epoch of batches appended through this handle.
func (f *LogHandle) Epoch() int32 { return f.epoch }

// epochEndOffset returns the offset at which a later leader epoch begins, or math.MaxInt64 if there is none.
func (f *LogHandle) epochEndOffset(epoch int32) int64 {
	i := slices.IndexFunc(f.epochStarts, func(b epochStart) bool { return b.epoch > epoch })
	if i < 0 {
		return math.MaxInt64
	}
	return minOffset(f.epochStarts[i:])
}

func minOffset(bs []epochStart) int64 {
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

// AtFileLimit reports whether too many files are open. The caller should then close idle cursors.
func (f *LogHandle) AtFileLimit() bool { return f.p.b.files.AtLimit() }

// BeginRead waits for a reader's turn, and returns the function that ends it; see log.FileBudget.BeginRead. A turn costs each read a
// little, so readers take none while there are plenty of files for the open logs.
func (f *LogHandle) BeginRead() (end func()) {
	if b := f.p.b; 2*b.openedLogs.Load() > int64(b.fileShare.Limit()) {
		return b.files.BeginRead()
	}
	return func() {}
}

// NewCursor returns a cursor at offset, which the caller closes.
func (f *LogHandle) NewCursor(offset int64) *log.Cursor { return f.l.NewCursor(offset) }

// ReadError converts a cursor's error into the error for the reader. Damage also marks the partition as damaged.
func (f *LogHandle) ReadError(err error) error {
	if err == nil {
		return nil
	}
	if errors.Is(err, kafka.ErrCorrupt) && f.p.handle.Load() == f && f.l.Err() == nil {
		f.p.markDamaged(err)
	}
	if err = kafka.Storage(f.explainClosed(err)); errors.Is(err, kafka.ErrStorage) {
		err = fmt.Errorf("%s: %w", f.p.tp, err)
	}
	return err
}

// explainClosed replaces kafka.ErrClosed by its cause, if the topic was deleted or the log has failed.
func (f *LogHandle) explainClosed(err error) error {
	if !errors.Is(err, kafka.ErrClosed) {
		return err
	}
	if f.p.t.Deleted() {
		return f.p.DeletedError()
	}
	if ferr := f.l.Err(); ferr != nil {
		return ferr // closed by reopen
	}
	return err
}

// DeletedError is the error of a partition whose topic was deleted.
func (p *Partition) DeletedError() error {
	return fmt.Errorf("%w: %q was deleted", kafka.ErrUnknownTopic, p.tp.Topic)
}

// BatchBytes returns the size of the log's batches; see log.Log.BatchBytes.
func (f *LogHandle) BatchBytes() int64 {
	f.refresh()
	return f.l.BatchBytes()
}
