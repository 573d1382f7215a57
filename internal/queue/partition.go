package queue

import (
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/sabotage"
	"github.com/runnelmq/runnel/internal/wheel"
)

// partition is a queue's state in one partition. It is active, and has turns to deliver, or it is parked until its
// log or its timer wakes it. Queue.mu guards it.
type partition struct {
	queue   *Queue
	topic   *topic
	tp      kafka.TopicPartition
	id      meta.PartitionID
	log     Log
	timer   wheel.Timer
	timerAt atomic.Int64 // when the timer fires, by clock.elapsed; 0: it is not set
	woken   atomic.Bool  // it is in the inbox

	runs          *runSet       // nil until it is loaded
	limit         int64         // the end of what may be delivered, as of refresh
	stable        int64         // the last stable offset, as of refresh
	staged        int64         // if not 0, records below it are not durable yet, and become so with the next commit
	cleanedBefore int64         // see meta.QueueFloor
	compacted     int64         // if not 0, runs below it may have lost records
	removed       int64         // unfinished records that have left the log and are not reported yet
	current       *indexedBatch // where new records come from; see hold
	predatesQueue bool          // it existed when this process added its topic to the queue
	retried       bool          // the last delivery was not of a new record

	failure     fault // the log or the stored state cannot be read
	failedAt    int64 // the offset of failure, which ends when that is read
	damage      fault // some records cannot be read; the others are delivered
	copyFailure fault // the dead-letter topic refuses copies

	deleted  bool
	watching bool // the log wakes it
	syncing  bool // a goroutine waits for the log's sync

	// Each of these says that it is in a list; see enlist.
	active  bool // topic.active
	suspect bool // Queue.suspects
	dying   bool // Queue.dying
	unsaved bool // Queue.unsaved
	reading bool // Queue.reading
}

// newPartition returns a partition whose log is nil if the topic has been deleted meanwhile.
func newPartition(q *Queue, t *topic, tp kafka.TopicPartition) *partition {
	p := &partition{queue: q, topic: t, tp: tp, id: meta.PartitionID{Topic: t.id, Partition: tp.Partition}}
	p.log = q.host.Log(p.id, p.wake)
	p.timer.Init(func() {
		p.timerAt.Store(0)
		p.wake()
	})
	return p
}

// elapsed is clock.elapsed.
func (p *partition) elapsed() int64 { return p.queue.clock.elapsed() }

// wake has the dispatcher resume the partition. It needs no lock.
func (p *partition) wake() {
	if !p.woken.Swap(true) {
		p.queue.post(func(in *inbox) bool {
			in.woken = append(in.woken, p)
			return true
		})
	}
}

// enlist adds p to a list, unless its flag for that list is set.
func (p *partition) enlist(list *[]*partition, listed *bool) {
	if !*listed {
		*list = append(*list, p)
		*listed = true
	}
}

func (p *partition) markUnsaved() { p.enlist(&p.queue.unsaved, &p.unsaved) }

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
		p.enlist(&p.queue.suspects, &p.suspect)
	}
	if p.runs.first(copyDead) != nil {
		p.queue.copyFrom(p)
	}
}

