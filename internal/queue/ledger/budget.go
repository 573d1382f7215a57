package ledger

import "github.com/runnelmq/runnel/internal/storage/jobtable"

// Limits bound the memory of the queues, and how long a queue's lock is held. They can delay a result, but never change it.
type Limits struct {
	Table jobtable.Limits
	// Budget is the work that a holder of a queue's lock may do without handing out a job; see RecordCost.
	Budget int
	// Chunk is the number of spans that are read from a table at a time.
	Chunk int
	// CacheBytes limits the batches that all queues of an engine keep in memory.
	CacheBytes int
	// Credit is the number of records with an id or a due time by which producers may be ahead of an open queue.
	Credit int64
}

// DefaultLimits keep a lock for some milliseconds, or for one checkpoint, however many jobs come at once.
var DefaultLimits = Limits{
	Table: jobtable.DefaultLimits, Budget: 1024 * JobCost, Chunk: 256, CacheBytes: 32 << 20, Credit: 2048,
}

// TinyLimits returns limits of about that size, for tests. A few records then exercise the same code as a long backlog.
func TinyLimits(size int) Limits {
	return Limits{
		Table: jobtable.Limits{
			HeadLength: size, YoungKeys: 4 * size, DeltaBytes: 64 * size, CacheBytes: 256 * size, PageBytes: 32 * size, PagedChanges: 2,
		},
		Budget: size, Chunk: size, CacheBytes: size, Credit: int64(size),
	}
}

// The costs that count against a budget.
const (
	RecordCost   = 1   // of a record that becomes part of a span
	JobCost      = 128 // of a change in a table
	bytesPerCost = 64  // of a batch that is read
)

// Spend counts work against the budget.
func (q *Queue) Spend(cost int) { q.budget -= cost }

// HasBudget reports whether more work may be done before the lock is released.
func (q *Queue) HasBudget() bool { return q.budget > 0 }

// RenewBudget gives the next step of a turn a whole budget.
func (q *Queue) RenewBudget() { q.budget = q.Limits.Budget }

// SetBudget sets the remaining budget, for a caller that has its own limit and so does not use RenewBudget.
func (q *Queue) SetBudget(budget int) { q.budget = budget }
