package broker

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/diskwatch"
	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/copies/backup"
	"github.com/runnelmq/runnel/internal/copies/replica"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/storage/journal"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
)

// Options configures a broker. The caller sets all fields, except those with a documented zero value.
type Options struct {
	FS           vfs.FS
	Dir          string
	Logger       *slog.Logger
	SyncInterval time.Duration // from the first unsynced append to the background sync
	SyncBytes    int64         // unsynced bytes of a partition that start it earlier
	SpareBursts  bool          // SyncBytes applies only if the last background sync also covered SyncBytes
	MinFree      int64         // bytes of the file system that appends leave free; 0: none
	Clean        CleanOptions
	// OffsetRetention is how long unused committed offsets are kept; 0: forever.
	OffsetRetention time.Duration
	LockTimeout     time.Duration // how long Open waits for another engine to close; 0: not at all
	QuickClose      bool          // see maxLogsToSyncHints
	CloseTimeout    time.Duration // how long Close waits for the servers in front of the broker; 0: no limit
	ReadOnly        bool
	WallClock       func() time.Time // nil: time.Now
	Events          Events
	AutoCreate      *TopicTemplate    // nil: topics are not created on first use
	Remote          *replica.Settings // nil: no remote copy
	Hosting         *Hosting          // nil: the broker is not the cache of a queue

	staged []string    // see datadir.Dir.Staged
	pace   func(n int) // becomes log.Options.Pace
}

// maxSyncs is how many syncs of an engine run at once: more do not make a disk faster.
const maxSyncs = 4

// Broker is an open directory. It opens and closes the store, the journal and the background tasks, which its subjects
// share. All methods, also those of the subjects, are safe for concurrent use and return kafka.ErrClosed after Close.
type Broker struct {
	Servers       *Servers       // the protocol servers, which Close closes first
	Transactions  *Transactions  // transactional ids and their transactions
	Producers     *Producers     // producer ids and named producers
	GroupAdmin    *GroupAdmin    // describing and deleting consumer groups
	Offsets       *Offsets       // committed offsets
	QueueAdmin    *QueueAdmin    // queues by name
	Backups       *Backups       // taking and reading backups
	Verifier      *Verifier      // the search for damage
	Catalog       *Catalog       // topics and their partitions
	Remote        *Remote        // the remote copy, and the waits for it
	Subscriptions *Subscriptions // what groups have subscribed to

	o    Options
	lock io.Closer
	disk *diskwatch.Watch
	meta *meta.Store
	// journal is nil in a read-only broker and in plain memory.
	journal  *journal.Journal
	recovery recovery // only during Open
	wheel    *wheel.Wheel
	epoch    atomic.Int32
	// restored describes the last restore. It does not change after Open.
	restored meta.Restored
	// epochMu is held to raise the epoch, in meta and here.
	epochMu    sync.Mutex
	openedLogs atomic.Int64 // since Open
	endsEpoch  atomic.Bool  // see EndEpochAtClose
	repair     storeRepair
	clock      clock
	syncs      chan struct{}
	files      *log.FileBudget
	fileShare  *vfs.FileShare
	logEvents  log.Events
	flusher    flusher
	cleaner    cleaner

	// stamp is Options.stamp from before the metadata was copied. Only a read-only broker has it.
	stamp string

	clusterID     string
	lockedByOther bool // this broker is read-only, and another engine holds the directory lock
	// lifecycle is held for reading by every call that uses meta, and for writing by Close.
	lifecycle struct {
		sync.RWMutex
		closed bool
	}
	closed atomic.Bool // copy of lifecycle.closed that is read without the lock

	cleanup    cleanup
	jobReserve jobReserve
	savedClock savedClock
	logCounts  logCounts
	groups     *group.Coordinator
	queues     *queue.Coordinator

	Injection
}

func newBroker(o Options) *Broker {
	b := &Broker{
		o: o, syncs: make(chan struct{}, maxSyncs), fileShare: vfs.NewFileShare(o.FS),
		logEvents: o.logEvents(), disk: o.FS.Watch(),
	}
	b.files = log.NewSharedFileBudget(b.fileShare, b.flusher.scheduleFileChecks)
	b.Servers = &Servers{b: b}
	b.Transactions = &Transactions{b: b}
	b.Producers = &Producers{b: b, names: namedProducers{Mutex: make(chans.Mutex, 1)}}
	b.GroupAdmin = &GroupAdmin{b: b}
	b.Offsets = &Offsets{b: b}
	b.Subscriptions = &Subscriptions{b: b}
	b.QueueAdmin = &QueueAdmin{b: b}
	b.Backups = &Backups{b: b, turn: make(chan struct{}, 1), writableFS: o.FS}
	b.Verifier = &Verifier{b: b}
	b.Catalog = &Catalog{b: b, admin: make(chans.Mutex, 1)}
	b.Remote = &Remote{b: b}
	b.Injection.b = b
	b.cleanup.b = b
	b.repair.b = b
	b.clock.wall = o.WallClock
	return b
}

