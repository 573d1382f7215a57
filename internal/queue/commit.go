package queue

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// commitDelay is how long a change that no caller waits for may wait to share the sync of the next attempt.
const commitDelay = 2 * time.Millisecond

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

// commitWithin returns the next commit, and has it begin after d at the latest.
func (q *Queue) commitWithin(d time.Duration) *Commit {
	if q.nextCommit == nil {
		q.nextCommit = &Commit{done: make(chan struct{})}
	}
	switch {
	case d == 0:
		q.commitAt = time.Now()
		q.wake()
	case q.commitAt.IsZero():
		q.commitAt = time.Now().Add(d)
		q.clock.schedule(&q.commitTimer, d)
	}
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
	needed := q.stagedEnds()
	staged := q.stage(b)
	q.counts.Syncs++

	q.unlock()
	err := precede(b, needed)
	if err == nil {
		err = b.Commit(true)
	}
	q.mu.Lock()
	if err != nil {
		staged.undo(q)
		return err
	}
	staged.saved(q)
	for _, end := range needed {
		if end.partition.staged == end.upTo {
			end.partition.staged = 0
		}
	}
	return nil
}

// logEnd is an offset up to which a log has to be durable.
type logEnd struct {
	partition *partition
	upTo      int64
}

// stagedEnds returns the records that the unsaved changes may refer to, and that are not known to be durable.
func (q *Queue) stagedEnds() (ends []logEnd) {
	for _, p := range q.unsaved {
		if p.staged > 0 && !p.deleted {
			ends = append(ends, logEnd{p, p.staged})
		}
	}
	return ends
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
	ids           map[*meta.JobIDs]struct{}
	partitions    []stagedPartition
}

type stagedPartition struct {
	*partition
	runKeys  map[int64]bool
	replaced bool // its stored runs are deleted
}

// stage adds all changes to b.
func (q *Queue) stage(b *meta.Batch) stagedChanges {
	staged := stagedChanges{
		settings: q.settingsUnsaved, removedTopics: len(q.removedTopics), ids: map[*meta.JobIDs]struct{}{},
	}
	if staged.settings {
		b.SetQueue(q.name, q.settings)
	}
	for _, t := range q.removedTopics {
		b.DeleteQueueTopic(t.id, len(t.partitions), q.name)
	}

	q.begin()
	for _, p := range q.unsaved {
		p.unsaved = false
		if !p.deleted {
			staged.partitions = append(staged.partitions, p.stage(b))
			staged.ids[p.topic.ids] = struct{}{}
		}
	}
	for ids := range staged.ids {
		ids.Stage(b)
	}
	q.unsaved = nil
	q.settingsUnsaved = false
	return staged
}

func (p *partition) stage(b *meta.Batch) stagedPartition {
	q := p.queue
	staged := stagedPartition{partition: p, replaced: p.replacesState}
	p.replacesState = false
	if staged.replaced {
		b.DeleteQueueState(p.id, q.name)
	}

	// The floor is written even if it has not moved. Each new table then overlaps the older ones, so pebble merges
	// them and drops the tombstones. A table without overlap it would only move down.
	floor := meta.QueueFloor{Offset: p.runs.floor, Cleaned: p.cleanedBefore}
	if !p.book.IsEmpty() {
		floor.Jobs = &meta.JobSummary{RunsFrom: p.runs.floor, PerKey: p.perKey, Steady: p.steady(), Wall: q.now.wall}
	}
	b.SetQueueFloor(p.id, q.name, p.book.Stage(b, floor))
	staged.runKeys = p.runs.takeChanges(
		func(r meta.QueueRun) { b.SetQueueRun(p.id, q.name, r) },
		func(from int64) { b.DeleteQueueRun(p.id, q.name, from) })
	return staged
}

// saved follows a commit that has succeeded.
func (s *stagedChanges) saved(q *Queue) {
	q.removedTopics = q.removedTopics[s.removedTopics:]
	for ids := range s.ids {
		ids.Saved()
	}
	for _, p := range s.partitions {
		p.book.Saved()
	}
}

// undo follows one that has failed, and marks its changes as unsaved again.
func (s *stagedChanges) undo(q *Queue) {
	q.settingsUnsaved = q.settingsUnsaved || s.settings
	for _, p := range s.partitions {
		p.replacesState = p.replacesState || p.replaced
		p.runs.markUnsaved(p.runKeys)
		p.markUnsaved()
	}
}
