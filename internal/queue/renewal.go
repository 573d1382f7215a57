package queue

import (
	"cmp"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/meta"
)

// MaxRunTime returns for how long a remote member's heartbeats renew a lease. It is 0 for a queue that only remote
// members use, unless one has set it: they expect Kafka, where heartbeats renew nothing.
func MaxRunTime(settings meta.Queue) time.Duration {
	if settings.RemoteOnly || settings.MaxRunTime < 0 {
		return max(settings.MaxRunTime, 0)
	}
	return cmp.Or(settings.MaxRunTime, client.DefaultMaxRunTime) // earlier versions have not stored it
}

// renewal is what a session knows of its remote member's heartbeats and progress.
type renewal struct {
	until time.Time // see Heartbeat
	// The remote member has last acknowledged at lastAck, for a job that was handed out at lastAcked. Both are since
	// clock.began.
	lastAck, lastAcked time.Duration
}

// Heartbeat renews the session's leases, also those that it gets later. They hold for the queue's lease time from the
// heartbeat, or until the next one is overdue if that is later. Heartbeats go on while a worker hangs, so they renew a lease
// only for MaxRunTime.
func (s *Session) Heartbeat(at, overdue time.Time) {
	q := s.member.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	s.member.renewal.until = at.Add(min(max(q.settings.Lease, overdue.Sub(at)), maxDelay))
}

// noteAck records that the remote member has got as far as this job.
func (l *Lease) noteAck() {
	q := l.Queue()
	l.member.renewal.lastAck = q.now.Sub(q.clock.began)
	l.member.renewal.lastAcked = l.started
}

// hasRunOut reports whether the lease is past its deadline. It first applies the renewal by heartbeats, so that a
// heartbeat need not visit each lease.
func (l *Lease) hasRunOut() bool {
	q := l.Queue()
	if q.now.Before(l.deadline) {
		return false
	}

	// A job that was fetched ahead does not run while the worker acknowledges those that came before it or with it.
	r := &l.member.renewal
	began := l.started
	if r.lastAcked <= l.started {
		began = max(began, r.lastAck)
	}
	limit := q.clock.began.Add(began + min(MaxRunTime(q.settings), maxDelay))
	left := min(r.until.Sub(q.now.Time), limit.Sub(q.now.Time))
	if left <= 0 {
		return true
	}
	l.deadline = q.now.Add(left)
	q.clock.schedule(l.timer, left)
	return false
}
