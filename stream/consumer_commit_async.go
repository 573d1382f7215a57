package stream

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

// commitQueue orders a consumer's commits. One goroutine runs the asynchronous ones and exits when none is left.
type commitQueue struct {
	callbacks usercode.Queue // runs the commits' callbacks separately, so that a slow callback delays no commit
	sync.Mutex
	queue []*asyncCommit  // the first is in progress
	syncs []chan struct{} // one for each synchronous commit, closed when it ends
	auto  chan struct{}   // the automatic commit's entry in syncs; nil: none
}

type asyncCommit struct {
	o     Offsets
	id    committer
	cs    []broker.Commit
	err   error // if set when queued, the commit is not attempted
	done  func(Offsets, error)
	after []chan struct{} // synchronous commits in progress when this one was queued
	ended chan struct{}
}

func (c *consumer) CommitAsync(o Offsets, done func(Offsets, error)) {
	a := &asyncCommit{o: o, done: done, ended: make(chan struct{})}
	if o == nil {
		a.id, a.cs, a.err = c.positionCommits()
		a.o = offsetsOf(a.cs)
	} else {
		a.id, a.cs, a.err = c.commitsOf(o)
	}
	q := &c.commitQueue
	q.Lock()
	defer q.Unlock()
	a.after = slices.Clone(q.syncs)
	q.queue = append(q.queue, a)
	if len(q.queue) == 1 {
		go c.runAsyncCommits()
	}
}

// runAsyncCommits drains the queue. It merges the commits that arrived while the disk was busy, which bounds the
// queue's length.
func (c *consumer) runAsyncCommits() {
	for due := c.commitQueue.nextGroup(0); len(due) > 0; due = c.commitQueue.nextGroup(len(due)) {
		for _, ended := range due[0].after {
			<-ended
		}
		merged, err := len(due) > 1, error(nil)
		if merged {
			err = c.sendCommit(context.Background(), due[0].id, mergeCommits(due))
			merged = err == nil || errors.Is(err, kafka.ErrOutcomeUnknown)
		}
		for _, a := range due {
			if merged {
				a.err = err
			} else if a.err == nil { // commit separately, so that one bad commit does not fail the others
				a.err = c.sendCommit(context.Background(), a.id, a.cs)
			}
			c.reportAsyncCommit(a)
			close(a.ended)
		}
	}
}

// reportAsyncCommit queues the callbacks of a commit. Only the callbacks wait for the remote store, so later commits and polls
// are not delayed.
func (c *consumer) reportAsyncCommit(a *asyncCommit) {
	callbacks := &c.commitQueue.callbacks
	if earlier := c.takeUnreportedCommit(); earlier != nil { // no later automatic commit can have run yet
		callbacks.Add(func() { c.interceptCommit(earlier) })
	}
	isIntercepted := a.err == nil && len(c.c.Interceptors) > 0
	if barrier := c.e.b.Remote.Barrier(); barrier != 0 && a.err == nil && (isIntercepted || a.done != nil) {
		callbacks.Add(func() {
			if err := c.e.b.Remote.Wait(context.Background(), barrier); err != nil {
				a.err = kafka.OutcomeUnknown(err)
			}
		})
	}
	if isIntercepted {
		callbacks.Add(func() {
			if a.err == nil {
				c.interceptCommit(a.cs)
			}
		})
	}
	if a.done != nil {
		callbacks.Add(func() { c.e.callRecovering(func() { a.done(a.o, a.err) }) })
	}
}

// nextGroup removes n commits from the queue. It returns the next commit and those after it that can be merged with it.
func (q *commitQueue) nextGroup(n int) []*asyncCommit {
	q.Lock()
	defer q.Unlock()
	q.queue = q.queue[n:]
	n = min(1, len(q.queue))
	for n < len(q.queue) && q.queue[0].canMergeWith(q.queue[n]) {
		n++
	}
	return q.queue[:n:n]
}

// canMergeWith reports whether both commits are valid, share an identity and have no synchronous commit between them.
func (a *asyncCommit) canMergeWith(b *asyncCommit) bool {
	return a.err == nil && b.err == nil && a.id == b.id && slices.Equal(a.after, b.after)
}

// mergeCommits concatenates the offsets of commits in order.
func mergeCommits(as []*asyncCommit) (cs []broker.Commit) {
	for _, a := range as {
		cs = append(cs, a.cs...)
	}
	return cs
}

// checkNotInCallback fails in a CommitAsync callback, where waiting for commits would deadlock.
func (q *commitQueue) checkNotInCallback() error {
	if q.callbacks.IsCurrent() {
		return fmt.Errorf("cannot wait for commits in a CommitAsync callback: %w", kafka.ErrUnsupported)
	}
	return nil
}

// beginSync registers a synchronous commit until end is called, and waits for its turn.
func (q *commitQueue) beginSync(ctx context.Context, auto bool) (end func(), err error) {
	earlier, end := q.register(auto)
	for _, ended := range earlier {
		if err := chans.Await(ctx, ended); err != nil {
			end()
			return nil, err
		}
	}
	return end, nil
}

// register gives a commit its place in the order, until end is called. It returns the ends of the earlier commits that this one must not
// overtake: the asynchronous ones and the automatic one. An automatic commit overtakes none.
func (q *commitQueue) register(auto bool) (earlier []chan struct{}, end func()) {
	q.Lock()
	defer q.Unlock()
	ended := make(chan struct{})
	switch {
	case auto:
		earlier = slices.Clone(q.syncs)
		q.auto = ended
	case q.auto != nil:
		earlier = append(earlier, q.auto)
	}
	if n := len(q.queue); n > 0 {
		earlier = append(earlier, q.queue[n-1].ended)
	}
	q.syncs = append(q.syncs, ended)
	return earlier, func() {
		q.Lock()
		defer q.Unlock()
		close(ended)
		if q.auto == ended {
			q.auto = nil
		}
		q.syncs = slices.DeleteFunc(q.syncs, func(c chan struct{}) bool { return c == ended })
	}
}

// waitForCommits waits for all earlier commits.
func (c *consumer) waitForCommits(ctx context.Context) error {
	if err := c.awaitBackgroundCommit(ctx); err != nil { // it must stay the automatic commit that others wait for
		return err
	}
	end, err := c.commitQueue.beginSync(ctx, true)
	if err == nil {
		end()
	}
	return err
}
