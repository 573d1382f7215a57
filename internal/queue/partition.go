package queue

import (
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/sabotage"
	"github.com/runnelmq/runnel/internal/wheel"
)

// partition is a queue's state in one partition. It is active, and has turns to deliver, or it is parked until its
// log or its timer wakes it. Queue.mu guards it.
type partition struct {
	q     *Queue
	topic *topic
	tp    kafka.TopicPartition
	id    meta.PartitionID
	log   Log
	timer wheel.Timer
	armed atomic.Int64 // when the timer fires, by Coordinator.elapsed; 0: it is not set
	woken atomic.Bool  // it is in the inbox

	runs          *runSet // nil until it is loaded
	limit, stable int64   // the end of what may be delivered, and the last stable offset, as of refresh
	cleanedBefore int64   // see meta.QueueFloor
	compacted     int64   // if not 0, runs below it may have lost records
	removed       int64   // unfinished records that have left the log and are not reported yet
	current       *indexedBatch
	older         bool // it existed when this process added its topic to the queue
	retried       bool // the last delivery was not of a new record

	failure, damage, copyFailure fault
	failedAt                     int64 // the offset of failure, which ends when that is read

	deleted, watching, syncing               bool
	active, suspect, dying, unsaved, reading bool // it is in that list of its topic or queue
}

func newPartition(q *Queue, t *topic, tp kafka.TopicPartition) *partition {
	p := &partition{q: q, topic: t, tp: tp, id: meta.PartitionID{Topic: t.id, Partition: tp.Partition}}
	p.log = q.c.o.Host.Log(p.id, p.wake)
	p.timer.Init(func() {
		p.armed.Store(0)
		p.wake()
	})
	return p
}

// wake has the dispatcher resume the partition. It needs no lock.
func (p *partition) wake() {
	if !p.woken.Swap(true) {
		p.q.post(func(in *inbox) bool {
			in.woken = append(in.woken, p)
			return true
		})
	}
}

// enlist adds p to a list, unless its flag for that list is set.
func (p *partition) enlist(list *[]*partition, listed *bool) {
	if !*listed {
		*list, *listed = append(*list, p), true
	}
}

func (p *partition) markUnsaved() { p.enlist(&p.q.unsaved, &p.unsaved) }

// set changes the status of the offsets [from, to).
func (p *partition) set(from, to int64, st status) {
	if from < to {
		p.runs.set(from, to, st)
		p.markUnsaved()
	}
}

// resume makes the partition active, and starts the tasks that are due.
func (p *partition) resume() {
	if !p.deleted {
		p.watch(false)
		p.refresh()
		p.schedule()
	}
}

// schedule puts the partition into the lists for the work that it may have.
func (p *partition) schedule() {
	p.enlist(&p.topic.active, &p.active)
	if p.runs == nil {
		return
	}
	if p.runs.first(deliverAlone) != nil {
		p.enlist(&p.q.suspects, &p.suspect)
	}
	if p.runs.first(copyDead) != nil {
		p.q.copyFrom(p)
	}
}

func (p *partition) watch(on bool) {
	if p.watching != on {
		p.watching = on
		p.log.Watch(on)
	}
}

// park ends the turns of a partition that had nothing to deliver at the time now.
func (p *partition) park(now int64) {
	p.active = false
	p.watch(true)
	if limit := p.limit; p.refresh() { // the log may have moved before it was watched
		if p.limit > limit {
			p.schedule()
		} else if p.limit < p.stable {
			p.startSync()
		}
	}
	p.arm(now)
}

// arm sets the timer for the first thing that is due after now.
func (p *partition) arm(now int64) {
	at := int64(never)
	for t := deliver; t <= copyDead && p.runs != nil; t++ {
		if due := p.runs.due(t); due > now {
			at = min(at, due)
		}
	}
	if at != never {
		p.wakeAt(at)
	}
}

// wakeAt has the partition woken by that time. It never puts the timer off, since another task may depend on it.
func (p *partition) wakeAt(at int64) {
	if c, armed := p.q.c, p.armed.Load(); armed == 0 || at < armed {
		p.armed.Store(at)
		c.o.Wheel.Schedule(&p.timer, time.Duration(at)*time.Millisecond-time.Since(c.began))
	}
}

