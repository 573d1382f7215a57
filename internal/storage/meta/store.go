package meta

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"runtime"
	"runtime/debug"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs/atomicfs"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/guard"
	"github.com/runnelmq/runnel/internal/storage/journal"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// Options configures a store.
type Options struct {
	FS      vfs.FS
	Dir     string
	Create  bool   // create a missing store; otherwise that is kafka.ErrCorrupt
	Ballast string // path of the ballast file, which the store creates and removes as needed
	// NeedsRecovery is called, from any goroutine and with locks held, when Recover has work to do. It may be nil.
	NeedsRecovery func()
	// Corrupt is called once for each damaged place, from any goroutine and with locks held. It may be nil.
	Corrupt func(*kafka.CorruptError)
	// OffsetChanged is called after a batch has set or deleted a committed offset, or may have. It is called with the committer's locks
	// held, and may be nil.
	OffsetChanged func(p PartitionID, isDeleted bool)
	// Origin is the directory that errors name, if Dir is a copy of it. Default: Dir.
	Origin string
	// CacheID is vfs.FS.CacheID of Origin, before the store is opened. It tells the death of a process from a power cut.
	// With "", every crash counts as a power cut.
	CacheID string
	// NoCompactions is for a copy in memory that takes few writes: a compaction would read borrowed tables into memory.
	NoCompactions bool
	// Journal lets commits share their syncs with records. It may be nil; Batch.After must not be used then.
	Journal *journal.Journal
	// Recorder gets all changes, for a remote copy. It may be nil.
	Recorder Recorder
	// IsCache says that no commit has to be durable, because the Recorder keeps the changes. CommitNoWait must not be used then.
	IsCache bool
	// RaiseFormat makes earlier releases refuse the data, and reports whether it has. Calls are not concurrent, and none follows a
	// success. nil always succeeds, and is for a store that writes no job tables or that no other release will read.
	RaiseFormat func() bool
}

// Store is the open key space. All methods are safe for concurrent use. After Close, reads and writes return
// kafka.ErrClosed, unless the store has failed. Recover must not be called then.
//
// A storage error stops the database, but not the Store: every call returns kafka.ErrMetaFailed until Recover has reopened the
// database.
type Store struct {
	o       Options
	ballast ballast
	guard   atomic.Pointer[guardFS] // of the latest database; once it is frozen, current.db must not be used
	// current is held for reading while db is used, and for writing while db and guard are replaced.
	current struct {
		sync.RWMutex
		db          database // nil: closed, to be opened again
		compactions *guard.Scheduler
	}
	// writes is held for reading by each change, and for writing to keep changes out. It is taken after current.
	writes    sync.RWMutex
	order     sync.Mutex                 // held to record and apply a batch, if there is a Recorder; taken after writes
	backfill  *backfill                  // guarded by order; nil: none is under way
	damage    atomic.Pointer[damageList] // changed with writes locked
	reported  sync.Map                   // places that Options.Corrupt has been told of
	metDamage atomic.Bool                // a compaction has met damage that Recover has to isolate
	// endCompact wakes the last call of Compact, which holds current.
	endCompact atomic.Pointer[func()]

	reopenings   atomic.Int64
	markedOpen   atomic.Bool  // MarkOpen has read the keys that an engine cannot start without
	unreservedID atomic.Int64 // no producer id from here on has been handed out
	dueEpoch     atomic.Int32 // as of MarkOpen, for Repair.Restore

	offsetIndex offsetIndex
	journalling journalling
	format      formatState
}

// Open opens the store.
func Open(o Options) (*Store, error) {
	s := &Store{o: o, ballast: ballast{fs: o.FS, name: o.Ballast}}
	s.o.Origin = cmp.Or(o.Origin, o.Dir)
	s.journalling.journal = o.Journal
	s.format.trying = make(chans.Mutex, 1)
	s.damage.Store(new(damageList))
	if err := s.ballast.fill(); err != nil {
		s.requestRecovery() // the store itself may fit
	}
	if err := s.checkFormat(); err != nil {
		return nil, fmt.Errorf("open metadata store: %w", err)
	}
	if err := s.checkTornEnds(); err != nil {
		return nil, fmt.Errorf("open metadata store: %w", err)
	}
	mode := openExisting
	if o.Create {
		mode = openOrCreate
	}
	if err := s.open(mode); err != nil {
		return nil, fmt.Errorf("open metadata store: %w", err)
	}
	if err := s.loadDamage(); err != nil {
		return nil, errors.Join(fmt.Errorf("open metadata store: %w", err), s.Close())
	}
	return s, nil
}

