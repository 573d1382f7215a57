package queue

import (
	"cmp"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/clock"
	"github.com/runnelmq/runnel/internal/queue/keys"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// partition is a queue's state in one partition. It is active, and has turns to deliver, or it is parked until its log or its
// timer wakes it. The queue's lock guards it.
type partition struct {
	*ledger.Partition
	queue *Queue
	parts partitionParts
	woken atomic.Bool // it is in the inbox

	// Loading; see load.go.
	isNew         bool  // the store has no floor for it
	isRestarting  bool  // see loadForRestart
	predatesQueue bool  // it existed when this process added its topic to the queue
	hasStoredRuns bool  // the next commit deletes them
	endAtAttach   int64 // of the log; see Queue.hasWorked
	cleanedBefore int64 // see meta.QueueFloor

	// Classifying and maintenance.
	syncing                    bool        // a goroutine waits for the log's sync
	spanLimit                  int64       // if not 0, how far the table may grow while the disk is full
	classifiedIn, maintainedIn int64       // the turns in which that was last done
	damage                     clock.Fault // some records cannot be read; the others are delivered

	// Delivering; see choose.go and next.go.
	rotation    *rotation // of its topic
	refusal     refusal
	waitedLast  bool // the last delivery was of a job that had waited
	freshInARow int
	readyBatch  readyBatch
	readAhead   readAhead

	// Records that leave the log; see removal.go.
	trimAt    int64 // jobs below it have been checked against the log start
	compacted int64 // if not 0, jobs below it may have lost their records
	checkAt   int64 // the offset at which the search for such jobs continues

	// Each flag says that the partition is in the list that its comment names.
	active      bool // rotation.active
	classifying bool // Queue.classifying
	maintaining bool // Queue.maintaining
}

// newPartition returns a partition whose state is not loaded yet, or nil if the topic has been deleted meanwhile.
func newPartition(q *Queue, t *ledger.Topic, tp kafka.TopicPartition) *partition {
	p := &partition{queue: q, rotation: q.rotations[t]}
	p.Partition = &ledger.Partition{
		PartitionCore: partitionCore{p}, Queue: q.ledger, Topic: t, TP: tp, ID: meta.PartitionID{Topic: t.ID, Partition: tp.Partition},
	}
	if p.Log = q.coordinator.options.Host.Log(p.ID, p.wake); p.Log == nil {
		return nil
	}
	p.Init()
	p.parts.grouping = keys.NewGrouping(p.Partition, 0)
	return p
}

// wake has the dispatcher resume the partition. It needs no lock.
func (p *partition) wake() {
	if !p.woken.Swap(true) {
		p.queue.post(func(in *inbox) bool {
			in.woken = append(in.woken, p)
			return true
		})
	}
}

// resume has the next round look at all that the partition may have to do. It reads and changes no job.
func (p *partition) resume() {
	if p.IsDeleted {
		return
	}
	q := p.queue
	p.OutdateBounds()
	p.activate()
	p.needsMaintenance()
	p.needsClassifying()
	q.ids.NoteChange(p.Partition)
	if p.IsRecovered && p.CopiesOwed() > 0 {
		q.copier.CopyFrom(p.Partition)
	}
}

// activate gives the partition turns to deliver.
func (p *partition) activate() { ledger.Enlist(&p.rotation.active, p, &p.active) }

// park takes a partition that had nothing to deliver out of the rotation, and sets its timer. The partition stays active if new records
// have arrived.
func (p *partition) park() {
	p.active = false
	oldLimit := p.Limit
	if !p.Refresh() { // records that have just arrived can still join this round
		return
	}
	switch {
	case p.Limit > oldLimit:
		p.activate()
	case p.Limit < p.Bounds.Stable && !p.stageUnsynced():
		p.startSync()
	}
	p.arm()

	isQuiet := p.DueSpans() == p.Table.Spans(jobtable.Retrying.Index())
	if !p.active && isQuiet && p.nextStart() > p.Queue.Now.Elapsed+ledger.IdleAfter.Milliseconds() {
		p.Records.Drop()
	}
}

// abandon shuts down a partition that no longer belongs to the queue. Its leases stay until they are acknowledged.
func (p *partition) abandon() {
	q := p.queue
	p.IsDeleted = true
	p.Suspend()
	q.poison.Drop(p.Partition)
	q.resetTally()
	q.ids.Restart(p.Partition)
	q.Waits.Outdate()
}

// stageUnsynced makes the records that are written but not synced available for delivery, and reports whether it could. It can if they
// are few enough to share the sync of the next commit.
func (p *partition) stageUnsynced() bool {
	if _, ok := p.Log.Precede(p.Bounds.Stable); !ok {
		return false
	}
	p.Staged = p.Bounds.Stable
	p.Limit = p.Bounds.Stable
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
	upTo := p.Bounds.Stable
	p.Queue.Goroutines.Go(func() {
		err := p.Log.Sync(upTo)
		p.Queue.Mu.Lock()
		defer p.Queue.Mu.Unlock()
		p.syncing = false
		if err == nil {
			p.wake()
		} else {
			// The partition reports its failure itself, and may have been reopened already.
			p.WakeAt(p.Queue.Clock.Elapsed() + kafka.StorageBackoff.First.Milliseconds())
		}
	})
}

// blockingError returns an error that holds jobs of the partition back, or nil.
func (p *partition) blockingError() error {
	if err := cmp.Or(p.Failed(), p.queue.history.CheckRoom()); err != nil || p.damage.Err == nil {
		return err
	}
	if p.Table.Unreadable() > 0 || p.Table.Spans(jobtable.Unclassified.Index()) > 0 {
		return p.damage.Err
	}
	p.damage = clock.Fault{} // all damaged records have been read or removed since
	return nil
}
