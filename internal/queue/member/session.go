package member

import (
	"context"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/clock"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// An external member is a worker in another process: a member of a share group. It brings no settings, and uses those that the queue has.
// As in Kafka, its membership and its jobs are independent. A Member keeps the queue open and represents the external member in
// descriptions, while a Session holds its jobs. A crash of this process does not count against those jobs. If a session leaves jobs
// without an acknowledgement, they are delivered again in ever smaller sets.

// NewExternal returns the Member that represents an external member. It takes no jobs; see Session.
func (s *Set) NewExternal(topics []string, external *External) *Member {
	m := s.New(topics, Options{})
	m.external = external
	return m
}

// Session holds the jobs of an external member, and knows them by their offsets. Kafka calls it a share session. A change that
// needs a queue without members ends it. Its methods are safe for concurrent use, and
// return kafka.ErrClosed after its end.
type Session struct{ member *Member }

const (
	// Each lease takes memory. A session holds at most maxSessionLeases, or fewSessionLeases in a crowded queue.
	maxSessionLeases = 10_000
	fewSessionLeases = 10
	crowdedLeases    = 100_000

	// firstRetrySet limits the size of a set that includes a job whose first attempt had no acknowledgement.
	firstRetrySet = 32
)

// OpenSession opens a session for the external member with that id. The id must not be "", but need not belong to a current member. The
// caller must end the session with Close or Abandon. OpenSession takes the lock.
func (s *Set) OpenSession(memberID string) (*Session, error) {
	q := s.queue
	if err := q.Lock(); err != nil {
		return nil, err
	}
	defer q.Unlock()
	if err := q.CheckSettingsKnown(); err != nil {
		return nil, err
	}
	m := s.New(nil, Options{})
	m.sessionOf = memberID
	m.holder.MayFallSilent = true
	s.Enter(m)
	return &Session{m}, nil
}

func (m *Member) isSession() bool { return m.sessionOf != "" }

func (s *Session) queue() *ledger.Queue { return s.member.set.queue }

// Close ends the session. Its jobs get their attempts back. It is idempotent.
func (s *Session) Close() { s.member.Leave() }

// Abandon ends the session of an external member that is gone. Its jobs have failed their attempts. It is idempotent.
func (s *Session) Abandon() {
	m := s.member
	q := s.queue()
	q.Mu.Lock()
	defer q.Mu.Unlock()
	if m.holder.HasLeft {
		return
	}
	q.Begin()
	m.set.leases.Abandon(&m.holder)
	m.leave(false)
}

// EndSessions ends the sessions that have asked for one of the topics.
func (s *Set) EndSessions(topics []string) {
	isNamed := func(name string) bool { return slices.Contains(topics, name) }
	for m := range s.members {
		if m.isSession() && slices.ContainsFunc(m.topicNames, isNamed) {
			m.leave(false)
		}
	}
}

// Order says what a session or a worker asks for.
type Order struct {
	// Partitions has the wanted partitions by topic id. Those that the queue does not have are ignored. It must not change.
	Partitions map[[16]byte]map[int32]bool
	MaxJobs    int // at least 1
	MaxBytes   int // no job is added once the records have this size
	Wait       time.Duration
	// IsStanding says that the member waits for jobs at all times, so its process may have died before these have reached it.
	// Silence then makes a job dead only in a trial.
	IsStanding bool
}

// Take returns jobs once their attempts are durable. It returns none if there are none within the order's wait, which
// does not include the sync. Errors: kafka.ErrClosed; ctx's.
func (s *Session) Take(ctx context.Context, o Order) ([]*lease.Lease, error) {
	if err := s.queue().Lock(); err != nil {
		return nil, kafka.ErrClosed
	}
	s.member.workOn(o.Partitions)
	r := s.member.newRequest(ctx, o.MaxJobs)
	r.order = &o
	r.isExpiring = o.Wait <= 0
	if !r.submit() {
		return nil, kafka.ErrClosed
	}
	return r.result()
}

// workOn sets a session's topics to the queue's topics in which it wants partitions, except the dead-letter topic.
func (m *Member) workOn(wanted map[[16]byte]map[int32]bool) {
	q := m.set.queue
	m.topicNames = nil
	m.topics = nil
	for _, name := range q.Settings.Topics {
		if len(wanted[q.Topics[name].ID]) > 0 && name != q.Settings.DeadLetter {
			m.topicNames = append(m.topicNames, name)
			m.topics = append(m.topics, q.Topics[name])
		}
	}
	if m.turn >= len(m.topics) {
		m.turn = 0
	}
}

// isFull reports whether the member is in another process, and may hold no further job. It is asked for each job, because several
// requests of a session can wait at the same time.
func (m *Member) isFull() bool {
	switch {
	case !m.holder.MayFallSilent:
		return false
	case m.holder.IsOnTrial():
		return true
	case !m.isSession():
		return false // it asks only for what its workers can run
	case m.set.leases.Len() > crowdedLeases:
		return m.holder.InWork() >= fewSessionLeases
	}
	return m.holder.InWork() >= maxSessionLeases
}

// MakeRoomFor reports whether the job fits into the set of jobs that a call of Take returns. If the job's last attempt ended in silence,
// it also lowers the size of that set. A job that does not fit becomes the first of the next set.
func (r *Request) MakeRoomFor(p *ledger.Partition, job *jobtable.Job) bool {
	if r.order == nil || !rules.WasSilent(job) {
		return true
	}
	limit := max(firstRetrySet>>(2*max(min(job.Attempts, 8)-1, 0)), 1)
	if p.Rules().ForKind(r.member.set.kinds.MaxAttemptsAt(p, job.Offset)).IsExhausted(job.Attempts + 1) {
		limit = 1
	}
	if len(r.leases) >= limit {
		r.max = len(r.leases)
		return false
	}
	r.max = min(r.max, limit)
	return true
}

// Return gives back jobs that Take has returned, and that have not reached the external member.
func (s *Session) Return(leases []*lease.Lease) {
	q := s.queue()
	q.Mu.Lock()
	defer q.Mu.Unlock()
	q.Begin()
	for _, l := range leases {
		l.End(lease.Ack{Type: lease.Return})
	}
}

// InWork returns the number of jobs that the session holds.
func (s *Session) InWork() int {
	q := s.queue()
	q.Mu.Lock()
	defer q.Mu.Unlock()
	return s.member.holder.InWork()
}

// RenewInTransit restarts all leases of the session, which have no numbers; see lease.Set.RenewInTransit.
func (s *Session) RenewInTransit() { s.member.RenewInTransit(0) }

// Heartbeat renews the session's leases, also those that it gets later. They hold for the queue's lease time from the
// heartbeat, or until the next one is overdue if that is later. See lease.MaxRunTime for the limit.
func (s *Session) Heartbeat(at, overdue time.Time) {
	q := s.queue()
	q.Mu.Lock()
	defer q.Mu.Unlock()
	s.member.holder.RenewUntil(at.Add(min(max(q.Settings.Lease, overdue.Sub(at)), clock.MaxDelay)))
}
