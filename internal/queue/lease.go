package queue

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/wheel"
)

// maxDelay caps leases and delays, so that sums of times do not overflow.
const maxDelay = 100 * 365 * 24 * time.Hour

// Lease is the right to acknowledge one delivery of a job. The queue does not change its exported fields.
type Lease struct {
	kafka.TopicPartition
	Offset        int64
	LeaderEpoch   int32
	Attempt       int32
	FirstDeadline time.Time // its end unless it is renewed; in a Pool, the end of the handler's time

	Handler client.HandlerContext // it belongs to the worker of a Pool

	record         *Record // until TakeRecord
	member         *Member
	pool           *Pool // nil: it is from Member.Acquire
	partition      *partition
	job            jobtable.Job  // as the table has it, so that an acknowledgement needs no read
	before         waitingStatus // what Return puts back
	id             string
	number         int64         // see numbered.go; 0: none
	isTrial        bool          // see session.go
	isBlameless    bool          // see Order.IsStanding
	runTime        time.Duration // its handler's limit, as far as the queue knows it
	hasSnoozed     bool
	deadline       time.Time
	started        time.Duration // when it was handed out, since clock.began
	timer          *wheel.Timer  // in a Pool, nil until the handler overruns
	silences       uint32        // its member's, when it was handed out
	handedOut      bool
	overrun        bool
	hasCompany     bool // it was handed out in a set with others
	revoked        bool // the partition has forgotten the attempt
	ended          bool
	startedAt      int64       // when it was handed out, by the wall clock
	recordTime     int64       // the timestamp of its record; 0 while it lacks facts
	kind           *KindCounts // nil: its record has none
	isWoken        bool        // see wakeJob
	isEndAnnounced bool        // see announceEnd
	lacksFacts     bool        // see completeResumed

	// Steps; see doubtAfter.
	hasReadNotes, hasSettledDoubt, hasLostStep bool

	// Transactions; see pin.go.
	pins            int
	isFinishing     bool // one of them finishes the job
	isInDoubt       bool
	isCancelPending bool // Cancel waits for them
	pendingAck      *Ack // it waits for them

	cancelled atomic.Bool
	interrupt atomic.Pointer[context.CancelCauseFunc]
}

type leaseKey struct {
	partition *partition
	offset    int64
}

// lease puts a job into work for the request.
func (r *request) lease(p *partition, c *candidate, alone bool) {
	q := p.queue
	rec := new(c.record)
	job := c.span.First()
	if job.Is(jobtable.Undated) {
		job.Since = max(job.Since, rec.Timestamp)
		job.Clear(jobtable.Undated)
	}
	p.noteStarted(&job)
	l := &Lease{
		TopicPartition: p.tp, Offset: rec.Offset, LeaderEpoch: rec.Batch.LeaderEpoch(),
		record: rec, recordTime: rec.Timestamp, member: r.member, pool: r.pool, partition: p, number: r.number,
		before: waitingStatus{job.State, job.Flags, job.Attempts, job.ReadyBatch}, id: job.ID,
		hasSnoozed: job.Is(jobtable.Snoozed), kind: q.countsOfKind(rec),
	}
	start := event{kind: started, isAlone: alone, leaseNumber: r.number}
	l.job, _ = p.apply(c.span, job, start) // the job has its slot, so this needs no read
	l.Attempt = l.job.Attempts
	q.spend(-jobCost) // the budget is for work that hands out no job

	r.leases = append(r.leases, l)
	r.member.pacer.Start(q.now.Time)
	r.member.inWork++
	q.leases[leaseKey{p, l.Offset}] = l
	if r.order != nil {
		r.noteInSession(l)
	}
}

// Queue returns the lease's queue.
func (l *Lease) Queue() *Queue { return l.partition.queue }

// TopicID returns the id of the job's topic. Its name may have passed to another topic since.
func (l *Lease) TopicID() meta.TopicID { return l.partition.id.Topic }

// JobID returns the id of the job, or "".
func (l *Lease) JobID() string { return l.id }

// HasSnoozed reports whether an earlier attempt of the job has ended with a snooze.
func (l *Lease) HasSnoozed() bool { return l.hasSnoozed }

// TakeRecord returns the record, once. From then on the lease does not keep the record's batch in memory.
func (l *Lease) TakeRecord() *Record {
	record := l.record
	l.record = nil
	return record
}

