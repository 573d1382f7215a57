package journal

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/gather"
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

const (
	// MaxEnd is the size in bytes up to which an unsynced end is worth copying. A larger one costs more to write twice
	// than its own sync does.
	MaxEnd = 64 << 10
	// MaxFileBytes bounds each of the two files. So does a sixty-fourth of the file system.
	MaxFileBytes = 32 << 20

	// diskParts bounds each file on a small file system, of which it takes at most one part in this many.
	diskParts = 64
	// maxSyncGroup bounds the bytes of a sync group, and so the memory.
	maxSyncGroup = 4 << 20
	// minGeneration is how many bytes a file gets before the journal switches to the other file.
	minGeneration = 256 << 10
	// retryAfter is how long the journal stays unused after a failure.
	retryAfter = 10 * time.Second
)

// Options configures a journal.
type Options struct {
	Dir     datadir.Dir
	Logger  *slog.Logger
	MinFree int64 // bytes of the file system that the journal leaves free
	// Filling asks the owner to sync the targets soon, because the journal is half full. It is called with locks held.
	Filling func()
	// FileBytes bounds each file; 0: see MaxFileBytes.
	FileBytes int64
}

// Journal is the journal of one data directory. It creates its files at the first sync group. All methods are safe for
// concurrent use.
type Journal struct {
	o         Options
	fileBytes int64

	// Syncs counts the sync groups, and SyncNanos adds up their duration.
	Syncs, SyncNanos atomic.Int64
	SyncTimes        kafka.SharedHistogram

	// turn is the lock that a leader holds to write a sync group. It is a channel because it is held across a wait. Its holder
	// owns the four fields after it.
	turn     chan struct{}
	disk     *files // nil: not created
	named    bool   // RUNNEL may name a journal
	recent   recentSyncs
	previous *SyncGroup // the last one that has had its turn

	announced atomic.Int32   // commits that are being prepared
	waiter    gather.Waiter  // of the leader that has its turn
	leaders   sync.WaitGroup // of the unfinished sync groups; Close waits for them

	mu struct {
		sync.Mutex
		generations [2]generation // by file
		current     int           // the file that takes new sync groups
		open        *SyncGroup    // takes entries; nil: none has been staged since the last sync group began
		unwritten   []*SyncGroup  // open, running and failed sync groups
		spares      [][]byte      // the buffers of the last sync groups; one fills while another is written
		sharing     sharing
		privacy     vfs.Privacy // of all targets

		resets    int       // calls of reset
		refusal   error     // why nothing is staged until the files are removed
		retryAt   time.Time // nothing is staged before this time either, if it is set
		suspended bool
		closed    bool
	}
}

// generation is what one file holds.
type generation struct {
	number   uint32 // 0: the file has had none
	end      int64  // after the last staged byte
	durable  int64  // after the last sync group that has succeeded
	refs     int    // writers that need its bytes
	obsolete bool   // a durable sync group says that the file is not needed, so a torn overwrite will not look like damage
	asked    bool   // Options.Filling has been called
}

// errLeftOver refuses sync groups while the journal of an earlier process is there.
var errLeftOver = errors.New("the journal of the last run is still needed")

// New returns the journal of a locked directory. leftOver says that RUNNEL names the journal of an earlier run. The caller must
// write the old journal back, or keep it with Inherit, and then call Tidy.
func New(o Options, leftOver bool) *Journal {
	j := &Journal{o: o, fileBytes: o.FileBytes, turn: make(chan struct{}, 1), named: leftOver}
	j.waiter = gather.NewWaiter()
	if j.fileBytes == 0 {
		j.fileBytes = MaxFileBytes
		if _, total, err := o.Dir.FS.Free(o.Dir.Path); err == nil {
			j.fileBytes = min(MaxFileBytes, total/diskParts)
		}
	}
	j.reset()
	if leftOver {
		j.mu.refusal = errLeftOver
	}
	return j
}

// reset makes the journal an empty one. mu is held, and no writer needs the journal.
func (j *Journal) reset() {
	j.assertUnneeded(0, 1)
	// The first file begins generation 1. The second has had none, so it is free for the next.
	j.mu.generations = [2]generation{{number: 1}, {obsolete: true}}
	j.mu.current = 0
	j.mu.unwritten = nil
	j.mu.refusal = nil
	j.mu.resets++
}

// Announce adds n to the number of commits that the store is preparing. The next sync group waits a little for such a commit,
// which would otherwise just miss the group and wait for two syncs.
func (j *Journal) Announce(n int32) {
	if announced := j.announced.Add(n); announced == 0 {
		j.waiter.Wake()
	}
}

// Protect makes the journal at least as private as p, from the next sync group on.
func (j *Journal) Protect(p vfs.Privacy) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.mu.privacy = j.mu.privacy.And(p)
}

// Suspend makes the journal refuse all bytes if on is true, and accept them again otherwise.
func (j *Journal) Suspend(on bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.mu.suspended = on
}

