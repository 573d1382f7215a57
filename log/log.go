package log

import (
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/journal"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// Defaults and limits, with Kafka's names.
const (
	DefaultSegmentBytes = 1 << 30            // segment.bytes
	MaxSegmentBytes     = math.MaxInt32      // positions are int32
	DefaultIndexBytes   = index.MaxBytes     // segment.index.bytes
	DefaultSegmentAge   = 7 * 24 * time.Hour // segment.ms
	snapshotEvery       = 64 << 20           // most bytes of log between producer snapshots inside a segment

	// MaxDecompressed limits the decompressed size of a batch's records. Larger batches cannot be read.
	MaxDecompressed = 256 << 20
)

// Checkpoints stores the state that must survive the loss of a log's files. The broker implements it with package meta.
type Checkpoints interface {
	// MarkDirty durably records that the log is about to be appended to, with this leader epoch from offset start on.
	MarkDirty(epoch int32, start int64) error
	// SetRecoveryPoint records that the log is durable up to offset; with sync, durably.
	SetRecoveryPoint(offset int64, sync bool) error
	// SetLogStart durably records the log start offset.
	SetLogStart(offset int64) error
	// SetCleaned records that the log is compacted up to offset. It need not be durable.
	SetCleaned(offset int64) error
	// SetTxnIndex records the transaction index of the segment with this base offset. Without sync it becomes durable
	// with the next durable write.
	SetTxnIndex(base int64, t TxnIndex, sync bool) error
	// DropTxnIndexes drops the entries of segments below base. It need not be durable.
	DropTxnIndexes(base int64) error
}

// Events holds optional callbacks for the log's owner. They run with locks held and must not call into the log.
type Events struct {
	// TailCut: recovery has removed bytes after the log end.
	TailCut func(tp kafka.TopicPartition, c Cut)
	// Damaged: recovery has found damage after the recovery point, and has kept the batches after the damage.
	Damaged func(d *kafka.CorruptError)
	// Quarantined: recovery has moved this file, which cannot be used, to the quarantine.
	Quarantined func(tp kafka.TopicPartition, file, to string, reason error)
	// IndexRebuilt: an index of the segment with this base offset was missing or wrong and has been rebuilt.
	IndexRebuilt func(tp kafka.TopicPartition, base int64, reason error)
	// Rolled: a segment has been sealed.
	Rolled func()
	// Failed: a storage error has failed the log.
	Failed func(tp kafka.TopicPartition, err error)
}

// Options describes one partition's log. Zero values of the numbers mean the defaults above.
type Options struct {
	FS             vfs.FS
	Dir            string // the partition's directory; created at the first append
	Quarantine     string // directory for bytes that recovery removes; created on demand
	TopicPartition kafka.TopicPartition
	TopicID        string // 22 characters, for partition.metadata
	Checkpoints    Checkpoints
	Events         Events

	LogStart      int64              // log start offset
	Cleaned       int64              // compacted up to here
	GCWatermark   int64              // GC may have left gaps below
	TxnIndexes    map[int64]TxnIndex // of sealed segments that have markers, by base offset
	Dirty         bool               // appended to since it was last closed cleanly: recover
	RecoveryPoint int64              // last known durable end
	Epoch         int32              // leader epoch of new batches
	Skips         []Range            // ranges in which readers skip damage
	AppendTimes   []AppendTime       // what AppendTimeStore has recorded, by offset
	Sketch        []byte             // what Log.Sketch has returned last; may be nil
	ReadOnly      bool               // nothing is written; see Refresh
	// DefersNames moves three syncs from the first append in a new directory to the first sync of its records.
	DefersNames bool
	// TrustedEnd, if set, is the highest possible log end: recovery cuts the rest, valid or not. It comes from
	// Log.TrustedEnd of the log that failed in this process.
	TrustedEnd *int64
	// DurableEndKnown means that no sync has covered anything after RecoveryPoint (see Log.DurableEndKnown). If set, the
	// log ends at unreadable bytes there. Otherwise they may be acknowledged records, and Open fails.
	DurableEndKnown bool
	// CacheIntact says that the page cache has lost nothing since the log was marked dirty (see vfs.FS.CacheID). Only
	// the last batch can be torn then.
	CacheIntact bool
	// JournalledEnd is the offset up to which records are durable only through the journal of the last run, because the segment is not
	// synced. The caller has dropped the segment's clean pages from the cache, and has found the journal's bytes in the segment.
	// Recovery treats this offset as the recovery point, except that the next sync must still cover these bytes.
	JournalledEnd int64

	Settings
	MinFree int64 // bytes of the file system that appends leave free
	// Reserve, if set, returns how many bytes appends of records must leave free, overriding MinFree. It is called with the log locked.
	Reserve func() int64

	// Now is the wall clock in ms, for Settings.AppendTime and AppendTimeStore.
	Now func() int64
	// AppendTimeStore lets retention count the time of a segment's last append. nil: only timestamps count.
	AppendTimeStore AppendTimeStore
	// MayBegin is called before a batch begins a transaction, and its error fails the append (KIP-890). It runs with
	// locks held and must not call into the log. nil allows every transaction.
	MayBegin func(producerID int64, epoch int16) error
	// Counts receives the log's counters; it may be nil.
	Counts *Counts
	// Syncs bounds the syncs that run at once; shared by the logs of an engine. nil: no bound.
	Syncs chan struct{}
	// Files bounds the files that are open; shared by the logs of an engine. nil: no bound.
	Files *FileBudget
	// Journal lets the log share syncs with other files; shared by the logs of an engine. It may be nil.
	Journal *journal.Journal
	// Advanced is called after the durable end has moved. It must not call back into the log.
	Advanced func()
	// Gate pauses appends; shared by the logs of an engine. It may be nil.
	Gate *Gate
	// Rewritten is called with a durable segment that compaction or garbage collection is about to swap in. It may wait.
	// The function that it returns is called after the swap has succeeded or failed. Rewritten may be nil.
	Rewritten func(f ImageFile) (done func())
	// Outcomes lets a read-only log track transactions. nil: it does not.
	Outcomes Outcomes
	// Pace is called with the size of each batch that Open scans or Verify reads. It may wait, and may be nil.
	Pace func(n int)
}

func (o *Options) pace(n int) {
	if o.Pace != nil {
		o.Pace(n)
	}
}

// Settings are the options that may change while the log is open: see Configure.
type Settings struct {
	SegmentBytes int64         // size at which a segment is full
	SegmentAge   time.Duration // between the first record of a segment and the first of the next
	IndexBytes   int           // size at which an index, and with it its segment, is full
	// bytes of log between index entries (index.interval.bytes); negative: 0, an entry for every batch
	IndexInterval int64
	AppendTime    bool // records get the time at which they are appended (message.timestamp.type)
}

func (s Settings) orDefaults() *Settings {
	if s.SegmentBytes == 0 {
		s.SegmentBytes = DefaultSegmentBytes
	}
	s.SegmentBytes = min(s.SegmentBytes, MaxSegmentBytes)
	if s.SegmentAge == 0 {
		s.SegmentAge = DefaultSegmentAge
	}
	if s.IndexBytes == 0 {
		s.IndexBytes = DefaultIndexBytes
	}
	switch {
	case s.IndexInterval == 0:
		s.IndexInterval = index.Interval
	case s.IndexInterval < 0:
		s.IndexInterval = 0
	}
	return &s
}

// Configure changes the settings; zero values mean the defaults. Existing segments are not changed.
func (l *Log) Configure(s Settings) { l.settings.Store(s.orDefaults()) }

// Log is one partition. All methods are safe for concurrent use.
type Log struct {
	o        Options
	settings atomic.Pointer[Settings]

	// end is the log end offset; storing it publishes a batch to readers. durable is the durable end.
	end, durable atomic.Int64
	start        atomic.Int64
	// synced is the offset up to which the segments themselves are synced. The journal has the rest up to durable.
	synced atomic.Int64
	// firstUnstable is the first offset of the oldest open transaction; see LastStableOffset.
	firstUnstable atomic.Int64
	hasMarkers    atomic.Bool // the log has or had markers
	hasTopicID    atomic.Bool // read-only: partition.metadata has had a topic id
	// segmentsWithAborts lists the base offsets of the segments that have abort markers, according to the checkpoints. If such a
	// segment is missing and was not merged into another, its aborts are unknown. Set by Open.
	segmentsWithAborts []int64
	// segments is immutable, and its last one is the active one. It is replaced under mu, before end moves into a new
	// segment.
	segments atomic.Pointer[segmentList]
	opening  *segment // pinned by Open; nil afterwards
	// startMarks has the offsets of the start marks in the directory. segmentsMu guards it.
	startMarks []int64
	// compactMu is held by the one compaction or GC run; taken before segmentsMu.
	compactMu   sync.Mutex
	cleaned     atomic.Int64 // compacted up to here
	gcWatermark atomic.Int64 // see GCWatermark
	removing    atomic.Bool  // see AwaitRemoval
	// segmentsMu is held while segments are taken out or swapped; taken before mu.
	segmentsMu chans.Mutex
	// pins counts the Images, which hold segmentsMu together. pinsMu is held to change it; taken before segmentsMu.
	pins    atomic.Int32
	pinsMu  chans.Mutex
	skips   atomic.Pointer[[]Range]
	failure atomic.Pointer[failure]
	// syncFailed is set by any failed sync, even if the log had failed before.
	syncFailed atomic.Bool
	closing    atomic.Bool // closing or closed: no work starts, and readers write no index files
	marked     atomic.Bool // the dirty mark is set and the directory exists; set under mu
	// unsyncedNames is set while partition.metadata and the name of the first segment may not be durable.
	unsyncedNames atomic.Bool

	// recoveryPoint mirrors the value in Checkpoints; its lock is taken after mu.
	recoveryPoint struct {
		sync.Mutex
		at int64
	}

	// mu is held by the one writer.
	mu struct {
		sync.Mutex
		closed    bool
		producers producers
		open      openTxns
		opened    int64     // log end offset when the log was opened
		appended  int64     // the last log append time
		recent    *producer // of the last append, and most likely of the next
		snapshot  int64     // position in the active segment at which a producer snapshot was last taken
		// offset of the newest snapshot, -1 if none; the next snapshot replaces it unless it is at a segment's base
		lastSnapshot  int64
		spareSnapshot spareSnapshot
		hasOrphans    bool // there may be files of segments that were taken out of the segment list

		lastEarlyRoll int64 // when an EarlyRoll last sealed a segment, in ms
	}
	flush     groupCommit
	awaited   awaited
	staging   staging
	forgotten forgottenProducers
	resolved  resolvedTxns
	sketch    sketch

	appendTimes appendTimes
}

type failure struct{ err error }

// StartOffset is the log start offset: the first that can be read.
func (l *Log) StartOffset() int64 { return l.start.Load() }

// EndOffset is the log end offset: the offset of the next record.
func (l *Log) EndOffset() int64 { return l.end.Load() }

// DurableEnd is the offset up to which records survive a power cut.
func (l *Log) DurableEnd() int64 { return l.durable.Load() }

// Err returns the storage error that failed the log, matching kafka.ErrPartitionFailed, or nil.
func (l *Log) Err() error {
	if f := l.failure.Load(); f != nil {
		return f.err
	}
	return nil
}

// fail marks the log as failed. The first error is kept.
func (l *Log) fail(err error) error {
	err = fmt.Errorf("%s: %w: %w", l.o.TopicPartition, kafka.ErrPartitionFailed, err)
	if l.failure.CompareAndSwap(nil, &failure{err}) && l.o.Events.Failed != nil {
		l.o.Events.Failed(l.o.TopicPartition, err)
	}
	return l.Err()
}

// failSync records that a sync of the log's own segment has failed, and fails the log.
func (l *Log) failSync(err error) error {
	l.syncFailed.Store(true)
	return l.fail(err)
}

// intactAfterFailure is the offset up to which the file of a failed log is whole. After a failed sync, the kernel may
// drop the pages of later records at any time, also of those that the journal has.
func (l *Log) intactAfterFailure() int64 {
	if l.syncFailed.Load() {
		return l.synced.Load()
	}
	return l.durable.Load()
}

// Quiesce waits for the append, sync and change of segments that may be running in a failed log. No new ones start.
func (l *Log) Quiesce() {
	l.segmentsMu.Lock()
	defer l.segmentsMu.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.flush.running <- struct{}{}
	<-l.flush.running
}

// TrustedEnd returns the offset up to which a failed log may be reopened in the same process, or nil if all of the log can be trusted.
// After a failed sync it is the durable end, unless NeedsReread reports true. The reason is that later pages that a reader has mapped
// stay in memory, look clean and differ from the disk, even after another write and sync.
func (l *Log) TrustedEnd() *int64 {
	if l.syncFailed.Load() && !l.NeedsReread() {
		end := l.durable.Load()
		return &end
	}
	return nil
}

// NeedsReread reports whether the first sync after recovery has failed. The records after the recovery point may have been durable long
// before, and only reading the disk can tell. The disk can be read once no reader maps the file: see Unreferenced.
func (l *Log) NeedsReread() bool { return l.syncFailed.Load() && !l.DurableEndKnown() }

// DurableEndKnown reports whether DurableEnd is exact. After recovery it is only a lower bound until the first sync.
func (l *Log) DurableEndKnown() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.durable.Load() >= l.mu.opened
}

