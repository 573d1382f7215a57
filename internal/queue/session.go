package queue

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
)

// A remote member fetches jobs in sets, ahead of its work, and its process is not this one. So:
//
//   - A crash of this process counts against none of its jobs.
//   - If it leaves jobs without an acknowledgement, each has used an attempt, though at most one is to blame. They come in ever
//     smaller sets. The last attempt is a trial, which a session has alone. Only a job that was alone dies of silence.

// Session holds the jobs of a remote member, and knows them by their offsets. Kafka calls it a share session. It does not
// keep the queue open: a change that needs a queue without members ends it. Its methods are safe for concurrent use, and
// return kafka.ErrClosed after its end.
type Session struct{ member *Member }

const (
	// Each lease takes memory. A session holds at most maxSessionLeases, or fewSessionLeases in a crowded queue.
	maxSessionLeases = 10_000
	fewSessionLeases = 10
	crowdedLeases    = 100_000

	// firstRetrySet is the most jobs in a set with one whose first attempt had no acknowledgement.
	firstRetrySet = 32

	reasonExpired = "the lease ran out"
	reasonGone    = "the worker has left without an answer"
)

// OpenSession opens a session for the remote member with that id, which is not "" and need not be a member. Close or Abandon
// must follow.
func (q *Queue) OpenSession(memberID string) (*Session, error) {
	if err := q.lock(); err != nil {
		return nil, err
	}
	defer q.unlock()
	if err := q.checkSettingsKnown(); err != nil {
		return nil, err
	}
	m := newMember(q, nil, MemberOptions{})
	m.sessionOf = memberID
	q.enter(m)
	return &Session{m}, nil
}

func (m *Member) isSession() bool { return m.sessionOf != "" }

// mayFallSilent reports whether the member holds the jobs of another process.
func (m *Member) mayFallSilent() bool { return m.isSession() || m.takesNumbered }

// Queue returns the session's queue.
func (s *Session) Queue() *Queue { return s.member.queue }

// Close ends the session. Its jobs get their attempts back. It is idempotent.
func (s *Session) Close() { s.member.Leave() }

// Abandon ends the session of a remote member that is gone. Its jobs have failed their attempts. It is idempotent.
func (s *Session) Abandon() {
	m := s.member
	q := m.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	if m.left {
		return
	}
	q.begin()
	for _, l := range q.handedOut(func(l *Lease) bool { return l.member == m }) {
		l.endSilently(reasonGone)
	}
	m.leave()
}

// endSessions ends the sessions that have asked for one of the topics.
func (q *Queue) endSessions(topics []string) {
	isNamed := func(name string) bool { return slices.Contains(topics, name) }
	for m := range q.members {
		if m.isSession() && slices.ContainsFunc(m.topicNames, isNamed) {
			m.leave()
		}
	}
}

// endSilently fails the attempt of a lease whose holder has said nothing.
func (l *Lease) endSilently(reason string) {
	spared := l.sharesBlame()
	l.member.silences++
	l.end(Ack{Type: Release, Reason: reason, spared: spared, isSilent: true})
}

// sharesBlame reports whether another job of a session may be why this one has no acknowledgement: one of the same set,
// one that is still held, or one that has ended in silence while this one was waiting behind it.
func (l *Lease) sharesBlame() bool {
	m := l.member
	return m.mayFallSilent() && (l.hasCompany || l.isBlameless || m.inWork > 1 || m.silences != l.silences)
}

// Order says what a session asks for.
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
func (s *Session) Take(ctx context.Context, o Order) ([]*Lease, error) {
	m := s.member
	q := m.queue
	if err := q.lock(); err != nil {
		return nil, kafka.ErrClosed
	}
	m.workOn(o.Partitions)
	r := &request{member: m, max: o.MaxJobs, order: &o, isLastLook: o.Wait <= 0, ctx: ctx, done: make(chan struct{}, 1)}
	if !r.submit() {
		return nil, kafka.ErrClosed
	}

	if o.Wait > 0 {
		defer time.AfterFunc(o.Wait, r.askForLastLook).Stop()
	}
	select {
	case <-r.done:
	case <-ctx.Done():
		if err := r.giveUp(); err != nil {
			return nil, err
		}
	}
	if len(r.leases) == 0 && !r.timedOut {
		return nil, kafka.ErrClosed
	}
	return r.leases, nil
}

