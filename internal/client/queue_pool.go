package client

import (
	"context"
	"sync"
	"sync/atomic"
)

// maxAside bounds the handlers of one Run that stand aside. Each keeps a goroutine and its job in memory.
const maxAside = 1000

// workerPool keeps the number of running handlers within Workers, while some stand aside for others.
type workerPool struct {
	permits     chan struct{} // a running handler has one
	startWorker func()        // starts another worker
	isStopping  atomic.Bool

	mu struct {
		sync.Mutex
		aside  int // handlers
		extras int // workers beyond Workers
	}
}

// runningHandler is the part of one handler in a crew. crew.mu guards it.
type runningHandler struct {
	pool       *workerPool
	waits      int // of the handler's goroutines
	lostPermit bool
	isOver     bool
}

func (p *workerPool) admit() runningHandler {
	p.permits <- struct{}{}
	return runningHandler{pool: p}
}

// standAside reports whether it could.
func (h *runningHandler) standAside() bool {
	p := h.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	if h.isOver || h.waits == 0 && p.mu.aside >= maxAside {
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

// end follows the handler. It reports whether the crew has a worker too many, which then leaves.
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
