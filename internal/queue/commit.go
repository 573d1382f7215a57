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
		return nil
	}

	err = fmt.Errorf("cannot store the state of queue %q: %w", q.name, kafka.Certain(err))
	c.err = kafka.OutcomeUnknown(err)
	now := q.clock.elapsed()
	first := q.storeFailure.note(err, now)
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
	undo := q.stage(b)
	q.counts.Syncs++

	q.unlock()
	err := precede(b, needed)
	if err == nil {
		err = b.Commit(true)
	}
	q.mu.Lock()
	if err != nil {
		undo()
		return err
	}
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

// stage adds all changes to b, which may hold other writes too. undo marks them as unsaved again.
func (q *Queue) stage(b *meta.Batch) (undo func()) {
	partitions := q.unsaved
	withSettings := q.settingsUnsaved
	q.unsaved = nil
	q.settingsUnsaved = false

	if withSettings {
		b.SetQueue(q.name, q.settings)
	}
	keys := make([]map[int64]bool, len(partitions))
	for i, p := range partitions {
		p.unsaved = false
		if p.deleted {
			continue
		}
		// The floor is written even if it has not moved. Each new table then overlaps the older ones, so pebble merges
		// them and drops the tombstones. A table without overlap it would only move down.
		b.SetQueueFloor(p.id, q.name, meta.QueueFloor{Offset: p.runs.floor, Cleaned: p.cleanedBefore})
		keys[i] = p.runs.takeChanges(
			func(r meta.QueueRun) { b.SetQueueRun(p.id, q.name, r) },
			func(from int64) { b.DeleteQueueRun(p.id, q.name, from) })
	}

	return func() {
		q.settingsUnsaved = q.settingsUnsaved || withSettings
		for i, p := range partitions {
			p.runs.markUnsaved(keys[i])
			p.markUnsaved()
		}
	}
}
