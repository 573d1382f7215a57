package broker

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"slices"
	"sync"

	"github.com/runnelmq/runnel/internal/copies/backup"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
)

// This file connects the broker to package backup, both as the source of a backup and as the reader of one.

// Backups takes backups of a broker. If the broker's directory is itself a backup, it also checks the files against the backup's list.
type Backups struct {
	b          *Broker
	gate       log.Gate
	turn       chan struct{}  // held by the running backup
	capturing  sync.Mutex     // see backup.Engine.BeginCapture
	writableFS vfs.FS         // Options.FS without the wrapper of a read-only broker
	survey     *backup.Survey // nil unless the broker is read-only, and its directory is a backup that lists its files
}

// Backup copies the broker's state at one instant into a directory; see stream.Engine.Backup.
func (bs *Backups) Backup(caller context.Context, o backup.Options) (backup.Info, error) {
	ctx, cancel := context.WithCancel(caller)
	defer cancel()
	stopWatching := context.AfterFunc(bs.b.cleaner.ctx, cancel) // Close ends that context first
	defer stopWatching()

	info, err := backupSource{bs.b}.run(ctx, o)
	switch {
	case err == nil:
		bs.b.o.Logger.Info("backup finished", "dir", o.Dir, "copied", info.Copied, "linked", info.Linked,
			"reused", info.Reused, "metadata", info.Metadata)
		return info, nil
	case caller.Err() != nil:
		err = kafka.ContextError(caller)
	case ctx.Err() != nil:
		err = kafka.ErrClosed
	case vfs.IsNoSpace(err):
		err = fmt.Errorf("%w: %w", kafka.ErrDiskFull, err)
	}
	return backup.Info{}, kafka.Storage(err)
}

// backupSource implements backup.Engine.
type backupSource struct{ b *Broker }

// run takes a backup once no other backup is running, and keeps the broker open until it is done.
func (s backupSource) run(ctx context.Context, o backup.Options) (backup.Info, error) {
	b := s.b
	select {
	case b.Backups.turn <- struct{}{}:
		defer func() { <-b.Backups.turn }()
	case <-ctx.Done():
		return backup.Info{}, ctx.Err()
	}

	if err := b.beginCall(); err != nil {
		return backup.Info{}, err
	}
	defer b.endCall()

	return backup.Run(ctx, o, backup.Source{
		Engine:     s,
		Dir:        b.o.dataDir(),
		WritableFS: b.Backups.writableFS,
		Store:      b.meta,
		Survey:     b.Backups.survey,
		ReadOnly:   b.o.ReadOnly,
		MinFree:    b.o.MinFree,
		Logger:     b.o.Logger,
		Now:        b.clock.millis,
	})
}

func (s backupSource) CheckUnchanged() error { return s.b.CheckUnchanged() }

func (s backupSource) OpenLogs(ctx context.Context) error {
	for _, t := range s.b.Catalog.sortedTopics() {
		for _, p := range t.UsedPartitions() {
			if p.handle.Load() != nil {
				continue
			}
			stored, err := s.b.meta.Partition(p.id)
			if err == nil && (written(stored) || !p.dirMissing()) {
				_, err = p.ensureOpen()
			}
			err = errors.Join(err, ctx.Err())
			if err != nil && !t.Deleted() {
				return err
			}
		}
	}
	return nil
}

func (s backupSource) Logs() iter.Seq[backup.Log] { return openLogsOf(s.b.Catalog.sortedTopics()) }

func (s backupSource) BeginCapture() (end func()) {
	s.b.Backups.capturing.Lock()
	return s.b.Backups.capturing.Unlock
}

func (s backupSource) TryPause(fn func(logs iter.Seq[backup.Log])) {
	topics := &s.b.Catalog.topics
	s.b.Backups.gate.Pause(func() {
		if !topics.TryRLock() {
			return
		}
		defer topics.RUnlock()
		fn(openLogsOf(slices.Collect(maps.Values(topics.byID))))
	})
}

