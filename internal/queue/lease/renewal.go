package lease

import (
	"cmp"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/queue/clock"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// MaxRunTime returns for how long an external member's heartbeats renew a lease. It is 0 for a queue that only external
// members use, unless one has set it: they expect Kafka, where heartbeats renew nothing.
func MaxRunTime(settings meta.Queue) time.Duration {
	if settings.ExternalOnly || settings.MaxRunTime < 0 {
		return max(settings.MaxRunTime, 0)
	}
	return cmp.Or(settings.MaxRunTime, client.DefaultMaxRunTime) // earlier versions have not stored it
}

// renewal is what is known of the heartbeats and the progress of a Kafka client.
type renewal struct {
	until time.Time // see RenewUntil
	// It has last acknowledged at lastAck, for a job that was handed out at lastAcked. Both are since
	// Clock.Began.
	lastAck, lastAcked time.Duration
}

// RenewUntil has a heartbeat renew the holder's leases, also those that it gets later. Heartbeats go on while a worker hangs,
// so they renew a lease only for MaxRunTime.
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
	if q.Now.Before(l.deadline) {
		return false
	}

	// A job that was fetched ahead does not run while the worker acknowledges those that came before it or with it.
	r := &l.holder.renewal
	began := l.started
	if r.lastAcked <= l.started {
		began = max(began, r.lastAck)
	}
	limit := q.Clock.Began.Add(began + min(MaxRunTime(q.Settings), clock.MaxDelay))
	left := min(r.until.Sub(q.Now.Time), limit.Sub(q.Now.Time))
	if left <= 0 {
		return true
	}
	l.deadline = q.Now.Add(left)
	q.Clock.Schedule(l.timer, left)
	return false
}
