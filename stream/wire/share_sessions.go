package wire

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/queue/member"
)

// maxShareSessions limits a server's share sessions (group.share.max.share.sessions).
const maxShareSessions = 2000

// shareSessions is the share sessions of a server.
type shareSessions struct {
	mu  sync.Mutex // it comes before a queue's lock
	all map[shareKey]*shareSession
}

// shareSession is the jobs that a member holds, and the partitions that it fetches from. Any connection may use it. It ends with
// the connection that owns it, unless the member's heartbeats keep it alive.
type shareSession struct {
	key            shareKey
	queue          *queue.Queue
	jobs           *member.Session
	isClusterQueue bool

	hasAcknowledged atomic.Bool  // its worker has accepted, rejected or released a job
	lastResponse    atomic.Int64 // the bytes of the jobs in it; 0 from the next request on

	// shareSessions.mu guards these.
	epoch      int32 // of the next request
	partitions sharePartitions
	lastUsed   time.Time // when it last got or acknowledged a job
	heartbeat  heartbeat
	owner      *conn     // nil: it has lost its connection, and waits for a request on another
	deadline   time.Time // of that wait
	timer      *time.Timer
}

// sharePartitions is a set of partitions by topic id.
type sharePartitions map[[16]byte]map[int32]bool

// set adds or removes partitions of one topic. It changes a copy of the topic's set, which a waiting request may read.
func (s sharePartitions) set(topic [16]byte, partitions []int32, wanted bool) {
	if !slices.ContainsFunc(partitions, func(n int32) bool { return s[topic][n] != wanted }) {
		return
	}
	changed := map[int32]bool{}
	maps.Copy(changed, s[topic])
	for _, n := range partitions {
		if wanted {
			changed[n] = true
		} else {
			delete(changed, n)
		}
	}
	s[topic] = changed
}

var errNoShareSession = refusef(kerr.ShareSessionNotFound, "the share session has ended, or was never opened")

// openShareSession opens a member's session. It replaces an earlier one, whose jobs the client has forgotten.
func (c *conn) openShareSession(key shareKey) (*shareSession, error) {
	q, err := c.shareGroup(key.group)
	if err != nil {
		return nil, err
	}
	session, err := c.addShareSession(q, key)
	if err == nil {
		c.shareSessions.noteHeartbeat(key, c.shareMembers.lastHeartbeat(key))
	}
	return session, err
}

func (c *conn) addShareSession(q *queue.Queue, key shareKey) (*shareSession, error) {
	sessions := &c.shareSessions
	sessions.mu.Lock()
	defer sessions.mu.Unlock()
	old := sessions.all[key]
	if old == nil && len(sessions.all) >= maxShareSessions {
		return nil, refusef(kerr.ShareSessionLimitReached, "the server has %d share sessions", maxShareSessions)
	}
	jobs, err := q.OpenSession(key.member)
	if err != nil {
		return nil, err
	}
	if old != nil {
		sessions.abandon(old)
	}

	session := &shareSession{
		key: key, queue: q, jobs: jobs, isClusterQueue: c.isClusterQueue(key.member), owner: c,
		epoch: kafka.NextEpoch(openingEpoch), partitions: sharePartitions{},
	}
	if sessions.all == nil {
		sessions.all = map[shareKey]*shareSession{}
	}
	sessions.all[key] = session
	c.hasShareSessions = true
	return session, nil
}

// resumeShareSession returns a member's session, if the session expects a request with this epoch. For closingEpoch, the caller
// must close the session afterwards.
func (c *conn) resumeShareSession(key shareKey, epoch int32) (*shareSession, error) {
	c.shareSessions.mu.Lock()
	defer c.shareSessions.mu.Unlock()
	session := c.shareSessions.all[key]
	switch {
	case session == nil:
		return nil, errNoShareSession
	case epoch == closingEpoch:
	case epoch != session.epoch:
		return nil, refusef(kerr.InvalidShareSessionEpoch, "the session's epoch is %d, not %d", session.epoch, epoch)
	default:
		session.epoch = kafka.NextEpoch(epoch)
	}
	session.lastResponse.Store(0)
	if session.owner == nil {
		session.owner = c
		c.hasShareSessions = true
	}
	return session, nil
}