type openMode int

const (
	openExisting openMode = iota
	openOrCreate
	openReadOnly
)

// open opens the database. s.current is held, or s is not shared yet.
func (s *Store) open(mode openMode) (err error) {
	if mode != openReadOnly {
		s.settleNewestLog()
	}
	g := s.newGuard()
	leftLogs := s.journalling.unsynced()
	defer func() {
		// pebble.Open may panic on a failing disk or a damaged file. No other goroutine needs the locks that it leaves
		// held.
		if v := recover(); v != nil {
			err = fmt.Errorf("%w: %v\n%s", kafka.ErrMetaFailed, v, debug.Stack())
		}
	}()
	files := pebble.NewFileCache(1, maxOpenFiles) // with pebble's own cache, a failed Open leaks a goroutine
	defer files.Unref()
	blocks := newBlockCache()
	defer blocks.Unref()
	compactions := guard.NewScheduler(s.hasRoomToCompact)
	o := &pebble.Options{
		FS:                    g,
		FormatMajorVersion:    PebbleFormat,
		ErrorIfNotExists:      mode != openOrCreate,
		ReadOnly:              mode == openReadOnly,
		Logger:                guard.Logger{FS: &g.FS},
		EventListener:         newListener(s, g, compactions),
		MemTableSize:          s.memTableSize(),
		Cache:                 blocks,
		FileCache:             files,
		MaxOpenFiles:          maxOpenFiles,
		DisableTableStats:     true,
		L0StopWritesThreshold: 1000,
		// Each flush has ids from all over their range, so each compaction of level 0 rewrites most of the next level. That level
		// is therefore small, and gets six flushes at a time. With more, each read would have to visit more tables.
		L0CompactionThreshold: 12,
		LBaseMaxBytes:         12 << 20,
		// Both thresholds are out of reach: a commit must fail, not stall, when pebble cannot flush.
		MemTableStopWritesThreshold: 1000,
	}
	o.DisableWAL = s.o.IsCache
	o.DisableAutomaticCompactions = s.o.NoCompactions
	o.Experimental.CompactionScheduler = compactions
	db, err := pebble.Open(s.o.Dir, o)
	if err == nil {
		if len(leftLogs) > 0 {
			// A failed sync group of the journal may come back into one of those after a crash. From here on pebble
			// ignores them.
			err = db.Flush()
		}
		if err = cmp.Or(g.Err(), err); err != nil {
			_ = db.Close()
		}
	}
	if err != nil {
		return fmt.Errorf("%w: %w", g.classifyOpenError(err), err)
	}
	for _, f := range leftLogs {
		s.journalling.forget(f)
	}
	compactions.Resume()
	s.current.db, s.current.compactions = pebbleDatabase{db}, compactions
	s.guard.Store(g)
	return nil
}

// blockCacheBytes bounds the cache of blocks together with the memtables.
const blockCacheBytes = 16 << 20

// newBlockCache returns an empty cache, which it creates on a new goroutine. Pebble formats the creator's stack trace, and with
// the caller's deep stack that would take a fifth of the time to open an engine in memory.
func newBlockCache() *pebble.Cache {
	created := make(chan *pebble.Cache, 1)
	go func() { created <- pebble.NewCache(blockCacheBytes) }()
	return <-created
}

// newListener returns a listener that tells damage from a failing disk in pebble's background work. Only a failing disk stops the
// store.
func newListener(s *Store, g *guardFS, compactions *guard.Scheduler) *pebble.EventListener {
	return &pebble.EventListener{
		// The default is Fatalf. The read or compaction gets the error too, and it is handled there.
		DataCorruption: func(pebble.DataCorruptionInfo) {},
		BackgroundError: func(err error) {
			compactions.Pause()
			if !pebble.IsCorruptionError(err) {
				g.Freeze(err)
				return
			}
			s.metDamage.Store(true)
			s.requestRecovery()
		},
	}
}

