package journal

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/gather"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// SyncGroup is one write and sync of the journal. The first caller of Wait becomes its leader, which writes and syncs for all.
type SyncGroup struct {
	j        *Journal
	file     int
	pos      int64
	callers  atomic.Int32
	waiting  atomic.Int32 // calls of Wait that have not returned
	hasStore atomic.Bool  // the store has staged bytes in it
	done     chan struct{}
	err      error // set before done is closed

	// Journal.mu guards the rest. Only led changes once the sync group has begun.
	data    []byte // the header and the entries
	writers []stagedWriter
	led     bool
}

// stagedWriter says how far a sync group makes a writer durable.
type stagedWriter struct {
	w    *Writer
	mark int64
}

// maxSpare is how many bytes of buffers are kept between sync groups.
const maxSpare = 256 << 10

// newSyncGroup returns an empty sync group at the end of the current file. mu is held.
func (j *Journal) newSyncGroup() *SyncGroup {
	g := &SyncGroup{j: j, file: j.mu.current, pos: j.mu.generations[j.mu.current].end, done: make(chan struct{})}
	g.data = append(j.takeSpare(), make([]byte, headerSize)...)
	return g
}

// takeSpare returns an empty buffer, which may be nil. mu is held.
func (j *Journal) takeSpare() []byte {
	last := len(j.mu.spares) - 1
	if last < 0 {
		return nil
	}
	spare := j.mu.spares[last]
	j.mu.spares = slices.Delete(j.mu.spares, last, last+1)
	return spare[:0]
}

// keepSpare keeps a buffer for a later sync group, if need be in the place of the others. mu is held.
func (j *Journal) keepSpare(buffer []byte) {
	size := cap(buffer)
	if size > maxSpare {
		return
	}
	for _, spare := range j.mu.spares {
		size += cap(spare)
	}
	if size > maxSpare {
		j.mu.spares = nil
	}
	j.mu.spares = append(j.mu.spares, buffer)
}

// Join counts a caller that needs the sync group, so that its leader knows when all have come.
func (g *SyncGroup) Join() { g.callers.Add(1) }

// Failed reports whether the sync group is known to have failed.
func (g *SyncGroup) Failed() bool {
	select {
	case <-g.done:
		return g.err != nil
	default:
		return false
	}
}

// Wait returns nil once the sync group is durable. After any error other than the error of ctx, the writer must sync its own
// file. A sync cannot be interrupted, so if ctx can end, the sync runs on another goroutine.
func (g *SyncGroup) Wait(ctx context.Context) error {
	g.Join()
	g.waiting.Add(1)
	defer g.leave()
	if g.takeLead() {
		if ctx.Done() == nil {
			g.lead()
		} else {
			go g.lead()
		}
	}
	select {
	case <-g.done:
		return g.err
	case <-ctx.Done():
		return kafka.ContextError(ctx)
	}
}

// leave ends a call of Wait.
func (g *SyncGroup) leave() {
	if waiting := g.waiting.Add(-1); waiting == 0 {
		g.j.waiter.Wake()
	}
}

// takeLead reports whether the caller has to lead the sync group.
func (g *SyncGroup) takeLead() bool {
	j := g.j
	j.mu.Lock()
	defer j.mu.Unlock()
	if g.led {
		return false
	}
	if j.mu.closed {
		// Close may be past its wait for the leaders, so no new one may begin. The writers sync their own files.
		j.mu.open = nil
		g.end(kafka.ErrClosed)
		return false
	}
	g.led = true
	j.leaders.Add(1)
	return true
}

// end fails a sync group that has no leader. mu is held.
func (g *SyncGroup) end(err error) {
	g.led = true
	g.err = err
	close(g.done)
}

