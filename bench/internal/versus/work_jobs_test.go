package versus

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/bench/systems/runnel"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// faultyQueue applies a fault to every job.
type faultyQueue struct {
	store.Queue
	fault   fault
	pending int
}

func (q faultyQueue) Pending() (int, error) { return q.pending, nil }

func (q faultyQueue) Work(ctx context.Context, handle func([]byte)) error {
	return q.Queue.Work(ctx, func(job []byte) {
		_ = q.fault(func(job []byte) error { handle(job); return nil }, job)
	})
}

// A wrong, missing or doubled job fails the workload, and so does one that is left in the queue.
func TestVerifierCatchesFaultyJobs(t *testing.T) {
	none := func(deliver func([]byte) error, job []byte) error { return deliver(job) }
	for want, q := range map[string]faultyQueue{
		"other bytes":   {fault: faults["wrong"]},
		"not delivered": {fault: faults["missing"]},
		"twice":         {fault: faults["doubled"]},
		"not accepted":  {fault: none, pending: 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			open := func(ctx context.Context, c store.Config) (_ store.Queue, err error) {
				q.Queue, err = runnel.OpenQueue(ctx, c)
				return q, err
			}
			kit.Contains(t, fmt.Sprint(Try(t.Context(), System{OpenQueue: open}, "jobs/idle", t.TempDir())), want)
		})
	}
}
