package broker

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/vfs"
)

// BackupOptions configures Backup; see stream.BackupOptions.
type BackupOptions struct {
	FS       vfs.FS // of Dir; nil: the broker's
	Dir      string
	Rate     int64
	NoLinks  bool
	Restore  bool // Dir becomes a data directory, and must not hold a backup
	Progress func(verifying bool, done, total int64)
}

// BackupInfo is stream.BackupInfo.
type BackupInfo struct {
	Time                   time.Time
	Topics, Partitions     int
	Copied, Linked, Reused int64
}

// backup is one call of Backup:
//
//  1. Lock the destination (backup_dir.go).
//  2. Capture the metadata and all logs at one instant, and pin their files (backup_capture.go).
//  3. Build a whole data directory in the destination's staging directory (backup_copy.go).
//  4. Open that read-only, and verify it.
//  5. Switch the destination over to it.
type backup struct {
	b    *Broker
	ctx  context.Context
	o    BackupOptions
	dst  backupDir
	info BackupInfo

	logs   map[meta.PartitionID]*capturedLog
	pinned int // files so far

	limiter     rateLimiter
	buf         []byte
	keepFree    int64 // bytes of the destination's file system
	done, total int64 // bytes of this phase
	verifying   bool
}

// Backup copies the broker's state at one instant into a directory; see stream.Engine.Backup.
func (b *Broker) Backup(caller context.Context, o BackupOptions) (BackupInfo, error) {
	ctx, cancel := context.WithCancel(caller)
	defer cancel()
	defer context.AfterFunc(b.cleaner.ctx, cancel)() // Close ends that first
	k := &backup{b: b, ctx: ctx, o: o, dst: backupDir{o.FS, o.Dir}, limiter: rateLimiter{rate: o.Rate}}
	if o.FS == nil {
		k.dst.fs = b.writableFS
	}
	var err error
	select {
	case b.backupTurn <- struct{}{}:
		defer func() { <-b.backupTurn }()
		err = k.run()
	case <-ctx.Done():
		err = ctx.Err()
	}
	switch {
	case err == nil:
		b.o.Logger.Info("backup finished", "dir", o.Dir, "copied", k.info.Copied, "linked", k.info.Linked,
			"reused", k.info.Reused)
		return k.info, nil
	case caller.Err() != nil:
		err = kafka.ContextError(caller)
	case ctx.Err() != nil:
		err = kafka.ErrClosed
	case vfs.IsNoSpace(err):
		err = fmt.Errorf("%w: %w", kafka.ErrDiskFull, err)
	}
	return BackupInfo{}, kafka.Storage(err)
}

func (k *backup) run() (err error) {
	b := k.b
	if err := b.beginCall(); err != nil {
		return err
	}
	defer b.endCall()
	if err := errors.Join(k.ctx.Err(), b.checkUnchanged()); err != nil {
		return err
	}
	if k.o.FS == nil && (vfs.Within(b.o.FS, k.o.Dir, b.o.Dir) || vfs.Within(b.o.FS, b.o.Dir, k.o.Dir)) {
		return refuseDestination("and the source %s lie in one another", b.o.Dir)
	}
	runnel, err := readText(b.o.FS, b.o.part(fileRunnel))
	if err != nil {
		return err
	}
	lock, err := k.dst.lock(runnel, !k.o.Restore)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	if err := k.stage(runnel); err != nil {
		_ = removeAll(k.dst.fs, k.dst.staged("")) // the next backup tries again
		if changed := b.checkUnchanged(); errors.Is(changed, kafka.ErrLocked) {
			return changed // that explains missing files
		}
		return err
	}
	return k.dst.commit()
}

// stage fills the staging directory durably, and verifies it. runnel is the text of RUNNEL.
func (k *backup) stage(runnel string) error {
	if err := k.dst.prepare(); err != nil {
		return err
	}
	if err := errors.Join(k.copyState(), k.b.checkUnchanged()); err != nil {
		return err
	}
	if !k.o.Restore {
		if err := k.dst.writeLabel(k.info.Time); err != nil {
			return err
		}
	}
	staged := Options{FS: k.dst.fs, Dir: k.dst.staged("")}
	if err := staged.replaceRunnel(runnel); err != nil {
		return err
	}
	return k.verify(staged)
}