// suspend drops all that only deliveries need.
func (p *partition) suspend() {
	p.watch(false)
	p.q.c.o.Wheel.Cancel(&p.timer)
	p.dropBatches()
}

// startSync makes the records durable that a worker is waiting for.
func (p *partition) startSync() {
	if p.syncing {
		return
	}
	p.syncing = true
	upTo := p.stable
	p.q.goroutines.Go(func() {
		err := p.log.Sync(upTo)
		p.q.mu.Lock()
		defer p.q.mu.Unlock()
		if p.syncing = false; err == nil {
			p.wake()
		} else {
			// The partition reports its failure itself, and may have been reopened already.
			p.wakeAt(p.q.c.elapsed() + minPause)
		}
	})
}

// fail notes that the partition cannot be read at an offset for now; -1: not at all.
func (p *partition) fail(offset int64, err error) {
	p.failedAt = offset
	if p.failure.note(err, p.q.c.elapsed()) && !errors.Is(err, kafka.ErrUnknownTopic) {
		p.q.c.o.Logger.Error("queue cannot read partition; will retry", "queue", p.q.name, "partition", p.tp,
			"error", err)
	}
	if len(p.q.members) > 0 {
		p.wakeAt(p.failure.retryAt)
	}
}

// endFailure notes that the offsets [from, to) have been read.
func (p *partition) endFailure(from, to int64) {
	if from <= p.failedAt && p.failedAt < to {
		p.failure = fault{}
	}
}

// refresh loads the state if needed, reads the log's bounds, and finishes the records that have left the log. It
// reports whether the partition is usable.
func (p *partition) refresh() bool {
	start, durable, stable, err := p.log.Bounds()
	if err == nil && p.runs == nil {
		err = p.load(start)
	}
	if err != nil {
		p.fail(-1, err)
		return false
	}
	p.limit, p.stable = min(durable, stable), stable
	if sabotage.On(sabotage.AcceptAhead) {
		p.limit = stable
	}
	if start > p.runs.floor {
		p.trim(start)
	}
	if p.failedAt < p.runs.floor {
		p.failure = fault{}
	}
	if p.compacted > 0 {
		p.dropCompacted()
	}
	p.reportRemoved()
	return true
}

// load reads the stored state. Without one the queue begins at start, or at 0 in a partition that is younger than
// the queue: what has left that log was the queue's work.
func (p *partition) load(start int64) error {
	c := p.q.c
	floor, stored, err := c.o.Store.QueueState(p.id, p.q.name)
	if err != nil {
		return err
	}
	// The cleaner point only refines the count of removed records, so the queue does without it.
	known, _ := c.o.Store.Partition(p.id)
	if floor == nil {
		if floor = new(meta.QueueFloor); p.older {
			floor.Offset, floor.Cleaned = start, known.Cleaned
		}
		p.markUnsaved()
	}
	wall, now := c.o.Now(), c.elapsed()
	p.runs = loadRunSet(floor.Offset, stored, func(s meta.RecordStatus) status { return p.q.restore(s, wall, now) })
	p.cleanedBefore, p.compacted = floor.Cleaned, max(p.compacted, known.Cleaned)
	p.schedule()
	return nil
}

// restore returns the status of a record after a restart.
func (q *Queue) restore(s meta.RecordStatus, wall, now int64) status {
	st := status{RecordStatus: s}
	switch s.State {
	case meta.Finished:
		return finished
	case meta.InWork:
		st.State, st.Crashes = meta.Available, min(s.Crashes, aloneAfter)+1
		if q.exhausted(s.Attempts) { // another record may have caused the crash
			st.Crashes = max(st.Crashes, aloneAfter)
		}
	case meta.Available:
		if left := s.Delay - max(wall-s.Time, 0); left > 0 {
			st.due = now + min(left, maxDelay.Milliseconds())
		}
	}
	return st
}

// exhausted reports whether a record has had all its attempts.
func (q *Queue) exhausted(attempts int32) bool {
	return q.settings.MaxAttempts > 0 && attempts >= q.settings.MaxAttempts
}

