package replica

import (
	"context"
	"slices"
	"time"
)

// A writer that has got the copy by a handover is on probation for a while, since a new release may crash at its start. On
// probation its lease is short, and if it ends, standbys of lower rank may claim the copy first. A rank that keeps losing the
// copy waits longer each time before it asks for a handover again.
const (
	probationTime  = time.Minute
	probationLease = 5 * time.Second
	// probationRoundTrips is the least number of round trips in that lease, which lengthens it on a slow object store.
	probationRoundTrips = 5
	// releaseGrace is how long the other standbys get to notice that a writer on probation has closed.
	releaseGrace = 3 * time.Second

	// A term has failed if a lower rank has claimed the copy within failedTerm of the term's beginning.
	failedTerm = 10 * time.Minute
	// Each failure multiplies the wait by four.
	firstWait   = 2 * time.Minute
	longestWait = 8 * time.Hour
	// judgedClaims is how many of the last claims are searched for failures.
	judgedClaims = 16
)

// probationLease returns the lease of a claim on probation after the head, or 0. roundTrip is how long the last request has taken.
func (s *standby) probationLease(roundTrip time.Duration) time.Duration {
	head := &s.follower.head
	hasAsked := head.Successor != nil && s.o.Rank > head.Rank
	hasCrashed := head.Probation && !head.Released && s.o.Rank >= head.Rank
	if (!hasAsked && !hasCrashed) || s.o.Rewinds {
		return 0
	}
	return min(max(probationLease, probationRoundTrips*roundTrip), s.o.Lease)
}

// yieldsToLowerRanks reports whether the head's writer has ended on probation too recently for its rank to claim the copy again.
func (s *standby) yieldsToLowerRanks(silence time.Duration) bool {
	head := &s.follower.head
	if !head.Probation || s.o.Rank != head.Rank {
		return false
	}
	if head.Released {
		return silence < min(releaseGrace, head.takeoverDelay())
	}
	return silence < 2*head.takeoverDelay()
}

// penalty is how long a rank has to wait before it asks the writer of a term to hand over.
type penalty struct {
	term int64
	// It ends when the writer's clock shows until, in ms. In case that clock goes back, it also ends at latest.
	until  int64
	latest time.Time
}

// mayAsk reports whether this rank's penalty for its failed terms is over, so that it may ask for a handover.
func (s *standby) mayAsk(ctx context.Context) (bool, error) {
	head := &s.follower.head
	if s.penalty.term != head.Term {
		failures, lastAt, err := s.countFailures(ctx)
		if err != nil {
			return false, err
		}
		var wait time.Duration
		if failures > 0 {
			wait = min(firstWait<<(2*(failures-1)), longestWait)
		}
		s.penalty = penalty{term: head.Term, until: lastAt + wait.Milliseconds(), latest: time.Now().Add(wait)}
		if left := time.Duration(s.penalty.until-head.Written) * time.Millisecond; left > 0 {
			s.o.Logger.Warn("an instance of this rank stopped soon after it took over, so this one waits before it asks for a handover",
				"rank", s.o.Rank, "failures", failures, "wait", min(left, wait).Round(time.Second))
		}
	}
	return head.Written >= s.penalty.until || !time.Now().Before(s.penalty.latest), nil
}

// countFailures returns how many terms of this rank have failed in a row, and when the last has ended, in ms. It goes by the claims,
// which writers of every release leave.
func (s *standby) countFailures(ctx context.Context) (failures int, lastAt int64, err error) {
	numbers := s.follower.manifest.Claims
	numbers = numbers[max(len(numbers)-judgedClaims, 0):]
	get := func(ctx context.Context, number int64) (*increment, error) {
		claim, err := s.follower.getListed(ctx, listedIncrement{number: number})
		if isUnreadable(err) { // an old claim may have a key that is no longer given
			return nil, nil
		}
		return claim, err
	}
	var claims []*increment
	err = inOrder(ctx, numbers, parallelIncrements, get, func(_ int64, claim *increment) error {
		claims = append(claims, claim)
		return nil
	})
	claims = slices.DeleteFunc(claims, func(claim *increment) bool { return claim == nil })

	for i := 1; i < len(claims); i++ {
		own, next := claims[i-1], claims[i]
		switch {
		case own.Rank != s.o.Rank || next.Rank >= own.Rank || own.Rewind:
		case next.Written-own.Written < failedTerm.Milliseconds():
			failures++
			lastAt = next.Written
		default:
			failures = 0
		}
	}
	return failures, lastAt, err
}
