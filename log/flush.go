package log

import (
	"context"
	"fmt"
	"path"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/gather"
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/kafka"
)

// groupCommit is the group commit of one log. At most one sync of its file runs. Callers that need a later sync join
// the next sync group, and the first of them leads it. So each sync covers all callers that arrived during the last one.
type groupCommit struct {
	// running is held while the file is synced, by the leader of a sync group or by syncExclusive. It is a channel
	// because it is held across a wait.
	running chan struct{}
	// The next three fields belong to the holder of running.
	waiter      gather.Waiter
	lastCallers int32 // the callers that were waiting when the last sync ended, for that sync or for the next
	lastSync    time.Duration
	// leaders counts the unfinished sync groups; Close waits for them.
	leaders sync.WaitGroup
	mu      struct {
		sync.Mutex
		current *syncGroup // its sync has begun and covers what was published before
		next    *syncGroup // waits for running; its sync will cover everything published until then
		closed  bool       // no new sync group may start
	}
}

// begin takes running, and reports whether it has. Without mayWait it gives up if another call holds it.
func (fl *groupCommit) begin(mayWait bool) bool {
	if mayWait {
		fl.running <- struct{}{}
		return true
	}
	select {
	case fl.running <- struct{}{}:
		return true
	default:
		return false
	}
}

// end releases running.
func (fl *groupCommit) end() { <-fl.running }

// isRunning reports whether running is held.
func (fl *groupCommit) isRunning() bool { return len(fl.running) > 0 }

type syncGroup struct {
	callers atomic.Int32
	target  int64 // set when the sync begins
	done    chan struct{}
	err     error
}

// WaitSynced returns nil once a sync of the segments has covered every offset below upto. It leads the next group
// commit or joins it. An upto after the log end is kafka.ErrOffsetOutOfRange. If ctx ends first, the records may still
// become durable. A sync cannot be interrupted, so with a ctx that can end it runs on another goroutine.
func (l *Log) WaitSynced(ctx context.Context, upto int64) error {
	if l.synced.Load() >= upto {
		return nil
	}
	fl := &l.flush
	fl.mu.Lock()
	g := fl.mu.current
	lead := false
	if g == nil || upto > g.target {
		g = fl.mu.next
		if g == nil {
			if fl.mu.closed {
				fl.mu.Unlock()
				return l.waitResultAfterClose(upto)
			}
			g = &syncGroup{done: make(chan struct{})}
			fl.mu.next = g
			fl.leaders.Add(1)
			lead = true
		}
	}
	g.callers.Add(1)
	fl.mu.Unlock()
	if lead {
		if ctx.Done() == nil {
			l.lead(g)
		} else {
			go l.lead(g)
		}
	}
	select {
	case <-g.done:
	case <-ctx.Done():
		return kafka.ContextError(ctx)
	}
	if g.err == nil && upto > g.target {
		return fmt.Errorf("%s: %w: offset %d, the log ended at %d",
			l.o.TopicPartition, kafka.ErrOffsetOutOfRange, upto, g.target)
	}
	return g.err
}

// waitResultAfterClose is the result of WaitSynced on a closed log: nil if Close has synced the records.
func (l *Log) waitResultAfterClose(upto int64) error {
	if l.synced.Load() >= upto {
		return nil
	}
	return l.closedErr()
}

func (l *Log) closedErr() error { return fmt.Errorf("%s: %w", l.o.TopicPartition, kafka.ErrClosed) }

// stop waits for the current sync groups and refuses new ones.
func (fl *groupCommit) stop() {
	fl.mu.Lock()
	fl.mu.closed = true
	fl.mu.Unlock()
	fl.leaders.Wait()
}

// lead runs the sync group g: it waits for the running sync to end, then syncs for all callers of the sync group.
func (l *Log) lead(g *syncGroup) {
	fl := &l.flush
	defer fl.leaders.Done()
	fl.running <- struct{}{}
	fl.waiter.Wait(gather.Callers{
		Expected: int(fl.lastCallers), SyncTime: fl.lastSync,
		Arrived: func() int { return int(g.callers.Load()) },
	})
	fl.mu.Lock()
	fl.mu.next = nil
	fl.mu.current = g
	g.target = l.end.Load()
	fl.mu.Unlock()
	began := time.Now()
	g.err = l.sync(g)
	fl.mu.Lock()
	fl.mu.current = nil
	waiting := g.callers.Load()
	if next := fl.mu.next; next != nil {
		waiting += next.callers.Load()
	}
	fl.lastCallers = waiting
	fl.lastSync = time.Since(began)
	fl.mu.Unlock()
	close(g.done)
	<-fl.running
}