// InterruptWith has *interrupt called with kafka.ErrJobCancelled if the job is cancelled before the lease ends, or has
// been. It also gets the error of Fence.CheckLease.
func (l *Lease) InterruptWith(interrupt *context.CancelCauseFunc) {
	l.interrupt.Store(interrupt)
	if l.cancelled.Load() {
		(*interrupt)(kafka.ErrJobCancelled)
	} else if cause := l.Queue().checkFence(); cause != nil {
		(*interrupt)(cause)
	}
}

// Cancelled reports whether the job was cancelled while the lease held. An acknowledgement then only ends the lease.
func (l *Lease) Cancelled() bool { return l.cancelled.Load() }

func (l *Lease) cancel() {
	l.cancelled.Store(true)
	if interrupt := l.interrupt.Load(); interrupt != nil {
		(*interrupt)(kafka.ErrJobCancelled)
	}
}

// AckType says what becomes of a leased job. The numbers are sent to other processes.
type AckType int8

const (
	// Accept finishes it.
	Accept AckType = iota
	// Release makes it ready after a delay, or dead if that was its last attempt.
	Release
	// Reject makes it dead.
	Reject
	// Return makes it ready and gives its attempt back.
	Return
	// Snooze makes it ready after a delay, and gives its attempt back.
	Snooze
	// Suspend has it wait for a time or a note without its slot, and gives its attempt back.
	Suspend
)

// Ack ends a lease.
type Ack struct {
	Lease  *Lease
	Type   AckType
	Delay  time.Duration // for Release and Snooze
	Reason string        // for Release, Reject and Snooze; see MaxReason. "": ReasonLastRelease if the job dies
	Until  time.Time     // for Suspend, by the wall clock; zero: no end
	// Extends says that a Release leaves the job a further attempt, whatever the queue's limit.
	Extends bool
	// IsOrderly says that a Return has cut no step short.
	IsOrderly bool

	isSilent    bool          // it is the queue's own, for a holder that has said nothing
	given       time.Duration // since clock.began, if it is applied later; else 0
	spared      bool          // a Release does not use up the last attempt
	result      []byte        // of an Accept
	isCommitted bool          // see event
}

var ackTypes = [...]AckType{
	client.Accept: Accept, client.Release: Release, client.Reject: Reject, client.Return: Return, client.Snooze: Snooze,
}

// AckOf returns the acknowledgement for a handler's result, without its lease.
func AckOf(result client.Ack) Ack {
	a := Ack{Type: ackTypes[result.Type], Delay: result.Delay, Reason: result.Reason, Until: result.Until}
	a.Extends, a.IsOrderly = result.Extends, result.IsOrderly
	if result.IsSuspension {
		a.Type = Suspend
	}
	return a
}

// Acknowledge applies all acknowledgements or none, and returns the commit that will store them. Queue.Hurry starts that
// at once. The commit is nil if an acknowledgement has to wait for the pins of its lease.
// Errors: kafka.ErrLeaseLost, ErrClosed.
func (m *Member) Acknowledge(acks ...Ack) (*Commit, error) {
	q := m.queue
	q.mu.Lock()
	defer q.unlock()
	if m.left {
		return nil, kafka.ErrClosed
	}
	q.begin()
	for _, a := range acks {
		if err := m.check(a.Lease, q.now.Time); err != nil {
			return nil, err
		}
	}
	commit := q.applyAcks(acks)
	if slices.ContainsFunc(acks, func(a Ack) bool { return !a.Lease.ended }) {
		return nil, nil
	}
	return commit, nil
}

// applyAcks ends leases that hold, and returns the commit that will store that.
func (q *Queue) applyAcks(acks []Ack) *Commit {
	for _, a := range acks {
		a.Lease.end(a)
	}
	return q.commitWithin(commitDelay)
}

