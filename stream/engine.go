package stream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// Defaults of Options.
const (
	defaultSyncInterval = time.Second
	defaultSyncBytes    = 64 << 20
	defaultMinFree      = 64 << 20
	defaultCloseTimeout = 30 * time.Second

	defaultCleanInterval = 30 * time.Second
	defaultCleanRate     = 32 << 20
	defaultCleanMemory   = 16 << 20
)

// Engine is an open directory. It implements Client and is safe for concurrent use.
type Engine struct {
	o  Options
	b  *broker.Broker
	fs vfs.FS // to be closed with the engine; nil if it is the caller's

	events, logs *usercode.Queue // run the calls of Options.Events and Options.Logger
	pollTimeouts pollTimeouts
	notices      client.Notices
	grace        client.Grace
	outboxes     client.Reports[OutboxMetrics]
	forwarders   sync.Map // name → func() ForwarderMetrics
	processors   client.Processors
	partCache    batch.PartCache // of the batches that consumers have read at random
	killed       atomic.Bool     // see harness.Kill
	isTakenOver  atomic.Bool     // the engine is closing because another instance takes over

	backgroundCommits sync.Map // those that are running: backgroundCommit.ended → the name of the group

	mu struct {
		sync.Mutex
		closed    bool
		clients   map[closer]struct{}        // open producers and consumers
		past      map[string]ProducerMetrics // of producers that have been closed, by name
		queueTxns map[string]*queueTxns      // by the name of their queue
	}
	closing chan struct{} // closed when Close has begun
	ended   chan struct{} // closed when Close has ended
}

var _ Client = (*Engine)(nil)

// Open opens the engine in a directory, creating it if necessary. Nil options mean the defaults. The directory is
// locked: a second Open, in this or another process, returns ErrLocked, at once or after Options.LockTimeout. After an
// unclean shutdown Open recovers the logs that were being written; see Events.TailCut.
//
// Other errors: ErrCorrupt if the metadata is missing, or so damaged that the topics, the leader epoch or the next
// producer id are unknown (for other damage see SkipCorruptMetadata); ErrUnsupported if the directory has a newer
// format or its file system has no locks; ErrInvalidConfig; file system errors.
func Open(dir string, o *Options) (*Engine, error) { return OpenContext(context.Background(), dir, o) }

// OpenContext is like Open, but stops waiting for another instance or for the remote store when ctx ends. The context has no
// effect once OpenContext has returned.
//
// With Options.Remote, an empty directory is restored from the store. If the last instance that wrote to the store has not
// closed, OpenContext waits as a standby and keeps the directory up to date. It takes over when the writer closes, hands over, or
// has been silent for the writer's Remote.Lease. If the writer is alive, OpenContext returns ErrLocked after Options.LockTimeout,
// unless the writer has a lower Remote.Rank. Only the last writer's own directory, on the same machine, opens without this wait;
// even a snapshot of that directory has to wait. Instance runs all this in a loop.
//
// If the remote copy is ahead of the directory, OpenContext downloads only what the directory lacks, and changes the directory
// only when the download is complete. If the copy does not include all of the directory's data, the directory's data is moved to
// the subdirectory superseded/. If the disk has no room for both the old and the new data, superseded/ gets only the records
// that the copy lacks. Such records stay there through later takeovers, until you delete them. If the copy is damaged and the
// directory has all of its data, the directory opens and repairs the copy.
//
// Without Remote.Sync, the last writer's own directory opens even while the store is down, within seconds. If that writer had
// closed cleanly or had a standby, OpenContext first tries to reach the store for Options.LockTimeout or three times
// Remote.Lease, whichever is less.
//
// In addition to the errors of Open, it returns:
//
//   - ErrInvalidConfig if the store holds the copy of another engine or service, or a different copy than the directory was last
//     used with; or if the directory was restored from a backup or to an earlier time, and the copy has advanced since;
//   - ErrCorrupt for a damaged or missing object, or a wrong encryption key;
//   - ErrUnsupported for a store that cannot keep two instances from writing;
//   - ErrDiskFull, the store's errors, and ctx's error.
func OpenContext(ctx context.Context, dir string, o *Options) (*Engine, error) {
	ctx = usercode.OrBackground(ctx)
	if err := kafka.ContextError(ctx); err != nil {
		return nil, err
	}
	if dir == "" {
		return nil, fmt.Errorf("%w: the directory path is empty", kafka.ErrInvalidConfig)
	}
	abs, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	var opts Options
	if o != nil {
		opts = *o
	}
	if hidden.Of(&opts).FS != nil {
		return open(ctx, opts, vfs.NameOf(dir), nil)
	}
	hidden.Of(&opts).FS = vfs.NewDisk()
	return open(ctx, opts, vfs.NameOf(abs), hidden.Of(&opts).FS)
}

