package ledger

import (
	"context"
	"errors"

	"github.com/runnelmq/runnel/internal/base/chans"
)

// On Kafka a queue starts before its store has the history. Until that has arrived, the store is right only about the jobs that have
// ended in this process. So nothing may leave the history, and a call that needs more of it has to wait.

// ErrHistoryPending never leaves the queue. Its receiver releases the lock, calls AwaitHistory, and tries again.
var ErrHistoryPending = errors.New("the history has not arrived yet")

// IsHistoryPending reports whether the store may lack jobs of the history, or have some that have left it. It needs no lock.
func (q *Queue) IsHistoryPending() bool {
	return q.HistoryArrived != nil && !chans.IsClosed(q.HistoryArrived)
}

// HasEndedHere reports whether a job that has ended at that time of the wall clock has done so in this process.
func (q *Queue) HasEndedHere(ended int64) bool { return ended > q.loadedAt }

// AwaitHistory is called without the lock. Errors: ctx's.
func (q *Queue) AwaitHistory(ctx context.Context) error {
	if !q.IsHistoryPending() {
		return nil
	}
	chans.Signal(q.HistoryWanted)
	return chans.Await(ctx, q.HistoryArrived)
}