// classifyOpenError decides whether an error of pebble.Open means damage or a failing disk. Pebble marks only some
// damage. A missing file, or an error that is not from the file system, is damage too.
func (g *guardFS) classifyOpenError(err error) error {
	var failed *fs.PathError
	switch {
	case errors.Is(err, kafka.ErrLocked):
		return kafka.ErrLocked
	case errors.Is(err, vfs.ErrNoLocks):
		return kafka.ErrUnsupported
	case pebble.IsCorruptionError(err):
		return kafka.ErrCorrupt
	case g.Err() != nil:
		return kafka.ErrMetaFailed
	case errors.Is(err, fs.ErrNotExist), !errors.As(err, &failed):
		return kafka.ErrCorrupt
	}
	return kafka.ErrMetaFailed
}

const maxOpenFiles = 64

// PebbleFormat is pebble's format major version of a new store, whatever the pebble that the program is built with
// could write: an older version of Runnel, with its older pebble, can still read what this one writes. It rises only
// together with the version in RUNNEL (docs/dev/format.md, "Changing the format").
const PebbleFormat pebble.FormatMajorVersion = 24

// checkFormat refuses a store with a format above PebbleFormat, even if this program's pebble could open it.
func (s *Store) checkFormat() error {
	v, err := atomicfs.ReadMarker(s.o.FS.Pebble(), s.o.Dir, "format-version")
	if err != nil {
		return nil // pebble reports it
	}
	if n, err := strconv.ParseUint(v, 10, 64); err != nil || n <= uint64(PebbleFormat) {
		return nil
	}
	return fmt.Errorf("%w: %s has pebble's format %s, and this release of Runnel reads up to %s: "+
		"open it with the versions of Runnel and github.com/cockroachdb/pebble/v2 that wrote it",
		kafka.ErrUnsupported, s.o.Origin, v, PebbleFormat)
}

// maxMemTable is how much is written between two flushes. Memtables begin small, and grow to it. Smaller in tests.
var maxMemTable uint64 = 4 << 20

// memTableSize returns maxMemTable, or less on a small disk, where write-ahead logs of that size would take the whole reserve.
func (s *Store) memTableSize() uint64 {
	_, total, err := s.o.FS.Free(path.Dir(s.o.Dir))
	if err != nil {
		return maxMemTable
	}
	return min(max(uint64(total)/256, 1<<20), maxMemTable)
}

// IsOnSmallDisk reports whether the store has to do with smaller memtables than usual.
func (s *Store) IsOnSmallDisk() bool { return s.memTableSize() < maxMemTable }

func (s *Store) requestRecovery() {
	if s.o.NeedsRecovery != nil {
		s.o.NeedsRecovery()
	}
}

// freeBallast is the guard's response to a full disk.
func (s *Store) freeBallast() {
	if s.ballast.free() {
		s.requestRecovery()
	}
}

// Err returns why the store cannot be used, or nil. The error matches kafka.ErrMetaFailed.
func (s *Store) Err() error {
	if err := s.guard.Load().Err(); err != nil {
		return fmt.Errorf("%w: %w", kafka.ErrMetaFailed, err)
	}
	return nil
}

// Fail stops the database as a storage error does. It takes no lock of the store.
func (s *Store) Fail(cause error) { s.guard.Load().Freeze(cause) }

// Recover reopens a failed database, isolates damage that a compaction has found, and restores the ballast. failed is what the
// caller got from Err. If failed is nil, Recover does not reopen: a failure that has happened since is left to the next call,
// which NeedsRecovery requests. After an error, call Recover again later.
//
// All synced writes survive, and a prefix of the others. Only a read shows whether a failed commit took effect.
func (s *Store) Recover(failed error) error {
	if failed != nil && s.Err() != nil {
		if err := s.reopen(); err != nil {
			return err
		}
	}
	if s.metDamage.Load() {
		if err := s.read(s.isolate); err != nil {
			return err
		}
	}
	return s.ballast.fill()
}

// Reopenings counts the attempts to reopen a failed database. Each may have lost changes that were not synced.
func (s *Store) Reopenings() int64 { return s.reopenings.Load() }

func (s *Store) reopen() error {
	if end := s.endCompact.Load(); end != nil {
		(*end)()
	}
	s.current.Lock()
	defer s.current.Unlock()
	s.closeDB()
	s.offsetIndex.drop()
	s.reopenings.Add(1)
	s.invalidateRecording()
	if _, err := s.o.FS.Stat(s.o.Dir); err != nil {
		return err // if the directory was removed, pebble would start to recreate it
	}
	if err := s.writeBackLogs(); err != nil {
		return fmt.Errorf("%w: %w", kafka.ErrMetaFailed, err)
	}
	return s.open(openExisting)
}

