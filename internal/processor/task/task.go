// Package task runs one state from one set of partitions, like a task of Kafka Streams. It knows nothing of other shards, and does not
// decide whether it is the owner: its caller makes it a standby or the owner (run.go), or a group gives it roles (role.go).
//
// The other files have the calls that other goroutines make meanwhile. They wait on the task's status.Monitor.
package task

import (
	"context"

	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/internal/processor/owner"
)

// Task is one state of a processor. It is safe for concurrent use.
type Task struct {
	*Registry
	Host   *instance.Host
	Writer *owner.Writer
}

// New returns a task in which nothing is registered.
func New(h *instance.Host) *Task {
	return &Task{Registry: NewRegistry(h), Host: h, Writer: owner.NewWriter(h)}
}

// Update calls fn as the owner, and returns once its changes are committed.
func (t *Task) Update(ctx context.Context, fn func(context.Context, *owner.Call) error) error {
	return t.Writer.Update(ctx, fn)
}