// Open opens the directory, and creates it if it is missing.
func Open(o Options) (*Broker, error) { return OpenContext(context.Background(), o) }

// OpenContext opens the directory like Open. When ctx ends, it stops waiting for other instances and for the remote store.
func OpenContext(ctx context.Context, o Options) (*Broker, error) {
	o.FS.Watch().LogTo(o.Logger)
	if o.ReadOnly {
		return openReadOnly(o)
	}
	b, err := openForWriting(ctx, o)
	if err != nil {
		return nil, err
	}
	if b.Transactions.coordinator.HasOngoing() {
		b.queues.MarkArrivals() // not earlier: its calls would block until openForWriting returns
	}
	b.Remote.start()
	return b, nil
}

func openForWriting(ctx context.Context, o Options) (_ *Broker, err error) {
	isDirNew := o.Remote != nil && o.isDirMissing()
	lock, err := o.dataDir().LockContext(ctx, o.LockTimeout, o.Logger)
	if err != nil {
		return nil, err
	}
	b := newBroker(o)
	b.lock = lock
	b.lifecycle.Lock() // timers wait for the end of Open
	defer func() {
		b.lifecycle.closed = err != nil
		b.closed.Store(err != nil)
		b.lifecycle.Unlock()
		if err != nil {
			err = errors.Join(err, b.undoOpen())
		}
	}()
	if err := b.Remote.acquire(ctx, isDirNew); err != nil {
		return nil, err
	}
	b.wheel = wheel.New(wheel.Options{OnPanic: func(v any) { o.Logger.Error("timer panicked", "panic", v) }})
	b.repair.retrier = newRetrier(b.wheel, b.repair.recoverMeta)
	if err := b.openStore(); err != nil {
		return nil, err
	}
	b.clusterID, err = o.dataDir().ClusterID()
	if err != nil {
		return nil, err
	}
	clean, epoch, err := b.meta.MarkOpen()
	if err != nil {
		return nil, err
	}
	backup.RemovePins(o.dataDir(), o.Logger)
	b.epoch.Store(epoch)
	b.loadLatestClock()
	b.Producers.ids = b.meta.ProducerIDs()
	if err := b.QueueAdmin.openQueues(); err != nil {
		return nil, err
	}
	b.flusher.start(b)
	b.cleaner.start(b)
	if err := b.Catalog.loadTopics(); err != nil {
		return nil, err
	}
	if err := b.finishReplay(); err != nil {
		return nil, err
	}
	if !clean {
		o.Logger.Info("unclean shutdown, recovering", "dir", o.Dir, "incarnation", epoch)
	}
	if b.groups, err = b.newCoordinator(); err != nil {
		return nil, err
	}
	if b.Transactions.coordinator, err = b.Transactions.newTxnCoordinator(!clean); err != nil {
		return nil, err
	}
	b.cleaner.wake()
	if err := b.noteLostEnds(); err != nil {
		return nil, err
	}
	if err := b.recoverPartitions(); err != nil {
		return nil, err
	}
	b.cleanup.reportMissingDirs()
	b.QueueAdmin.dropStrayQueueState()
	b.queues.Start()
	b.Transactions.coordinator.Recover()
	return b, nil
}

// undoOpen frees what Open has acquired, without recording a clean shutdown.
func (b *Broker) undoOpen() error {
	b.Remote.Abandon()
	if b.queues != nil {
		b.queues.Close()
	}
	for _, t := range b.Catalog.topics.byName {
		for _, p := range t.loadedPartitions() {
			p.abandon()
		}
	}
	b.stop()
	var err error
	if b.meta != nil {
		err = b.meta.Close()
	}
	if b.journal != nil {
		b.journal.Abandon()
	}
	b.fileShare.Close()
	return errors.Join(err, b.lock.Close())
}

// stop ends the goroutines.
func (b *Broker) stop() {
	b.cleaner.stop()
	b.flusher.stop()
	if b.groups != nil {
		b.groups.Close()
	}
	if b.Transactions.coordinator != nil {
		b.Transactions.coordinator.Close(context.Background())
	}
	if b.wheel != nil {
		b.wheel.Close()
	}
}

