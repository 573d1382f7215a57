package meta

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"runtime"
	"runtime/debug"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs/atomicfs"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/vfs"
)

// Options says where a store lies.
type Options struct {
	FS      vfs.FS
	Dir     string
	Create  bool   // make the store if it is missing; else a missing one is kafka.ErrCorrupt
	Ballast string // file that holds space back for the store; it is made, and missing now and then
	// NeedsRecovery is called, from any goroutine and with locks held, when Heal has something to do. nil: nobody heals.
	NeedsRecovery func()
	// Corrupt is called once for each damaged place, from any goroutine and with locks held. It may be nil.
	Corrupt func(*kafka.CorruptError)
	// Origin is the directory that errors name, if Dir is a copy of it. Default: Dir.
	Origin string
}

// Store is the open key space. All methods are safe for concurrent use; none may be called after Close.
//
// A storage error ends the database, not the store: every call is kafka.ErrMetaFailed until Heal has opened it again.
type Store struct {
	o       Options
	ballast ballast
	guard   atomic.Pointer[guard] // of the database that was opened last; once it is frozen, life.db is not to be used
	// life is held for reading while db is used, for writing while db and guard are exchanged.
	life struct {
		sync.RWMutex
		db          *pebble.DB // nil: closed, to be opened again
		compactions *scheduler
	}
	// writes is held for reading by each change, and for writing to keep changes out. It is taken after life.
	writes   sync.RWMutex
	damage   atomic.Pointer[damageList] // changed with writes locked
	reported sync.Map                   // places that Options.Corrupt has been told of
	suspect  atomic.Bool                // a compaction has met damage that Heal has to isolate

	begun       atomic.Bool  // Begin has read the keys that an engine cannot start without
	unclaimedID atomic.Int64 // no producer id from here on has been handed out
}

// Open opens the store.
func Open(o Options) (*Store, error) {
	s := &Store{o: o, ballast: ballast{fs: o.FS, name: o.Ballast}}
	s.o.Origin = cmp.Or(o.Origin, o.Dir)
	s.damage.Store(new(damageList))
	if err := s.ballast.fill(); err != nil {
		s.trouble() // the store itself may fit
	}
	if err := s.open(o.Create); err != nil {
		return nil, fmt.Errorf("open metadata store: %w", err)
	}
	if err := s.loadDamage(); err != nil {
		return nil, errors.Join(fmt.Errorf("open metadata store: %w", err), s.Close())
	}
	return s, nil
}

// open opens the database; s.life is held, or nobody else knows s.
func (s *Store) open(create bool) (err error) {
	if err := s.checkFormat(); err != nil {
		return err
	}
	g := &guard{FS: s.o.FS.Pebble(), full: s.giveSpace, failed: s.trouble}
	l := &logger{g}
	defer func() {
		// Of a disk that fails, or a damaged file, pebble may make a panic while it opens. Nobody else holds what it has
		// locked.
		if v := recover(); v != nil {
			err = fmt.Errorf("%w: %v\n%s", kafka.ErrMetaFailed, v, debug.Stack())
		}
	}()
	files := pebble.NewFileCache(1, maxOpenFiles) // our own: of one that pebble makes a failed Open leaves a goroutine behind
	defer files.Unref()
	compactions := newScheduler()
	o := &pebble.Options{
		FS:                    g,
		FormatMajorVersion:    PebbleFormat,
		ErrorIfNotExists:      !create,
		Logger:                l,
		EventListener:         s.listener(g, compactions),
		MemTableSize:          memTableSize,
		FileCache:             files,
		MaxOpenFiles:          maxOpenFiles,
		DisableTableStats:     true,
		L0StopWritesThreshold: 1000,
		// A commit must fail and not stall when pebble cannot flush.
		MemTableStopWritesThreshold: 1000,
	}
	o.Experimental.CompactionScheduler = compactions
	db, err := pebble.Open(s.o.Dir, o)
	if err == nil {
		if err = g.err(); err != nil {
			_ = db.Close()
		}
	}
	if err != nil {
		return fmt.Errorf("%w: %w", g.kind(err), err)
	}
	compactions.resume()
	s.life.db, s.life.compactions = db, compactions
	s.guard.Store(g)
	return nil
}

