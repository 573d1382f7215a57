package broker

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/copies/backup"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/journal"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
)

// This file connects the journal to a running broker. replay.go reads the journal of a crashed broker.

// recovery is the journal of the last run, from openJournal to finishReplay.
type recovery struct {
	*Replay
	outcomes map[journal.Target]outcome
}

// openJournal writes back the journal of the last run, and prepares the journal of this run. Call it before the store is opened. A
// segment that cannot be written fails only its partition.
func (b *Broker) openJournal(dir datadir.Dir) error {
	if vfs.IsVolatile(dir.FS) || b.IsCache() {
		return nil // a sync costs nothing
	}
	id, err := dir.Journal()
	if err != nil {
		return err
	}
	if id != 0 {
		if err := b.writeBackJournal(id); err != nil {
			return kafka.Storage(err)
		}
	}
	b.journal = journal.New(journal.Options{
		Dir: dir, Logger: b.o.Logger, MinFree: b.o.MinFree, Filling: b.flusher.freeJournal,
		FileBytes: JournalFileBytes,
	}, id != 0)
	return nil
}

// JournalFileBytes is journal.Options.FileBytes for all brokers. Tests lower it, so that the journal switches files often.
var JournalFileBytes int64

func (b *Broker) writeBackJournal(id uint64) error {
	dir := b.o.dataDir()
	replay, err := SettleJournal(dir, id)
	if err != nil {
		return err
	}
	b.o.journalCorrupt(replay.Damage)

	backup.RemovePins(dir, b.o.Logger) // otherwise each segment that they link would be copied first
	b.recovery = recovery{replay, replay.WriteBack()}
	for t, result := range b.recovery.outcomes {
		if t.Partition != "" {
			// A segment that could not be written is left to finishReplay. Only a file of the store keeps the broker from opening.
			continue
		}
		err := result.err
		if vfs.IsNoSpace(err) { // the store must open, so that topics can be deleted
			_ = dir.FS.Remove(dir.Join(datadir.FileBallast))
			err = replay.writeBack(t, "")
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// viewJournal lets a read-only broker see the bytes that only the journal of a crashed engine has.
func (b *Broker) viewJournal() error {
	view, damage, err := ViewJournal(b.o.dataDir())
	if err != nil {
		return kafka.Storage(err)
	}
	b.o.FS = view
	b.o.journalCorrupt(damage)
	return nil
}

// journalCorrupt reports damage of the journal.
func (o *Options) journalCorrupt(damage []*kafka.CorruptError) {
	for _, d := range damage {
		o.Logger.Error("journal is damaged", "error", d)
		if o.Events.Corrupt != nil {
			o.Events.Corrupt(d)
		}
	}
}

// unwritten stands for the bytes of a partition that are in the journal of the last run, and may be missing from its segment on the
// disk.
type unwritten struct {
	replay *Replay
	target journal.Target
	writer *journal.Writer
	cached bool // the page cache has all of it, and the log has yet to be opened
}

// finishReplay releases the journal of the last run, once the topics are known. A partition that is not yet written back and synced
// keeps that journal alive until it is.
func (b *Broker) finishReplay() error {
	left := b.recovery
	b.recovery = recovery{}
	if left.Replay == nil {
		return nil
	}
	var failure atomic.Pointer[error]
	forEachParallel(left.Targets(), maxSyncs, func(t journal.Target) {
		if p := b.journalledPartition(t); p != nil {
			if err := p.finishReplay(left.Replay, t, left.outcomes[t]); err != nil {
				failure.Store(&err)
			}
		}
	})
	if err := failure.Load(); err != nil {
		return *err
	}
	// The raised recovery points must be durable before Tidy removes the journal from which they come.
	if err := b.meta.Sync(); err != nil {
		return err
	}
	b.journal.Tidy()
	return nil
}

// finishReplay handles the journal's bytes for one of the partition's segments. If the segment is synced, it raises the recovery point.
// Otherwise it records the bytes as unwritten, for when the log is opened.
func (p *Partition) finishReplay(replay *Replay, t journal.Target, result outcome) error {
	// A segment may wait for its sync only if recovery is going to open it, and if its cached pages can be trusted.
	if stored, _ := p.b.meta.Partition(p.id); result.unsynced && !(stored.Dirty && p.cacheIntact()) {
		result = outcome{err: replay.writeBack(t, "")}
	}
	if result.err == nil && !result.unsynced {
		return p.raiseRecoveryPoint(replay, t)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.unwritten = append(p.mu.unwritten, unwritten{replay, t, p.b.journal.Inherit(), result.unsynced})
	return nil
}

// journalledPartition returns the partition of a segment in the journal, or nil if it has been deleted.
func (b *Broker) journalledPartition(t journal.Target) *Partition {
	id, err := meta.ParseTopicID(t.TopicID)
	if err != nil {
		return nil
	}
	return b.Catalog.partition(meta.PartitionID{Topic: id, Partition: parseDir(t.Partition).Partition})
}

// raiseRecoveryPoint notes that the log is synced up to the end of the journal's bytes. A hole before that is then
// reported as damage, and not taken for a torn tail.
func (p *Partition) raiseRecoveryPoint(replay *Replay, t journal.Target) error {
	last, err := replay.LastPatch(t)
	if err != nil {
		return kafka.Storage(err)
	}
	stored, err := p.b.meta.Partition(p.id)
	if errors.Is(err, kafka.ErrCorrupt) {
		return nil // opening the partition reports it
	}
	end := log.JournalledEnd(last)
	if err != nil || end <= stored.RecoveryPoint {
		return err
	}
	// The crash may have taken the time of these appends. The log makes up for that only after the recovery point.
	if err := (checkpoints{p}).SetAppendTime(log.AppendTime{Offset: t.Number, Time: p.b.clock.millis()}, false); err != nil {
		return err
	}
	return asDefiniteFailure(p.b.meta.SetRecoveryPoint(p.id, end, false))
}

// writeBackUnwritten writes back the journal's bytes that Open has left unwritten. It must succeed before the log is opened. A missing
// segment is no error here: opening the log reports the loss, and fails until the lost records are given up.
//
// It returns the value for log.Options.JournalledEnd. Unless that is 0, the log needs the journal until its first sync. mu is held.
func (p *Partition) writeBackUnwritten() (journalledEnd int64, err error) {
	for i := range p.mu.unwritten {
		u := &p.mu.unwritten[i]
		cached := u.cached
		u.cached = false // if this attempt to open the log fails, the next one writes the bytes back
		if cached {
			last, err := u.replay.LastPatch(u.target)
			if err != nil {
				return 0, kafka.Storage(err)
			}
			journalledEnd = log.JournalledEnd(last)
			continue
		}
		err := u.replay.writeBack(u.target, u.target.TopicID)
		if err != nil && !errors.Is(err, log.ErrNoSegment) {
			return 0, err
		}
		if err := p.raiseRecoveryPoint(u.replay, u.target); err != nil {
			return 0, err
		}
	}
	return journalledEnd, nil
}

// freeUnwritten frees the journal of the last run, once the log is synced or deleted. mu is held.
func (p *Partition) freeUnwritten() {
	for _, u := range p.mu.unwritten {
		u.writer.Free()
	}
	p.mu.unwritten = nil
	p.awaitsFirstSync.Store(false)
}

// onSynced releases the partition's hold on the journal of the last run. Call it once the log is synced as far as it was recovered.
func (p *Partition) onSynced() {
	if p.awaitsFirstSync.Load() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.freeUnwritten()
	}
}

// leaveJournal frees what the journal holds of a partition whose deletion is durable.
func (p *Partition) leaveJournal() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.freeUnwritten()
	if f := p.handle.Load(); f != nil {
		f.l.LeaveJournal()
	}
}

// Stage copies the records below upto into the journal, and reports whether it could; see log.Log.Stage.
func (f *LogHandle) Stage(upto int64) bool { return f.l.Stage(upto) }

// StageAhead stages records that another goroutine is going to wait for; see log.Log.StageAhead.
func (f *LogHandle) StageAhead(upto int64) { f.l.StageAhead(upto) }

// Precede stages the records below upto, so that they can share the sync of a metadata batch. The caller must pass condition to that
// batch's meta.Batch.After. condition is nil if the records are already durable. If ok is false, the records could not be staged, and
// the caller must wait until they are durable before it commits.
func (f *LogHandle) Precede(upto int64) (condition meta.Condition, ok bool) {
	if !f.Stage(upto) {
		return nil, false
	}
	if f.DurableEnd() >= upto {
		return nil, true
	}
	return func() error { return f.WaitDurable(context.Background(), upto) }, true
}

// SuspendJournal suspends the journal if on is set, or resumes it. While it is suspended, each file is synced by itself, so a fault that
// is aimed at a file hits the next call that waits for that file. Logs whose unsynced records are all in the journal are synced first,
// so that their background sync does not use up the fault.
func (in *Injection) SuspendJournal(on bool) {
	if in.b.journal == nil || in.journalSuspended == on {
		return
	}
	in.journalSuspended = on
	in.b.journal.Suspend(on)
	if !on {
		return
	}
	for _, t := range in.b.Catalog.sortedTopics() {
		for _, p := range t.loadedPartitions() {
			if f := p.handle.Load(); f != nil && f.l.Journalled() && f.DurableEnd() == f.EndOffset() {
				_ = f.WaitSynced(context.Background(), f.DurableEnd()) // a failure shows in the partition's state
			}
		}
	}
}

// renewJournal removes the journal's copies of all records so far.
func (b *Broker) renewJournal(ctx context.Context) error {
	if err := b.beginCall(); err != nil {
		return err
	}
	defer b.endCall()
	if b.journal == nil {
		return nil
	}
	return b.journal.Renew(func() error {
		defer b.flusher.freeJournal() // it finishes the work after an error
		for _, t := range b.Catalog.sortedTopics() {
			for _, p := range t.loadedPartitions() {
				f := p.handle.Load()
				if f == nil || (!f.l.NeedsJournal() && !p.awaitsFirstSync.Load()) {
					continue
				}
				err := f.WaitSynced(ctx, f.EndOffset())
				if err == nil {
					p.onSynced()
				} else if !t.Deleted() {
					return err
				}
			}
		}
		return b.meta.SyncOwnFile()
	})
}

// closeJournal removes the journal if all its targets are synced. The store is closed.
func (b *Broker) closeJournal() {
	if b.journal != nil {
		b.journal.Close()
	}
}