// nextRecord finds the record to deliver next. Records that are due again come first. One that keeps failing takes
// turns with new records, so that it cannot starve them.
func (p *partition) nextRecord(now int64) (rec Record, st status, ok bool) {
	if !p.refresh() {
		return rec, st, false
	}
	if r := p.runs.first(deliver); r != nil && r.Attempts > 1 && p.retried {
		rec, ok = p.nextNew()
	}
	if p.retried = false; !ok {
		rec, st, ok = p.nextDue(deliver, now)
		p.retried = ok
	}
	if !ok {
		rec, ok = p.nextNew()
	}
	p.reportRemoved()
	return rec, st, ok
}

// nextNew finds the first record that has never been delivered.
func (p *partition) nextNew() (Record, bool) {
	for p.runs.next < p.limit {
		rec, ok, _, err := p.seek(p.runs.next, p.limit)
		if ok || err != nil && !p.passOver(run{from: p.runs.next, to: p.limit}, err) {
			return rec, ok
		}
	}
	return Record{}, false
}

// nextDue finds the first record for which a task is due.
func (p *partition) nextDue(t task, now int64) (Record, status, bool) {
	for p.runs.due(t) <= now {
		r := *p.runs.first(t)
		if reason := p.q.causeOfDeath(r.status); reason != "" {
			p.kill(r.from, r.to, r.Attempts, reason, p.q.c.o.Now())
			continue
		}
		rec, ok, _, err := p.seek(r.from, r.to)
		if ok {
			r.unreadable = false
			return rec, r.status, true
		}
		if err != nil && !p.passOver(r, err) {
			break
		}
	}
	return Record{}, status{}, false
}

// causeOfDeath says why an available record gets no further attempt, or returns "".
func (q *Queue) causeOfDeath(st status) string {
	switch {
	case st.State != meta.Available || !q.exhausted(st.Attempts):
	case st.Crashes > aloneAfter:
		return "the process crashed while only this record was in work"
	case st.Crashes < aloneAfter:
		return fmt.Sprintf("MaxAttempts was lowered to %d", q.settings.MaxAttempts)
	}
	return ""
}

// passOver handles an error in reading the start of r, and reports whether reading can go on. Damaged records stay
// open and are tried again later, so they hold up no others.
func (p *partition) passOver(r run, err error) bool {
	if errors.Is(err, kafka.ErrOffsetOutOfRange) && p.refresh() && p.runs.floor > r.from {
		return true
	}
	end := damageEnd(r, err)
	if end == r.from {
		p.fail(r.from, err)
		return false
	}
	p.endFailure(r.from, end)
	p.damage.note(err, p.q.c.elapsed())
	r.due, r.unreadable = p.damage.retryAt, true
	p.set(r.from, end, r.status)
	return true
}

// damageEnd returns the offset up to which err says that r is damaged, or r.from.
func damageEnd(r run, err error) int64 {
	if d, ok := errors.AsType[*kafka.CorruptError](err); ok {
		return min(max(d.To, r.from), r.to)
	}
	return r.from
}

// trim finishes the records below the log start.
func (p *partition) trim(start int64) {
	p.removed += max(start-p.runs.next, 0)
	for r := range p.runs.from(0) {
		if r.from >= start {
			break
		}
		if r.State != meta.Finished {
			p.removed += min(r.to, start) - r.from
		}
	}
	p.set(p.runs.floor, start, finished)
	p.dropBatches()
}

// dropCompacted finishes the records of runs that compaction has removed. What it cannot read is found out later.
func (p *partition) dropCompacted() {
	p.dropBatches()
	for r := range p.runs.from(0) {
		if r.from >= p.compacted {
			break
		}
		for r.State != meta.Finished && r.from < r.to {
			_, ok, next, err := p.seek(r.from, r.to)
			if r.from = next; ok {
				r.from++
			} else if err != nil {
				break
			}
		}
	}
	p.compacted = 0
	p.dropBatches()
}

func (p *partition) reportRemoved() {
	q, n := p.q, p.removed
	if n == 0 {
		return
	}
	p.removed = 0
	q.counts.Removed += n
	q.commitWithin(commitDelay)
	q.c.o.Logger.Warn("unfinished records of a queue were removed from the log", "queue", q.name, "partition", p.tp,
		"records", n)
	if q.c.o.Removed != nil {
		q.c.o.Removed(q.name, p.tp, n)
	}
}
