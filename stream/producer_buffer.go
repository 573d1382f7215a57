package stream

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/kafka"
)

// bufferPool limits the bytes that a producer buffers (buffer.memory). Waiters are served in arrival order, however
// little a later one needs.
//
// It counts batches, because counting records would take the lock for each. A batch acquires its full size when it is
// opened, frees most of it once appended, and frees the rest after its last callback.
type bufferPool struct {
	total int64
	// numWaiters is len(mu.waiters), readable without the lock. No batch lingers while it is above 0.
	numWaiters atomic.Int32
	mu         struct {
		sync.Mutex
		free    int64
		waiters []*waiter
		err     error // set while the pool is disabled
		// For metrics: the number and total duration of waits.
		blocked     int64
		blockedTime time.Duration
	}
}

// waiter is a caller waiting for n bytes.
type waiter struct {
	n    int64
	done chan error // capacity 1; receives nil when the bytes are granted
}

func (m *bufferPool) init(total int64) {
	m.total = total
	m.mu.free = total
}

// tryAcquire takes n bytes if they are free and there are no waiters.
func (m *bufferPool) tryAcquire(n int64) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.err != nil || len(m.mu.waiters) > 0 || m.mu.free < n {
		return false
	}
	m.mu.free -= n
	return true
}

// acquire takes n bytes, waiting up to limit or until ctx ends. If memory is short, onFull is called by the first
// waiter and by every caller that may not wait.
func (m *bufferPool) acquire(ctx context.Context, n int64, limit time.Duration, w *wheel.Wheel, onFull func()) error {
	c := &waiter{n: n, done: make(chan error, 1)}
	m.mu.Lock()
	switch {
	case m.mu.err != nil:
		defer m.mu.Unlock()
		return m.mu.err
	case len(m.mu.waiters) == 0 && m.mu.free >= n:
		m.mu.free -= n
		m.mu.Unlock()
		return nil
	case limit < 0:
		m.mu.Unlock()
		onFull() // free memory for the next call
		return m.fullError("and the call does not wait")
	case inAnyCallback():
		m.mu.Unlock()
		onFull()
		return m.fullError("and a callback cannot wait")
	}
	m.mu.waiters = append(m.mu.waiters, c)
	m.numWaiters.Add(1)
	first := len(m.mu.waiters) == 1
	m.mu.blocked++
	m.mu.Unlock()
	if first {
		onFull()
	}
	began := time.Now()
	defer func() {
		m.mu.Lock()
		m.mu.blockedTime += time.Since(began)
		m.mu.Unlock()
	}()
	timeout := wheel.NewTimer(func() { m.cancelWaiter(c, m.fullError(fmt.Sprintf("after %v", limit))) })
	w.Schedule(timeout, limit)
	defer w.Cancel(timeout)
	select {
	case err := <-c.done:
		return err
	case <-ctx.Done():
		m.cancelWaiter(c, kafka.ContextError(ctx))
		return <-c.done
	}
}

func (m *bufferPool) fullError(how string) error {
	return fmt.Errorf("%w: all of its %d bytes are in use, %s", kafka.ErrBufferFull, m.total, how)
}

// cancelWaiter fails a waiter with err, unless it has been served.
func (m *bufferPool) cancelWaiter(c *waiter, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if i := slices.Index(m.mu.waiters, c); i >= 0 {
		m.wakeWaiter(i, err)
		m.grant()
	}
}

// wakeWaiter removes the i-th waiter and sends it err. mu is held.
func (m *bufferPool) wakeWaiter(i int, err error) {
	m.mu.waiters[i].done <- err
	m.mu.waiters = slices.Delete(m.mu.waiters, i, i+1)
	m.numWaiters.Add(-1)
}

// grant serves waiters in order while there is enough memory. mu is held.
func (m *bufferPool) grant() {
	for len(m.mu.waiters) > 0 && m.mu.waiters[0].n <= m.mu.free {
		m.mu.free -= m.mu.waiters[0].n
		m.wakeWaiter(0, nil)
	}
}

// free returns n bytes to the pool.
func (m *bufferPool) free(n int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.free += n
	if len(m.mu.waiters) > 0 {
		m.grant()
	}
}

// disable fails all current and future waiters with err, until enable is called.
func (m *bufferPool) disable(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.err == nil || errors.Is(err, kafka.ErrClosed) { // closing is permanent
		m.mu.err = err
	}
	for len(m.mu.waiters) > 0 {
		m.wakeWaiter(0, err)
	}
}

// enable undoes disable(err), unless the pool is disabled with another error.
func (m *bufferPool) enable(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.err == err {
		m.mu.err = nil
	}
}

// inAnyCallback reports whether the caller runs inside a callback of any producer. It must not wait there, because later
// callbacks may hold the memory. Inspecting the stack takes a few microseconds, so it is done only before a wait.
func inAnyCallback() bool { return usercode.CalledBy(callbackRunner) }

// surplusShare limits how much larger than its batch a reused buffer may be: by BufferMemory/surplusShare, and by no more than
// the batch's own size.
const surplusShare = 16

// takeBuffer gives a new batch a buffer for the bytes that it holds. Allocating a buffer for each large record would cost time
// for clearing it, and would keep the garbage collector running. So a large record reuses the buffer of an earlier large record,
// if the buffer is big enough and the batch can acquire buffer memory for the surplus.
func (p *producer) takeBuffer(b *producerBatch) {
	if b.small = b.memory < int64(p.c.BatchSize); b.small {
		b.buf = p.many.takeSmallBuffer(int(b.memory))
		return
	}
	if b.memory == int64(p.c.BatchSize) {
		b.buf = p.buffers.Get().(*[]byte)
		return
	}
	if used, ok := p.large.Get().(*[]byte); ok {
		surplus := int64(cap(*used)) - b.memory
		if surplus >= 0 && surplus <= min(b.memory, p.pool.total/surplusShare) && p.pool.tryAcquire(surplus) {
			b.buf = used
			b.memory += surplus
			return
		}
	}
	fresh := make([]byte, 0, b.memory)
	b.buf = &fresh
}

// returnBuffer keeps the buffer of a batch that will not be appended again.
func (p *producer) returnBuffer(b *producerBatch) {
	switch {
	case b.small:
		p.many.smallBuffers.Put(b.buf)
	case cap(*b.buf) == p.c.BatchSize:
		p.buffers.Put(b.buf)
	default:
		p.large.Put(b.buf)
	}
	b.buf = nil
}
