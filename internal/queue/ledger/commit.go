package ledger

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/clock"
)

// CommitDelay is how long the commit of a change is delayed if no caller waits for it, so that the change can share the sync of the next
// attempt.
const CommitDelay = 2 * time.Millisecond

// Commit is one synced write of a queue's changes.
type Commit struct {
	done chan struct{}
	err  error
}

// Wait waits until the changes are durable. An error matches kafka.ErrOutcomeUnknown: the changes remain in effect in this process, and
// are stored as soon as possible.
func (c *Commit) Wait(ctx context.Context) error {
	select {
	case <-c.done:
		return c.err
	case <-ctx.Done():
		return kafka.OutcomeUnknown(kafka.ContextError(ctx))
	}
}

// DoneCommit returns a commit that has succeeded.
func DoneCommit() *Commit {
	c := &Commit{done: make(chan struct{})}
	close(c.done)
	return c
}

// Hurry starts the commit c at once, if it has not begun. It takes Mu.
func (q *Queue) Hurry(c *Commit) {
	q.Mu.Lock()
	defer q.Mu.Unlock()
	if c == q.nextCommit {
		q.CommitWithin(0)
	}
}

// Flush makes all changes so far durable; see Commit.Wait. It takes Mu.
func (q *Queue) Flush(ctx context.Context) error {
	commit, err := q.commitOfAllChanges()
	if commit == nil {
		return err
	}
	return commit.Wait(ctx)
}

// commitOfAllChanges returns the commit after which all changes so far are durable. If it returns nil, the changes are already durable,
// or the error says why they will not be.
func (q *Queue) commitOfAllChanges() (*Commit, error) {
	q.Mu.Lock()
	defer q.Mu.Unlock()
	switch {
	case !q.HasUnsaved():
		return q.runningCommit, nil
	case q.Stopped != nil:
		return q.nextCommit, kafka.OutcomeUnknown(q.Stopped)
	}
	return q.CommitWithin(0), nil
}

// HasUnsaved reports whether there are changes that no commit has taken.
func (q *Queue) HasUnsaved() bool { return len(q.unsaved) > 0 || q.AreSettingsUnsaved }

// MarkUnsaved has the next commit store a topic.
func (q *Queue) MarkUnsaved(t *Topic) {
	if !t.isUnsaved {
		t.isUnsaved = true
		q.unsaved = append(q.unsaved, t)
	}
}

// TakeUnsaved returns the topics that a commit has to store, without the dropped ones, and marks them as saved. If the commit fails, the
// caller must call MarkUnsaved for each.
func (q *Queue) TakeUnsaved() (topics []*Topic) {
	for _, t := range q.unsaved {
		t.isUnsaved = false
		if !t.IsDropped {
			topics = append(topics, t)
		}
	}
	q.unsaved = q.unsaved[:0]
	return topics
}

// IsCommitDue reports whether a round has to commit even if it has started no job.
func (q *Queue) IsCommitDue(now time.Time) bool {
	return (!q.commitAt.IsZero() && !now.Before(q.commitAt)) || (q.StoreFailure.Err == nil && q.hasFullTopic())
}

// hasFullTopic reports whether so much is in memory that it should be stored at once.
func (q *Queue) hasFullTopic() bool {
	return slices.ContainsFunc(q.unsaved, func(t *Topic) bool { return !t.IsDropped && t.Jobs.IsFull() })
}

// MayCommitAttempts reports whether a commit has a chance to succeed now.
func (q *Queue) MayCommitAttempts() bool {
	return !q.awaitsCommit && (q.StoreFailure.Err == nil || q.Store.Err() == nil)
}

// CommitWithin returns the next commit, and makes sure that it begins within d.
func (q *Queue) CommitWithin(d time.Duration) *Commit {
	if q.refusedCommit != nil {
		return q.refusedCommit
	}
	if q.nextCommit == nil {
		q.nextCommit = &Commit{done: make(chan struct{})}
	}
	switch {
	case d == 0:
		q.commitAt = time.Now()
		q.Wake()
	case q.commitAt.IsZero() || (d < q.commitDelay && q.StoreFailure.Err == nil):
		q.commitAt = time.Now().Add(d)
		q.Clock.Schedule(&q.commitTimer, d)
	default:
		return q.nextCommit
	}
	q.commitDelay = d
	return q.nextCommit
}

// EndCommits fails the calls that wait for a further commit, now or later. Call it after the last commit of a stopped queue.
func (q *Queue) EndCommits() {
	c := q.nextCommit
	if c == nil {
		c = &Commit{done: make(chan struct{})}
	}
	c.err = kafka.OutcomeUnknown(q.Stopped)
	close(c.done)
	q.nextCommit = nil
	q.refusedCommit = c
}

// Commit calls write to store all changes, and passes the result to the calls that wait for them. While a dispatcher runs, only the
// dispatcher may call it.
func (q *Queue) Commit(write func() error) (err error) {
	c := q.nextCommit
	if c == nil {
		c = &Commit{done: make(chan struct{})}
	}
	q.nextCommit = nil
	q.runningCommit = c
	q.commitAt = time.Time{}
	q.Clock.Cancel(&q.commitTimer)
	defer close(c.done)

	if q.HasUnsaved() && !q.IsReadOnly {
		err = write()
	}
	q.runningCommit = nil
	if err == nil {
		if q.StoreFailure.Err != nil {
			q.Wake() // the store may have recovered only after this round skipped the requests
		}
		q.StoreFailure = clock.Fault{}
		q.awaitsCommit = false
		return nil
	}

	err = fmt.Errorf("cannot store the state of queue %q: %w", q.Name, kafka.Certain(err))
	c.err = kafka.OutcomeUnknown(err)
	now := q.Clock.Elapsed()
	first := q.StoreFailure.Note(err, now)
	q.awaitsCommit = !first && q.Store.Err() == nil
	if first {
		q.Logger.Error("cannot store queue state; will retry", "queue", q.Name, "error", err)
	}
	if q.Stopped == nil {
		// Asking a failed store costs nothing, and the store has its own backoff.
		q.CommitWithin(min(time.Duration(q.StoreFailure.Pause)*time.Millisecond, time.Second))
	}
	return err
}
