package queue

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// commitDelay is how long a change that no caller waits for may wait to share the sync of the next attempt.
const commitDelay = 2 * time.Millisecond

// lazyCommitDelay is commitDelay for classifying and maintenance. The next process would come to the same results.
const lazyCommitDelay = 100 * time.Millisecond

// Commit is one synced write of a queue's changes.
type Commit struct {
	done chan struct{}
	err  error
}

// Wait waits until the changes are durable. An error matches kafka.ErrOutcomeUnknown: the changes hold in this process,
// and are stored as soon as that is possible.
func (c *Commit) Wait(ctx context.Context) error {
	select {
	case <-c.done:
		return c.err
	case <-ctx.Done():
		return kafka.OutcomeUnknown(kafka.ContextError(ctx))
	}
}

// Hurry starts a commit at once, if it has not begun.
func (q *Queue) Hurry(c *Commit) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if c == q.nextCommit {
		q.commitWithin(0)
	}
}

// Flush makes all changes so far durable; see Commit.Wait.
func (q *Queue) Flush(ctx context.Context) error {
	commit, err := q.commitOfAllChanges()
	if commit == nil {
		return err
	}
	return commit.Wait(ctx)
}

// commitOfAllChanges returns the commit after which all changes so far are durable. Without one, they are durable
// already, or the error says why they will not be.
func (q *Queue) commitOfAllChanges() (*Commit, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case !q.hasUnsaved():
		return q.runningCommit, nil
	case q.stopped != nil:
		return q.nextCommit, kafka.OutcomeUnknown(q.stopped)
	}
	return q.commitWithin(0), nil
}

func (q *Queue) hasUnsaved() bool { return len(q.unsaved) > 0 || q.settingsUnsaved }

func (q *Queue) markUnsaved(t *topic) {
	if !t.unsaved {
		t.unsaved = true
		q.unsaved = append(q.unsaved, t)
	}
}

// hasFullTopic reports whether so much is in memory that it should be stored at once.
func (q *Queue) hasFullTopic() bool {
	return slices.ContainsFunc(q.unsaved, func(t *topic) bool { return !t.dropped && t.jobs.IsFull() })
}

// commitWithin returns the next commit, and has it begin after d at the latest.
func (q *Queue) commitWithin(d time.Duration) *Commit {
	if q.nextCommit == nil {
		q.nextCommit = &Commit{done: make(chan struct{})}
	}
	switch {
	case d == 0:
		q.commitAt = time.Now()
		q.wake()
	case q.commitAt.IsZero() || d < q.commitDelay && q.storeFailure.err == nil:
		q.commitAt = time.Now().Add(d)
		q.clock.schedule(&q.commitTimer, d)
	default:
		return q.nextCommit
	}
	q.commitDelay = d
	return q.nextCommit
}

// commit stores all changes in one synced batch. It releases mu meanwhile. Only the dispatcher calls it while there is
// one.
func (q *Queue) commit() (err error) {
	c := q.nextCommit
	if c == nil {
		c = &Commit{done: make(chan struct{})}
	}
	q.nextCommit = nil
	q.runningCommit = c
	q.commitAt = time.Time{}
	q.clock.cancel(&q.commitTimer)
	defer close(c.done)

	if q.hasUnsaved() && !q.readOnly {
		err = q.write()
	}
	q.runningCommit = nil
	if err == nil {
		if q.storeFailure.err != nil {
			q.wake() // the store may have recovered after this round had passed over the requests
		}
		q.storeFailure = fault{}
		q.awaitsCommit = false
		return nil
	}

	err = fmt.Errorf("cannot store the state of queue %q: %w", q.name, kafka.Certain(err))
	c.err = kafka.OutcomeUnknown(err)
	now := q.clock.elapsed()
	first := q.storeFailure.note(err, now)
	q.awaitsCommit = !first && q.store.Err() == nil
	if first {
		q.logger.Error("cannot store queue state; will retry", "queue", q.name, "error", err)
	}
	if q.stopped == nil {
		// Asking a failed store costs nothing, and the store has its own backoff.
		q.commitWithin(min(time.Duration(q.storeFailure.pause)*time.Millisecond, time.Second))
	}
	return err
}