// workOn sets a session's topics to those of the queue that it asks for.
func (m *Member) workOn(wanted map[[16]byte]map[int32]bool) {
	q := m.queue
	m.topicNames = nil
	m.topics = nil
	for _, name := range q.settings.Topics {
		if len(wanted[q.topics[name].id]) > 0 && name != q.settings.DeadLetter {
			m.topicNames = append(m.topicNames, name)
			m.topics = append(m.topics, q.topics[name])
		}
	}
	if m.turn >= len(m.topics) {
		m.turn = 0
	}
}

// isFull reports whether the member is a session that may hold no further job. It is asked for each job, because several
// requests of a session can wait at the same time.
func (m *Member) isFull() bool {
	switch {
	case !m.mayFallSilent():
		return false
	case m.trial != nil && !m.trial.ended && !m.trial.overrun:
		return true
	case m.takesNumbered:
		return false // it asks only for what its workers can run
	case len(m.queue.leases) > crowdedLeases:
		return m.inWork >= fewSessionLeases
	}
	return m.inWork >= maxSessionLeases
}

// askForLastLook has the next round end the request if it finds no job. A request that simply gave up would lose the
// jobs whose attempts are being stored, and so never get one from a disk that is slower than its wait.
func (r *request) askForLastLook() {
	q := r.member.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	if !r.ended {
		r.isLastLook = true
		q.wake()
	}
}

// endLastLooks ends the requests that assign has left without jobs, and that wait no longer.
func (q *Queue) endLastLooks() {
	if q.sessions == 0 || q.isUndecided {
		return
	}
	q.requests = slices.DeleteFunc(q.requests, func(r *request) bool {
		if r.isLastLook {
			r.timedOut = true
			r.cancel()
		}
		return r.isLastLook
	})
}

// wants reports whether the request takes jobs of a partition of its member's topics.
func (r *request) wants(p *partition) bool {
	return !r.member.isSession() || r.order.Partitions[p.id.Topic][p.tp.Partition]
}

// makeRoomFor reports whether the job fits into the set of a session's request, and limits the set for it. A job that
// does not fit is the first of the next set.
func (r *request) makeRoomFor(p *partition, job *jobtable.Job) bool {
	if r.order == nil || !wasSilent(job) {
		return true
	}
	limit := max(firstRetrySet>>(2*max(min(job.Attempts, 8)-1, 0)), 1)
	if p.rules().isExhausted(job.Attempts + 1) {
		limit = 1
	}
	if len(r.leases) >= limit {
		r.max = len(r.leases)
		p.waitedLast = false
		return false
	}
	r.max = min(r.max, limit)
	return true
}

// wasSilent reports whether a job has last failed by silence.
func wasSilent(job *jobtable.Job) bool {
	return job.Reason == reasonExpired || job.Reason == reasonGone
}

// noteInSession follows the leasing of a job to a session's request.
func (r *request) noteInSession(l *Lease) {
	if l.number == 0 {
		l.apply(event{kind: drainBegan})
	}
	r.bytes += l.record.Size()
	if r.bytes >= r.order.MaxBytes {
		r.max = len(r.leases)
	}
	if wasSilent(&l.job) && l.partition.rules().isExhausted(l.Attempt) {
		r.member.trial = l
		l.isTrial = true
	}
	l.isBlameless = r.order.IsStanding && !l.isTrial
}

