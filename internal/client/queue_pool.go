package client

import (
	"context"
	"sync"
	"sync/atomic"
)

// maxAside bounds the handlers of one Run that stand aside. Each keeps a goroutine and its job in memory.
const maxAside = 1000

// workerPool limits the number of running handlers to Workers. Handlers that stand aside (see StandAside) do not count, and the
// pool starts an extra worker for each.
type workerPool struct {
	permits     chan struct{} // a semaphore: each running handler holds one permit
	startWorker func()        // starts another worker
	isStopping  atomic.Bool

	mu struct {
		sync.Mutex
		aside  int // handlers
		extras int // workers beyond Workers
	}
}

// runningHandler is the state of one handler in a workerPool. pool.mu guards it.
type runningHandler struct {
	pool       *workerPool
	waits      int // how many of the handler's goroutines stand aside
	lostPermit bool
	isOver     bool
}

func (p *workerPool) admit() runningHandler {
	p.permits <- struct{}{}
	return runningHandler{pool: p}
}

// standAside gives up the handler's permit, and starts an extra worker if one is needed. It returns false and does nothing if the
// handler has ended, or if maxAside other handlers stand aside.
func (h *runningHandler) standAside() bool {
	p := h.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	if h.isOver || (h.waits == 0 && p.mu.aside >= maxAside) {
		return false
	}
	h.waits++
	if h.waits == 1 {
		p.mu.aside++
	}
	if !h.lostPermit {
		h.lostPermit = true
		<-p.permits
	}
	if p.mu.extras < p.mu.aside {
		p.mu.extras++
		p.startWorker()
	}
	return true
}

func (h *runningHandler) resume(ctx context.Context) {
	p := h.pool
	hasPermit := false
	select {
	case p.permits <- struct{}{}:
		hasPermit = true
	case <-ctx.Done():
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	h.waits--
	if h.waits == 0 {
		p.mu.aside--
	}
	switch {
	case hasPermit && h.lostPermit && !h.isOver:
		h.lostPermit = false
	case hasPermit:
		<-p.permits
	}
}

// end releases the permit of a handler that has finished. It reports whether the pool has a worker too many, in which case the
// calling worker must exit.
func (h *runningHandler) end() (isSurplus bool) {
	p := h.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	h.isOver = true
	if !h.lostPermit {
		<-p.permits
	}
	if p.mu.extras <= p.mu.aside {
		return false
	}
	p.mu.extras--
	return true
}