// write stores the changes, and releases mu for the sync. After an error they are unsaved again.
func (q *Queue) write() error {
	if err := q.store.Err(); err != nil {
		return err
	}
	b := q.store.NewBatch()
	staged := q.stage(b)
	q.counts.Syncs++

	q.unlock()
	err := precede(b, staged.ends)
	if err == nil {
		err = b.Commit(true)
	}
	q.mu.Lock()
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

// precede makes sure that the logs are durable no later than b.
func precede(b *meta.Batch, ends []logEnd) error {
	for _, end := range ends {
		if condition, ok := end.partition.log.Precede(end.upTo); ok {
			b.After(condition)
		} else if err := end.partition.log.Sync(end.upTo); err != nil && !errors.Is(err, kafka.ErrUnknownTopic) {
			return err
		}
	}
	return nil
}

// stagedChanges is what one batch holds.
type stagedChanges struct {
	settings      bool
	removedTopics int // the first of Queue.removedTopics
	topics        []*topic
	withoutRuns   []*partition // their stored runs are deleted
	ends          []logEnd     // the records that the changes may refer to, and that are not known to be durable
}

// stage adds all changes to b.
func (q *Queue) stage(b *meta.Batch) *stagedChanges {
	q.updateLongerLease()
	q.updateStoredClock()
	staged := &stagedChanges{settings: q.settingsUnsaved, removedTopics: len(q.removedTopics)}
	if staged.settings {
		b.SetQueue(q.name, q.settings)
	}
	for _, t := range q.removedTopics {
		b.DeleteQueueTopic(t.id, len(t.partitions), q.name)
	}

	q.begin()
	for _, t := range q.unsaved {
		t.unsaved = false
		if t.dropped {
			continue
		}
		if t.jobs.IsFull() {
			q.spaceHoldsUntil = 0
		}
		staged.topics = append(staged.topics, t)
		for _, table := range b.StageJobs(t.jobs) {
			t.partitions[table.Partition()].stageFloor(b, staged)
		}
	}
	q.unsaved = q.unsaved[:0]
	q.settingsUnsaved = false
	return staged
}

func (p *partition) stageFloor(b *meta.Batch, staged *stagedChanges) {
	q := p.queue
	if p.hasStoredRuns {
		p.hasStoredRuns = false
		b.DeleteQueueState(p.id, q.name)
		staged.withoutRuns = append(staged.withoutRuns, p)
	}
	if p.staged > 0 {
		staged.ends = append(staged.ends, logEnd{p, p.staged})
	}

	floor := meta.QueueFloor{Cleaned: p.cleanedBefore, Jobs: p.table.Summary()}
	floor.Offset, _ = p.table.Floor() // after an error it is only lower than it could be
	if floor.Jobs != nil {
		floor.Jobs.PerKey = p.perKey
		floor.Jobs.Steady = p.steady()
		floor.Jobs.Wall = q.now.wall
		floor.Jobs.Event = q.arrivals.event
	}
	if !p.isAttached && floor.Jobs != nil {
		// Its log may have lost its end, of which only the store knows until attach.
		if next, err := p.storedNext(); err == nil {
			floor.Offset = min(floor.Offset, next)
			floor.Jobs.Next = min(floor.Jobs.Next, next)
		}
	}
	b.SetQueueFloor(p.id, q.name, floor)
}

// saved follows a commit that has succeeded.
func (s *stagedChanges) saved(q *Queue) {
	q.removedTopics = q.removedTopics[s.removedTopics:]
	for _, t := range s.topics {
		t.jobs.Saved()
	}
	for _, end := range s.ends {
		if end.partition.staged == end.upTo {
			end.partition.staged = 0
		}
	}
}

// undo follows one that has failed, and marks its changes as unsaved again.
func (s *stagedChanges) undo(q *Queue) {
	q.settingsUnsaved = q.settingsUnsaved || s.settings
	for _, t := range s.topics {
		t.jobs.Failed()
		q.markUnsaved(t)
	}
	for _, p := range s.withoutRuns {
		p.hasStoredRuns = true
	}
}
