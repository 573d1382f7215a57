package elected

import (
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
)

// A keeper stays through rebalances, so the first instance of a service would keep all its queues. To spread them, it offers each
// queue in an election in which being the current keeper only breaks a tie. An instance that keeps at least two queues fewer wins
// that election.

// settleTime is how long a group must have been stable before its queue is offered. In a deploy, most instances are about to
// leave anyway.
const settleTime = 10 * time.Second

// load counts the queues for which a client has been chosen as the keeper. It is safe for concurrent use.
type load struct {
	queues atomic.Int64
	// sharing is held while one queue is offered. Several elections at a time would all see the same loads, and all choose the
	// same instance.
	sharing chans.Mutex
}

// share is a candidate's part in the load of its client.
type share struct {
	*load
	isCounted bool
	isOffered bool  // the candidate holds sharing
	offeredAt int64 // the lowest load since the queue was last offered; 0: the group has changed since
}

// others returns the load without this queue.
func (s *share) others() uint64 { return uint64(s.queues.Load()) - oneIf(s.isCounted) }

// noteElection updates the client's load with the result of an election, and ends any offer of the queue. Call it after each
// attempt to join, and with false when the candidate leaves.
func (s *share) noteElection(isChosen bool) {
	s.queues.Add(int64(oneIf(isChosen)) - int64(oneIf(s.isCounted)))
	s.isCounted = isChosen
	s.offeredAt = 0
	if s.isOffered {
		s.offeredAt = s.queues.Load()
		s.isOffered = false
		s.sharing.Unlock()
	}
}

// tryOffer tries to offer the queue to less loaded instances in the next election, and reports whether it is offered.
func (s *share) tryOffer() bool {
	queues := s.queues.Load()
	s.offeredAt = min(s.offeredAt, queues)
	s.isOffered = s.isCounted && queues > max(s.offeredAt, 1) && s.sharing.TryLock()
	return s.isOffered
}
