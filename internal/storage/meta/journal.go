package meta

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"sync"
	"sync/atomic"

	pebblevfs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/journal"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// Pebble's write-ahead log is one more target of the engine's journal. So a commit shares its sync with the records that it
// refers to, and with all other waiting writes. Pebble does not notice: it writes and syncs as usual.

// Condition waits until some records that are staged in the journal are durable. A batch that refers to these records must not
// become durable before them. The store calls a Condition only if the journal cannot take the batch too.
type Condition func() error

// After keeps the batch off the disk until the condition holds. A nil condition always holds. The batch may be visible earlier.
// If the condition fails, the store fails too, and the batch is lost. Records of a deleted topic need not be durable.
func (b *Batch) After(c Condition) {
	if c != nil {
		b.conditions = append(b.conditions, c)
	}
}

// SyncOwnFile is like Sync, but syncs the store's own log file. Afterwards the store no longer relies on the journal.
func (s *Store) SyncOwnFile() error {
	s.journalling.ownSyncs.Add(1)
	defer s.journalling.ownSyncs.Add(-1)
	return s.Sync()
}

// WhilePreparing runs fn, which is likely to commit soon. Records that are staged meanwhile wait a little for that
// commit, so that both share a sync.
func (s *Store) WhilePreparing(fn func()) {
	if j := s.journalling.journal; j != nil {
		j.Announce(1)
		defer j.Announce(-1)
	}
	fn()
}

// Journalled reports whether some synced writes rely on the journal.
func (s *Store) Journalled() bool {
	return slices.ContainsFunc(s.journalling.unsynced(), func(f *journalledLog) bool { return f.writer.NeedsJournal() })
}

// LogName returns the name of the write-ahead log with this number.
func LogName(number int64) string { return fmt.Sprintf("%06d.log", number) }

// journalling is the store's side of the journal.
type journalling struct {
	journal  *journal.Journal
	ownSyncs atomic.Int32 // running calls of SyncOwnFile
	mu       struct {
		sync.Mutex
		logs []*journalledLog // the open one, and those that a failed database has left unsynced
	}
}

func (j *journalling) unsynced() []*journalledLog {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.Clone(j.mu.logs)
}

// forget frees the staged bytes of a log that is synced for good.
func (j *journalling) forget(f *journalledLog) {
	f.writer.Free()
	j.mu.Lock()
	defer j.mu.Unlock()
	j.mu.logs = slices.DeleteFunc(j.mu.logs, func(other *journalledLog) bool { return other == f })
}

// wrap wraps a write-ahead log that pebble has opened for writing, so that it syncs through the journal. It returns other files,
// and all files of a store without a journal, unchanged.
func (j *journalling) wrap(g *guardFS, name string, file pebblevfs.File) pebblevfs.File {
	number, isLog := fileNumber(g.PathBase(name), ".log")
	if j.journal == nil || !isLog {
		return file
	}
	f := &journalledLog{File: file, g: g, journalling: j, target: journal.Target{Number: number}}
	f.writer = j.journal.NewWriter(func(int64) {})
	j.mu.Lock()
	defer j.mu.Unlock()
	j.mu.logs = append(j.mu.logs, f)
	return f
}

// conditions collects the conditions of the batches that may not be on the disk yet.
type conditions struct {
	mu   sync.Mutex
	list []Condition
}

func (c *conditions) add(list []Condition) {
	if sabotage.On(sabotage.MetadataFirst) {
		return
	}
	if len(list) > 0 {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.list = append(c.list, list...)
	}
}

func (c *conditions) take() []Condition {
	c.mu.Lock()
	defer c.mu.Unlock()
	list := c.list
	c.list = nil
	return list
}

// journalledLog is a write-ahead log that may be synced through the journal. It keeps pebble's bytes in memory until
// the sync: the kernel could write them at any time, before the records that they refer to. Pebble calls it from one
// goroutine at a time.
type journalledLog struct {
	pebblevfs.File // wrapped by the guard: a failure freezes the guard, and is not returned
	g              *guardFS
	journalling    *journalling
	target         journal.Target
	writer         *journal.Writer

	buffered []byte // not yet written to the file
	written  int64  // bytes written to the file
	durable  int64  // bytes that the file or the journal has durably
}