func (s *Store) closeDB() (err error) {
	if s.current.db == nil {
		return nil
	}
	defer func() {
		if v := recover(); v != nil {
			err = fmt.Errorf("close: %v", v)
		}
	}()
	db := s.current.db
	s.current.db = nil
	return db.Close()
}

// Close makes everything durable and closes the store. It flushes the memtable, because pebble mistakes damage at the
// end of the write-ahead log for a torn write.
func (s *Store) Close() error {
	err := s.read(func(db database) error { return readError(db.Flush()) })
	s.current.Lock()
	defer s.current.Unlock()
	cerr := s.closeDB()
	if ferr := s.Err(); ferr != nil {
		return ferr
	}
	if err == nil {
		err = readError(cerr)
	}
	if err == nil {
		vfs.ReleasePebbleLogs(s.o.FS, s.o.Dir)
	}
	return err
}

// pinDB keeps the database from being closed or replaced until unpinDB. It never waits for a reopen, so it is reentrant, and the
// caller may hold locks that other users of the database need.
func (s *Store) pinDB() error {
	for {
		if err := s.Err(); err != nil { // set for the whole of a reopen
			return err
		}
		if s.current.TryRLock() {
			break
		}
		runtime.Gosched()
	}
	err := s.Err()
	if err == nil && s.current.db == nil {
		err = fmt.Errorf("metadata store: %w", kafka.ErrClosed)
	}
	if err != nil {
		s.unpinDB()
	}
	return err
}

func (s *Store) unpinDB() { s.current.RUnlock() }

// read calls fn with the database.
func (s *Store) read(fn func(db database) error) error {
	if err := s.pinDB(); err != nil {
		return err
	}
	defer s.unpinDB()
	err := fn(s.current.db)
	if errors.Is(err, kafka.ErrCorrupt) && s.guard.Load().HasHidden() {
		return s.Err() // the guard has hidden failed writes, so missing data is not damage
	}
	return err
}

// write calls fn with the database to change it. Once a change has reached the database, an error also matches
// kafka.ErrOutcomeUnknown, since the change may have become durable.
func (s *Store) write(fn func(db database) error) error {
	return s.read(func(db database) error {
		s.writes.RLock()
		defer s.writes.RUnlock()
		return s.writeError(fn(db))
	})
}

// writeError converts the result of a write, and fails the store on an error. s.current is held.
func (s *Store) writeError(err error) error {
	if err != nil {
		s.guard.Load().Freeze(err)
	}
	if err = s.Err(); err != nil {
		return kafka.OutcomeUnknown(err)
	}
	return nil
}

// errTable marks damage that pebble has met in a table.
var errTable = fmt.Errorf("metadata store: %w", kafka.ErrCorrupt)

// readError classifies an error of a pebble read.
func readError(err error) error {
	if err == nil {
		return nil
	}
	if pebble.IsCorruptionError(err) {
		return fmt.Errorf("%w: %w", errTable, err)
	}
	return fmt.Errorf("%w: %w", kafka.ErrMetaFailed, err)
}

func writeOptions(sync bool) *pebble.WriteOptions {
	if sync {
		return pebble.Sync
	}
	return pebble.NoSync
}

func (s *Store) set(k, v []byte, sync bool) error {
	if s.o.Recorder == nil { // pebble reuses its own batches
		return s.write(func(db database) error { return db.Set(k, v, writeOptions(sync)) })
	}
	b := s.NewBatch()
	b.set(k, v)
	return b.Commit(sync)
}

// get calls fn with the value of k, which is valid during the call only, and reports whether it is there. fn must not
// use the store. An essential key that may be lost is a *kafka.CorruptError.
func (s *Store) get(k []byte, fn func(v []byte) error) (found bool, err error) {
	before := s.knownDamage()
	err = s.readIsolating(func(db database) (err error) {
		found, err = getFrom(db, k, fn)
		return err
	})
	if err == nil && !found && essential(k) {
		err = s.checkLost(before, keySpan(k))
	}
	return found && err == nil, err
}

func getFrom(db reader, k []byte, fn func(v []byte) error) (found bool, err error) {
	v, c, err := db.Get(k)
	if errors.Is(err, pebble.ErrNotFound) {
		return false, nil
	}
	if err != nil {
		return false, readError(err)
	}
	err = fn(v)
	cerr := c.Close()
	if err == nil {
		err = readError(cerr)
	}
	return true, err
}