func (backupSource) OpenCopy(dir datadir.Dir, pace func(n int)) (backup.Copy, error) {
	b, err := Open(Options{FS: dir.FS, Dir: dir.Path, ReadOnly: true, Logger: slog.New(slog.DiscardHandler), pace: pace})
	if err != nil {
		return nil, err
	}
	return backupCopy{b}, nil
}

func openLogsOf(topics []*Topic) iter.Seq[backup.Log] {
	return func(yield func(backup.Log) bool) {
		for _, t := range topics {
			for _, p := range t.loadedPartitions() {
				handle := p.handle.Load()
				if handle != nil && !yield(backupLog{handle}) {
					return
				}
			}
		}
	}
}

// backupLog implements backup.Log.
type backupLog struct{ *LogHandle }

func (f backupLog) ID() meta.PartitionID       { return f.p.id }
func (f backupLog) Name() kafka.TopicPartition { return f.p.tp }
func (f backupLog) Pin(wait bool) *log.Image   { return f.l.Pin(wait) }
func (f backupLog) Explain(err error) error    { return f.explainClosed(err) }

// backupCopy implements backup.Copy.
type backupCopy struct{ b *Broker }

func (c backupCopy) Close() error { return c.b.Close() }

func (c backupCopy) VerifyMeta(ctx context.Context) (damage *kafka.CorruptError, err error) {
	err = c.b.Verifier.verifyMeta(ctx, func(d *kafka.CorruptError) { damage = d })
	return damage, err
}

func (c backupCopy) Partitions() iter.Seq[meta.PartitionID] {
	return func(yield func(meta.PartitionID) bool) {
		for _, t := range c.b.Catalog.sortedTopics() {
			for _, p := range t.UsedPartitions() {
				if !yield(p.id) {
					return
				}
			}
		}
	}
}

func (c backupCopy) VerifyLog(ctx context.Context, id meta.PartitionID) (damage *kafka.CorruptError, err error) {
	p := c.b.Catalog.partition(id)
	err = p.verify(ctx, func(d *kafka.CorruptError) {
		handle := p.handle.Load()
		harmless := handle != nil && (d.From == d.To || handle.l.Skipped(d.From, d.To))
		if damage == nil && !harmless {
			damage = d
		}
	})
	if err == nil && damage == nil {
		p.abandon() // so that only one log is open at a time
	}
	return damage, err
}

// viewBackup makes a read-only broker that has opened a backup see only the files that the backup lists. It does nothing if the
// directory is not a backup, or is being written.
func (bs *Backups) viewBackup() error {
	dir := bs.b.o.dataDir()
	before, _ := bs.b.o.stamp()
	survey, err := backup.Inspect(context.Background(), dir, backup.ReadLittle)
	if survey == nil && err == nil {
		return nil
	}

	// What the survey has found means nothing if an update ran meanwhile.
	if held, _, _ := dir.FS.Locked(dir.Join(datadir.FileLock)); held {
		return nil
	}
	if after, _ := bs.b.o.stamp(); after != before {
		return fmt.Errorf("%s: %w, or has been while it was read; open it again", bs.b.o.Dir, kafka.ErrLocked)
	}
	if err != nil {
		return err
	}

	bs.survey = survey
	bs.b.o.FS = survey.View()
	return survey.CheckMeta()
}

// verifyBackup reports the files that differ from the list, if the broker reads a backup.
func (bs *Backups) verifyBackup(ctx context.Context, report func(*kafka.CorruptError)) error {
	if bs.survey == nil {
		return nil
	}
	survey, err := backup.Inspect(ctx, bs.survey.Dir, backup.ReadAll)
	if ctx.Err() != nil {
		return kafka.ContextError(ctx)
	}
	err = errors.Join(bs.b.CheckUnchanged(), err)
	if err != nil || survey == nil {
		return kafka.Storage(err)
	}

	for _, d := range survey.Damage {
		report(d)
	}
	return nil
}
