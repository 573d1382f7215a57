package queue

// Each holder of Queue.mu has a budget for work that hands out no job. So a round or a call keeps the lock for a few
// milliseconds at most, however many jobs come due at once or have to be passed over.
const (
	fullBudget = 8192
	// glanceBudget is for Describe, which monitoring calls.
	glanceBudget = 512

	plainCost = 1  // of a plain record that is read ahead
	jobCost   = 16 // of a change in the book
)

func (q *Queue) spend(cost int) { q.budget -= cost }

func (q *Queue) hasBudget() bool { return q.budget > 0 && q.readBytes < maxReadBytes }