func (f *journalledLog) Write(p []byte) (int, error) {
	start := len(f.buffered)
	f.buffered = append(f.buffered, p...)
	setSyncedBytes(f.buffered[start:], uint32(f.target.Number), f.durable) // pebble writes only whole chunks
	if len(f.buffered) > journal.MaxEnd {
		f.await(f.g.conditions.take())
		f.writeHeld()
	}
	return len(p), nil
}

func (f *journalledLog) writeHeld() {
	if len(f.buffered) > 0 {
		_, _ = f.File.Write(f.buffered)
		f.written += int64(len(f.buffered))
		f.buffered = f.buffered[:0]
	}
}

// await waits for conditions. If one fails, nothing more reaches the disk.
func (f *journalledLog) await(list []Condition) {
	for _, holds := range list {
		if f.g.Err() != nil {
			return
		}
		if err := holds(); err != nil && !errors.Is(err, kafka.ErrUnknownTopic) {
			f.g.Hide(failureOfCondition(err))
		}
	}
}

// failureOfCondition turns the error of a condition into the cause of the store's failure. All callers of the store get that
// cause, so it must not match the errors of a single partition. It still matches kafka.ErrClosed, which applies to all.
func failureOfCondition(err error) error {
	if errors.Is(err, kafka.ErrClosed) {
		return fmt.Errorf("cannot sync the records of a commit: %w", kafka.ErrClosed)
	}
	return fmt.Errorf("cannot sync the records of a commit: %v", err)
}

func (f *journalledLog) SyncData() error {
	list := f.g.conditions.take()
	mayShare := len(f.buffered) > 0 && f.durable == f.written && f.journalling.ownSyncs.Load() == 0 && f.g.Err() == nil
	if mayShare && len(list) == 0 && f.writer.BeginOwnSync() {
		defer f.writer.EndOwnSync()
		mayShare = false
	}
	if mayShare && f.syncThroughJournal() {
		return nil
	}
	f.await(list)
	return f.syncOwnFile()
}

func (f *journalledLog) Sync() error { return f.SyncData() }

func (f *journalledLog) SyncTo(int64) (full bool, err error) { return true, f.SyncData() }

// syncThroughJournal tries to make the buffered bytes durable through the journal, and reports whether it has. If so, all
// conditions hold too, because their records were staged earlier.
func (f *journalledLog) syncThroughJournal() bool {
	end := f.written + int64(len(f.buffered))
	group := f.writer.Stage(f.target, vfs.Patch{Pos: f.written, Data: f.buffered}, end)
	if group == nil || group.Wait(context.Background()) != nil {
		return false
	}
	f.durable = end
	f.writeHeld()
	return true
}

func (f *journalledLog) syncOwnFile() error {
	f.writeHeld()
	err := f.File.SyncData()
	if err == nil && f.g.Err() == nil {
		f.durable = f.written
		f.writer.Synced(f.written)
	}
	return err
}

// Close closes the log. If the log relies on the journal, Close first syncs the file, which pebble believes to be synced already.
func (f *journalledLog) Close() error {
	var err error
	if len(f.buffered) > 0 || f.writer.NeedsJournal() {
		f.await(f.g.conditions.take())
		err = f.syncOwnFile()
	}
	if !f.writer.NeedsJournal() {
		f.journalling.forget(f)
	}
	return errors.Join(err, f.File.Close())
}

// writeBackLogs writes all bytes that the journal has acknowledged into the logs of a failed database. It leaves out the bytes of
// failed sync groups, whose conditions may not hold. The database must be closed.
func (s *Store) writeBackLogs() error {
	for _, f := range s.journalling.unsynced() {
		patches, err := f.writer.Staged(f.target)
		if err != nil {
			return err
		}
		patches = slices.DeleteFunc(patches, func(p vfs.Patch) bool { return p.Pos >= f.durable })
		name := path.Join(s.o.Dir, LogName(f.target.Number))
		err = journal.WriteBack(s.o.FS, name, patches)
		if vfs.IsNoSpace(err) && s.ballast.free() {
			err = journal.WriteBack(s.o.FS, name, patches)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // pebble removes a log only after it has flushed it
			return err
		}
	}
	return nil
}
