package queue

import (
	"cmp"
	"errors"
	"math"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/queue/succession"
	"github.com/runnelmq/runnel/internal/sabotage"
	"github.com/runnelmq/runnel/internal/wheel"
)

const (
	// never is a time, or an offset, that does not come.
	never = math.MaxInt64
	// noTime is before all times.
	noTime = math.MinInt64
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

	// Loading; see load.go.
	table       *jobtable.Table // nil until it is loaded
	isAttached  bool
	isRecovered bool
	// Queue.duplicates has all duplicates that this process has found from this offset on.
	duplicatesFrom int64
	changes        int64 // calls of markUnsaved
	restarts       int64 // calls of restartAt
	isNew          bool  // the store has no floor for it
	isRestarting   bool  // see loadForRestart
	predatesQueue  bool  // it existed when this process added its topic to the queue
	hasStoredRuns  bool  // the next commit deletes them
	cleanedBefore  int64 // see meta.QueueFloor
	steadyShift    int64 // see steady

	// The log, as of readBounds.
	bounds  Bounds
	limit   int64 // the end of what may be delivered
	staged  int64 // if not 0, records below it are not durable yet, and become so with the next commit
	syncing bool  // a goroutine waits for the log's sync

	spanLimit int64 // if not 0, how far the table may grow while the disk is full
	shed      shedKeys

	// Each of these is the value of Queue.turns at which that was last done.
	lookedIn, classifiedIn, maintainedIn int64

	// Delivering; see next.go and read.go.
	waitedLast  bool // the last delivery was of a job that had waited
	freshInARow int
	readyBatch  readyBatch
	holdEnds    holdEnds
	upcoming    upcoming
	batches     []*indexedBatch // by offset; batchCache guards it

	candidates map[int64]jobtable.Job // see poison.go

	// Keys; see keys.go.
	perKey    int64 // see jobtable.Summary
	regroupTo int64 // the limit to which the slots are being brought
	regroupAt int64 // the offset at which that goes on

	// Arrivals; see arrivals.go.
	lastMark    jobtable.Arrival
	hasLastMark bool  // the table still has it
	storedEvent int64 // jobtable.Summary.Event, as the last process has left it

	// Replacements; see replace.go.
	readAhead    readAhead
	replacements replaceSearch
	successors   *succession.Partition // nil until they are loaded
	unreadAtOpen meta.Range            // the records that had come while the queue was closed

	// Notes and children; see notes.go and children.go.
	withoutNotes meta.Range // see hasKeptNotes
	nextNote     string     // where the removal of the notes of the oldest report goes on
	links        linkCursor
	parents      parentCursor

	// Records that leave the log; see removal.go.
	trimAt    int64 // jobs below it have been checked against the log start
	compacted int64 // if not 0, jobs below it may have lost their records
	checkAt   int64 // the offset at which the search for those goes on
	removed   int64 // unfinished records that have left the log and are not reported yet

	failure      fault // the log or the stored state cannot be read
	failedAt     int64 // the offset of failure, which ends when that is read; -1: none can be read
	tableFailure fault // a job or its record cannot be read; it ends when that has not happened again
	damage       fault // some records cannot be read; the others are delivered
	copyFailure  fault // the dead-letter topic refuses copies

	deleted bool

	// Each of these says that it is in a list; see enlist.
	active         bool // topic.active
	classifying    bool // Queue.classifying
	maintaining    bool // Queue.maintaining
	copying        bool // Queue.copying
	reading        bool // Queue.reading
	unmarked       bool // arrivals.unmarked
	awaitsArrivals bool // arrivals.waiting
	awaitsPin      bool // Queue.awaitingPins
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

// steady returns the time by which retries are due; see jobtable.Summary.
func (p *partition) steady() int64 { return p.queue.now.elapsed + p.steadyShift }

// wake has the dispatcher resume the partition. It needs no lock.
func (p *partition) wake() {
	if !p.woken.Swap(true) {
		p.queue.post(func(in *inbox) bool {
			in.woken = append(in.woken, p)
			return true
		})
	}
}

// wakeAt has the partition woken by that time. It never puts the timer off, since another task may depend on it.
func (p *partition) wakeAt(at int64) {
	if current := p.timerAt.Load(); current == 0 || at < current {
		p.timerAt.Store(at)
		p.queue.clock.scheduleAt(&p.timer, at)
	}
}

// enlist adds p to a list, unless its flag for that list is set.
func (p *partition) enlist(list *[]*partition, listed *bool) {
	if !*listed {
		*list = append(*list, p)
		*listed = true
	}
}

// markUnsaved follows a change of the table.
func (p *partition) markUnsaved() {
	p.changes++
	p.queue.uses++
	p.queue.markUnsaved(p.topic)
}

// resume has the next round look at all that the partition may have to do. It reads and changes no job.
func (p *partition) resume() {
	if p.deleted {
		return
	}
	q := p.queue
	p.lookedIn = 0
	p.activate()
	p.needsMaintenance()
	p.needsClassifying()
	p.enlist(&q.arrivals.unmarked, &p.unmarked)
	if p.isRecovered && p.copiesOwed() > 0 {
		q.copyFrom(p)
	}
}

// activate gives the partition turns to deliver.
func (p *partition) activate() { p.enlist(&p.topic.active, &p.active) }

// park ends the turns of a partition that had nothing to deliver.
func (p *partition) park() {
	p.active = false
	oldLimit := p.limit
	if !p.refresh() { // what has come since the last look can still share this round
		return
	}
	switch {
	case p.limit > oldLimit:
		p.activate()
	case p.limit < p.bounds.Stable && !p.stageUnsynced():
		p.startSync()
	}
	p.arm()

	isQuiet := p.dueSpans() == p.table.Spans(jobtable.Retrying.Index())
	if !p.active && isQuiet && p.nextStart() > p.queue.now.elapsed+idleAfter.Milliseconds() {
		p.dropBatches()
	}
}

// dueSpans returns the number of spans that are due, and neither in work nor dead.
func (p *partition) dueSpans() int64 {
	t := p.table
	return t.Spans(jobtable.Fresh.Index()) + t.Spans(jobtable.ByAge) + t.Spans(jobtable.UndatedByOffset)
}

// suspend drops all that only deliveries need.
func (p *partition) suspend() {
	p.log.Watch(false)
	p.queue.clock.cancel(&p.timer)
	p.dropBatches()
}

// abandon ends a partition that is no longer the queue's. Its leases stay until they are acknowledged.
func (p *partition) abandon() {
	p.deleted = true
	p.suspend()
	p.dropCandidates()
	p.unloadSuccessors()
	p.noteMarks()
	p.queue.resumeWaitingForArrivals()
	p.queue.outdateWatches()
}

// stageUnsynced gets at records that are only written, and reports whether it could. If they are few, they share the sync
// of the next commit.
func (p *partition) stageUnsynced() bool {
	if _, ok := p.log.Precede(p.bounds.Stable); !ok {
		return false
	}
	p.staged = p.bounds.Stable
	p.limit = p.bounds.Stable
	p.classifiedIn = 0
	p.activate()
	return true
}

// startSync makes the records durable that a worker or a producer is waiting for.
func (p *partition) startSync() {
	if p.syncing {
		return
	}
	p.syncing = true
	upTo := p.bounds.Stable
	p.queue.goroutines.Go(func() {
		err := p.log.Sync(upTo)
		p.queue.mu.Lock()
		defer p.queue.mu.Unlock()
		p.syncing = false
		if err == nil {
			p.wake()
		} else {
			// The partition reports its failure itself, and may have been reopened already.
			p.wakeAt(p.elapsed() + kafka.StorageBackoff.First.Milliseconds())
		}
	})
}

// readBounds opens the log if needed, and reads its bounds.
func (p *partition) readBounds() error {
	bounds, err := p.log.Bounds()
	if err != nil {
		return err
	}
	if bounds.Start > p.bounds.Start {
		p.dropBatches()
		p.needsMaintenance()
	}
	p.bounds = bounds
	p.lookedIn = p.queue.turns
	if p.staged <= bounds.Durable {
		p.staged = 0
	}
	p.limit = min(max(bounds.Durable, p.staged), bounds.Stable)
	if sabotage.On(sabotage.AcceptAhead) {
		p.limit = bounds.Stable
	}
	return nil
}

// look is readBounds, once while mu is held. It reports whether the bounds are known.
func (p *partition) look() bool { return p.lookedIn == p.queue.turns || p.readBounds() == nil }

// refresh reads the log's bounds, and brings the state into memory if needed. It reports whether it could.
func (p *partition) refresh() bool {
	err := p.readBounds()
	if err == nil && !p.isRecovered {
		err = p.attach()
		if err == nil {
			err = p.recoverLeases()
		}
	}
	if err != nil {
		p.lookedIn = 0
		p.fail(-1, err)
		return false
	}
	if p.failedAt < p.bounds.Start {
		p.failure = fault{}
	}
	return true
}

// isUsable refreshes the partition once while mu is held, and reports whether its jobs can be read and changed.
func (p *partition) isUsable() bool {
	isFresh := p.lookedIn == p.queue.turns && p.isRecovered && p.failure.err == nil
	return (isFresh || p.refresh()) && p.queue.now.elapsed >= p.tableFailure.retryAt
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

// failTable notes that a job, or its record, cannot be read for now. Nothing is tried until the pause ends.
func (p *partition) failTable(err error) {
	q := p.queue
	p.tableFailure.expire(q.now.elapsed)
	first := p.tableFailure.note(err, q.now.elapsed)
	if first && !errors.Is(err, kafka.ErrUnknownTopic) {
		q.logger.Error("queue cannot read its jobs; will retry", "queue", q.name, "partition", p.tp, "error", err)
	}
	if len(q.members) > 0 {
		p.wakeAt(p.tableFailure.retryAt)
	}
}

// endFailure notes that the offsets [from, to) have been read.
func (p *partition) endFailure(from, to int64) {
	if from <= p.failedAt && p.failedAt < to {
		p.failure = fault{}
	}
}

// failed returns why the partition's jobs could not be read lately, or nil.
func (p *partition) failed() error {
	p.tableFailure.expire(p.queue.now.elapsed)
	return cmp.Or(p.failure.err, p.tableFailure.err)
}

// obstacle returns an error that holds jobs of the partition back, or nil.
func (p *partition) obstacle() error {
	if err := cmp.Or(p.failed(), p.queue.checkRoomForHistory()); err != nil || p.damage.err == nil {
		return err
	}
	if p.table.Unreadable() > 0 || p.table.Spans(jobtable.Unclassified.Index()) > 0 {
		return p.damage.err
	}
	p.damage = fault{} // all damaged records have been read or removed since
	return nil
}
