package broker

import (
	"errors"
	"path"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/log"

	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// Partition is one partition of a Topic. Its log is opened on first use. All methods are safe for concurrent use.
type Partition struct {
	b         *Broker
	t         *Topic
	tp        kafka.TopicPartition
	id        meta.PartitionID
	createdAt int64 // see CreatedAtChange

	handle       atomic.Pointer[LogHandle]
	sustained    atomic.Bool  // the last background sync covered SyncBytes or more
	unsynced     atomic.Int64 // bytes appended since the last background flush began
	queued       atomic.Bool  // it is in the flusher's queue
	watchers     watchers
	state        atomic.Int32 // kafka.PartitionState; changed with health locked
	refusedBytes atomic.Int64 // bytes of the batch for which there was no space
	health       health

	mu struct {
		sync.Mutex
		err     error // why the log cannot be opened
		closed  bool
		offline int // calls of TakeOffline that are not released
		// epochStarts is a copy from the last handle. It is kept here because a damaged partition has no handle until SkipCorrupt.
		epochStarts []epochStart
		unwritten   []unwritten
	}
	clean  cleanerState
	gc     gcState
	sketch sketchState
	gates  atomic.Pointer[bound.Set] // nil until a record meets the topic's bound; see Gates
	starts groupStarts
	// stored is set if the partition has been found to have a directory, or to have had records.
	stored atomic.Bool
	// hasJobs is set by NoteJobs.
	hasJobs atomic.Bool
	// appended is set once the partition is marked dirty in meta.
	appended atomic.Bool
	// awaitsFirstSync is set while the open log keeps the journal of the last run; see writeBackUnwritten.
	awaitsFirstSync atomic.Bool
	named           namedStates
}

func newPartition(t *Topic, n int32, createdAt int64) *Partition {
	return &Partition{
		b: t.b, t: t,
		tp:        kafka.TopicPartition{Topic: t.info.Name, Partition: n},
		id:        meta.PartitionID{Topic: t.info.ID, Partition: n},
		createdAt: createdAt,
	}
}

// TopicPartition names the partition.
func (p *Partition) TopicPartition() kafka.TopicPartition { return p.tp }

// CreatedAtChange is the value that Catalog.Changes reached when the partition was created.
func (p *Partition) CreatedAtChange() int64 { return p.createdAt }

// AddedAt returns when the partition was added to its topic, in ms. ok is false if the topic was created with the partition, or if it
// is stored without that time.
func (p *Partition) AddedAt() (at int64, ok bool) {
	for _, addition := range slices.Backward(*p.t.additions.Load()) {
		if addition.From <= int(p.tp.Partition) {
			return addition.Time, true
		}
	}
	return 0, false
}

// Topic returns the topic that the partition belongs to.
func (p *Partition) Topic() *Topic { return p.t }

// ensureOpen returns the current handle, and opens the log if needed. The caller has called beginCall. A partition
// whose log has lost records stays closed until the loss is given up or the engine is reopened.
func (p *Partition) ensureOpen() (*LogHandle, error) {
	if f := p.handle.Load(); f != nil {
		return f, nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if f := p.handle.Load(); f != nil {
		return f, nil
	}
	switch {
	case p.t.Deleted():
		return nil, p.DeletedError()
	case p.mu.closed:
		return nil, kafka.ErrClosed
	case p.mu.err != nil:
		return nil, p.mu.err
	}
	f, err := p.open(nil)
	if err != nil {
		err = kafka.Storage(err)
		var lost *kafka.CorruptError
		switch {
		case errors.As(err, &lost): // damage is permanent; other disk errors may be transient
			p.mu.err = err
			p.markDamaged(err)
		case !errors.Is(err, kafka.ErrMetaFailed): // a failure of the store says nothing about this partition
			p.setState(kafka.PartitionFailed, err)
		}
		return nil, err
	}
	p.clearState(kafka.PartitionFailed) // an earlier open may have failed
	p.installLog(f)
	if !p.b.o.ReadOnly {
		p.expireProducers(f)
	}
	if f.l.DurableEnd() < f.l.EndOffset() || p.awaitsFirstSync.Load() { // recovered, and not synced yet
		p.b.flusher.enqueue(p, true)
	}
	return f, nil
}

// producerExpiryInterval is the time between two checks for idle producers.
const producerExpiryInterval = time.Hour

// maxProducersToSkipExpiry is the number of producers up to which a newly opened log skips the first check for idle producers. That check
// can only use record timestamps, and an external producer may be about to retry a batch of old records. Above the limit the check runs
// anyway, because an engine may never run long enough to reach the second check.
const maxProducersToSkipExpiry = 1000

// expireProducers drops the log's state of long-idle producers, at most once per producerExpiryInterval.
func (p *Partition) expireProducers(f *LogHandle) {
	now := p.b.clock.millis()
	if last := f.lastExpiry.Load(); now-last < producerExpiryInterval.Milliseconds() ||
		!f.lastExpiry.CompareAndSwap(last, now) {
		return
	}
	if err := f.l.ExpireProducers(now, p.checkpointProducers); err != nil {
		p.b.o.Logger.Warn("cannot expire idle producers", "partition", p.tp, "error", err)
	}
}

// ForgetProducer tells the log, if it is open, that a producer id will never be used again; see log.Log.ForgetProducer.
func (p *Partition) ForgetProducer(id int64) {
	if f := p.handle.Load(); f != nil {
		f.l.ForgetProducer(id)
	}
}

// installLog makes f the partition's current handle. mu is held.
func (p *Partition) installLog(f *LogHandle) {
	p.resolveOpenTxns(f)
	p.mu.epochStarts = f.epochStarts
	p.handle.Store(f)
	p.sketch.unloaded.Store(nil)
	for cfg := (*topicConfig)(nil); cfg != p.t.config.Load(); { // the settings may change concurrently
		cfg = p.t.config.Load()
		f.l.Configure(p.b.logSettings(p.t, cfg))
	}
	p.clean.markPending()
	if f.l.StartOffset() > 0 {
		p.clean.trimmed.Store(true)
		p.b.cleaner.wakeFor(p.t)
	}
}

// open writes back the journal and opens the log. last is the previous handle, or nil. The previous handle knows better than meta what
// is durable, and how much of the rest can be trusted.
func (p *Partition) open(last *LogHandle) (*LogHandle, error) {
	journalledEnd, err := p.writeBackUnwritten()
	if err != nil {
		return nil, err
	}
	f, err := p.openLog(last, journalledEnd)
	switch {
	case err == nil && journalledEnd > 0:
		p.awaitsFirstSync.Store(true)
	case err == nil:
		p.freeUnwritten()
	case journalledEnd > 0: // a log that stays closed must not keep the other logs from using the journal
		if _, err := p.writeBackUnwritten(); err == nil {
			p.freeUnwritten()
			p.b.flusher.wake()
		}
	}
	return f, err
}

// openLog builds the log's options from meta, opens the log and returns a new handle. The segment must already have all of the
// journal's bytes.
func (p *Partition) openLog(last *LogHandle, journalledEnd int64) (*LogHandle, error) {
	b := p.b
	st, err := b.meta.Partition(p.id)
	if err != nil {
		return nil, err
	}
	if st.Dirty {
		p.appended.Store(true)
	}
	skips, err := p.skips()
	if err != nil {
		return nil, err
	}
	if err := p.checkDir(st, len(skips) > 0); err != nil {
		return nil, err
	}
	txns, err := p.txnIndexes()
	if err != nil {
		return nil, err
	}
	appendTimes, err := p.appendTimes()
	if err != nil {
		return nil, err
	}
	o := log.Options{
		FS:              b.o.FS,
		Dir:             p.dir(),
		Quarantine:      path.Join(b.o.Dir, datadir.Quarantine),
		TopicPartition:  p.tp,
		TopicID:         meta.TopicID(p.id.Topic).String(),
		Checkpoints:     checkpoints{p},
		AppendTimeStore: checkpoints{p},
		Events:          p.logEvents(),
		LogStart:        st.LogStart,
		Cleaned:         st.Cleaned,
		GCWatermark:     st.GCWatermark,
		TxnIndexes:      txns,
		Skips:           skips,
		AppendTimes:     appendTimes,
		Sketch:          p.loadSketch(),
		Dirty:           st.Dirty,
		CacheIntact:     st.Dirty && p.cacheIntact(),
		RecoveryPoint:   st.RecoveryPoint,
		JournalledEnd:   journalledEnd,
		Epoch:           b.epoch.Load(),
		Settings:        p.b.logSettings(p.t, p.t.config.Load()),
		MinFree:         b.o.MinFree,
		Reserve:         b.reserve,
		Syncs:           b.syncs,
		Counts:          b.logCounts.next(),
		Now:             b.clock.millis,
		Files:           b.files,
		Journal:         b.journal,
		Advanced:        p.watchers.wake,
		MayBegin:        p.verifyTxn,
		Gate:            &b.Backups.gate,
		Rewritten:       b.Remote.rewritten(),
		Pace:            b.o.pace,
		DefersNames:     b.openedLogs.Add(1) > FewLogs,
	}
	o.ReadOnly = b.o.ReadOnly
	if b.lockedByOther || p.t.isFound {
		// The checkpoints are missing or may be out of date, so the files alone show where the log begins and ends.
		o.LogStart, o.RecoveryPoint = log.UnknownStart, 0
		o.Dirty, o.CacheIntact = true, true // its writer is alive
	} else if o.ReadOnly {
		o.Outcomes = storedOutcomes{p}
	}
	f := &LogHandle{p: p, epoch: o.Epoch}
	if last != nil {
		o.TrustedEnd, o.DurableEndKnown = last.l.TrustedEnd(), last.l.DurableEndKnown()
		o.CacheIntact = o.CacheIntact && !o.DurableEndKnown && !last.l.NeedsReread()
		o.RecoveryPoint = max(o.RecoveryPoint, last.l.DurableEnd())
	}
	l, err := log.Open(o)
	if errors.Is(err, log.ErrStray) && !o.ReadOnly {
		// The directory has the records of another topic of this name. They are set aside, and the log is opened without them.
		if err := b.cleanup.setAside(p.tp.String()); err != nil {
			return nil, err
		}
		l, err = log.Open(o)
	}
	if err != nil {
		return nil, err
	}
	if !b.lockedByOther {
		// If the log has lost its end, new records will get those offsets. Groups and queues must not take them for finished.
		if err := errors.Join(p.clampOffsets(l.EndOffset()), p.clampQueues(l.EndOffset())); err != nil {
			l.Abandon()
			return nil, err
		}
	}
	f.l = l
	if len(l.Producers()) <= maxProducersToSkipExpiry {
		f.lastExpiry.Store(b.clock.millis())
	}
	f.epochStarts = append(p.mu.epochStarts, epochStart{o.Epoch, l.EndOffset()})
	return f, nil
}

func (p *Partition) dir() string { return p.b.cleanup.inTopics(p.tp.String()) }

// cacheIntact reports whether the page cache has lost nothing of the log since it was last marked dirty.
func (p *Partition) cacheIntact() bool {
	was, err := p.b.meta.CacheID(p.id)
	return err == nil && was != "" && was == p.b.o.FS.CacheID(p.dir())
}

func (p *Partition) logEvents() log.Events {
	ev := p.b.logEvents
	ev.Rolled = func() { p.b.cleaner.onRoll(p) }
	ev.Failed = func(_ kafka.TopicPartition, err error) {
		p.limitReadersWait()
		p.setState(kafka.PartitionFailed, err)
	}
	ev.Damaged = func(d *kafka.CorruptError) { p.markDamaged(d) }
	return ev
}

// checkpoints keeps a log's checkpoints in meta.
type checkpoints struct{ p *Partition }

func (c checkpoints) MarkDirty(epoch int32, start int64) error {
	if err := c.p.b.meta.SetCacheID(c.p.id, c.p.b.o.FS.CacheID(c.p.dir())); err != nil {
		return asDefiniteFailure(err)
	}
	if err := c.p.b.meta.MarkDirty(c.p.id, epoch, start); err != nil {
		return asDefiniteFailure(err)
	}
	c.p.appended.Store(true)
	return nil
}

func (c checkpoints) SetRecoveryPoint(offset int64, sync bool) error {
	c.p.storeSketchIfDue()
	return asDefiniteFailure(c.p.b.meta.SetRecoveryPoint(c.p.id, offset, sync))
}

func (c checkpoints) SetLogStart(offset int64) error {
	if err := c.p.checkpointProducers(); err != nil {
		return asDefiniteFailure(err)
	}
	return asDefiniteFailure(c.p.b.meta.SetLogStart(c.p.id, c.p.findRemovedEnds(offset)))
}

func (c checkpoints) SetCleaned(offset int64) error {
	return asDefiniteFailure(c.p.b.meta.SetCleaned(c.p.id, offset))
}

func (c checkpoints) SetTxnIndex(base int64, t log.TxnIndex, sync bool) error {
	return asDefiniteFailure(c.p.b.meta.SetTxnIndex(c.p.id, base, meta.TxnIndex(t), sync))
}

func (c checkpoints) DropTxnIndexes(base int64) error {
	return asDefiniteFailure(c.p.b.meta.DropTxnIndexes(c.p.id, base))
}

func (c checkpoints) SetAppendTime(t log.AppendTime, sync bool) error {
	return asDefiniteFailure(c.p.b.meta.SetAppendTime(c.p.id, meta.AppendTime(t), sync))
}

func (c checkpoints) DropAppendTime(offset int64) error {
	return asDefiniteFailure(c.p.b.meta.DropAppendTime(c.p.id, offset))
}

// appendTimes returns what checkpoints.SetAppendTime has recorded.
func (p *Partition) appendTimes() (all []log.AppendTime, err error) {
	err = p.b.meta.AppendTimes(p.id, func(t meta.AppendTime) { all = append(all, log.AppendTime(t)) })
	return all, err
}

// txnIndexes returns what checkpoints.SetTxnIndex has recorded.
func (p *Partition) txnIndexes() (map[int64]log.TxnIndex, error) {
	all, err := p.b.meta.TxnIndexes(p.id)
	if all == nil || err != nil {
		return nil, err
	}
	m := make(map[int64]log.TxnIndex, len(all))
	for base, t := range all {
		m[base] = log.TxnIndex(t)
	}
	return m, nil
}

// asDefiniteFailure removes kafka.ErrOutcomeUnknown from an error of meta. The operation that needed the write has
// failed, whether or not that write became durable.
func asDefiniteFailure(err error) error { return kafka.Certain(err) }

// Log returns the partition's current handle, and opens the log if needed.
func (p *Partition) Log() (*LogHandle, error) {
	if p.b.closed.Load() {
		return nil, kafka.ErrClosed
	}
	if f := p.handle.Load(); f != nil {
		return f, nil
	}
	if err := p.b.beginCall(); err != nil {
		return nil, err
	}
	defer p.b.endCall()
	return p.ensureOpen()
}

// Bounds returns the log start offset, the log end offset and the durable end.
func (p *Partition) Bounds() (start, end, durable int64, err error) {
	f, err := p.Log()
	if err != nil {
		return 0, 0, 0, err
	}
	start, end, durable = f.Bounds()
	return start, end, durable, nil
}

// OffsetForTime finds the first record at or after t (ms).
func (p *Partition) OffsetForTime(t int64) (log.TimeOffset, bool, error) {
	f, err := p.Log()
	if err != nil {
		return log.TimeOffset{}, false, err
	}
	f.refresh()
	found, ok, err := f.l.OffsetForTime(t, f.l.EndOffset())
	return found, ok, f.ReadError(err)
}

// close closes the log cleanly. dirty reports whether its end must be recorded in meta. See log.Log.CloseQuickly for quickly.
func (p *Partition) close(quickly bool) (end int64, dirty bool, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.closed = true
	f := p.handle.Load()
	if f == nil {
		return 0, false, nil
	}
	states := p.named.snapshot(f)
	if quickly {
		end, err = f.l.CloseQuickly()
	} else {
		end, err = f.l.Close()
	}
	p.watchers.wake()
	if err == nil {
		p.freeUnwritten()
		p.storeSketch(f)
		err = p.saveNamed(states)
	}
	return end, p.appended.Load(), err
}

// abandon closes the log without syncing or checkpointing it.
func (p *Partition) abandon() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.closed = true
	if f := p.handle.Load(); f != nil {
		f.l.Abandon()
	}
	p.watchers.wake()
}

// storedState returns the partition's entry in meta. It returns kafka.ErrLocked in a read-only broker whose copy of the metadata may be
// out of date.
func (p *Partition) storedState() (meta.Partition, error) {
	if err := p.b.beginCall(); err != nil {
		return meta.Partition{}, err
	}
	defer p.b.endCall()
	if err := p.b.CheckUnchanged(); err != nil {
		return meta.Partition{}, err
	}
	return p.b.meta.Partition(p.id)
}
