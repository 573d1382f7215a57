package wire

import (
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// A client sends its heartbeats in the background, on a connection of their own. They show that its worker is alive while
// the share session is silent, because the worker is busy with a job:
//
//   - They renew the session's leases; see member.Session.Heartbeat.
//   - They keep a session whose connection has ended. franz-go closes one that has been idle for 30 s, and goes on with
//     the same session on a new one.

// heartbeat is a member's last one. The zero value stands for a client that is not a member.
type heartbeat struct {
	at                time.Time
	interval, timeout time.Duration
	renews            bool // the group allows renewals
}

// patience is how long the next heartbeat is waited for. One or two lost ones do no harm.
func (h heartbeat) patience() time.Duration { return 3 * h.interval }

// isCurrent reports whether its sender's membership has not timed out.
func (h heartbeat) isCurrent() bool { return time.Since(h.at) < h.timeout }

// isClusterQueue reports whether the client is a queue of stream/cluster. That renews its leases and waits out its backoff
// by itself, as it has to on Kafka. Its first versions give franz-go's name for their software. They differ from franz-go's
// own share consumer in the member id: both write 16 bytes in base64, and only franz-go adds the padding.
func (c *conn) isClusterQueue(memberID string) bool {
	const unpaddedLength = 22
	return c.software == kafka.RunnelClient || c.software == franzGo && len(memberID) == unpaddedLength
}

// lastHeartbeat returns that of a member, or the zero value.
func (s *shareMembers) lastHeartbeat(key shareKey) heartbeat {
	s.mu.Lock()
	defer s.mu.Unlock()
	if m := s.all[key]; m != nil {
		return m.heartbeat
	}
	return heartbeat{}
}

// noteHeartbeat passes a member's heartbeat on to its session, if it has one.
func (s *shareSessions) noteHeartbeat(key shareKey, h heartbeat) {
	s.mu.Lock()
	defer s.mu.Unlock()
	session := s.all[key]
	if session == nil || session.isClusterQueue || h.at.Before(session.heartbeat.at) {
		return
	}
	session.heartbeat = h
	if h.renews {
		session.jobs.Heartbeat(h.at, h.at.Add(h.patience()))
	}
	if session.owner == nil {
		s.keepDisconnected(session, h.timeout)
	}
}

// disconnect follows the end of a session's connection; mu is held. A worker that has died sends no further heartbeat, so
// its jobs do not have to wait until its membership times out.
func (s *shareSessions) disconnect(session *shareSession) {
	session.owner = nil
	if session.heartbeat.isCurrent() && session.jobs.InWork() > 0 {
		s.keepDisconnected(session, session.heartbeat.patience())
	} else {
		s.abandon(session)
	}
}

// keepDisconnected has a session without a connection end after d; mu is held.
func (s *shareSessions) keepDisconnected(session *shareSession, d time.Duration) {
	session.deadline = time.Now().Add(d)
	if session.timer == nil {
		session.timer = time.AfterFunc(d, func() { s.expire(session) })
	} else {
		session.timer.Reset(d)
	}
}

// expire runs on a session's timer. A heartbeat or a request may have come while it waited for the lock.
func (s *shareSessions) expire(session *shareSession) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if session.owner == nil && !time.Now().Before(session.deadline) {
		s.abandon(session)
	}
}
