package queue

import (
	"sync"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
)

// inbox holds notifications for the dispatcher. It has a lock of its own, because the broker and the timers notify
// under locks that come after the queue's.
type inbox struct {
	sync.Mutex
	signal  chan struct{} // capacity 1; asks for a round
	running bool          // there is a dispatcher
	stopped bool          // none may be started

	isWatching bool // see Queue.isWatching

	topicsChanged bool
	wallGained    bool
	woken         []*partition
	removals      []removal
}

// removal is a call of Coordinator.LogChanged.
type removal struct {
	tp        kafka.TopicPartition
	compacted int64
}

// post changes the inbox, and wakes or starts the dispatcher if fn returns true. It needs no lock.
func (q *Queue) post(fn func(in *inbox) bool) {
	in := &q.inbox
	in.Lock()
	defer in.Unlock()
	if !fn(in) {
		return
	}

	chans.Signal(in.signal)
	if !in.running && !in.stopped {
		in.running = true
		q.ledger.Goroutines.Go(q.dispatch)
	}
}

// wake asks for a round. It needs no lock.
func (q *Queue) wake() { q.post(func(*inbox) bool { return true }) }

// retireDispatcher reports whether the dispatcher may end. It decides under the lock of post, so a notification either
// is seen here or starts a new dispatcher.
func (in *inbox) retireDispatcher() bool {
	in.Lock()
	defer in.Unlock()
	in.running = len(in.signal) > 0 && !in.stopped
	return !in.running
}

// takeInbox applies the notifications.
func (q *Queue) takeInbox() {
	in := &q.inbox
	in.Lock()
	topicsChanged := in.topicsChanged
	in.topicsChanged = false
	in.Unlock()

	if topicsChanged {
		q.resolveTopics(q.ledger.Settings.Topics)
	}
	q.takeWoken()
}

// takeWoken resumes the partitions that the inbox names, once in a turn.
func (q *Queue) takeWoken() {
	if q.tookWokenIn == q.ledger.Turn {
		return
	}
	q.tookWokenIn = q.ledger.Turn
	in := &q.inbox
	in.Lock()
	wallGained := in.wallGained
	woken := in.woken
	removals := in.removals
	in.wallGained = false
	in.woken = nil
	in.removals = nil
	in.Unlock()

	for _, r := range removals {
		if p := q.partition(r.tp); p != nil {
			p.noteCompaction(r.compacted)
			woken = append(woken, p)
		}
	}
	if wallGained {
		woken = q.partitions()
	}
	for _, p := range woken {
		p.woken.Store(false)
		p.resume()
	}
}