// Renew restarts all leases or none, and returns their deadlines. Errors: kafka.ErrLeaseLost, also with ErrJobCancelled;
// ErrClosed.
func (m *Member) Renew(leases ...*Lease) ([]time.Time, error) {
	now := time.Now()
	m.queue.mu.Lock()
	defer m.queue.mu.Unlock()
	if m.left {
		return nil, kafka.ErrClosed
	}
	for _, l := range leases {
		if err := m.check(l, now); err != nil {
			return nil, err
		}
		if l.Cancelled() {
			return nil, fmt.Errorf("%w: %s offset %d: %w", kafka.ErrLeaseLost, l.TopicPartition, l.Offset,
				kafka.ErrJobCancelled)
		}
	}

	deadlines := make([]time.Time, len(leases))
	for i, l := range leases {
		if l.pool == nil {
			l.extend(now)
		}
		deadlines[i] = l.deadline
	}
	return deadlines, nil
}

// check returns an error unless l is a lease of the member's queue that still holds.
func (m *Member) check(l *Lease, now time.Time) error {
	switch {
	case l == nil || l.Queue() != m.queue:
		return fmt.Errorf("%w: the delivery is not from queue %q", kafka.ErrLeaseLost, m.queue.name)
	case l.ended || l.pendingAck != nil || l.pool == nil && l.pins == 0 && !now.Before(l.deadline):
		return fmt.Errorf("%w: %s offset %d, attempt %d", kafka.ErrLeaseLost, l.TopicPartition, l.Offset, l.Attempt)
	}
	return nil
}

// extend has the lease run out after the queue's lease time. Other queues call this the visibility timeout.
func (l *Lease) extend(now time.Time) { l.extendBy(now, l.Queue().settings.Lease) }

func (l *Lease) extendBy(now time.Time, d time.Duration) {
	d = min(d, maxDelay)
	if l.number != 0 && now.Add(d).Before(l.deadline) {
		return // the lease time was lowered, and the holder may not learn of it
	}
	l.deadline = now.Add(d)
	l.Queue().clock.schedule(l.timer, d)
}

// expire runs on the lease's timer.
func (l *Lease) expire() {
	q := l.Queue()
	q.mu.Lock()
	defer q.unlock()
	q.begin()
	l.endIfLate()
}

// endIfLate fails the attempt if the lease has run out.
func (l *Lease) endIfLate() {
	q := l.Queue()
	if l.ended || q.stopped != nil || l.pool != nil || l.pins > 0 || !l.hasRunOut() {
		return
	}
	q.counts.Expired++
	l.endSilently(reasonExpired)
}

// giveBack returns the jobs of the chosen leases that have been handed out, in the order of their offsets. It fails the
// attempt of one whose timer is about to do that.
func (q *Queue) giveBack(chosen func(*Lease) bool) {
	q.applyAccepts()
	for _, l := range q.handedOut(chosen) {
		l.endIfLate()
		l.end(Ack{Type: Return})
	}
}

// handedOut returns the chosen leases that have been handed out, by offset.
func (q *Queue) handedOut(chosen func(*Lease) bool) (leases []*Lease) {
	for _, l := range q.leases {
		if l.handedOut && chosen(l) {
			leases = append(leases, l)
		}
	}
	slices.SortFunc(leases, func(a, b *Lease) int { return cmp.Compare(a.Offset, b.Offset) })
	return leases
}

// revoke ends the lease without an effect on its job.
func (l *Lease) revoke() {
	l.revoked = true
	l.end(Ack{Type: Return})
}

// end ends the lease, if it has not ended, and gives the job its next state. For a pinned lease, that waits.
func (l *Lease) end(a Ack) {
	if l.ended {
		return
	}
	if l.pins > 0 && !l.revoked {
		if l.pendingAck == nil {
			l.pendingAck = new(a)
		}
		return
	}
	q := l.Queue()
	l.ended = true
	l.member.inWork--
	delete(q.leases, leaseKey{l.partition, l.Offset})
	l.trackOverdue()
	q.stalls.NoteFreeWorker(q.now.Time)
	if l.partition.deleted {
		delete(q.orphans, l.orphanKey())
	}
	if l.timer != nil {
		q.clock.cancel(l.timer)
	}
	if l.handedOut {
		l.noteEnd(a)
		q.commitWithin(commitDelay)
	}

	// An accepted job gives waiting requests nothing to do, unless they wait for its slot, for its parent, for
	// a poison candidate's turn or for the end of a trial.
	mayUnblock := a.Type != Accept || l.job.Is(jobtable.HasSlot|jobtable.IsChild) || l.job.Crashes >= candidateAfter ||
		q.poison.blocked || l.isTrial
	if len(q.requests) > 0 && mayUnblock && !q.wakeAsked {
		q.wakeAsked = true
		q.wake()
	}
	q.poison.alone = false

	a.isCommitted = a.isCommitted || a.Type == Accept && l.job.MayStillSucceed()
	e := l.eventOf(l.withOverrun(a))
	e.doubt = l.doubtAfter(&a)
	counts := l.kind != nil && l.handedOut && (!l.job.Is(jobtable.Cancelled) || a.isCommitted)
	job := l.apply(e)
	if counts && !l.revoked {
		l.kind.countEnd(&job, &e)
	}
}

