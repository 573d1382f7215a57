package status

import (
	"sync"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/processor/form"
)

// Monitor holds a Status, and lets goroutines wait for it to change. It is safe for concurrent use.
//
// With shards, an instance has one Monitor for each shard, and a parent for what they share. The parent repeats that on its shards,
// so that a caller waits on one Monitor only. No two of their locks are held at once.
type Monitor struct {
	name      string  // of the processor
	obstacles []error // see AwaitLoaded
	shards    []*Monitor
	// warmthChanged is signalled when CanTakeOver of a shard changes. A parent shares it with its shards, and otherwise it is nil.
	warmthChanged chan struct{}
	mu            struct {
		sync.Mutex
		changed chans.Change
		status  Status
	}
}

// NewMonitor returns the monitor of a processor that does not run yet. obstacles are the kinds of errors that end AwaitLoaded.
func NewMonitor(name string, obstacles ...error) *Monitor {
	m := &Monitor{name: name, obstacles: obstacles}
	m.mu.status.Checkpoint = form.Empty()
	return m
}

// AddShard returns the monitor of the next shard. It must be called before the parent is used.
func (m *Monitor) AddShard() *Monitor {
	if m.warmthChanged == nil {
		m.warmthChanged = make(chan struct{}, 1)
	}
	shard := NewMonitor(m.name, m.obstacles...)
	shard.warmthChanged = m.warmthChanged
	m.shards = append(m.shards, shard)
	return shard
}

// WarmthChanged returns the channel that is signalled when CanTakeOver changes for a shard.
func (m *Monitor) WarmthChanged() chan struct{} { return m.warmthChanged }

// Read returns a copy of the status.
func (m *Monitor) Read() Status {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.status
}

// RuledOut returns the partitioners that any of the monitor's shards would refuse.
func (m *Monitor) RuledOut() (names []string) {
	for _, shard := range m.shards {
		names = append(names, shard.Read().Checkpoint.RuledOut...)
	}
	return names
}

// change changes the status, and wakes the callers that wait for it.
func (m *Monitor) change(apply func(s *Status)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	couldTakeOver := m.mu.status.CanTakeOver()
	apply(&m.mu.status)
	if m.mu.status.CanTakeOver() != couldTakeOver {
		chans.Signal(m.warmthChanged)
	}
	m.mu.changed.Broadcast()
}

// changeAll is change for the monitor and for each of its shards.
func (m *Monitor) changeAll(apply func(s *Status)) {
	m.change(apply)
	for _, shard := range m.shards {
		shard.change(apply)
	}
}