// OpenMemory opens the same engine with its storage on the heap. Close discards all data. Use it for tests and for
// streams that need not persist.
func OpenMemory(o *Options) (*Engine, error) {
	var opts Options
	if o != nil {
		opts = *o
	}
	hidden.Of(&opts).FS = vfs.NewMemory()
	if opts.MinFree == 0 {
		opts.MinFree = -1
	}
	return open(context.Background(), opts, "/runnel", hidden.Of(&opts).FS)
}

func open(ctx context.Context, o Options, dir string, own vfs.FS) (_ *Engine, err error) {
	defer func() {
		if err != nil && own != nil {
			err = errors.Join(err, own.Close())
		}
	}()
	if err := o.Validate(); err != nil {
		return nil, err
	}
	events, logs := new(usercode.Queue), new(usercode.Queue)
	o.Logger = usercode.Logger(escapingHandler{client.LoggerOrDefault(o.Logger).Handler()}, logs)
	o.Events.runOn(events, o.Logger)
	defer func() { // programs look at what recovery has reported as soon as Open returns
		usercode.AwaitFor(cmp.Or(o.CloseTimeout, defaultCloseTimeout), events.Done())
		logs.Settle()
	}()
	if o.SyncInterval == 0 {
		o.SyncInterval = defaultSyncInterval
	}
	if o.CloseTimeout == 0 {
		o.CloseTimeout = defaultCloseTimeout
	}
	if o.MinFree == 0 {
		o.MinFree = minFree(hidden.Of(&o).FS, dir)
	}
	if o.CleanInterval == 0 {
		o.CleanInterval = defaultCleanInterval
	}
	if o.CleanRate == 0 {
		o.CleanRate = defaultCleanRate
	}
	if o.CleanMemory == 0 {
		o.CleanMemory = defaultCleanMemory
	}
	var auto *broker.TopicTemplate
	if c := o.AutoCreate; c != nil {
		auto = &broker.TopicTemplate{Partitions: max(c.Partitions, 1), Config: c.settings()}
	}
	b, err := broker.OpenContext(ctx, broker.Options{
		FS: hidden.Of(&o).FS, Dir: dir, Logger: o.Logger, LockTimeout: o.LockTimeout, AutoCreate: auto,
		SyncInterval: o.SyncInterval, SyncBytes: cmp.Or(o.SyncBytes, defaultSyncBytes),
		SpareBursts: o.SyncBytes == 0 && o.SyncInterval <= defaultSyncInterval,
		MinFree:     max(o.MinFree, 0), WallClock: o.WallClock,
		Clean:  broker.CleanOptions{Interval: o.CleanInterval, Rate: max(o.CleanRate, 0), Memory: o.CleanMemory},
		Events: broker.Events(o.Events), ReadOnly: o.ReadOnly, OffsetRetention: o.OffsetRetention,
		CloseTimeout: o.CloseTimeout, QuickClose: o.QuickClose, Remote: o.remoteSettings(), Hosting: hidden.Of(&o).Hosting,
	})
	if err != nil {
		return nil, err
	}
	e := &Engine{o: o, b: b, fs: own, events: events, logs: logs}
	e.closing, e.ended = make(chan struct{}), make(chan struct{})
	e.mu.clients, e.mu.past = map[closer]struct{}{}, map[string]ProducerMetrics{}
	e.mu.queueTxns = map[string]*queueTxns{}
	b.Injection.Clients = harness{e}
	b.Queues().SetUndoProducer(e.produceUndo)
	b.Queues().SetStartProducer(e.produceStart)
	if writer := b.Remote.Writer(); writer != nil {
		go e.closeWhenTakenOver(writer)
	}
	return e, nil
}

// minFree returns the default Options.MinFree for the file system that will hold dir.
func minFree(fsys vfs.FS, dir string) int64 {
	for {
		if _, total, err := fsys.Free(dir); err == nil {
			return min(defaultMinFree, total/20)
		}
		parent := path.Dir(dir)
		if parent == dir {
			return defaultMinFree
		}
		dir = parent
	}
}