// listener tells damage from a failing disk in pebble's background work. Only the latter stops the store.
func (s *Store) listener(g *guard, compactions *scheduler) *pebble.EventListener {
	return &pebble.EventListener{
		// The default is Fatalf. The read or compaction gets the error too, and it is handled there.
		DataCorruption: func(pebble.DataCorruptionInfo) {},
		BackgroundError: func(err error) {
			compactions.pause()
			if !pebble.IsCorruptionError(err) {
				g.freeze(err)
				return
			}
			s.suspect.Store(true)
			s.trouble()
		},
	}
}

// kind tells damage from a disk that fails, of an error of pebble's Open. Pebble marks only some damage as such; what
// did not come from the file system, or says that a file is missing, is damage too.
func (g *guard) kind(err error) error {
	var failed *fs.PathError
	switch {
	case errors.Is(err, kafka.ErrLocked):
		return kafka.ErrLocked
	case pebble.IsCorruptionError(err):
		return kafka.ErrCorrupt
	case g.err() != nil:
		return kafka.ErrMetaFailed
	case errors.Is(err, fs.ErrNotExist), !errors.As(err, &failed):
		return kafka.ErrCorrupt
	}
	return kafka.ErrMetaFailed
}

const maxOpenFiles = 64

// PebbleFormat is pebble's format major version of a new store, whatever the pebble that the program is built with
// could write: an older release of Runnel, with its older pebble, can still read what this one writes. It rises only
// together with the version in RUNNEL (docs/FORMAT.md, "Changing the format").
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

// memTableSize is how much is written between two flushes. Smaller in tests.
var memTableSize uint64 = 1 << 20

// logger keeps pebble from ending the process: its default Fatalf calls os.Exit. One that panics would end it too, on
// one of pebble's goroutines.
type logger struct{ g *guard }

func (l *logger) Infof(string, ...any)              {}
func (l *logger) Errorf(string, ...any)             {}
func (l *logger) Fatalf(format string, args ...any) { l.g.freeze(fmt.Errorf(format, args...)) }

func (s *Store) trouble() {
	if s.o.NeedsRecovery != nil {
		s.o.NeedsRecovery()
	}
}

// giveSpace is what the guard does about a full disk.
func (s *Store) giveSpace() {
	if s.ballast.release() {
		s.trouble()
	}
}

// Err is why the store cannot be used, matching kafka.ErrMetaFailed, or nil.
func (s *Store) Err() error {
	if err := s.guard.Load().err(); err != nil {
		return fmt.Errorf("%w: %w", kafka.ErrMetaFailed, err)
	}
	return nil
}

// Recover opens the database again after failed, which Err has returned (nil: it has not failed), and takes the ballast
// back that was given away. A failure that came after that look is left for the next call: Trouble asks for it. Heal
// returns what could not be done yet: then it is to be called again, some time later. It also isolates damage that a
// compaction has met.
//
// What was synced before the failure is there again; of the rest a prefix. The outcome of a commit that failed is known
// only by reading.
func (s *Store) Recover(failed error) error {
	if failed != nil && s.Err() != nil {
		if err := s.reopen(); err != nil {
			return err
		}
	}
	if s.suspect.Load() {
		if err := s.read(s.isolate); err != nil {
			return err
		}
	}
	return s.ballast.fill()
}

func (s *Store) reopen() error {
	s.life.Lock()
	defer s.life.Unlock()
	s.closeDB()
	if _, err := s.o.FS.Stat(s.o.Dir); err != nil {
		return err // somebody has removed it: pebble would begin to make it anew
	}
	return s.open(false)
}

func (s *Store) closeDB() (err error) {
	if s.life.db == nil {
		return nil
	}
	defer func() {
		if v := recover(); v != nil {
			err = fmt.Errorf("close: %v", v)
		}
	}()
	db := s.life.db
	s.life.db = nil
	return db.Close()
}

// Close makes everything durable and closes the store. Nothing is left to the write-ahead log alone: pebble takes
// damage at its end for the end.
func (s *Store) Close() error {
	err := s.read(func(db *pebble.DB) error { return readError(db.Flush()) })
	s.life.Lock()
	defer s.life.Unlock()
	cerr := s.closeDB()
	if ferr := s.Err(); ferr != nil {
		return ferr
	}
	if err == nil {
		err = readError(cerr)
	}
	return err
}

// enter holds the database until leave. It does not wait for who exchanges it, so it may be called with locks that
// others need who hold it, and by who holds it already.
func (s *Store) enter() error {
	for {
		if err := s.Err(); err != nil { // as long as it is exchanged
			return err
		}
		if s.life.TryRLock() {
			if err := s.Err(); err != nil {
				s.leave()
				return err
			}
			return nil
		}
		runtime.Gosched()
	}
}

