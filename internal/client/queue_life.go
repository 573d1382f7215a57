package client

import (
	"context"
	"sync"
)

// QueueLife connects the Close of one Queue value with its calls of Run. Close calls BeginClose, has Abort called when
// its context ends, and waits in AwaitRuns.
type QueueLife struct {
	Closing context.Context // ends when Close begins: no further record is taken
	Aborted context.Context // ends when Close has no time left: nothing more is waited for
	Abort   context.CancelFunc

	mu         sync.Mutex // orders additions to runs before the end of Closing
	beginClose context.CancelFunc
	runs       sync.WaitGroup
}

// NewQueueLife returns the life of an open queue.
func NewQueueLife() *QueueLife {
	life := &QueueLife{}
	life.Closing, life.beginClose = context.WithCancel(context.Background())
	life.Aborted, life.Abort = context.WithCancel(context.Background())
	return life
}

// IsClosing reports whether Close has begun.
func (l *QueueLife) IsClosing() bool { return l.Closing.Err() != nil }

// BeginClose stops all calls of Run and refuses new ones. It reports whether this is the first call.
func (l *QueueLife) BeginClose() (first bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	first = !l.IsClosing()
	l.beginClose()
	return first
}

// AwaitRuns waits until all calls of Run have returned. The caller must have called BeginClose.
func (l *QueueLife) AwaitRuns() { l.runs.Wait() }

// admitRun counts a call of Run, unless Close has begun.
func (l *QueueLife) admitRun() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.IsClosing() {
		return false
	}
	l.runs.Add(1)
	return true
}
