package broker

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"path"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/txn"
)

// A read-only broker takes no lock and writes nothing. It opens an in-memory copy of the metadata store, because
// opening the original would change it. If another engine holds the directory lock, there is no copy, and topics are
// derived from their directories.

// anyEpoch makes a read-only log accept batches of every leader epoch.
const anyEpoch = math.MaxInt32

// copyTries limits the attempts to copy the metadata. Another engine may write it during a copy.
const copyTries = 3

func openReadOnly(o Options) (_ *Broker, err error) {
	o.staged = o.dataDir().WithStagedParts().Staged
	made, err := o.dataDir().IsMade()
	if err != nil {
		return nil, err
	}
	b := newBroker(o)
	b.o.FS = vfs.ReadOnly(o.FS)
	memFS := vfs.NewMemory()
	b.lock = memFS // so that Close frees it
	defer func() {
		if err != nil {
			b.closed.Store(true)
			b.lifecycle.closed = true
			err = errors.Join(err, b.undoOpen())
		}
	}()
	b.wheel = wheel.New(wheel.Options{OnPanic: func(v any) { o.Logger.Error("timer panicked", "panic", v) }})
	b.repair.retrier = newRetrier(b.wheel, b.repair.recoverMeta)
	b.Transactions.outcomes = sync.OnceValues(b.Transactions.readOutcomes)
	b.clusterID, err = o.dataDir().ClusterID()
	if err != nil {
		return nil, err
	}
	if made {
		b.stamp, _ = o.stamp() // copyMeta reports the error
		if err := b.Backups.viewBackup(); err != nil {
			return nil, err
		}
		if err := b.viewJournal(); err != nil {
			return nil, err
		}
		b.meta, err = b.o.copyMeta(memFS, b.repair.retrier.request)
	}
	if errors.Is(err, kafka.ErrLocked) {
		b.lockedByOther, err = true, nil
	}
	if err != nil {
		return nil, err
	}
	if b.meta == nil {
		if b.meta, err = emptyMeta(memFS, b.repair.retrier.request); err != nil {
			return nil, err
		}
	}
	b.Producers.ids = b.meta.ProducerIDs()
	if err := b.QueueAdmin.openQueues(); err != nil {
		return nil, err
	}
	b.epoch.Store(anyEpoch)
	b.flusher.start(b)
	b.cleaner.start(b)
	if b.lockedByOther {
		err = b.Catalog.findTopics()
	} else {
		err = b.Catalog.loadTopics()
	}
	if err != nil {
		return nil, err
	}
	b.groups, err = b.newCoordinator()
	return b, err
}

const dirCopy = "/meta"

func emptyMeta(memFS vfs.FS, needsRecovery func()) (*meta.Store, error) {
	if err := memFS.Mkdir(dirCopy + ".empty"); err != nil {
		return nil, err
	}
	return meta.Open(meta.Options{
		FS: memFS, Dir: dirCopy + ".empty", Create: true, Ballast: "/" + datadir.FileBallast, NeedsRecovery: needsRecovery,
	})
}

// copyMeta opens a copy of the metadata store. It returns kafka.ErrLocked if another engine holds the lock.
func (o *Options) copyMeta(memFS vfs.FS, needsRecovery func()) (s *meta.Store, err error) {
	for i := range copyTries {
		held, pid, lerr := o.FS.Locked(path.Join(o.Dir, datadir.FileLock))
		if lerr != nil && !errors.Is(lerr, vfs.ErrNoLocks) { // without locks, no engine can open it for writing
			return nil, lerr
		}
		if held {
			return nil, fmt.Errorf("%w (process %d)", kafka.ErrLocked, pid)
		}
		if s, err = o.openCopyOfMeta(memFS, fmt.Sprint(dirCopy, i), needsRecovery); err == nil {
			return s, nil
		}
	}
	return nil, err
}

// openCopyOfMeta copies the metadata store into a new directory of memFS, and opens it there.
func (o *Options) openCopyOfMeta(memFS vfs.FS, dir string, needsRecovery func()) (*meta.Store, error) {
	err := copyDir(memFS, dir, o.FS, o.metaDir())
	if errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("%w: %s is there, but the metadata in %s is missing: %w", kafka.ErrCorrupt,
			datadir.FileRunnel, datadir.Meta, err)
	}
	if err != nil {
		return nil, err
	}
	s, err := meta.Open(meta.Options{
		FS: memFS, Dir: dir, Origin: o.metaDir(), Ballast: "/" + datadir.FileBallast,
		NeedsRecovery: needsRecovery, Corrupt: o.metaCorrupt, NoCompactions: true, CacheID: o.FS.CacheID(o.metaDir()),
		RaiseFormat: func() bool { return false }, // a backup or a move of this copy must keep the directory's format
	})
	if err != nil {
		return nil, err
	}
	if err := o.inheritFormat(s); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

