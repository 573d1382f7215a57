package queue

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// lazyCommitDelay replaces ledger.CommitDelay for the changes that classifying and maintenance make. These can wait longer, because after
// a crash the next process would come to the same results.
const lazyCommitDelay = 100 * time.Millisecond

// commit stores all changes in one synced batch. It releases the lock meanwhile. While a dispatcher runs, only the dispatcher may call
// it.
func (q *Queue) commit() error { return q.ledger.Commit(q.write) }

// write stores the changes, and releases the lock for the sync. After an error they are unsaved again.
func (q *Queue) write() error {
	if err := q.ledger.Store.Err(); err != nil {
		return err
	}
	if err := q.dropLostNotes(); err != nil {
		return err
	}
	b := q.ledger.Store.NewBatch()
	staged, err := q.stage(b)
	q.totals.Counts.Syncs++
	raisesFormat := q.hasWorked && slices.ContainsFunc(staged.topics, func(t *ledger.Topic) bool { return t.Jobs.WantsRaisedFormat() })

	q.ledger.Unlock()
	if err == nil {
		err = precede(b, staged.ends)
	}
	if err == nil {
		err = b.Commit(true)
	}
	if err == nil && raisesFormat {
		q.ledger.Store.RaiseFormat()
	}
	q.ledger.Mu.Lock()
	if err != nil {
		staged.undo(q)
		return err
	}
	staged.saved(q)
	return nil
}

// logEnd is an offset up to which a log has to be durable.
type logEnd struct {
	partition *partition
	upTo      int64
}

// precede makes sure that each log is durable up to its end no later than b is. A log shares the sync of b if it can, and is otherwise
// synced at once.
func precede(b *meta.Batch, ends []logEnd) error {
	for _, end := range ends {
		if condition, ok := end.partition.Log.Precede(end.upTo); ok {
			b.After(condition)
		} else if err := end.partition.Log.Sync(end.upTo); err != nil && !errors.Is(err, kafka.ErrUnknownTopic) {
			return err
		}
	}
	return nil
}

// stagedChanges is what one batch holds.
type stagedChanges struct {
	settings      bool
	removedTopics int // the first of Queue.removedTopics
	topics        []*ledger.Topic
	withoutRuns   []*partition // their stored runs are deleted
	ends          []logEnd     // the records that the changes may refer to, and that are not known to be durable
}

// stage adds all changes to b. After an error, b must not be committed, and the changes have to be undone.
func (q *Queue) stage(b *meta.Batch) (_ *stagedChanges, err error) {
	q.leases.UpdateLongerLease()
	q.ledger.UpdateStoredClock()
	staged := &stagedChanges{settings: q.ledger.AreSettingsUnsaved, removedTopics: len(q.removedTopics)}
	if staged.settings {
		b.SetQueue(q.ledger.Name, q.ledger.Settings)
	}
	for _, t := range q.removedTopics {
		b.DeleteQueueTopic(t.ID, len(t.Partitions), q.ledger.Name)
	}

	q.ledger.Begin()
	staged.topics = q.ledger.TakeUnsaved()
	for _, t := range staged.topics {
		if t.Jobs.IsFull() {
			q.ledger.OutdateSpace()
		}
		tables, stageErr := b.StageJobs(t.Jobs)
		err = cmp.Or(err, stageErr)
		for _, table := range tables {
			own(t.Partitions[table.Partition()]).stageFloor(b, staged)
		}
	}
	q.ledger.AreSettingsUnsaved = false
	return staged, err
}

func (p *partition) stageFloor(b *meta.Batch, staged *stagedChanges) {
	q := p.queue
	if p.hasStoredRuns {
		p.hasStoredRuns = false
		b.DeleteQueueState(p.ID, q.ledger.Name)
		staged.withoutRuns = append(staged.withoutRuns, p)
	}
	if p.Staged > 0 {
		staged.ends = append(staged.ends, logEnd{p, p.Staged})
	}

	floor := meta.QueueFloor{Cleaned: p.cleanedBefore, Jobs: p.Table.Summary()}
	floor.Offset, _ = p.Table.Floor() // after an error it is only lower than it could be
	if floor.Jobs != nil {
		floor.Jobs.PerKey = p.parts.grouping.PerKey()
		floor.Jobs.Steady = p.Steady()
		floor.Jobs.Wall = q.ledger.Now.Wall
		floor.Jobs.Event = q.ids.Event()
	}
	if !p.IsAttached && floor.Jobs != nil {
		// Its log may have lost its end, of which only the store knows until attach.
		if next, err := p.storedNext(); err == nil {
			floor.Offset = min(floor.Offset, next)
			floor.Jobs.Next = min(floor.Jobs.Next, next)
		}
	}
	b.SetQueueFloor(p.ID, q.ledger.Name, floor)
}

// saved marks the staged changes as stored, after their commit has succeeded.
func (s *stagedChanges) saved(q *Queue) {
	q.removedTopics = q.removedTopics[s.removedTopics:]
	for _, t := range s.topics {
		t.Jobs.Saved()
	}
	for _, end := range s.ends {
		if end.partition.Staged == end.upTo {
			end.partition.Staged = 0
		}
	}
}

// undo marks the staged changes as unsaved again, after their commit has failed.
func (s *stagedChanges) undo(q *Queue) {
	q.ledger.AreSettingsUnsaved = q.ledger.AreSettingsUnsaved || s.settings
	for _, t := range s.topics {
		t.Jobs.Failed()
		q.ledger.MarkUnsaved(t)
	}
	for _, p := range s.withoutRuns {
		p.hasStoredRuns = true
	}
}