// scan calls fn for every key with the prefix, in order; key (without the prefix) and value are valid during the call.
// fn must not use the store. Lost keys are left out; see essentialScan for where they are an error.
func (s *Store) scan(prefix []byte, fn func(suffix, v []byte) error) error {
	before := s.knownDamage()
	next := bytes.Clone(prefix) // a second attempt continues from here
	err := s.readIsolating(func(db database) error {
		it, err := db.Iterate(bytes.Clone(next), prefixEnd(prefix))
		if err != nil {
			return readError(err)
		}
		for ok := it.First(); ok; ok = it.Next() {
			if bytes.Equal(it.Key(), keyDamage) {
				continue
			}
			if err := fn(it.Key()[len(prefix):], it.Value()); err != nil {
				return errors.Join(err, it.Close())
			}
			next = append(append(next[:0], it.Key()...), 0)
		}
		return readError(it.Close())
	})
	if err == nil && essentialScan(prefix) {
		err = s.checkLost(before, prefixSpan(prefix...))
	}
	return err
}

// prefixEnd returns the first key after all keys with the prefix, nil if there is none.
func prefixEnd(prefix []byte) []byte {
	end := append([]byte(nil), prefix...)
	for i := len(end) - 1; i >= 0; i-- {
		end[i]++
		if end[i] != 0 {
			return end[:i+1]
		}
	}
	return nil
}

// Batch collects writes that become visible, and durable, together. Not safe for concurrent use.
type Batch struct {
	s *Store
	b writeBatch // not bound to a database: the store may be reopened before the commit

	offsets    []offsetKey   // the committed offsets that it sets
	deleted    []PartitionID // where it deletes committed offsets
	conditions []Condition
	recording  recording
}

// NewBatch begins a batch. It ends with Commit.
func (s *Store) NewBatch() *Batch { return newBatch(s) }

// Commit applies the batch; with sync it is durable when Commit returns nil.
func (b *Batch) Commit(sync bool) error {
	defer b.announceOffsets()
	return b.s.write(func(db database) error {
		b.s.guard.Load().conditions.add(b.conditions)
		return b.s.apply(db, b, sync)
	})
}

// CommitNoWait is like Commit(true), but does not wait for the sync. When it returns no error, the batch is visible, and will be
// durable before every batch that begins later. The caller must then have wait called once, which waits for the sync.
func (b *Batch) CommitNoWait() (wait func() error, err error) {
	defer b.announceOffsets()
	if err := b.s.pinDB(); err != nil {
		return nil, err
	}
	b.s.writes.RLock()
	defer b.s.writes.RUnlock()
	b.s.guard.Load().conditions.add(b.conditions)
	if err := b.s.writeError(b.s.applyNoWait(b.s.current.db, b, true)); err != nil {
		b.s.unpinDB()
		return nil, err
	}
	return func() error {
		defer b.s.unpinDB()
		return b.s.writeError(b.b.SyncWait())
	}, nil
}

// announceOffsets tells the index of offsets and Options.OffsetChanged what the batch may have changed.
func (b *Batch) announceOffsets() {
	b.s.offsetIndex.written(b.offsets)
	changed := b.s.o.OffsetChanged
	if changed == nil {
		return
	}
	for _, key := range b.offsets {
		changed(key.partition, false)
	}
	for _, p := range b.deleted {
		changed(p, true)
	}
}

func (b *Batch) set(k, v []byte)             { b.b.Set(k, v) }
func (b *Batch) delete(k []byte)             { b.b.Delete(k) }
func (b *Batch) deleteRange(from, to []byte) { b.b.DeleteRange(from, to) }
func (b *Batch) deletePrefix(k []byte)       { b.deleteRange(k, prefixEnd(k)) }

func corrupt(key string, v []byte) error {
	return fmt.Errorf("%w: metadata key %s holds %d unexpected bytes", kafka.ErrCorrupt, key, len(v))
}

func getInt64(key string, v []byte) (int64, error) {
	if len(v) != 8 {
		return 0, corrupt(key, v)
	}
	return int64(binary.BigEndian.Uint64(v)), nil
}

func putInt64(n int64) []byte { return binary.BigEndian.AppendUint64(nil, uint64(n)) }