// lead waits for the running sync group to end, then writes and syncs this one.
func (g *SyncGroup) lead() {
	j := g.j
	defer j.leaders.Done()
	j.turn <- struct{}{}
	defer func() { <-j.turn }()
	g.awaitCallers()
	j.previous = g

	j.mu.Lock()
	j.mu.open = nil
	h := header{generation: j.mu.generations[g.file].number, oldest: j.oldestNeeded(g.file)}
	privacy := j.mu.privacy
	g.err = j.mu.refusal // no sync group may succeed after one has failed
	j.mu.Unlock()

	callers := g.callers.Load()
	began := time.Now()
	if g.err == nil {
		g.err = j.write(g, h, privacy)
		j.Syncs.Add(1)
		took := time.Since(began)
		j.SyncNanos.Add(int64(took))
		j.SyncTimes.Observe(took)
	}
	j.recent.add(callers+j.finish(g, h), time.Since(began))

	if g.err == nil {
		for _, staged := range g.writers {
			staged.w.onDurable(staged.mark)
		}
	}
	close(g.done)
}

// recentSyncs remembers what the next leader has to expect.
type recentSyncs struct {
	// callers has the numbers of callers of the last four syncs, newest first. Callers of different kinds take turns in the
	// journal. With a shorter memory, two callers that belong together would be forgotten once they had been in separate syncs.
	callers [4]int32
	took    time.Duration // the last one
}

// add records how long a sync has taken, and how many callers were waiting when it ended, for this sync or for the next.
func (s *recentSyncs) add(callers int32, took time.Duration) {
	copy(s.callers[1:], s.callers[:])
	s.callers[0] = callers
	s.took = took
}

// awaitCallers waits for the sync group's callers, and for a commit that is coming. turn is held.
func (g *SyncGroup) awaitCallers() {
	j := g.j
	c := gather.Callers{
		Expected: int(slices.Max(j.recent.callers[:])), SyncTime: j.recent.took,
		Arrived: func() int { return int(g.callers.Load()) },
		Slow:    g.commitIsComing, Pending: g.othersAreComing,
	}
	// After one commit, the next is likely to come soon. On a fast disk, a leader that stopped waiting just before the commit
	// would make it wait for two syncs.
	if j.previous != nil && j.previous.hasStore.Load() {
		c.MinSleepLimit = commitWait
	}
	j.waiter.Wait(c)
}

// commitWait is about the time in which a hundred workers of a queue come back and get their next jobs.
const commitWait = time.Millisecond

// othersAreComing reports whether a commit is coming, or the previous sync group has woken callers that have not run yet. Those
// callers may not call again, but they are certain to return from Wait. So the leader's sleep rarely ends by its timer, which can
// be a millisecond late. turn is held, and there has been a sync group.
func (g *SyncGroup) othersAreComing() bool {
	return g.commitIsComing() || g.j.previous.waiting.Load() > 0
}

// commitIsComing reports whether the sync group should wait for a commit of the store; see Journal.Announce.
func (g *SyncGroup) commitIsComing() bool { return g.j.announced.Load() > 0 && !g.hasStore.Load() }

// write makes a sync group durable. turn is held.
func (j *Journal) write(g *SyncGroup, h header, privacy vfs.Privacy) (err error) {
	if j.disk == nil {
		j.named = true // even if that fails
		j.disk, err = createFiles(j.o.Dir, j.o.MinFree)
	}
	if err == nil {
		j.disk.restrict(privacy)
		h.id = j.disk.id
		h.seal(g.data)
		err = j.disk.write(g.file, g.pos, g.data)
	}
	if err != nil {
		j.o.Logger.Warn("cannot write the journal; each file is synced by itself for now", "error", err)
	}
	return err
}

// finish notes the result of a sync group, and returns the number of callers of the next one.
func (j *Journal) finish(g *SyncGroup, h header) (nextCallers int32) {
	m := &j.mu
	m.Lock()
	defer m.Unlock()
	if m.open != nil {
		nextCallers = m.open.callers.Load()
	}
	if g.err != nil {
		if m.refusal == nil {
			m.refusal = g.err
			m.retryAt = time.Now().Add(retryAfter)
		}
		return nextCallers // it stays in unwritten: it may be on the disk, so its bytes must reach their targets
	}

	j.assertMaySucceed(g.file, g.pos)
	m.generations[g.file].durable = g.pos + int64(len(g.data))
	if older := &m.generations[1-g.file]; older.number < h.oldest {
		older.obsolete = true
	}
	m.sharing.onSyncGroup(g)
	m.unwritten = slices.DeleteFunc(m.unwritten, func(other *SyncGroup) bool { return other == g })
	j.keepSpare(g.data)
	g.data = nil
	return nextCallers
}