// Close makes everything durable and unlocks the directory. It waits for running calls. A second Close does nothing. An
// error means that something could not be made durable; the next Open then runs recovery.
func (b *Broker) Close() error {
	b.cleaner.stop() // first: it may be in a long compaction
	b.Servers.closeAll()
	b.queues.Close()
	if b.Injection.VirtualTime.Load() { // that time would stand still while Lock waits for a call that a test has stalled
		b.disk.AwaitIdle()
	}
	b.lifecycle.Lock()
	if b.lifecycle.closed {
		b.lifecycle.Unlock()
		return nil
	}
	b.lifecycle.closed = true
	b.closed.Store(true)
	b.lifecycle.Unlock()
	b.stop()
	if failed := b.meta.Err(); failed != nil {
		_ = b.meta.Recover(failed) // the disk may work again
	}
	if b.o.ReadOnly {
		return b.undoOpen()
	}
	b.cleaner.keepAges(b.clock.millis()) // the clock may have jumped since the last round
	errs := []error{b.repair.restoreMeta(), b.queues.Save()}
	closeLogs := sync.OnceValue(b.closeLogs)
	released := b.Remote.release(closeLogs)
	errs = append(errs, closeLogs(), released, b.meta.Close())
	b.closeJournal()
	errs = append(errs, b.lock.Close())
	b.fileShare.Close()
	return errors.Join(errs...)
}

// maxLogsToSyncHints is the number of written logs up to which Close syncs their index files and snapshots even with Options.QuickClose.
const maxLogsToSyncHints = 256

// closeLogs seals the open logs, and records the shutdown.
func (b *Broker) closeLogs() error {
	clean := map[meta.PartitionID]int64{}
	all := true
	var errs []error
	var mu sync.Mutex // guards clean, all and errs
	var ps []*Partition
	for _, t := range b.Catalog.sortedTopics() {
		ps = append(ps, t.loadedPartitions()...)
	}
	written := 0
	for _, p := range ps {
		if p.appended.Load() {
			written++
		}
	}
	quickly := b.o.QuickClose && written > maxLogsToSyncHints
	if quickly {
		b.EndEpochAtClose() // so verify takes hints that a power cut has torn for no damage, as it does after a crash
	}
	forEachParallel(ps, ManyLogsAtOnce, func(p *Partition) {
		end, dirty, err := p.close(quickly)
		mu.Lock()
		defer mu.Unlock()
		switch {
		case err != nil:
			all = false
			errs = append(errs, err)
		case dirty:
			clean[p.id] = end
		}
	})
	if len(clean) > 0 {
		b.saveLatestClock()
	}
	if b.endsEpoch.Load() {
		if err := b.raiseEpoch(); err != nil {
			all = false // the next Open then raises it
			errs = append(errs, err)
		}
	}
	return errors.Join(append(errs, b.meta.MarkClean(clean, all))...)
}

// forEachParallel calls fn for every element, up to atOnce at a time.
func forEachParallel[E any](elements []E, atOnce int, fn func(E)) {
	var next atomic.Int64
	work := func() {
		for i := next.Add(1) - 1; i < int64(len(elements)); i = next.Add(1) - 1 {
			fn(elements[i])
		}
	}
	var helpers sync.WaitGroup
	for range min(len(elements), atOnce) - 1 {
		helpers.Go(work)
	}
	work()
	helpers.Wait()
}

// beginCall keeps the broker open until endCall. It must succeed before meta is used.
func (b *Broker) beginCall() error {
	b.lifecycle.RLock()
	if b.lifecycle.closed {
		b.lifecycle.RUnlock()
		return kafka.ErrClosed
	}
	return nil
}

func (b *Broker) endCall() { b.lifecycle.RUnlock() }

// Wheel returns the timing wheel for the engine's timeouts.
func (b *Broker) Wheel() *wheel.Wheel { return b.wheel }

// NowMillis is the wall clock that feeds timestamps, in milliseconds since 1970.
func (b *Broker) NowMillis() int64 { return b.clock.millis() }

// Epoch is the incarnation of the engine, the leader epoch of the batches that it writes.
func (b *Broker) Epoch() int32 { return b.epoch.Load() }

// EndEpochAtClose makes a clean Close raise the epoch, as a crash does. So no other run writes in this run's epoch, not even one that
// starts from a copy of the directory.
func (b *Broker) EndEpochAtClose() { b.endsEpoch.Store(true) }

// recoverPartitions opens the dirty partitions. One that cannot be opened returns its error when it is used.
func (b *Broker) recoverPartitions() error {
	dirty, err := b.meta.DirtyPartitions()
	if err != nil {
		return err
	}
	var partitions []*Partition
	for _, id := range dirty {
		if p := b.Catalog.partition(id); p != nil {
			partitions = append(partitions, p)
		}
	}
	forEachParallel(partitions, maxSyncs, func(p *Partition) {
		if _, err := p.ensureOpen(); err != nil {
			b.o.Logger.Error("cannot open partition", "partition", p.tp, "error", err)
		}
	})
	return nil
}

func unknownTopic(name string) error { return fmt.Errorf("%w: %q", kafka.ErrUnknownTopic, name) }

// beginWriteCall keeps the broker open until endCall, for a call that changes something. It fails in a read-only broker.
func (b *Broker) beginWriteCall() error {
	if b.o.ReadOnly {
		return kafka.ErrReadOnly
	}
	return b.beginCall()
}
