package stream

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

// asyncCommits are the commits that nobody waits for, in order. One goroutine makes them, while there are some.
type asyncCommits struct {
	runner atomic.Int64 // that goroutine, 0: none
	sync.Mutex
	queue []*asyncCommit  // the first one is being made
	syncs []chan struct{} // of the commits that somebody waits for, closed when they end
	auto  chan struct{}   // of those the automatic one, nil: none
}

type asyncCommit struct {
	o     Offsets
	id    committer
	cs    []broker.Commit
	err   error // it need not be tried
	done  func(Offsets, error)
	after []chan struct{} // commits that somebody waited for when it was made
	ended chan struct{}
}

func (c *consumer) CommitAsync(o Offsets, done func(Offsets, error)) {
	a := &asyncCommit{o: o, done: done, ended: make(chan struct{})}
	if o == nil {
		a.id, a.cs, a.err = c.whereItIs()
		a.o = offsetsOf(a.cs)
	} else {
		a.id, a.cs, a.err = c.commitsOf(o)
	}
	q := &c.async
	q.Lock()
	defer q.Unlock()
	a.after = slices.Clone(q.syncs)
	q.queue = append(q.queue, a)
	if len(q.queue) == 1 {
		go c.makeAsync()
	}
}

// makeAsync makes the commits that are queued: those that came while the disk was busy together, so that the queue is
// no longer than that.
func (c *consumer) makeAsync() {
	self := goroutine()
	c.async.runner.Store(self)
	defer c.async.runner.CompareAndSwap(self, 0) // the next one may be there
	for due := c.async.next(0); len(due) > 0; due = c.async.next(len(due)) {
		for _, ended := range due[0].after {
			<-ended
		}
		made, err := len(due) > 1, error(nil)
		if made {
			err = c.commitNow(context.Background(), due[0].id, together(due))
			made = err == nil || errors.Is(err, kafka.ErrOutcomeUnknown)
		}
		for _, a := range due {
			if made {
				a.err = err
			} else if a.err == nil { // what is wrong with one is not wrong with all
				a.err = c.commitNow(context.Background(), a.id, a.cs)
			}
			if a.err == nil {
				c.committed(a.cs)
			}
			if a.done != nil {
				c.e.contained(func() { a.done(a.o, a.err) })
			}
			close(a.ended)
		}
	}
}

// next takes n commits out of the queue, and returns the first one that is left with those behind it that may be made
// together with it.
func (q *asyncCommits) next(n int) []*asyncCommit {
	q.Lock()
	defer q.Unlock()
	q.queue = q.queue[n:]
	n = min(1, len(q.queue))
	for n < len(q.queue) && q.queue[0].goesWith(q.queue[n]) {
		n++
	}
	return q.queue[:n:n]
}

// goesWith reports whether nothing comes between two commits.
func (a *asyncCommit) goesWith(b *asyncCommit) bool {
	return a.err == nil && b.err == nil && a.id == b.id && slices.Equal(a.after, b.after)
}

// together puts commits one after the other.
func together(as []*asyncCommit) (cs []broker.Commit) {
	for _, a := range as {
		cs = append(cs, a.cs...)
	}
	return cs
}

// waits is the error of a call that waits for commits, in the callback of one of them: it would wait for itself.
func (q *asyncCommits) waits() error {
	if isThis(&q.runner) {
		return fmt.Errorf("in the callback of an asynchronous commit, which must not wait: %w", kafka.ErrUnsupported)
	}
	return nil
}

// beginSync notes that there is a commit that somebody waits for, until end is called, and waits for those before it
// that it must not overtake: the asynchronous ones, and the automatic one or, if it is that itself, all others.
func (q *asyncCommits) beginSync(ctx context.Context, auto bool) (end func(), err error) {
	if err := q.waits(); err != nil {
		return nil, err
	}
	q.Lock()
	ended := make(chan struct{})
	var before []chan struct{}
	switch {
	case auto:
		before = slices.Clone(q.syncs)
		q.auto = ended
	case q.auto != nil:
		before = append(before, q.auto)
	}
	if n := len(q.queue); n > 0 {
		before = append(before, q.queue[n-1].ended)
	}
	q.syncs = append(q.syncs, ended)
	q.Unlock()
	end = func() {
		q.Lock()
		defer q.Unlock()
		close(ended)
		if q.auto == ended {
			q.auto = nil
		}
		q.syncs = slices.DeleteFunc(q.syncs, func(c chan struct{}) bool { return c == ended })
	}
	for _, earlier := range before {
		select {
		case <-earlier:
		case <-ctx.Done():
			end()
			return nil, kafka.ContextError(ctx)
		}
	}
	return end, nil
}

// afterCommits waits for the commits that were there before.
func (c *consumer) afterCommits(ctx context.Context) error {
	end, err := c.async.beginSync(ctx, true)
	if err == nil {
		end()
	}
	return err
}

func offsetsOf(cs []broker.Commit) Offsets {
	o := make(Offsets, len(cs))
	for _, x := range cs {
		o[x.Partition.TopicPartition()] = OffsetMetadata{x.Offset, x.LeaderEpoch, x.Metadata}
	}
	return o
}