// copyState performs steps 2 and 3.
func (k *backup) copyState() error {
	defer k.release()
	if err := k.findReserve(); err != nil {
		return err
	}
	snap, err := k.capture()
	if err != nil {
		return err
	}
	memory := vfs.NewMemory()
	defer memory.Close()
	logs, err := k.buildMeta(snap, memory)
	if err == nil {
		err = k.copyMeta(memory)
	}
	if err != nil {
		return fmt.Errorf("write the metadata: %w", err)
	}
	for _, c := range logs {
		if c.err != nil {
			return c.err
		}
		k.total += c.bytes
	}
	for _, c := range logs {
		if err := k.copyLog(c); err != nil {
			return err
		}
	}
	return k.dst.fs.SyncDir(k.dst.staged(dirTopics))
}

// buildMeta makes the store, and returns the logs of its topics in order. Their ends become their recovery points, so
// later damage to the backup is never taken for a torn tail.
func (k *backup) buildMeta(snap *meta.Snapshot, memory vfs.FS) (logs []*capturedLog, err error) {
	if err := memory.Mkdir(dirCopy); err != nil {
		return nil, err
	}
	s, err := snap.Create(memory, dirCopy)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	topics, err := s.Topics()
	if err != nil {
		return nil, err
	}
	for _, t := range slices.DeleteFunc(topics, func(t meta.Topic) bool { return t.State == meta.Deleting }) {
		k.info.Topics++
		k.info.Partitions += t.Partitions
		for n := range int32(t.Partitions) {
			id := meta.PartitionID{Topic: t.ID, Partition: n}
			c := k.logs[id]
			if c == nil {
				continue
			}
			logs = append(logs, c)
			for base, x := range c.image.TxnIndexes() {
				if err := s.SetTxnIndex(id, base, meta.TxnIndex(x), false); err != nil {
					return nil, err
				}
			}
			if end := c.image.End(); end > 0 {
				if err := s.SetRecoveryPoint(id, end, false); err != nil {
					return nil, err
				}
			}
		}
	}
	return logs, nil
}

// verify reads the metadata and every record of the staged directory. Damaged hints, and damage that has been given up,
// are no error: the source lives with them too.
func (k *backup) verify(o Options) (err error) {
	k.verifying, k.done = true, 0
	var due, unreported int64 // k.done after this partition; bytes read since the last report
	o.ReadOnly, o.Logger = true, slog.New(slog.DiscardHandler)
	o.pace = func(n int) {
		if unreported += int64(n); unreported >= backupChunk {
			_ = k.limiter.wait(k.ctx, int(unreported)) // Verify checks the context
			k.advance(min(unreported, due-k.done))
			unreported = 0
		}
	}
	v, err := Open(o)
	if err != nil {
		return fmt.Errorf("verify the copy: %w", err)
	}
	defer func() { err = errors.Join(err, v.Close()) }()
	var damage *kafka.CorruptError
	if err := v.verifyMeta(k.ctx, func(d *kafka.CorruptError) { damage = d }); err != nil || damage != nil {
		return k.verifyError(damage, err)
	}
	for _, t := range v.sortedTopics() {
		for _, p := range t.Partitions() {
			if c := k.logs[p.id]; c != nil {
				due += c.bytes
			}
			err := p.verify(k.ctx, func(d *kafka.CorruptError) {
				if f := p.handle.Load(); damage == nil && (f == nil || d.From != d.To && !f.l.Skipped(d.From, d.To)) {
					damage = d
				}
			})
			if err != nil || damage != nil {
				return k.verifyError(damage, err)
			}
			p.abandon()
			k.advance(due - k.done)
		}
	}
	return k.ctx.Err()
}

// verifyError names the source's file, because the staged one is about to be removed.
func (k *backup) verifyError(d *kafka.CorruptError, err error) error {
	if d == nil {
		return fmt.Errorf("verify the copy: %w", err)
	}
	named := *d
	if rest, ok := strings.CutPrefix(d.File, k.dst.staged("")); ok {
		named.File = path.Join(k.b.o.Dir, rest)
	}
	return fmt.Errorf("the copy has damage; verify the source, and repair or skip what that finds: %w", &named)
}

// advance reports n more bytes as done.
func (k *backup) advance(n int64) {
	k.done += n
	if k.o.Progress != nil {
		k.o.Progress(k.verifying, k.done, k.total)
	}
}