// groupWithRoom returns the open sync group if it can take n more bytes, and otherwise nil. mu is held.
func (j *Journal) groupWithRoom(n int) *SyncGroup {
	m := &j.mu
	if m.refusal != nil || m.suspended || m.closed || (!m.retryAt.IsZero() && time.Now().Before(m.retryAt)) {
		return nil
	}
	if m.open == nil {
		j.changeFileIfDue()
	} else if len(m.open.data)+n > maxSyncGroup {
		return nil
	}

	current, older := &m.generations[m.current], &m.generations[1-m.current]
	// Asking at half the size leaves the other half for new bytes while the owner syncs the targets that keep the older file.
	if older.refs > 0 && current.end >= j.fileBytes/2 && !current.asked {
		current.asked = true
		j.o.Filling()
	}
	// Once no writer needs the older file, the next sync group declares it obsolete. If that sync group were refused, the
	// older file would never become free.
	if current.end+int64(n) > j.fileBytes && older.refs > 0 {
		return nil
	}

	if m.open == nil {
		m.open = j.newSyncGroup()
		m.unwritten = append(m.unwritten, m.open)
		current.end += headerSize
	}
	return m.open
}

// changeFileIfDue begins the next generation if the older file is free. mu is held, and no sync group is open.
func (j *Journal) changeFileIfDue() {
	m := &j.mu
	current, older := &m.generations[m.current], &m.generations[1-m.current]
	// If fileBytes is below four times minGeneration, a generation ends at a quarter of it.
	if older.obsolete && current.end >= min(minGeneration, j.fileBytes/4) {
		j.assertUnneeded(1 - m.current)
		*older = generation{number: current.number + 1}
		m.current = 1 - m.current
	}
}

// hasRefs reports whether any writer needs the journal. mu is held.
func (j *Journal) hasRefs() bool {
	return j.mu.generations[0].refs+j.mu.generations[1].refs > 0
}

// Tidy removes a journal that has failed or is left over, once no writer relies on it. A new journal can then begin.
func (j *Journal) Tidy() {
	j.mu.Lock()
	due := j.mu.refusal != nil && !j.hasRefs()
	j.mu.Unlock()
	if due {
		j.removeIfFree()
	}
}

// errRenewing refuses sync groups until Renew has removed the files.
var errRenewing = errors.New("the journal is being renewed")

// Renew removes the journal's files, and so all copies of earlier records. A new journal begins when it is next needed.
// syncTargets must sync the file of each writer that relies on the journal. After an error, Tidy removes the files later.
func (j *Journal) Renew(syncTargets func() error) error {
	j.mu.Lock()
	if j.mu.refusal == nil {
		j.mu.refusal = errRenewing
	}
	open, resets := j.mu.open, j.mu.resets
	j.mu.Unlock()
	if open != nil {
		_ = open.Wait(context.Background()) // it is refused, and its writers sync their own files
	}
	if err := syncTargets(); err != nil {
		return err
	}
	j.Tidy()

	j.mu.Lock()
	removed := j.mu.resets > resets
	j.mu.Unlock()
	if !removed {
		return fmt.Errorf("%w: the journal cannot be removed yet; the engine has logged the cause", kafka.ErrStorage)
	}
	return j.o.Dir.FS.SyncDir(j.o.Dir.Path)
}

// removeIfFree removes the files unless a writer holds them. It does so only while the journal refuses new bytes.
func (j *Journal) removeIfFree() {
	j.turn <- struct{}{}
	defer func() { <-j.turn }()
	j.mu.Lock()
	// A sync group that still waits for its turn must fail, and not be written to the next journal.
	free := j.mu.refusal != nil && !j.hasRefs() && (j.mu.open == nil || !j.mu.open.led)
	if free && j.mu.open != nil {
		j.mu.open.end(j.mu.refusal)
		j.mu.open = nil
	}
	renewing := j.mu.refusal == errRenewing // then also remove files that a crash has left and RUNNEL does not name
	j.mu.Unlock()
	if !free {
		return
	}

	j.closeFiles()
	if j.named || renewing {
		if err := Remove(j.o.Dir); err != nil {
			j.o.Logger.Warn("cannot remove the journal", "error", err)
			return
		}
		j.named = false
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	j.reset()
}

func (j *Journal) closeFiles() {
	if j.disk != nil {
		j.disk.close()
		j.disk = nil
	}
}

// Close waits for the running sync groups. It removes the files unless a writer still holds them: the next engine then
// writes them back.
func (j *Journal) Close() {
	j.mu.Lock()
	j.mu.closed = true
	j.mu.Unlock()
	j.leaders.Wait()

	j.mu.Lock()
	j.mu.refusal = kafka.ErrClosed
	j.mu.Unlock()
	j.removeIfFree()

	j.turn <- struct{}{}
	defer func() { <-j.turn }()
	j.closeFiles()
}

// Abandon closes the journal and leaves its files as they are. It is for an engine that could not be opened.
func (j *Journal) Abandon() {
	j.Inherit()
	j.Close()
}

// oldestNeeded returns the first generation that recovery must read. mu is held.
func (j *Journal) oldestNeeded(file int) uint32 {
	own, older := &j.mu.generations[file], &j.mu.generations[1-file]
	if sabotage.On(sabotage.JournalFreedEarly) {
		return own.number
	}
	if older.refs > 0 {
		return min(older.number, own.number)
	}
	return own.number
}
