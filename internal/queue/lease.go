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

	record   Record // until TakeRecord
	r        *request
	p        *partition
	was      status // before the delivery
	deadline time.Time
	timer    wheel.Timer
	ended    bool
}

// TakeRecord returns the record, once. From then on the lease does not keep the record's batch in memory.
func (l *Lease) TakeRecord() (r Record) {
	r, l.record = l.record, Record{}
	return r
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

// instant is one reading of both clocks. Records that are answered together share it, so that their runs merge.
type instant struct {
	time.Time
	wall int64 // ms
}

func (c *Coordinator) now() instant { return instant{time.Now(), c.o.Now()} }

// Answer applies all answers or none, and returns the commit that will store them. Queue.Hurry starts that at once.
// Errors: kafka.ErrLeaseLost, ErrClosed.
func (m *Member) Answer(as ...Answer) (*Commit, error) {
	q := m.q
	now := q.c.now()
	q.mu.Lock()
	defer q.mu.Unlock()
	if m.left {
		return nil, kafka.ErrClosed
	}
	for _, a := range as {
		if err := m.check(a.Lease, now.Time); err != nil {
			return nil, err
		}
	}
	for _, a := range as {
		a.Lease.end(a, now)
	}
	return q.commitWithin(commitDelay), nil
}

// Renew restarts all leases or none, and returns their deadlines. Errors: kafka.ErrLeaseLost, ErrClosed.
func (m *Member) Renew(ls ...*Lease) ([]time.Time, error) {
	now := time.Now()
	m.q.mu.Lock()
	defer m.q.mu.Unlock()
	if m.left {
		return nil, kafka.ErrClosed
	}
	for _, l := range ls {
		if err := m.check(l, now); err != nil {
			return nil, err
		}
	}
	deadlines := make([]time.Time, len(ls))
	for i, l := range ls {
		if l.r.RunTime == 0 {
			l.extend(now, m.q.settings.Lease)
		}
		deadlines[i] = l.deadline
	}
	return deadlines, nil
}

// check returns an error unless l is a lease of the member's queue that still holds.
func (m *Member) check(l *Lease, now time.Time) error {
	switch {
	case l == nil || l.p.q != m.q:
		return fmt.Errorf("%w: the delivery is not from queue %q", kafka.ErrLeaseLost, m.q.name)
	case l.ended || !now.Before(l.deadline):
		return fmt.Errorf("%w: %s offset %d, attempt %d", kafka.ErrLeaseLost, l.TopicPartition, l.Offset, l.Attempt)
	}
	return nil
}

func (l *Lease) extend(now time.Time, d time.Duration) {
	d = min(d, maxDelay)
	l.deadline = now.Add(d)
	l.p.q.c.o.Wheel.Schedule(&l.timer, d)
}

// expire runs on the lease's timer.
func (l *Lease) expire() {
	var delay time.Duration
	defer func() { // even if Backoff calls runtime.Goexit
		q := l.p.q
		q.mu.Lock()
		defer q.mu.Unlock()
		l.endIfLate(delay)
	}()
	if l.r.Backoff != nil {
		delay = l.r.Backoff(int(l.Attempt))
	}
}

// endIfLate fails the attempt if the lease has run out.
func (l *Lease) endIfLate(delay time.Duration) {
	q := l.p.q
	if l.ended || time.Now().Before(l.deadline) {
		return
	}
	a := Answer{Verdict: Release, Delay: delay, Reason: "the lease ran out"}
	if l.r.RunTime > 0 {
		a.Reason += fmt.Sprintf(": the handler took longer than MaxRunTime, %v", l.r.RunTime)
	}
	q.counts.Expired++
	l.end(a, q.c.now())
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
	p, q := l.p, l.p.q
	l.ended = true
	if l.r.ended {
		q.c.o.Wheel.Cancel(&l.timer)
		q.commitWithin(commitDelay)
	}
	delete(l.r.m.leases, l)
	q.leases--
	if len(q.requests) > 0 && (a.Verdict != Accept || q.alone || len(q.suspects) > 0) {
		q.wake()
	}
	q.alone = false
	from, to := l.Offset, l.Offset+1
	if r := p.runs.at(from); p.deleted || r == nil || r.State != meta.InWork {
		return // the record has left the log
	}
	switch {
	case a.Verdict == Accept:
		q.counts.Accepted++
		p.set(from, to, finished)
	case a.Verdict == Return:
		p.set(from, to, l.was)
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
	if delay = min(max(delay, 0), maxDelay); delay > 0 {
		delay += time.Millisecond - 1 // round up
	}
	return status{
		RecordStatus: meta.RecordStatus{Attempts: attempts, Time: now.wall, Delay: delay.Milliseconds()},
		due:          (now.Sub(q.c.began) + delay).Milliseconds(),
	}
}