// close ends a session at the client's request. The jobs that the session still holds get their attempts back. The exception is a
// session that has never acknowledged a job: its worker may be failing on one of those jobs, and would receive that job forever.
func (s *shareSessions) close(session *shareSession) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if session.hasAcknowledged.Load() {
		session.jobs.Close()
	} else {
		session.jobs.Abandon()
	}
	s.remove(session)
}

// abandon ends a session whose worker is gone; mu is held. One of its jobs may have killed the worker.
func (s *shareSessions) abandon(session *shareSession) {
	session.jobs.Abandon()
	s.remove(session)
}

// remove forgets a session that has ended; mu is held.
func (s *shareSessions) remove(session *shareSession) {
	if session.timer != nil {
		session.timer.Stop()
	}
	if s.all[session.key] == session {
		delete(s.all, session.key)
	}
}

// closeAll ends the sessions of a server that has closed. That costs their jobs no attempt.
func (s *shareSessions) closeAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, session := range s.all {
		session.jobs.Close()
		s.remove(session)
	}
}

// endShareSessions disconnects the share sessions that this connection owns, when the connection has ended. If the server is
// closing, it leaves them to closeAll.
func (c *conn) endShareSessions() {
	if !c.hasShareSessions || c.Server.ctx.Err() != nil {
		return
	}
	sessions := &c.shareSessions
	sessions.mu.Lock()
	defer sessions.mu.Unlock()
	for _, session := range sessions.all {
		if session.owner == c {
			sessions.disconnect(session)
		}
	}
}

// noteUse records that the session has just got or acknowledged a job.
func (s *shareSessions) noteUse(session *shareSession) {
	s.mu.Lock()
	defer s.mu.Unlock()
	session.lastUsed = time.Now()
}

// updatePartitions applies a request to the session's partitions, and returns a copy of them. It keeps only those that
// exist, and reports the others in the response.
func (c *conn) updatePartitions(session *shareSession, req *kmsg.ShareFetchRequest, out *shareResponse) sharePartitions {
	added := map[[16]byte][]int32{}
	for _, t := range req.Topics {
		for _, p := range t.Partitions {
			_, err := c.sharePartition(t.TopicID, p.Partition)
			out.partition(t.TopicID, p.Partition).ErrorCode = errorCode(err)
			if err == nil {
				added[t.TopicID] = append(added[t.TopicID], p.Partition)
			}
		}
	}
	forgotten := map[[16]byte][]int32{}
	for _, t := range req.ForgottenTopicsData {
		forgotten[t.TopicID] = append(forgotten[t.TopicID], t.Partitions...)
	}

	c.shareSessions.mu.Lock()
	defer c.shareSessions.mu.Unlock()
	for id, partitions := range added {
		session.partitions.set(id, partitions, true)
	}
	for id, partitions := range forgotten {
		session.partitions.set(id, partitions, false)
	}
	for id, partitions := range session.partitions {
		if c.b.Catalog.TopicByID(id) != nil {
			continue
		}
		for n := range partitions {
			out.partition(id, n).ErrorCode = kerr.UnknownTopicID.Code
		}
		delete(session.partitions, id)
	}
	return maps.Clone(session.partitions)
}

// sharePartition returns the name of a partition, if it exists.
func (c *conn) sharePartition(topic [16]byte, n int32) (kafka.TopicPartition, error) {
	t, err := (&topicRef{id: topic, byID: true}).resolve(c.b.Catalog)
	if err != nil {
		return kafka.TopicPartition{}, err
	}
	if n < 0 || int(n) >= t.PartitionCount() {
		return kafka.TopicPartition{}, kafka.ErrUnknownTopic
	}
	return kafka.TopicPartition{Topic: t.Name(), Partition: n}, nil
}
