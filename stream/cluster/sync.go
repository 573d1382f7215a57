package cluster

import (
	"bytes"
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// semaphore is a lock that may be held during a request. Its capacity is 1.
type semaphore chan struct{}

func (s semaphore) acquire(ctx context.Context) error {
	select {
	case s <- struct{}{}:
		return nil
	default:
	}
	select {
	case s <- struct{}{}:
		return nil
	case <-ctx.Done():
		return kafka.ContextError(ctx)
	}
}

func (s semaphore) release() { <-s }

// signal wakes the goroutines that wait for a change. The lock of the state that changes guards it.
type signal struct{ c chan struct{} }

func (s *signal) next() <-chan struct{} {
	if s.c == nil {
		s.c = make(chan struct{})
	}
	return s.c
}

func (s *signal) broadcast() {
	if s.c != nil {
		close(s.c)
		s.c = nil
	}
}

// await waits until done is closed or ctx ends. If both hold, done wins.
func await(ctx context.Context, done <-chan struct{}) error {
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

// awaitFor waits until done is closed, ctx ends or d passes.
func awaitFor(ctx context.Context, done <-chan struct{}, d time.Duration) {
	select {
	case <-done:
	case <-ctx.Done():
	case <-time.After(d):
	}
}

func sleep(ctx context.Context, d time.Duration) { awaitFor(ctx, nil, d) }

// goroutineMark tells calls made inside a callback from calls by other goroutines.
type goroutineMark struct{ id atomic.Pointer[string] }

func (m *goroutineMark) set()   { m.id.Store(new(currentGoroutine())) }
func (m *goroutineMark) clear() { m.id.Store(nil) }

func (m *goroutineMark) isCurrent() bool {
	id := m.id.Load()
	return id != nil && *id == currentGoroutine()
}

// currentGoroutine returns the head of the caller's stack trace: "goroutine 7 ".
func currentGoroutine() string {
	buf := make([]byte, 32)
	head, _, _ := bytes.Cut(buf[:runtime.Stack(buf, false)], []byte("["))
	return string(head)
}

// serialQueue runs functions one at a time, in order. It has a goroutine only while it has work.
type serialQueue struct {
	runner  goroutineMark
	mu      sync.Mutex
	queue   []func()
	running bool
}

func (q *serialQueue) add(fn func()) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.queue = append(q.queue, fn)
	if !q.running {
		q.running = true
		go q.run()
	}
}

func (q *serialQueue) run() {
	q.runner.set()
	q.mu.Lock()
	for len(q.queue) > 0 {
		work := q.queue
		q.queue = nil
		q.mu.Unlock()
		for _, fn := range work {
			fn()
		}
		q.mu.Lock()
	}
	q.runner.clear()
	q.running = false
	q.mu.Unlock()
}

// flush waits for the functions that were added earlier.
func (q *serialQueue) flush(ctx context.Context) error {
	q.mu.Lock()
	idle := !q.running
	q.mu.Unlock()
	if idle {
		return nil
	}
	done := make(chan struct{})
	q.add(func() { close(done) })
	return await(ctx, done)
}