// apply has an event happen to the lease's job, unless the queue has forgotten that. It returns the result.
func (l *Lease) apply(e event) (job jobtable.Job) {
	if p := l.partition; !p.deleted && !l.revoked {
		job, _ = p.apply(l.job, l.job, e) // a job in work needs no read
	}
	return job
}

// eventOf returns the event of an acknowledgement.
func (l *Lease) eventOf(a Ack) event {
	q := l.Queue()
	kinds := [...]eventKind{
		Accept: accepted, Release: released, Reject: rejected, Return: returned, Snooze: snoozed, Suspend: suspended,
	}
	e := event{
		kind: kinds[a.Type], reason: a.Reason, isSpared: a.spared, isExtended: a.Extends, before: l.before, startedAt: l.startedAt,
		recordTime: l.recordTime, result: a.result, isCommitted: a.isCommitted,
		retryAt: q.clock.elapsedAfter(q.now, a.Delay) + l.partition.steadyShift,
	}
	switch {
	case a.Type != Suspend || l.isWoken:
	case a.Until.IsZero():
		e.until = noDeadline
	default:
		e.until = dueMillis(a.Until)
	}
	return e
}

// doubtAfter says whether the attempt that ends may have run a step without saving it. A handler reads its notes before each step.
func (l *Lease) doubtAfter(a *Ack) doubt {
	switch {
	case l.hasLostStep || l.hasReadNotes && (a.Type == Return && !a.IsOrderly || a.isSilent):
		return doubtRaised
	case l.hasSettledDoubt:
		return doubtSettled
	}
	return doubtStays
}

// dueMillis returns a time as the NotBefore of a job.
func dueMillis(t time.Time) int64 { return min(max(kafka.MillisUp(t), 0), maxDueMillis) }

// withOverrun adds to the acknowledgement of a handler that has taken too long. Its success counts. It gets no attempt
// back when its Run stops, or a job that always hangs would never be dead.
func (l *Lease) withOverrun(a Ack) Ack {
	isLate := l.overrun || l.pool != nil && l.handedOut && !l.Queue().now.Before(l.deadline)
	if !isLate || a.Type == Accept {
		return a
	}
	if !l.overrun {
		l.Queue().counts.Overruns++ // it has returned before the pool's timer has fired
	}
	reason := fmt.Sprintf("the handler took longer than MaxRunTime, %v", l.runTime)
	switch a.Type {
	case Return:
		a = Ack{Type: Release, Reason: reason}
	case Release:
		a.Reason = strings.TrimSuffix(reason+": "+a.Reason, ": ")
	}
	return a
}

// noteStart counts the wait of a lease that is handed out. Jobs have their times in ms.
func (l *Lease) noteStart(now time.Time) {
	q := l.Queue()
	l.started = now.Sub(q.clock.began)
	l.startedAt = q.now.wall + now.Sub(q.now.Time).Milliseconds()
	if l.kind != nil {
		l.kind.Delivered++
	}
	var waited time.Duration
	if due := l.partition.dueTime(&l.job); due != kafka.NoTimestamp {
		waited = min(max(kafka.Elapsed(due, q.now.wall), 0), maxDelay)
	}
	q.times.Wait.Observe(waited + now.Sub(q.now.Time))
}

// noteEnd counts the run of a lease that was handed out.
func (l *Lease) noteEnd(a Ack) {
	q := l.Queue()
	ended := a.given
	if ended == 0 {
		ended = q.now.Sub(q.clock.began)
	}
	q.times.Run.Observe(ended - l.started)
	if l.kind != nil {
		l.kind.Run.Observe(ended - l.started)
	}
}