// register adds a producer or consumer that Close has to close.
func (e *Engine) register(c closer) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.mu.closed {
		return kafka.ErrClosed
	}
	e.mu.clients[c] = struct{}{}
	return nil
}

func (e *Engine) unregister(c closer) {
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.mu.clients, c)
	if p, ok := c.(*producer); ok {
		m := p.Metrics()
		m.BufferMemory = 0
		sum := e.mu.past[p.c.Name]
		sum.add(m)
		e.mu.past[p.c.Name] = sum
	}
}

// consumers returns the open consumers of a group.
func (e *Engine) consumers(group string) (cs []*consumer) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for c := range e.mu.clients {
		if c, ok := c.(*consumer); ok && c.c.Group == group {
			cs = append(cs, c)
		}
	}
	return cs
}

// topic finds a topic, creating it if Options.AutoCreate is set.
func (e *Engine) topic(name string) (*broker.Topic, error) { return e.b.Catalog.TopicOrCreate(name) }

// partition looks up a partition. If a read-only engine does not know the partition, it checks whether the writer has started to
// write to it since.
func (e *Engine) partition(tp TopicPartition) (*broker.Partition, error) {
	p, err := e.b.Catalog.Partition(tp)
	if err == nil || !e.o.ReadOnly {
		return p, err
	}
	if err := e.b.Catalog.FollowWriter(); err != nil {
		return nil, err
	}
	return e.b.Catalog.Partition(tp)
}

// SkipCorrupt durably accepts the loss of the damaged records in offsets [from, to) of a partition. Take the range from a
// CorruptError. Consumers then skip the damage without an error, and resume the partition if the damage had paused it. The bytes
// stay on disk, and readable records in the range are still delivered. A partition that has lost the end of its log is usable
// again once all of the loss is skipped. No offset is used twice.
//
// Errors: ErrUnknownTopic; ErrOffsetOutOfRange for an invalid range; the partition's error if it cannot be opened for
// another reason.
func (e *Engine) SkipCorrupt(ctx context.Context, tp TopicPartition, from, to int64) error {
	ctx = usercode.OrBackground(ctx)
	if err := ctx.Err(); err != nil {
		return err
	}
	p, err := e.b.Catalog.Partition(tp)
	if err != nil {
		return err
	}
	if err := p.SkipCorrupt(from, to); err != nil {
		return kafka.Storage(err)
	}
	e.resumeDamaged(tp)
	return nil
}

// Verify reads all records, indexes, producer snapshots and metadata, and calls report for each piece of damage, one call
// at a time. Damage to an auxiliary file, such as an index, affects no offsets (From equals To). Damage to the metadata
// has no partition, and its offsets are -1. The engine stays usable meanwhile. An error means that Verify could not
// finish; nil means that everything was read and all damage reported.
//
// An index that a crash has left incomplete does not count as damage: the engine builds it again when it needs it.
//
// Some damage cannot be detected: see [the list of limits]. Other damage is reported, but may have side effects:
//
//   - A transaction whose marker has more than one damaged byte counts as aborted, unless a snapshot or the metadata
//     store still has its outcome.
//   - If damage has cut a log, a named producer's LastSequence is taken from its remaining records. If none of them remain,
//     LastSequence may still count the lost records.
//   - After a kill during a failing sync, the unsynced records that were lost are reported as damage.
//
// Verify logs every file in quarantine/, and reports the files that hold whole batches: see ErrQuarantined.
//
// [the list of limits]: https://github.com/runnelmq/runnel/blob/main/docs/reference/limits.md#damage-detection
func (e *Engine) Verify(ctx context.Context, report func(*CorruptError)) error {
	ctx = usercode.OrBackground(ctx)
	if report == nil {
		return fmt.Errorf("%w: the report function is nil", kafka.ErrInvalidConfig)
	}
	return kafka.Storage(e.b.Verifier.Verify(ctx, func(d *CorruptError) {
		if !e.b.Verifier.IsTornHint(d) {
			report(d)
		}
	}))
}

// callRecovering calls fn, which is user code, and logs a panic instead of propagating it.
func (e *Engine) callRecovering(fn func()) { client.CallRecovering(e.o.Logger, fn) }
