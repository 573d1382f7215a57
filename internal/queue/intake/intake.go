// Package intake has what the producers of jobs need of a queue: to learn which job their record has become (duplicates.go), to
// have a replacement take effect before it is read (replacements.go), and to be held back while the queue is behind
// (throttle.go).
//
// It only removes a job whose producer is told that it is refused (refusals.go). The methods of Intake take the queue's lock, unless
// they say otherwise.
package intake

import (
	"github.com/runnelmq/runnel/internal/queue/ids"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/query"
)

// Intake serves the producers of one queue. Its methods are safe for concurrent use, except those that need the lock.
type Intake struct {
	queue  *ledger.Queue
	reader *query.Reader
	ids    *ids.Registry
	of     func(*ledger.Partition) *Partition

	watches    watches
	duplicates recentDuplicates
	refusals   map[ledger.Key]error // the latest ones
}

// Partition is what an intake knows of one partition.
type Partition struct {
	duplicatesFrom int64 // Intake.duplicates has all duplicates that this process has found from this offset on
}

// New returns an intake. of returns the same value for each call with one partition.
func New(q *ledger.Queue, reader *query.Reader, registry *ids.Registry, of func(*ledger.Partition) *Partition) *Intake {
	return &Intake{queue: q, reader: reader, ids: registry, of: of, watches: watches{byID: map[string]*Watch{}}}
}

// CheckTopic returns kafka.ErrInvalidConfig unless the queue works on the topic.
func (in *Intake) CheckTopic(topic string) error {
	in.queue.Mu.Lock()
	defer in.queue.Mu.Unlock()
	return in.queue.CheckTopic(topic)
}
