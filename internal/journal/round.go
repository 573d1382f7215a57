package journal

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/gather"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/vfs"
)

// Round is one write and sync of the journal. Its first waiter leads it.
type Round struct {
	j        *Journal
	file     int
	pos      int64
	callers  atomic.Int32
	waiting  atomic.Int32 // calls of Wait that have not returned
	hasStore atomic.Bool  // the store has staged bytes in it
	done     chan struct{}
	err      error // set before done is closed

	// Journal.mu guards the rest. Only led changes once the round has begun.
	data    []byte // the header and the entries
	writers []stagedWriter
	led     bool
}

// stagedWriter says how far a round makes a writer durable.
type stagedWriter struct {
	w    *Writer
	mark int64
}

// maxSpare is the size of the largest buffer that is kept between rounds.
const maxSpare = 256 << 10

// newRound returns an empty round at the end of the current file. mu is held.
func (j *Journal) newRound() *Round {
	r := &Round{j: j, file: j.mu.current, pos: j.mu.generations[j.mu.current].end, done: make(chan struct{})}
	r.data = append(j.mu.spare[:0], make([]byte, headerSize)...)
	j.mu.spare = nil
	return r
}

// Join counts a caller that needs the round, so that its leader knows when all have come.
func (r *Round) Join() { r.callers.Add(1) }

// Failed reports whether the round is known to have failed.
func (r *Round) Failed() bool {
	select {
	case <-r.done:
		return r.err != nil
	default:
		return false
	}
}

// Wait returns nil once the round is durable. After any other error than that of ctx, the writer must sync its own
// file. A sync cannot be interrupted, so with a ctx that can end it runs on another goroutine.
func (r *Round) Wait(ctx context.Context) error {
	r.Join()
	r.waiting.Add(1)
	defer r.leave()
	if r.claimLead() {
		if ctx.Done() == nil {
			r.lead()
		} else {
			go r.lead()
		}
	}
	select {
	case <-r.done:
		return r.err
	case <-ctx.Done():
		return kafka.ContextError(ctx)
	}
}

// leave ends a call of Wait.
func (r *Round) leave() {
	if waiting := r.waiting.Add(-1); waiting == 0 {
		r.j.waiter.Wake()
	}
}

// claimLead reports whether the caller has to lead the round.
func (r *Round) claimLead() bool {
	j := r.j
	j.mu.Lock()
	defer j.mu.Unlock()
	if r.led {
		return false
	}
	if j.mu.closed {
		j.mu.open = nil
		r.end(kafka.ErrClosed)
		return false
	}
	r.led = true
	j.leaders.Add(1)
	return true
}

// end fails a round that has no leader. mu is held.
func (r *Round) end(err error) {
	r.led = true
	r.err = err
	close(r.done)
}

// lead waits for the running round to end, then writes and syncs this one.
func (r *Round) lead() {
	j := r.j
	defer j.leaders.Done()
	j.turn <- struct{}{}
	defer func() { <-j.turn }()
	r.awaitCallers()
	j.previous = r

	j.mu.Lock()
	j.mu.open = nil
	h := header{generation: j.mu.generations[r.file].number, oldest: j.oldestNeeded(r.file)}
	privacy := j.mu.privacy
	r.err = j.mu.refusal
	j.mu.Unlock()

	callers := r.callers.Load()
	began := time.Now()
	if r.err == nil {
		r.err = j.write(r, h, privacy)
		j.Syncs.Add(1)
		took := time.Since(began)
		j.SyncNanos.Add(int64(took))
		j.SyncTimes.Observe(took)
	}
	j.recent.add(callers+j.finish(r, h), time.Since(began))

	if r.err == nil {
		for _, staged := range r.writers {
			staged.w.onDurable(staged.mark)
		}
	}
	close(r.done)
}

// recentSyncs remembers what the next leader has to expect.
type recentSyncs struct {
	// callers are those of the last four syncs, newest first. Callers of different kinds take turns in the journal, and
	// with a shorter memory two that belong together would be forgotten after one sync apart.
	callers [4]int32
	took    time.Duration // the last one
}

// add notes how long a sync has taken, and how many callers waited when it ended, for it or for the next one.
func (s *recentSyncs) add(callers int32, took time.Duration) {
	copy(s.callers[1:], s.callers[:])
	s.callers[0] = callers
	s.took = took
}

// awaitCallers waits for the round's callers, and for a commit that is coming. turn is held.
func (r *Round) awaitCallers() {
	j := r.j
	c := gather.Callers{
		Expected: int(slices.Max(j.recent.callers[:])), SyncTime: j.recent.took,
		Arrived: func() int { return int(r.callers.Load()) },
		Slow:    r.commitIsComing, Pending: r.othersAreComing,
	}
	// After one commit the next is likely to be near. On a quick disk, giving up just before it would have it wait for
	// two syncs.
	if j.previous != nil && j.previous.hasStore.Load() {
		c.MinSleepLimit = commitWait
	}
	j.waiter.Wait(c)
}

// commitWait is about the time in which a hundred workers of a queue come back and get their next jobs.
const commitWait = time.Millisecond

// othersAreComing reports whether a commit is coming, or the previous round has woken callers that have not run yet.
// Unlike their next call, their return is certain, so the leader's sleep rarely ends by its timer, which can be a
// millisecond late. turn is held, and there has been a round.
func (r *Round) othersAreComing() bool { return r.commitIsComing() || r.j.previous.waiting.Load() > 0 }

// commitIsComing reports whether the round should wait for a commit of the store; see Journal.Announce.
func (r *Round) commitIsComing() bool { return r.j.announced.Load() > 0 && !r.hasStore.Load() }

// write makes a round durable. turn is held.
func (j *Journal) write(r *Round, h header, privacy vfs.Privacy) (err error) {
	if j.disk == nil {
		j.named = true // even if that fails
		j.disk, err = createFiles(j.o.Dir, j.o.MinFree)
	}
	if err == nil {
		j.disk.restrict(privacy)
		h.id = j.disk.id
		h.seal(r.data)
		err = j.disk.write(r.file, r.pos, r.data)
	}
	if err != nil {
		j.o.Logger.Warn("cannot write the journal; each file is synced by itself for now", "error", err)
	}
	return err
}

// finish notes the result of a round, and returns the number of callers of the next one.
func (j *Journal) finish(r *Round, h header) (nextCallers int32) {
	m := &j.mu
	m.Lock()
	defer m.Unlock()
	if m.open != nil {
		nextCallers = m.open.callers.Load()
	}
	if r.err != nil {
		if m.refusal == nil {
			m.refusal = r.err
			m.retryAt = time.Now().Add(retryAfter)
		}
		return nextCallers // it stays in unwritten: it may be on the disk, so its bytes must reach their targets
	}

	j.assertMaySucceed(r.file, r.pos)
	m.generations[r.file].durable = r.pos + int64(len(r.data))
	if older := &m.generations[1-r.file]; older.number < h.oldest {
		older.obsolete = true
	}
	m.sharing.onRound(r)
	m.unwritten = slices.DeleteFunc(m.unwritten, func(other *Round) bool { return other == r })
	if cap(r.data) <= maxSpare {
		m.spare = r.data
	}
	r.data = nil
	return nextCallers
}
