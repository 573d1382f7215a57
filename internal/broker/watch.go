package broker

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/base/chans"
)

// Waiter lets a reader wait for partitions: watch them, check each once more, then receive from C. It can be reused.
type Waiter struct {
	C chan struct{} // capacity 1

	notify func() // if set, Wake calls it instead
}

// NewWaiter returns a waiter that watches nothing.
func NewWaiter() *Waiter { return &Waiter{C: make(chan struct{}, 1)} }

// Wake makes C ready, if it is not.
func (w *Waiter) Wake() {
	if w.notify != nil {
		w.notify()
		return
	}
	chans.Signal(w.C)
}

// watchers holds the waiters for a change of a partition's end or its durable end. Without waiters an
// append pays one atomic load: a waiter counts itself before its last check of the end, and an append publishes the end
// before it reads the count, so one of the two sees the other.
type watchers struct {
	n  atomic.Int32
	mu struct {
		sync.Mutex
		list []*Waiter
	}
}

func (ws *watchers) any() bool { return ws.n.Load() > 0 }

func (ws *watchers) wake() {
	if !ws.any() {
		return
	}
	ws.mu.Lock()
	defer ws.mu.Unlock()
	for _, w := range ws.mu.list {
		w.Wake()
	}
}

func (ws *watchers) add(w *Waiter) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	ws.mu.list = append(ws.mu.list, w)
	ws.n.Add(1)
}

func (ws *watchers) remove(w *Waiter) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if i := slices.Index(ws.mu.list, w); i >= 0 {
		ws.mu.list = slices.Delete(ws.mu.list, i, i+1)
		ws.n.Add(-1)
	}
}

// Watch makes w wake when the partition's end or durable end moves, and when it closes.
func (p *Partition) Watch(w *Waiter) { p.watchers.add(w) }

// Unwatch undoes Watch.
func (p *Partition) Unwatch(w *Waiter) { p.watchers.remove(w) }