// sync makes everything below the sync group's target durable. These records were published before the call, so they are in the active
// segment, or in a sealed segment that roll has already synced.
func (l *Log) sync(g *syncGroup) error {
	target := g.target
	if err := l.Err(); err != nil {
		return err
	}
	if l.synced.Load() >= target {
		return nil
	}
	if err := l.syncNames(); err != nil {
		return err
	}
	s := l.segments.Load().active
	if !s.acquire() {
		return l.closedErr()
	}
	defer s.unref()
	f := s.file.Load()
	if f == nil { // a file is closed only once it is synced
		l.onSynced(target)
		return nil
	}
	size := s.written.Load()
	if !sabotage.On(sabotage.NoSync) {
		if err := l.syncFile(*f); err != nil {
			return l.failSync(err)
		}
	}
	if sabotage.On(sabotage.SyncBeforeWrite) {
		target = l.end.Load()
	}
	before := s.syncedSize.Swap(size)
	l.onSynced(target)
	if l.staging.writer != nil {
		l.staging.writer.NoteOwnSync(g.callers.Load(), size-before)
	}
	return nil
}

// ProbeSync syncs the log even if it is durable, to see that the disk works. Call it before the first append.
func (l *Log) ProbeSync() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if s := l.segments.Load().active; s != nil {
		f, err := s.open()
		if err != nil {
			return l.fail(err)
		}
		return l.syncExclusive(f)
	}
	if err := l.o.FS.SyncDir(path.Dir(l.o.Dir)); err != nil {
		return l.fail(err)
	}
	return nil
}

// Fail marks the log as failed with the given cause, as a failed write would.
func (l *Log) Fail(cause error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	_ = l.fail(cause)
}

// onSynced notes that the segments are synced up to end, and frees those records in the journal.
func (l *Log) onSynced(end int64) {
	l.advance(end)
	if storeMax(&l.synced, end) && l.staging.writer != nil {
		l.staging.writer.Synced(end)
	}
}

// advance moves the durable end, which never goes back.
func (l *Log) advance(end int64) {
	l.awaited.release(end) // first, so that a producer that sees its record durable can read it
	if storeMax(&l.durable, end) && l.o.Advanced != nil {
		l.o.Advanced()
	}
}

// checkpoint advances the recovery point to end. It never moves it back: a background flush may arrive after a roll
// that began later.
func (l *Log) checkpoint(end int64, sync bool) error {
	l.recoveryPoint.Lock()
	defer l.recoveryPoint.Unlock()
	if end < l.recoveryPoint.at {
		return nil
	}
	l.assertOffsets(end)
	if err := l.o.Checkpoints.SetRecoveryPoint(end, sync); err != nil {
		return err
	}
	l.recoveryPoint.at = end
	return nil
}

func storeMax(a *atomic.Int64, v int64) bool {
	for {
		old := a.Load()
		if old >= v {
			return false
		}
		if a.CompareAndSwap(old, v) {
			return true
		}
	}
}

// Flush syncs everything published so far, then updates the checkpoints and index files without syncing them. It is
// meant for background flushes: it frees the journal, shortens recovery and is not needed for durability.
func (l *Log) Flush(ctx context.Context) error {
	snap := l.dueSnapshot()
	if err := l.WaitSynced(ctx, snap.end); err != nil {
		return err
	}
	if err := l.checkpoint(snap.end, false); err != nil {
		return err
	}
	return l.saveHints(snap)
}

// dueSnapshot returns the log end, with the producer state there if a snapshot is due.
func (l *Log) dueSnapshot() snapshot {
	l.mu.Lock()
	defer l.mu.Unlock()
	snap := snapshot{end: l.end.Load()}
	if s := l.segments.Load().active; s != nil && s.written.Load()-l.mu.snapshot >= l.snapshotGap(s) {
		l.mu.snapshot = s.written.Load()
		snap = l.takeSnapshot(s, true)
	}
	return snap
}

// minIndexGap is the number of new bytes from which a flush updates the index files. Recovery reads less than that in the time that it
// takes to open them, and with thousands of partitions the updates would cost more than the appends.
const minIndexGap = 256 << 10

// saveHints shortens the next recovery: it writes index entries, and the producer snapshot if there is one. The log is
// durable up to the snapshot.
func (l *Log) saveHints(snap snapshot) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.segments.Load().active
	if l.mu.closed {
		return l.closedErr()
	}
	if s == nil {
		return nil
	}
	if snap.state != nil || s.written.Load()-s.savedAt >= minIndexGap {
		if err := s.writeIndexes(l.o.FS, false); err != nil {
			return l.storageError(err)
		}
		s.savedAt = s.written.Load()
	}
	if snap.state == nil || snap.end <= s.base { // roll has written this one or a newer one
		return nil
	}
	if err := l.writeSnapshot(snap, false); err != nil {
		return l.storageError(err)
	}
	return nil
}
