package broker

import (
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/wheel"
)

// The pause after a failed repair doubles from minBackoff to maxBackoff.
const (
	minBackoff = 100 * time.Millisecond
	maxBackoff = 10 * time.Second
)

// retrier runs a repair until it succeeds. The first attempt starts at once. Create one with newRetrier.
type retrier struct {
	wheel  *wheel.Wheel
	repair func() error
	timer  wheel.Timer
	mu     struct {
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
	if time.Since(h.mu.succeeded) < maxBackoff { // the previous repair did not last
		h.schedule()
		return
	}
	h.mu.backoff = minBackoff
	h.wheel.Schedule(&h.timer, 0)
}

// schedule arms the timer; h.mu is held.
func (h *retrier) schedule() {
	h.wheel.Schedule(&h.timer, h.mu.backoff)
	h.mu.backoff = min(2*h.mu.backoff, maxBackoff)
}

func (h *retrier) run() {
	h.mu.Lock()
	h.mu.requested = false
	h.mu.Unlock()
	err := h.repair()
	h.mu.Lock()
	defer h.mu.Unlock()
	if err == nil && !h.mu.requested {
		h.mu.busy = false
		h.mu.succeeded = time.Now()
		return
	}
	h.schedule()
}

// recoverMeta reopens the metadata store after a storage error, and restores the ballast after a full disk.
func (b *Broker) recoverMeta() error {
	if err := b.beginCall(); err != nil {
		return nil // the next Open opens it
	}
	defer b.endCall()
	failed := b.meta.Err()
	if failed != nil && !b.metaFailed {
		b.metaFailed, b.resync = true, true
		b.o.Logger.Error("metadata store failed", "error", failed)
		if b.o.Events.MetaFailed != nil {
			b.o.Events.MetaFailed(failed)
		}
	}
	err := b.meta.Recover(failed)
	if b.meta.Err() != nil {
		return err
	}
	if b.metaFailed {
		b.metaFailed = false
		b.o.Logger.Info("metadata store recovered")
		if b.o.Events.MetaRecovered != nil {
			b.o.Events.MetaRecovered()
		}
	}
	if err := b.restoreMeta(); err != nil {
		return err
	}
	if b.resync {
		if err := b.resyncTopics(); err != nil {
			return err
		}
		b.resync = false
	}
	return err
}

// resyncTopics resolves topic changes whose outcome was unknown when the store failed. It adds the topics that were
// created and finishes deletions.
func (b *Broker) resyncTopics() error {
	b.admin.Lock()
	defer b.admin.Unlock()
	if err := b.recordDeletions(b.cleanup.pending()); err != nil {
		return err
	}
	infos, err := b.meta.Topics()
	if err != nil {
		return err
	}
	for _, info := range infos {
		if err := b.resyncTopic(info); err != nil {
			return err
		}
	}
	b.finishDeletions()
	b.cleaner.wake()
	return nil
}

func (b *Broker) resyncTopic(info meta.Topic) error {
	t, err := b.Topic(info.Name)
	switch {
	case err != nil:
		return b.addTopic(info)
	case t.info.ID == info.ID && len(t.Partitions()) < info.Partitions:
		t.grow(b, info.Partitions)
		b.notifyTopicsChanged()
	}
	return t.configure(info.Config)
}
