package queue

import (
	"context"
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
	if c == q.next {
		q.commitWithin(0)
	}
}

// Flush makes all changes so far durable; see Commit.Wait.
func (q *Queue) Flush(ctx context.Context) error {
	q.mu.Lock()
	c, err := q.running, error(nil)
	switch {
	case !q.hasUnsaved():
	case q.stopped != nil:
		c, err = q.next, kafka.OutcomeUnknown(q.stopped)
	default:
		c = q.commitWithin(0)
	}
	q.mu.Unlock()
	if c == nil {
		return err
	}
	return c.Wait(ctx)
}

func (q *Queue) hasUnsaved() bool { return len(q.unsaved) > 0 || q.settingsUnsaved }

// commitWithin returns the next commit, and has it begin after d at the latest.
func (q *Queue) commitWithin(d time.Duration) *Commit {
	if q.next == nil {
		q.next = &Commit{done: make(chan struct{})}
	}
	switch {
	case d == 0:
		q.commitAt = time.Now()
		q.wake()
	case q.commitAt.IsZero():
		q.commitAt = time.Now().Add(d)
		q.c.o.Wheel.Schedule(&q.commitTimer, d)
	}
	return q.next
}

// commit stores all changes in one synced batch. It releases mu meanwhile. Only the dispatcher calls it while there is
// one.
func (q *Queue) commit() (err error) {
	c := q.next
	if c == nil {
		c = &Commit{done: make(chan struct{})}
	}
	q.next, q.running, q.commitAt = nil, c, time.Time{}
	q.c.o.Wheel.Cancel(&q.commitTimer)
	defer close(c.done)
	if q.hasUnsaved() && !q.c.o.ReadOnly {
		err = q.write()
	}
	q.running = nil
	if err == nil {
		if q.store.err != nil {
			q.wake() // the store may have recovered after this round had passed over the requests
		}
		q.store = fault{}
		return nil
	}
	err = fmt.Errorf("cannot store the state of queue %q: %w", q.name, kafka.Certain(err))
	c.err = kafka.OutcomeUnknown(err)
	now := q.c.elapsed()
	if q.store.note(err, now) {
		q.c.o.Logger.Error("cannot store queue state; will retry", "queue", q.name, "error", err)
	}
	if q.stopped == nil {
		// Asking a failed store costs nothing, and the store has its own backoff.
		q.commitWithin(min(time.Duration(q.store.pause)*time.Millisecond, time.Second))
	}
	return err
}

func (q *Queue) write() error {
	if err := q.c.o.Store.Err(); err != nil {
		return err
	}
	b := q.c.o.Store.NewBatch()
	undo := q.stage(b)
	q.counts.Syncs++
	q.unlock()
	err := b.Commit(true)
	q.mu.Lock()
	if err != nil {
		undo()
	}
	return err
}

// stage adds all changes to b, which may hold other writes too. undo marks them as unsaved again.
func (q *Queue) stage(b *meta.Batch) (undo func()) {
	ps, settings := q.unsaved, q.settingsUnsaved
	q.unsaved, q.settingsUnsaved = nil, false
	if settings {
		b.SetQueue(q.name, q.settings)
	}
	keys := make([]map[int64]bool, len(ps))
	for i, p := range ps {
		if p.unsaved = false; p.deleted {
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
		q.settingsUnsaved = q.settingsUnsaved || settings
		for i, p := range ps {
			p.runs.markUnsaved(keys[i])
			p.markUnsaved()
		}
	}
}