func copyDir(dst vfs.FS, to string, src vfs.FS, from string) error {
	infos, err := src.List(from)
	if err != nil {
		return err
	}
	if err := dst.Mkdir(to); err != nil {
		return err
	}
	borrowed := 0
	for _, i := range infos {
		if i.Dir || i.Name == datadir.FileLock { // on Windows, reading the lock would keep an engine from taking it
			continue
		}
		take := copyFile
		if worthBorrowing(src, i, borrowed) {
			take = borrowFile
			borrowed++
		}
		if err := take(dst, path.Join(to, i.Name), src, path.Join(from, i.Name)); err != nil {
			return err
		}
	}
	return nil
}

// worthBorrowing reports whether a file of the store should be kept open instead of copied. others is the number of files that are
// already kept open. Only tables qualify: a table never changes, and stays readable when an engine removes it. On Windows that removal
// would not finish, so nothing is borrowed there.
func worthBorrowing(fsys vfs.FS, file vfs.Info, others int) bool {
	const leastBytes, shareOfFiles = 64 << 10, 16
	limit := fsys.MaxOpen()
	return path.Ext(file.Name) == ".sst" && file.Size >= leastBytes && !vfs.HasWindowsRules(fsys) &&
		(limit == 0 || others < limit/shareOfFiles)
}

func borrowFile(dst vfs.FS, to string, src vfs.FS, from string) error {
	f, err := src.OpenRead(from)
	if err != nil {
		return err
	}
	return vfs.Borrow(dst, to, io.NewSectionReader(f, 0, f.Size()), f)
}

func copyFile(dst vfs.FS, to string, src vfs.FS, from string) (err error) {
	in, err := src.OpenRead(from)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, in.Close()) }()
	out, err := dst.Create(to, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, out.Close()) }()
	b := make([]byte, in.Size())
	n, err := in.ReadAt(b, 0)
	if n < len(b) {
		return err
	}
	_, err = out.WriteAt(b, 0)
	return err
}

// txnsOnDisk describes all transactional ids, in order, from the store and the logs. An open transaction that the next
// engine will abort is Ongoing here.
func (ts *Transactions) txnsOnDisk() ([]txn.Description, error) {
	if ts.b.lockedByOther {
		return nil, fmt.Errorf("transactions: %w", kafka.ErrLocked)
	}
	ds, err := txn.Stored(ts.b.meta)
	if err != nil || len(ds) == 0 {
		return nil, err
	}
	byProducer := map[txn.Producer]*txn.Description{}
	for i := range ds {
		byProducer[ds[i].Producer] = &ds[i]
	}
	for _, t := range ts.b.Catalog.sortedTopics() {
		for _, p := range t.UsedPartitions() {
			if err := p.findTxns(byProducer); err != nil { // Health says what is wrong
				ts.b.o.Logger.Warn("cannot read the partition's transactions", "partition", p.tp, "error", err)
			}
		}
	}
	return ds, nil
}

// findTxns adds the partition's open transactions to ds, in a read-only broker.
func (p *Partition) findTxns(ds map[txn.Producer]*txn.Description) error {
	f, err := p.ensureOpen()
	if err != nil {
		return err
	}
	known, err := f.l.ReadProducers()
	if err != nil {
		return err
	}
	for _, s := range known {
		d := ds[txn.Producer{ID: s.ProducerID, Epoch: s.Epoch}]
		if d == nil || s.TxnStart < 0 {
			continue
		}
		_, first, err := f.l.Backlog(s.TxnStart, s.TxnStart+1, false)
		if err != nil {
			return err
		}
		d.AddOpenPartition(p.id, first)
	}
	return nil
}

// refreshInterval is the minimum time between two checks of a read-only log for new records.
const refreshInterval = 10 * time.Millisecond

// refresh picks up another engine's changes to a read-only log. An error shows when the log is read.
func (f *LogHandle) refresh() {
	if !f.p.b.o.ReadOnly {
		return
	}
	f.refreshes.run(refreshInterval, f.refreshNow)
}

func (f *LogHandle) refreshNow() {
	if err := f.l.Refresh(); err != nil {
		f.p.b.o.Logger.Warn("cannot refresh read-only partition", "partition", f.p.tp, "error", err)
	}
}

// PresentEnd returns the log end offset. Unlike that of Bounds, it covers all that another engine has appended before the call.
func (p *Partition) PresentEnd() (int64, error) {
	f, err := p.Log()
	if err != nil {
		return 0, err
	}
	if p.b.o.ReadOnly {
		f.refreshNow()
	}
	return f.EndOffset(), nil
}

// throttle rate-limits the checks of another engine's files. With the zero value, a check is due.
type throttle struct{ next atomic.Int64 } // in ns

// run calls look if a check is due and none is running. The next check is due after interval, or later if look was slow, as it is with
// many files: checks get at most a tenth of the time.
func (t *throttle) run(interval time.Duration, look func()) {
	now := time.Now().UnixNano()
	due := t.next.Load()
	if now < due || !t.next.CompareAndSwap(due, math.MaxInt64) {
		return
	}
	defer func() {
		end := time.Now().UnixNano()
		t.next.Store(end + max(int64(interval), 9*(end-now)))
	}()
	look()
}

// LockedByOther reports whether this broker is read-only and lacks the metadata, because another engine had the
// directory open first.
func (b *Broker) LockedByOther() bool { return b.lockedByOther }
