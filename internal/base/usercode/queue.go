package usercode

import (
	"context"
	"sync"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Queue runs functions one at a time, in order, on a goroutine of its own. They must recover their panics. The zero
// value is ready.
type Queue struct {
	runner Mark
	mu     struct {
		sync.Mutex
		waiting []func()
		running bool
		stalled bool // Settle has given up, and the queue has not been empty since
	}
}

// Add queues fn and returns at once.
func (q *Queue) Add(fn func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.addLocked(fn)
}

func (q *Queue) addLocked(fn func()) {
	q.mu.waiting = append(q.mu.waiting, fn)
	if !q.mu.running {
		q.mu.running = true
		go q.run()
	}
}

func (q *Queue) run() {
	q.runner.Set()
	returned := false
	defer func() {
		if !returned { // a function called runtime.Goexit
			q.runner.Clear()
			go q.run()
		}
	}()
	for fn := q.next(); fn != nil; fn = q.next() {
		fn()
	}
	returned = true
}

// next removes the first function. If there is none, the goroutine must end.
func (q *Queue) next() func() {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.mu.waiting) == 0 {
		q.runner.Clear()
		q.mu.running = false
		q.mu.stalled = false
		return nil
	}
	fn := q.mu.waiting[0]
	q.mu.waiting[0] = nil
	q.mu.waiting = q.mu.waiting[1:]
	return fn
}

// IsCurrent reports whether the caller runs inside one of the queue's functions.
func (q *Queue) IsCurrent() bool { return q.runner.IsCurrent() }

// Done returns a channel that is closed when the functions added so far have run. If it is called from one of the queue's
// functions, the channel is closed already, because the wait would never end.
func (q *Queue) Done() <-chan struct{} {
	done := make(chan struct{})
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.mu.running && !q.IsCurrent() {
		q.addLocked(func() { close(done) })
	} else {
		close(done)
	}
	return done
}

// Flush waits for Done, or returns the error of ctx.
func (q *Queue) Flush(ctx context.Context) error {
	done := q.Done()
	select {
	case <-done:
	case <-ctx.Done():
	}
	select {
	case <-done:
		return nil
	default:
		return kafka.ContextError(ctx)
	}
}

// Settle waits for Done, but for no longer than Patience. Once it has given up, it does not wait again until the queue
// has caught up. So functions that return quickly seem to run inside the caller, and a blocked one delays it only once.
func (q *Queue) Settle() {
	q.mu.Lock()
	skip := q.mu.stalled || !q.mu.running
	q.mu.Unlock()
	if skip || AwaitFor(Patience, q.Done()) {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.mu.stalled = q.mu.running
}

// maxBacklog is how many calls of Notify may wait behind one that blocks.
const maxBacklog = 100_000

// Notify queues fn, and then waits for it as Settle does, so it suits callers that may hold locks. It drops fn and returns false
// if the backlog is full.
func (q *Queue) Notify(fn func()) bool {
	q.mu.Lock()
	fits := len(q.mu.waiting) < maxBacklog
	if fits {
		q.addLocked(fn)
	}
	q.mu.Unlock()
	q.Settle()
	return fits
}
