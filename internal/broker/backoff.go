package broker

import (
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/kafka"
)

// retrier runs a repair until it succeeds. The first attempt starts at once. Create one with newRetrier.
type retrier struct {
	wheel   *wheel.Wheel
	repair  func() error
	timer   wheel.Timer
	running sync.Mutex // held during repair
	mu      struct {
		sync.Mutex
		requested bool // if set while repair runs, it runs again
		busy      bool // armed or running
		backoff   time.Duration
		succeeded time.Time // time of the last success
	}
}

func newRetrier(w *wheel.Wheel, repair func() error) *retrier {
	h := &retrier{wheel: w, repair: repair}
	h.timer.Init(h.run)
	return h
}

// request schedules the repair. It may be called with any lock held.
func (h *retrier) request() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.mu.requested = true
	if h.mu.busy {
		return
	}
	h.mu.busy = true
	if time.Since(h.mu.succeeded) < kafka.StorageBackoff.Longest { // the previous repair did not last
		h.schedule()
		return
	}
	h.mu.backoff = kafka.StorageBackoff.First
	h.wheel.Schedule(&h.timer, 0)
}

// schedule arms the timer; h.mu is held.
func (h *retrier) schedule() {
	h.wheel.Schedule(&h.timer, h.mu.backoff)
	h.mu.backoff = kafka.StorageBackoff.Next(h.mu.backoff)
}

func (h *retrier) run() {
	h.mu.Lock()
	h.mu.requested = false
	h.mu.Unlock()
	err := h.attempt()
	h.mu.Lock()
	defer h.mu.Unlock()
	if err == nil && !h.mu.requested {
		h.mu.busy = false
		h.mu.succeeded = time.Now()
		return
	}
	h.schedule()
}

// attempt runs the repair once.
func (h *retrier) attempt() error {
	h.running.Lock()
	defer h.running.Unlock()
	return h.repair()
}
