// Package query reads the jobs of a queue for its callers: by id, by place, or as a scan.
//
// A call covers every job whose produce or commit had returned. So it first has the queue do the work that the budget has put off
// (catchup.go, backlog.go, scan_replacements.go). That changes no result. The package itself changes no job, except that it ends a wait
// whose time has come.
//
// It has no state. The methods of Reader take the queue's lock, and release it after each budget. The functions need the lock.
package query

import (
	"context"
	"slices"

	"github.com/runnelmq/runnel/internal/queue/deadletter"
	"github.com/runnelmq/runnel/internal/queue/ids"
	"github.com/runnelmq/runnel/internal/queue/ledger"
)

// Round has the steps of the dispatcher's round that a reader may run itself. They need the lock.
type Round interface {
	// Maintain runs the tasks that are due, and reports whether the budget ran out first.
	Maintain(p *ledger.Partition, tasks Tasks) (more bool)
	// Classify classifies records up to the goal, and reports whether the budget ran out first. rest is the goal for the next call.
	Classify(p *ledger.Partition, g ledger.Goal) (rest ledger.Goal, more bool)
	// MayClassifyAhead reports whether the disk has room for records that no worker needs now.
	MayClassifyAhead(p *ledger.Partition) bool
	// EndReadyBatch has the jobs that become ready from now on get a new number; see jobtable.Job.ReadyBatch.
	EndReadyBatch(p *ledger.Partition)
}

// Tasks says which tasks of maintenance are done.
type Tasks int8

const (
	// TasksOfGet selects the tasks on which the state of a single job can depend, except those that end its wait for a time.
	TasksOfGet Tasks = iota
	// TasksOfScan selects all tasks on which the states of jobs depend.
	TasksOfScan
	// AllTasks selects all tasks of a round.
	AllTasks
)

// Reader reads the jobs of one queue. Its methods are safe for concurrent use, except CatchUpTo, which needs the lock.
type Reader struct {
	queue  *ledger.Queue
	round  Round
	ids    *ids.Registry
	copier *deadletter.Copier
}

// New returns a reader.
func New(q *ledger.Queue, round Round, registry *ids.Registry, copier *deadletter.Copier) *Reader {
	return &Reader{queue: q, round: round, ids: registry, copier: copier}
}

// PartitionsOf returns the partitions that a filter selects.
func (r *Reader) PartitionsOf(ctx context.Context, f *Filter) ([]*ledger.Partition, error) {
	q := r.queue
	r.copier.CatchUp(ctx) // a job that a scan shows as dead is then dead for the stats too
	if err := q.LockWithin(ctx); err != nil {
		return nil, err
	}
	defer q.Unlock()
	return slices.DeleteFunc(q.Partitions(), func(p *ledger.Partition) bool { return !f.wantsPartition(p) }), nil
}
