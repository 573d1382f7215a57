// Package member has the callers that ask a queue for jobs, and what differs between them:
//
//   - A receiver in this process calls Member.Acquire (member.go).
//   - The workers of Run form a Pool (pool.go).
//   - A worker in another process calls Member.Take, and gets numbered leases (member.go).
//   - A Kafka client has a Member that only keeps the queue open, and takes its jobs through a Session (session.go).
//
// Each call is a Request, which waits until a round serves it (request.go, serve.go). Members bring the queue's settings
// (settings.go).
//
// The package owns the members and their requests, and changes jobs only through their leases. The methods of Member, Pool,
// Worker and Session take the queue's lock. Those of Set and Request need it, unless they say otherwise.
package member

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/base/gather"
	"github.com/runnelmq/runnel/internal/base/wheel"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/kinds"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/poison"
)

// Core is what the package needs of package queue, beyond the ledger.
type Core interface {
	// NoteEntry and NoteExit tell the queue that a member has joined or left.
	NoteEntry()
	NoteExit()
	// NoteSettings tells the queue that its settings have changed.
	NoteSettings()
	// NoteFreeWorker says that a caller has stopped waiting for a job.
	NoteFreeWorker()
}

// Set is the members of one queue.
type Set struct {
	queue  *ledger.Queue
	core   Core
	leases *lease.Set
	kinds  *kinds.Registry
	poison *poison.Candidates

	members  map[*Member]struct{}
	sessions int                // among the members
	backoff  *client.JobBackoff // see externalBackoff
	wishes   wishes

	requests  []*Request // waiting, oldest first
	serving   []*Request // their attempts are being committed
	wakeAsked bool       // a round has been asked for since the last one began
	drained   []*Member  // they have found no further job in this round
	gatherer  gatherer

	breakTimer wheel.Timer // see MayStartMore
}

// NewSet returns a set without members.
func NewSet(q *ledger.Queue, core Core, leases *lease.Set, registry *kinds.Registry, candidates *poison.Candidates) *Set {
	s := &Set{queue: q, core: core, leases: leases, kinds: registry, poison: candidates, members: map[*Member]struct{}{}}
	s.gatherer.waiter = gather.NewWaiter()
	s.breakTimer.Init(q.Wake)
	s.wishes.timer.Init(q.Wake)
	s.wishes.recheckAt = ledger.Never
	return s
}

// Len returns the number of members, with the sessions.
func (s *Set) Len() int { return len(s.members) }

// Count returns the number of members without the sessions.
func (s *Set) Count() int { return len(s.members) - s.sessions }

// OtherWorkers returns the number of workers that may be without a lease: one for each waiting request and each session. Sessions count
// because the queue never sees a Kafka client's handlers wait.
func (s *Set) OtherWorkers() int { return len(s.requests) + s.sessions }

// Admit adds m to the set, which opens the queue. Call it before the member's topics are added, since partitions set their timers only in
// an open queue. Call Enter afterwards.
func (s *Set) Admit(m *Member) {
	s.members[m] = struct{}{}
	s.queue.IsOpen = true
}

// Enter completes the joining of m. The queue must already have the member's topics.
func (s *Set) Enter(m *Member) {
	s.Admit(m)
	if m.isSession() {
		s.sessions++
	}
	for _, name := range m.topicNames {
		m.topics = append(m.topics, s.queue.Topics[name])
	}
	s.core.NoteEntry()
}

// ReplaceTopic makes the members that work on old work on t, which has taken over the name of old.
func (s *Set) ReplaceTopic(old, t *ledger.Topic) {
	for m := range s.members {
		if i := slices.Index(m.topics, old); i >= 0 {
			m.topics[i] = t
		}
	}
}

// LeaveAll ends all members, and leaves the settings as they are.
func (s *Set) LeaveAll() {
	for m := range s.members {
		m.leave(true)
	}
	s.queue.Clock.Cancel(&s.wishes.timer)
	s.queue.Clock.Cancel(&s.breakTimer)
}

// CheckNotOpenOn returns an error if a member other than a session works on one of the topics.
func (s *Set) CheckNotOpenOn(topics []string) error {
	isNamed := func(name string) bool { return slices.Contains(topics, name) }
	for m := range s.members {
		if i := slices.IndexFunc(m.topicNames, isNamed); i >= 0 && !m.isSession() {
			return kafka.QueueIsOpenOn(s.queue.Name, m.topicNames[i])
		}
	}
	return nil
}

// CheckDeadLetter refuses a dead-letter topic that a member works on: each copy could die and be copied again.
func (s *Set) CheckDeadLetter(topic string) error {
	for m := range s.members {
		if slices.Contains(m.topicNames, topic) {
			return fmt.Errorf("%w: queue %q is open on its DeadLetter %q", kafka.ErrInvalidConfig, s.queue.Name, topic)
		}
	}
	return nil
}

// Description is a member at one moment.
type Description struct {
	External External // zero for a member in this process
	Topics   []string // must not be changed
	InWork   int      // jobs that it holds
	Kinds    []string // that it has named, sorted
}

// External describes a worker in another process.
type External struct {
	ID, ClientID, Host, Rack string
	Epoch                    int32
}

// Describe returns the members, without sessions. Those in this process come first, then the external members by id.
func (s *Set) Describe() (all []Description) {
	inSessions := map[string]int{}
	for m := range s.members {
		if m.isSession() {
			inSessions[m.sessionOf] += m.holder.InWork()
		}
	}
	for m := range s.members {
		switch {
		case m.isSession():
		case m.external != nil:
			all = append(all, Description{*m.external, m.topicNames, m.holder.InWork() + inSessions[m.external.ID], m.kinds.Names()})
		default:
			all = append(all, Description{Topics: m.topicNames, InWork: m.holder.InWork(), Kinds: m.kinds.Names()})
		}
	}
	slices.SortFunc(all, func(a, b Description) int {
		return cmp.Or(cmp.Compare(a.External.ID, b.External.ID), slices.Compare(a.Topics, b.Topics))
	})
	return all
}

// ExternalAmong drops the members in this process from a list.
func ExternalAmong(members []Description) []Description {
	return slices.DeleteFunc(members, func(m Description) bool { return m.External.ID == "" })
}

// Demand counts the members that work on a topic, and their waiting requests.
type Demand struct {
	Members, Requests int
	Paced             int // of the requests, those that wait for their member's rate
}

// DemandFor returns the demand for the jobs of a topic.
func (s *Set) DemandFor(t *ledger.Topic) (d Demand) {
	for m := range s.members {
		if m.worksOn(t) && !m.isSession() {
			d.Members++
		}
	}
	for _, r := range s.requests {
		if !r.member.worksOn(t) {
			continue
		}
		d.Requests++
		if r.member.pacer.Next().After(s.queue.Now.Time) {
			d.Paced++
		}
	}
	return d
}
