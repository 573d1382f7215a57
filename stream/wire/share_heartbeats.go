package wire

import (
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// A client sends its heartbeats in the background, on a connection of their own. They show that its worker is alive while
// the share session is silent, because the worker is busy with a job:
//
//   - They renew the session's leases; see member.Session.Heartbeat.
//   - They keep a session alive after its connection has ended. franz-go closes a connection that has been idle for 30 s, and
//     continues the same session on a new connection.

// heartbeat describes a member's latest heartbeat. The zero value stands for a client that is not a member.
type heartbeat struct {
	at                time.Time
	interval, timeout time.Duration
	renews            bool // the group allows renewals
}

// patience is how long the next heartbeat is waited for. One or two lost ones do no harm.
func (h heartbeat) patience() time.Duration { return 3 * h.interval }

// isCurrent reports whether its sender's membership has not timed out.
func (h heartbeat) isCurrent() bool { return time.Since(h.at) < h.timeout }

// isClusterQueue reports whether the client is a queue of stream/cluster. Such a queue renews its leases and waits out its backoff
// by itself, as it has to on Kafka. Early versions of it report franz-go's name as their software. The member id tells them from
// franz-go's own share consumer: both encode 16 bytes in base64, but only franz-go adds padding.
func (c *conn) isClusterQueue(memberID string) bool {
	const unpaddedLength = 22
	return c.software == kafka.RunnelClient || (c.software == franzGo && len(memberID) == unpaddedLength)
}

// lastHeartbeat returns a member's latest heartbeat, or the zero value if there is no such member.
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
	if session != nil && session.isClusterQueue && h.renews && session.mayBeReceiving() {
		session.jobs.RenewInTransit() // the queue's own renewals wait for the end of the response
	}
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

// disconnect handles a session whose connection has ended; mu is held. If the session holds jobs and its member has not timed out,
// it is kept for three heartbeat intervals. Otherwise it is abandoned at once. A worker that has died sends no further heartbeat,
// so its jobs are freed without waiting for its membership to time out.
func (s *shareSessions) disconnect(session *shareSession) {
	session.owner = nil
	if session.heartbeat.isCurrent() && session.jobs.InWork() > 0 {
		s.keepDisconnected(session, session.heartbeat.patience())
	} else {
		s.abandon(session)
	}
}

// keepDisconnected schedules the end of a session without a connection for d from now; mu is held.
func (s *shareSessions) keepDisconnected(session *shareSession, d time.Duration) {
	session.deadline = time.Now().Add(d)
	if session.timer == nil {
		session.timer = time.AfterFunc(d, func() { s.expire(session) })
	} else {
		session.timer.Reset(d)
	}
}

// expire abandons a session that is still disconnected at its deadline. It runs on the session's timer, and checks again because a
// heartbeat or a request may have arrived while it waited for the lock.
func (s *shareSessions) expire(session *shareSession) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if session.owner == nil && !time.Now().Before(session.deadline) {
		s.abandon(session)
	}
}

// mayBeReceiving reports whether the last response would still be far from complete over half of 128 kbit/s. The session's connection
// may be dead while its heartbeats arrive, so they must not hold its jobs for longer. shareSessions.mu is held.
func (s *shareSession) mayBeReceiving() bool {
	const bytesPerSecond, shortestLease = 8000, 15 * time.Second
	transit := time.Duration(s.lastResponse.Load()/bytesPerSecond) * time.Second
	elapsed := time.Since(s.lastUsed)
	return elapsed > time.Second && elapsed < transit-shortestLease
}