func (s *Store) leave() { s.life.RUnlock() }

// read calls fn with the database.
func (s *Store) read(fn func(db *pebble.DB) error) error {
	if err := s.enter(); err != nil {
		return err
	}
	defer s.leave()
	err := fn(s.life.db)
	if errors.Is(err, kafka.ErrCorrupt) && s.guard.Load().lied.Load() {
		return s.Err() // what is missing was never written
	}
	return err
}

// write is read for changes. Once a change has reached the database, an error matches kafka.ErrOutcomeUnknown too: it
// may have become durable.
func (s *Store) write(fn func(db *pebble.DB) error) error {
	return s.read(func(db *pebble.DB) error {
		s.writes.RLock()
		defer s.writes.RUnlock()
		return s.wrote(fn(db))
	})
}

// wrote is the error of a change, which err came from; the life is held.
func (s *Store) wrote(err error) error {
	if err != nil {
		s.guard.Load().freeze(err)
	}
	if err = s.Err(); err != nil {
		return kafka.OutcomeUnknown(err)
	}
	return nil
}

// errTable marks damage that pebble has met in a table.
var errTable = fmt.Errorf("metadata store: %w", kafka.ErrCorrupt)

// readError is an error of pebble while it reads.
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
	return s.write(func(db *pebble.DB) error { return db.Set(k, v, writeOptions(sync)) })
}

// get calls fn with the value of k, which is valid during the call only, and reports whether it is there. fn must not
// use the store. An essential key that may be lost is a *kafka.CorruptError.
func (s *Store) get(k []byte, fn func(v []byte) error) (found bool, err error) {
	before := s.knownDamage()
	err = s.readIsolating(func(db *pebble.DB) (err error) {
		found, err = getFrom(db, k, fn)
		return err
	})
	if err == nil && !found && essential(k) {
		err = s.checkLost(before, keySpan(k))
	}
	return found && err == nil, err
}

func getFrom(db *pebble.DB, k []byte, fn func(v []byte) error) (found bool, err error) {
	v, c, err := db.Get(k)
	if errors.Is(err, pebble.ErrNotFound) {
		return false, nil
	}
	if err != nil {
		return false, readError(err)
	}
	err = fn(v)
	if cerr := c.Close(); err == nil {
		err = readError(cerr)
	}
	return true, err
}

// scan calls fn for every key with the prefix, in order; key (without the prefix) and value are valid during the call.
// fn must not use the store. Lost keys are left out; see essentialScan for where they are an error.
func (s *Store) scan(prefix []byte, fn func(suffix, v []byte) error) error {
	before := s.knownDamage()
	next := bytes.Clone(prefix) // a second attempt goes on from here
	err := s.readIsolating(func(db *pebble.DB) error {
		it, err := db.NewIter(&pebble.IterOptions{LowerBound: bytes.Clone(next), UpperBound: prefixEnd(prefix)})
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
	b pebble.Batch // of no database: the store may open another before it is committed
}

// NewBatch begins a batch. It ends with Commit.
func (s *Store) NewBatch() *Batch { return &Batch{s: s} }

// Commit applies the batch; with sync it is durable when Commit returns nil.
func (b *Batch) Commit(sync bool) error {
	return b.s.write(func(db *pebble.DB) error { return db.Apply(&b.b, writeOptions(sync)) })
}

// CommitNoWait is the first half of Commit(true): when it returns nil, the batch is visible, and will be durable before
// every batch that begins later. wait is the second half, and must be called, by the same goroutine.
func (b *Batch) CommitNoWait() (wait func() error, err error) {
	if err := b.s.enter(); err != nil {
		return nil, err
	}
	b.s.writes.RLock()
	defer b.s.writes.RUnlock()
	if err := b.s.wrote(b.s.life.db.ApplyNoSyncWait(&b.b, pebble.Sync)); err != nil {
		b.s.leave()
		return nil, err
	}
	return func() error {
		defer b.s.leave()
		return b.s.wrote(b.b.SyncWait())
	}, nil
}

// A batch in memory cannot fail to take a key.

func (b *Batch) set(k, v []byte)       { _ = b.b.Set(k, v, nil) }
func (b *Batch) delete(k []byte)       { _ = b.b.Delete(k, nil) }
func (b *Batch) deletePrefix(k []byte) { _ = b.b.DeleteRange(k, prefixEnd(k), nil) }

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