// watch turns on or off that the log wakes the partition. Only a parked one needs that, and appends pay for it.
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

	oldLimit := p.limit
	if p.refresh() { // the log may have moved before it was watched
		if p.limit > oldLimit {
			p.schedule()
		} else if p.limit < p.stable {
			p.reachUnsynced()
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
	if current := p.timerAt.Load(); current == 0 || at < current {
		p.timerAt.Store(at)
		p.queue.clock.scheduleAt(&p.timer, at)
	}
}

// suspend drops all that only deliveries need.
func (p *partition) suspend() {
	p.watch(false)
	p.queue.clock.cancel(&p.timer)
	p.dropBatches()
}

// reachUnsynced gets at records that are only written. If they are few, they share the sync of their first attempt.
func (p *partition) reachUnsynced() {
	if _, ok := p.log.Precede(p.stable); !ok {
		p.startSync()
		return
	}
	p.staged = p.stable
	p.schedule()
}

// startSync makes the records durable that a worker is waiting for.
func (p *partition) startSync() {
	if p.syncing {
		return
	}
	p.syncing = true
	upTo := p.stable
	p.queue.goroutines.Go(func() {
		err := p.log.Sync(upTo)
		p.queue.mu.Lock()
		defer p.queue.mu.Unlock()
		p.syncing = false
		if err == nil {
			p.wake()
		} else {
			// The partition reports its failure itself, and may have been reopened already.
			p.wakeAt(p.elapsed() + minPause)
		}
	})
}

// fail notes that the partition cannot be read at an offset for now; -1: not at all.
func (p *partition) fail(offset int64, err error) {
	p.failedAt = offset
	first := p.failure.note(err, p.elapsed())
	if first && !errors.Is(err, kafka.ErrUnknownTopic) {
		p.queue.logger.Error("queue cannot read partition; will retry", "queue", p.queue.name, "partition", p.tp,
			"error", err)
	}
	if len(p.queue.members) > 0 {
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

	p.stable = stable
	if p.staged <= durable {
		p.staged = 0
	}
	p.limit = min(max(durable, p.staged), stable)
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
	q := p.queue
	floor, stored, err := q.store.QueueState(p.id, q.name)
	if err != nil {
		return err
	}

	// The cleaner point only refines the count of removed records, so the queue does without it.
	known, _ := q.store.Partition(p.id)
	if floor == nil {
		floor = new(meta.QueueFloor)
		if p.predatesQueue {
			floor.Offset = start
			floor.Cleaned = known.Cleaned
		}
		p.markUnsaved()
	}

	wall := q.clock.wall()
	now := q.clock.elapsed()
	p.runs = loadRunSet(floor.Offset, stored, func(s meta.RecordStatus) status { return q.restore(s, wall, now) })
	p.cleanedBefore = floor.Cleaned
	p.compacted = max(p.compacted, known.Cleaned)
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
		// A clean close returns all leases, so the process has crashed during this attempt.
		st.State = meta.Available
		st.Crashes = min(s.Crashes, aloneAfter) + 1
		if q.exhausted(s.Attempts) { // another record may have caused the crash
			st.Crashes = max(st.Crashes, aloneAfter)
		}
	case meta.Available:
		// A wall clock that was set back must not make the delay longer.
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

	retry := p.runs.first(deliver)
	keepsFailing := retry != nil && retry.Attempts > 1
	if keepsFailing && p.retried {
		rec, ok = p.nextNew()
	}
	p.retried = false
	if !ok {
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
		if ok {
			return rec, true
		}
		if err != nil && !p.passOver(run{from: p.runs.next, to: p.limit}, err) {
			break
		}
	}
	return Record{}, false
}

// nextDue finds the first record for which a task is due. On the way, records die that have no attempt left.
func (p *partition) nextDue(t task, now int64) (Record, status, bool) {
	for p.runs.due(t) <= now {
		r := *p.runs.first(t)
		if reason := p.queue.causeOfDeath(r.status); reason != "" {
			p.kill(r.from, r.to, r.Attempts, reason, p.queue.clock.wall())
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
		return ""
	case st.Crashes > aloneAfter:
		return "the process crashed while only this record was in work"
	case st.Crashes < aloneAfter:
		return fmt.Sprintf("MaxAttempts was lowered to %d", q.settings.MaxAttempts)
	}
	return "" // a suspect gets one more attempt, alone
}

// passOver handles an error in reading the start of r, and reports whether reading can go on. Damaged records stay
// open and are tried again later, so they hold up no others.
func (p *partition) passOver(r run, err error) bool {
	if errors.Is(err, kafka.ErrOffsetOutOfRange) && p.refresh() && p.runs.floor > r.from {
		return true // retention has removed it meanwhile
	}

	end := damageEnd(r, err)
	if end == r.from {
		p.fail(r.from, err)
		return false
	}

	p.endFailure(r.from, end)
	p.damage.note(err, p.elapsed())
	r.due = p.damage.retryAt
	r.unreadable = true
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

// trim finishes the records below the log start, which retention or DeleteRecords has removed.
func (p *partition) trim(start int64) {
	p.removed += max(start-p.runs.next, 0) // never delivered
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
			r.from = next
			if ok {
				r.from++
			} else if err != nil {
				break
			}
		}
	}
	p.compacted = 0
	p.dropBatches()
}

// reportRemoved tells the counts, the logger and the application of unfinished records that have left the log.
func (p *partition) reportRemoved() {
	q := p.queue
	n := p.removed
	if n == 0 {
		return
	}
	p.removed = 0
	q.counts.Removed += n
	q.commitWithin(commitDelay)

	q.logger.Warn("unfinished records of a queue were removed from the log", "queue", q.name, "partition", p.tp,
		"records", n)
	if q.onRemoved != nil {
		q.onRemoved(q.name, p.tp, n)
	}
}
