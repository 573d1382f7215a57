package member

import (
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/queue/ledger"
)

// This file tells a queue's MaxWait which members are at work, and whether they have anything left to start.

// longestBreak is how long a member still counts as a worker while it neither holds a job nor waits for one. After that, the program may
// itself be waiting for room in the queue.
const longestBreak = 10 * time.Second

// isAtWork reports whether a member that has no waiting request is about to ask again.
func (m *Member) isAtWork() bool {
	return m.hasAsked && (m.holder.InWork() > 0 || m.set.queue.Now.Elapsed-m.holder.ActiveAt <= longestBreak.Milliseconds())
}

// hasWorker reports whether a member that waits for a job or is at work matches.
func (s *Set) hasWorker(matches func(*Member) bool) bool {
	if slices.ContainsFunc(s.requests, func(r *Request) bool { return matches(r.member) }) {
		return true
	}
	for m := range s.members {
		if m.isAtWork() && matches(m) {
			return true
		}
	}
	return false
}

// HasWorkers reports whether a member waits for a job or is at work.
func (s *Set) HasWorkers() bool { return s.hasWorker(func(*Member) bool { return true }) }

// HasIdled reports whether a request has found no further job in this round.
func (s *Set) HasIdled() bool { return len(s.drained) > 0 }

// MayStartMore reports whether a worker could start a job that those which have found none in this round could not. If so, it asks for
// a later round, since that worker may never come back.
func (s *Set) MayStartMore() bool {
	mayStart := s.hasWorker(func(m *Member) bool {
		return !slices.ContainsFunc(s.drained, func(idle *Member) bool { return idle.takesAllOf(m) })
	})
	if mayStart {
		s.queue.Clock.Schedule(&s.breakTimer, time.Second)
	}
	return mayStart
}

// takesAllOf reports whether m takes each job that other takes.
func (m *Member) takesAllOf(other *Member) bool {
	isLeftOut := func(t *ledger.Topic) bool { return !m.worksOn(t) }
	return m == other || (!slices.ContainsFunc(other.topics, isLeftOut) && m.kinds.Includes(other.kinds))
}