// Unreferenced reports whether, after Abandon, all readers have left the last segment.
func (l *Log) Unreferenced() bool {
	s := l.segments.Load().active
	return s == nil || s.refs.Load() == 0
}

// corrupt describes damage in a segment.
func (l *Log) corrupt(s *segment, from, to, pos int64, reason error) *kafka.CorruptError {
	return &kafka.CorruptError{
		TopicPartition: l.o.TopicPartition, From: from, To: to, File: s.name(suffixLog), Pos: pos, Reason: reason,
	}
}

// Close flushes, seals the indexes and producer state and closes the files; the log must not be used afterwards. When
// it returns nil the log needs no recovery: everything up to the returned offset is durable, and the caller may record
// that. Cursors must be closed before.
func (l *Log) Close() (end int64, err error) { return l.close(true) }

// CloseQuickly is Close, but syncs only records that are not synced yet, and no hints. After a power cut, the next Open may have to rebuild
// the hints of the last segment, as it does after a crash.
func (l *Log) CloseQuickly() (end int64, err error) { return l.close(false) }

func (l *Log) close(syncHints bool) (end int64, err error) {
	defer l.flush.stop()
	l.segmentsMu.Lock()
	defer l.segmentsMu.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.closed {
		return l.EndOffset(), kafka.ErrClosed
	}
	l.mu.closed = true
	l.closing.Store(true)
	r := l.segments.Load()
	// An unclean shutdown seals nothing, so a recovered log needs this too.
	if err = l.Err(); err == nil && r.active != nil && !l.o.ReadOnly && (l.marked.Load() || l.o.Dirty) {
		err = l.closeActive(r.active, syncHints)
	}
	r.each((*segment).drop)
	return l.EndOffset(), err
}

// closeActive leaves the active segment on disk like a sealed one, so that the next Open reads little.
func (l *Log) closeActive(s *segment, syncHints bool) error {
	if err := l.seal(s, syncHints); err != nil || !syncHints {
		return err
	}
	if err := l.o.FS.SyncDir(l.o.Dir); err != nil {
		return l.fail(err)
	}
	return nil
}

// Abandon closes the files without flushing anything, as a crash of the process would. It is used for logs that have failed or are
// being deleted, and in tests.
func (l *Log) Abandon() {
	defer l.flush.stop()
	l.segmentsMu.Lock()
	defer l.segmentsMu.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.closed {
		return
	}
	l.mu.closed = true
	l.closing.Store(true)
	l.segments.Load().each((*segment).drop)
}

func newLog(o Options) *Log {
	return &Log{o: o, segmentsMu: make(chans.Mutex, 1), pinsMu: make(chans.Mutex, 1)}
}
