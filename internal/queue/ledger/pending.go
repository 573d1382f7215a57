package ledger

import (
	"context"
	"errors"

	"github.com/runnelmq/runnel/internal/base/chans"
)

// On Kafka a queue starts before its store has the history. Until the history has arrived, the store is right only about the jobs that
// have ended in this process. So nothing may be removed from the history, and a call that needs older jobs has to wait.

// ErrHistoryPending says that a call needs the history, which has not arrived yet. It is never returned to the queue's callers: the code
// that gets it releases the lock, calls AwaitHistory, and tries again.
var ErrHistoryPending = errors.New("the history has not arrived yet")

// IsHistoryPending reports whether the store may lack jobs of the history, or have some that have left it. It needs no lock.
func (q *Queue) IsHistoryPending() bool {
	return q.HistoryArrived != nil && !chans.IsClosed(q.HistoryArrived)
}

// HasEndedHere reports whether a job that ended at this time of the wall clock ended in this process.
func (q *Queue) HasEndedHere(ended int64) bool { return ended > q.loadedAt }

// AwaitHistory waits until the store has the whole history. The caller must not hold the lock. Errors: ctx's.
func (q *Queue) AwaitHistory(ctx context.Context) error {
	if !q.IsHistoryPending() {
		return nil
	}
	chans.Signal(q.HistoryWanted)
	return chans.Await(ctx, q.HistoryArrived)
}
