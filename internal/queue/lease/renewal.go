package lease

import (
	"cmp"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/queue/clock"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// MaxRunTime returns for how long an external member's heartbeats renew a lease. For a queue that only external members use, it is 0
// unless a member has set it, because those members expect Kafka's behaviour, where heartbeats renew nothing.
func MaxRunTime(settings meta.Queue) time.Duration {
	if settings.ExternalOnly || settings.MaxRunTime < 0 {
		return max(settings.MaxRunTime, 0)
	}
	return cmp.Or(settings.MaxRunTime, client.DefaultMaxRunTime) // stored settings may lack it
}

// renewal is what is known of the heartbeats and the progress of a Kafka client.
type renewal struct {
	until time.Time // see RenewUntil
	// lastAck is when the client last acknowledged a job, and lastAcked is when that job was handed out. Both count from Clock.Began.
	lastAck, lastAcked time.Duration
}

// RenewUntil renews the holder's leases up to a time, for a heartbeat. It also covers leases that the holder gets later. Heartbeats
// continue while a worker hangs, so they renew a lease only for MaxRunTime.
func (h *Holder) RenewUntil(until time.Time) { h.renewal.until = until }

// NoteAck records that the holder has got as far as this job. It needs the lock.
func (l *Lease) NoteAck() {
	q := l.queue()
	l.holder.renewal.lastAck = q.Now.Sub(q.Clock.Began)
	l.holder.renewal.lastAcked = l.started
}

// hasRunOut reports whether the lease is past its deadline. It first applies the renewal by heartbeats, so that a
// heartbeat need not visit each lease.
func (l *Lease) hasRunOut() bool {
	q := l.queue()
	if !l.isPastDeadline(q.Now.Time) {
		return false
	}

	// A prefetched job is not running yet while the worker acknowledges the jobs that came before it or with it.
	r := &l.holder.renewal
	began := l.started
	if r.lastAcked <= l.started {
		began = max(began, r.lastAck)
	}
	limit := q.Clock.Began.Add(began + l.attempt.Lost() + min(MaxRunTime(q.Settings), clock.MaxDelay))
	left := min(r.until.Sub(q.Now.Time), limit.Sub(q.Now.Time))
	if left <= 0 {
		return true
	}
	l.deadline = q.Now.Add(left)
	q.Clock.Schedule(l.timer, left)
	return false
}
