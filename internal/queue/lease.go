package queue

import (
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/wheel"
)

// maxDelay caps leases and delays, so that sums of times do not overflow.
const maxDelay = 100 * 365 * 24 * time.Hour

// Lease is the right to answer for one delivery of a record. Its exported fields do not change.
type Lease struct {
	kafka.TopicPartition
	Offset        int64
	LeaderEpoch   int32
	Attempt       int32
	FirstDeadline time.Time // its end unless it is renewed

	record    Record // until TakeRecord
	request   *request
	partition *partition
	before    status // of the record, which Return gives it again
	deadline  time.Time
	timer     wheel.Timer
	ended     bool
}

func (l *Lease) queue() *Queue { return l.partition.queue }

// TakeRecord returns the record, once. From then on the lease does not keep the record's batch in memory.
func (l *Lease) TakeRecord() Record {
	record := l.record
	l.record = Record{}
	return record
}

// Verdict says what becomes of a leased record.
type Verdict int8

const (
	// Accept finishes it.
	Accept Verdict = iota
	// Release makes it available after a delay, or dead if that was its last attempt.
	Release
	// Reject makes it dead.
	Reject
	// Return makes it available and gives its attempt back.
	Return
)

// Answer ends a lease.
type Answer struct {
	Lease   *Lease
	Verdict Verdict
	Delay   time.Duration // for Release
	Reason  string        // kept if the record dies; see MaxReason
}

// Answer applies all answers or none, and returns the commit that will store them. Queue.Hurry starts that at once.
// Errors: kafka.ErrLeaseLost, ErrClosed.
func (m *Member) Answer(answers ...Answer) (*Commit, error) {
	q := m.queue
	now := q.clock.now()
	q.mu.Lock()
	defer q.mu.Unlock()
	if m.left {
		return nil, kafka.ErrClosed
	}
	for _, a := range answers {
		if err := m.check(a.Lease, now.Time); err != nil {
			return nil, err
		}
	}

	for _, a := range answers {
		a.Lease.end(a, now)
	}
	return q.commitWithin(commitDelay), nil
}

// Renew restarts all leases or none, and returns their deadlines. Errors: kafka.ErrLeaseLost, ErrClosed.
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
	}

	deadlines := make([]time.Time, len(leases))
	for i, l := range leases {
		if l.request.RunTime == 0 {
			l.extend(now, m.queue.settings.Lease)
		}
		deadlines[i] = l.deadline
	}
	return deadlines, nil
}

// check returns an error unless l is a lease of the member's queue that still holds.
func (m *Member) check(l *Lease, now time.Time) error {
	switch {
	case l == nil || l.queue() != m.queue:
		return fmt.Errorf("%w: the delivery is not from queue %q", kafka.ErrLeaseLost, m.queue.name)
	case l.ended || !now.Before(l.deadline):
		return fmt.Errorf("%w: %s offset %d, attempt %d", kafka.ErrLeaseLost, l.TopicPartition, l.Offset, l.Attempt)
	}
	return nil
}

// extend has the lease run out d after now. Other queues call this the visibility timeout.
func (l *Lease) extend(now time.Time, d time.Duration) {
	d = min(d, maxDelay)
	l.deadline = now.Add(d)
	q := l.queue()
	q.clock.schedule(&l.timer, d)
}

// expire runs on the lease's timer. Backoff is code of the application, so it is called before the lock is taken.
func (l *Lease) expire() {
	var delay time.Duration
	defer func() { // even if Backoff calls runtime.Goexit
		q := l.queue()
		q.mu.Lock()
		defer q.mu.Unlock()
		l.endIfLate(delay)
	}()
	if l.request.Backoff != nil {
		delay = l.request.Backoff(int(l.Attempt))
	}
}

// endIfLate fails the attempt if the lease has run out.
func (l *Lease) endIfLate(delay time.Duration) {
	q := l.queue()
	if l.ended || time.Now().Before(l.deadline) {
		return
	}

	a := Answer{Verdict: Release, Delay: delay, Reason: "the lease ran out"}
	if l.request.RunTime > 0 {
		a.Reason += fmt.Sprintf(": the handler took longer than MaxRunTime, %v", l.request.RunTime)
	}
	q.counts.Expired++
	l.end(a, q.clock.now())
}

// giveBack returns the record of a lease that has been handed out, unless its timer is about to fail the attempt.
func (l *Lease) giveBack() {
	l.endIfLate(0)
	l.end(Answer{Verdict: Return}, instant{})
}

// end ends the lease, if it has not ended, and gives the record its next status.
func (l *Lease) end(a Answer, now instant) {
	if l.ended {
		return
	}
	q := l.queue()
	l.ended = true
	if l.request.ended { // otherwise the lease has not been handed out, and has no timer
		q.clock.cancel(&l.timer)
		q.commitWithin(commitDelay)
	}
	member := l.request.member
	delete(member.leases, l)
	q.leases--

	// An accepted record gives waiting requests nothing to do, unless they wait for a suspect's turn or for its end.
	mayUnblock := a.Verdict != Accept || q.alone || len(q.suspects) > 0
	if len(q.requests) > 0 && mayUnblock {
		q.wake()
	}
	q.alone = false

	l.applyVerdict(a, now)
}

// applyVerdict gives the record of a lease that has ended its next status.
func (l *Lease) applyVerdict(a Answer, now instant) {
	p := l.partition
	q := p.queue
	from, to := l.Offset, l.Offset+1
	if r := p.runs.at(from); p.deleted || r == nil || r.State != meta.InWork {
		return // the record has left the log
	}

	switch {
	case a.Verdict == Accept:
		q.counts.Accepted++
		p.set(from, to, finished)
	case a.Verdict == Return:
		p.set(from, to, l.before)
		p.schedule()
	case a.Verdict == Reject || q.exhausted(l.Attempt):
		p.kill(from, to, l.Attempt, a.Reason, now.wall)
	default:
		q.counts.Released++
		p.set(from, to, q.released(l.Attempt, a.Delay, now))
		p.schedule()
	}
}

// released returns the status of a record that is due again after a delay.
func (q *Queue) released(attempts int32, delay time.Duration, now instant) status {
	delay = min(max(delay, 0), maxDelay)
	if delay > 0 {
		delay += time.Millisecond - 1 // round up
	}
	return status{
		RecordStatus: meta.RecordStatus{Attempts: attempts, Time: now.wall, Delay: delay.Milliseconds()},
		due:          q.clock.elapsedAt(now, delay),
	}
}