// Return gives back jobs that Take has returned, and that have not reached the remote member.
func (s *Session) Return(leases []*Lease) {
	q := s.member.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	q.begin()
	for _, l := range leases {
		l.end(Ack{Type: Return})
	}
}

// InWork returns the number of jobs that the session holds.
func (s *Session) InWork() int {
	q := s.member.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	return s.member.inWork
}

// RangeAck is a remote member's word on the offsets from First to Last.
type RangeAck struct {
	First, Last int64
	Renew       bool // restarts the leases, in place of a type
	Type        AckType
	Reason      string // see Ack
	BacksOff    bool   // a Release is followed by the queue's backoff, if it has one
}

// remoteBackoff returns that of the last NewQueue. A function cannot be stored, so the default stands in for it after a
// restart. A queue that only remote members use has none, as on Kafka.
func (q *Queue) remoteBackoff() *client.JobBackoff {
	if q.settings.RemoteOnly {
		return nil
	}
	return cmp.Or(q.backoff, &client.JobBackoff{})
}

// backoffsOf returns the delays of the leases that the acknowledgements release. The backoff is the application's code, so
// it runs without the lock.
func (s *Session) backoffsOf(tp kafka.TopicPartition, acks []RangeAck) map[*Lease]time.Duration {
	if !slices.ContainsFunc(acks, func(ack RangeAck) bool { return ack.BacksOff }) {
		return nil
	}
	q := s.member.queue
	q.mu.Lock()
	q.begin()
	backoff := q.remoteBackoff()
	held, _ := s.leasesOf(tp, acks) // Acknowledge gets the same error
	q.mu.Unlock()

	delays := map[*Lease]time.Duration{}
	for _, h := range held {
		if h.ack.BacksOff && backoff != nil {
			delays[h.lease] = backoff.Delay(int(h.lease.Attempt))
		}
	}
	return delays
}

// acknowledged is a lease with its acknowledgement.
type acknowledged struct {
	lease *Lease
	ack   *RangeAck
}

// leasesOf returns the leases of all acknowledged offsets, or kafka.ErrLeaseLost.
func (s *Session) leasesOf(tp kafka.TopicPartition, acks []RangeAck) (held []acknowledged, err error) {
	q := s.member.queue
	p := q.partition(tp)
	for i, ack := range acks {
		// The first offset without a lease ends this, however wide the range is.
		for offset := ack.First; offset <= ack.Last; offset++ {
			l := q.leases[leaseKey{p, offset}]
			if l == nil || l.member != s.member || !l.handedOut || l.hasRunOut() {
				return nil, fmt.Errorf("%w: the member does not hold offset %d of %s", kafka.ErrLeaseLost, offset, tp)
			}
			held = append(held, acknowledged{l, &acks[i]})
		}
	}
	return held, nil
}

// Acknowledge applies all acknowledgements or none. They are in ascending order and do not overlap. It returns the
// commit that will store them, or nil if they only renew. Errors: kafka.ErrLeaseLost, ErrClosed.
func (s *Session) Acknowledge(tp kafka.TopicPartition, acks []RangeAck) (*Commit, error) {
	delays := s.backoffsOf(tp, acks)
	q := s.member.queue
	q.mu.Lock()
	defer q.unlock()
	if s.member.left {
		return nil, kafka.ErrClosed
	}
	q.begin()
	held, err := s.leasesOf(tp, acks)
	if err != nil {
		return nil, err
	}

	var ended []Ack
	for _, h := range held {
		// A cancelled job is renewed too. The remote member cannot be told, and goes on, so the job keeps the slot of its
		// key.
		if h.ack.Renew {
			h.lease.extend(q.now.Time)
			continue
		}
		h.lease.noteAck()
		ended = append(ended, Ack{Lease: h.lease, Type: h.ack.Type, Delay: delays[h.lease], Reason: h.ack.Reason})
	}
	if len(ended) == 0 {
		return nil, nil
	}
	return q.applyAcks(ended), nil
}
