package wire

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/queue/member"
)

// A share group (KIP-932) is one of the engine's queues, and its members are that queue's external members.
//
//	share_members.go     a group's members, and their topics
//	share_sessions.go    which connection holds a member's jobs
//	share_heartbeats.go  how a member's heartbeats keep its jobs
//	share_fetch.go       jobs on their way out
//	share_acks.go        acknowledgements on their way in
//	share_configs.go     a group's settings
//	share_start.go       where a group begins in a topic
//	share_admin.go       descriptions and offsets
var shareAPIs = []api{
	handler(1, 1, (*conn).shareGroupHeartbeat),
	handler(1, 1, (*conn).shareGroupDescribe),
	handler(1, 2, (*conn).shareFetch),
	handler(1, 2, (*conn).shareAcknowledge),
	inTurn(groupTurns, handler(0, 1, (*conn).describeShareGroupOffsets)),
	durable(inTurn(groupTurns, handler(0, 0, (*conn).alterShareGroupOffsets))),
	durable(inTurn(groupTurns, handler(0, 0, (*conn).deleteShareGroupOffsets))),
}

// The epochs with which a member or a session begins and ends.
const (
	openingEpoch = 0
	closingEpoch = -1
)

// shareKey names a member, and also its session.
type shareKey struct{ group, member string }

// check refuses the names that a member cannot have.
func (k shareKey) check() error {
	switch {
	case strings.TrimSpace(k.group) == "":
		return refusef(kerr.InvalidRequest, "the group id is empty")
	case strings.TrimSpace(k.member) == "":
		return refusef(kerr.InvalidRequest, "the member id is empty")
	case len(k.member) > maxMemberName || !storable(k.member):
		return refusef(kerr.InvalidRequest, "the member id is not UTF-8, or has more than %d bytes", maxMemberName)
	}
	return checkShareGroupName(k.group)
}

func checkShareGroupName(name string) error {
	if !storable(name) {
		return refusef(kerr.InvalidGroupID, "the group id is not UTF-8, or too long")
	}
	return queue.CheckName(name)
}

// shareGroup finds a queue. Its error is Kafka's, which does not tell a missing group from one of another type.
func (c *conn) shareGroup(name string) (*queue.Queue, error) {
	if q := c.b.Queues().Queue(name); q != nil {
		return q, nil
	}
	return nil, refusef(kerr.GroupIDNotFound, "Group %s not found, or it is not a share group.", kafka.Printable(name))
}

// ensureShareGroup finds a queue, or creates it with Kafka's defaults.
func (c *conn) ensureShareGroup(name string) (*queue.Queue, error) {
	q, err := c.b.Queues().Ensure(c.ctx, name, newShareGroup())
	if errors.Is(err, kafka.ErrInconsistentProtocol) {
		return nil, notAShareGroup(name)
	}
	return q, err
}

func notAShareGroup(name string) error {
	return refusef(kerr.GroupIDNotFound, "Group %s is not a share group.", kafka.Printable(name))
}

// shareMembers is the members that send their heartbeats to one server. They are not stored: after a restart a client
// learns that it is unknown, and joins again.
type shareMembers struct {
	mu  sync.Mutex // guards the members too; it comes before shareSessions.mu and a queue's lock
	all map[shareKey]*shareMember
}

// shareMember is assigned all partitions of its topics. The queue decides which member gets a job.
type shareMember struct {
	remote               *queue.Member
	rack                 string
	topics               []string // sorted
	assigned             []shareAssignment
	epoch, previousEpoch int32
	heartbeat            heartbeat
	timer                *time.Timer
}

// shareAssignment is all partitions of a topic.
type shareAssignment struct {
	topic string
	id    [16]byte
	count int
}

func (a shareAssignment) partitions() []int32 {
	all := make([]int32, a.count)
	for i := range all {
		all[i] = int32(i)
	}
	return all
}

// assignmentIn returns all partitions of the topics. It leaves out the topics that do not exist.
func (c *conn) assignmentIn(topics []string) (assigned []shareAssignment) {
	for _, name := range topics {
		if t, err := c.b.Catalog.Topic(name); err == nil {
			assigned = append(assigned, shareAssignment{name, t.ID(), t.PartitionCount()})
		}
	}
	return assigned
}

func (c *conn) shareGroupHeartbeat(req *kmsg.ShareGroupHeartbeatRequest, resp *kmsg.ShareGroupHeartbeatResponse) {
	key := shareKey{req.GroupID, req.MemberID}
	err := checkShareHeartbeat(key, req)
	switch {
	case err != nil:
	case req.MemberEpoch == closingEpoch:
		resp.MemberEpoch = closingEpoch
		err = c.leaveShareGroup(key)
	default:
		if err = c.subscribe(key, req); err == nil {
			err = c.keepShareMember(key, req, resp)
		}
	}
	if errors.Is(err, kafka.ErrInvalidConfig) { // a heartbeat has no such code
		err = refusef(kerr.InvalidRequest, "%v", err)
	}
	resp.ErrorCode, resp.ErrorMessage = coordinatorCode(err), errorMessage(err)
	if err == nil {
		resp.MemberID = &req.MemberID
	} else {
		resp.MemberEpoch = 0
	}
}

func checkShareHeartbeat(key shareKey, req *kmsg.ShareGroupHeartbeatRequest) error {
	switch rack := req.RackID; {
	case rack != nil && (strings.TrimSpace(*rack) == "" || len(*rack) > maxMemberName || !storable(*rack)):
		return refusef(kerr.InvalidRequest, "the rack is not 1 to %d bytes of UTF-8", maxMemberName)
	case req.MemberEpoch < closingEpoch:
		return refusef(kerr.InvalidRequest, "%d is not a member epoch", req.MemberEpoch)
	case req.MemberEpoch == openingEpoch && len(req.SubscribedTopicNames) == 0:
		return refusef(kerr.InvalidRequest, "a join needs topics")
	}
	return key.check()
}

// findShareMember returns the member that may send a heartbeat with that epoch; shareMembers.mu is held.
func (c *conn) findShareMember(key shareKey, epoch int32) (*shareMember, error) {
	m := c.shareMembers.all[key]
	switch {
	case m == nil:
		if _, err := c.shareGroup(key.group); err != nil {
			return nil, err
		}
		return nil, refusef(kerr.UnknownMemberID, "Member %s is not a member of group %s.", key.member, key.group)
	case epoch > openingEpoch && epoch != m.epoch && epoch != m.previousEpoch: // a response may have been lost
		return nil, refusef(kerr.FencedMemberEpoch, "the member's epoch is %d, not %d; join again", m.epoch, epoch)
	}
	return m, nil
}

func (c *conn) leaveShareGroup(key shareKey) error {
	members := &c.shareMembers
	members.mu.Lock()
	defer members.mu.Unlock()
	_, err := c.findShareMember(key, closingEpoch)
	if err == nil {
		members.remove(key)
	}
	return err
}

// subscribe makes the sender an external member of the queue, or a new one if its topics have changed.
func (c *conn) subscribe(key shareKey, req *kmsg.ShareGroupHeartbeatRequest) error {
	// An invalid name is dropped, which has the same effect as a topic that is never created.
	topics := slices.DeleteFunc(slices.Clone(req.SubscribedTopicNames), func(name string) bool {
		return kafka.CheckTopicName(name) != nil
	})
	slices.Sort(topics)
	topics = slices.Compact(topics)
	remote := member.External{ID: key.member, ClientID: c.memberName(), Host: c.clientHost, Rack: orEmpty(req.RackID)}

	members := &c.shareMembers
	members.mu.Lock()
	m, err := c.findShareMember(key, req.MemberEpoch)
	isUnchanged := m != nil && (req.SubscribedTopicNames == nil || slices.Equal(m.topics, topics))
	if m != nil && req.RackID == nil {
		remote.Rack = m.rack
	}
	members.mu.Unlock()
	if isUnchanged || (err != nil && req.MemberEpoch != openingEpoch) {
		return err
	}

	q, err := c.ensureShareGroup(key.group)
	if err != nil {
		return err
	}
	settings, size := q.Use()
	if m == nil && size >= maxGroupSize {
		return refusef(kerr.GroupMaxSizeReached, "the group has %d members", size)
	}
	starts, err := c.startOffsets(key.group, settings, topics)
	if err != nil {
		return err
	}
	joined, err := q.JoinExternal(c.ctx, queue.ExternalJoin{External: remote, Topics: topics, Starts: starts})
	if err != nil {
		return err
	}
	members.put(key, joined, remote.Rack, topics)
	return nil
}

// put adds a member, or replaces its subscription. The caller must then call keepShareMember, which sets the member's timeout.
func (s *shareMembers) put(key shareKey, remote *queue.Member, rack string, topics []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.all == nil {
		s.all = map[shareKey]*shareMember{}
	}
	m := s.all[key]
	if m == nil {
		m = new(shareMember)
		m.timer = time.AfterFunc(time.Minute, func() { s.expire(key) })
		s.all[key] = m
	} else {
		m.remote.Leave()
	}
	m.remote = remote
	m.rack = rack
	m.topics = topics
	remote.SetEpoch(m.epoch)
}

// keepShareMember restarts a member's timeout, and tells it of changes to its topics.
func (c *conn) keepShareMember(
	key shareKey, req *kmsg.ShareGroupHeartbeatRequest, resp *kmsg.ShareGroupHeartbeatResponse,
) error {
	c.shareMembers.mu.Lock()
	defer c.shareMembers.mu.Unlock()
	m, err := c.findShareMember(key, req.MemberEpoch)
	if err != nil {
		return err
	}
	settings, _ := m.remote.Queue().Use()
	timeout, interval := c.shareTimes(settings)
	m.heartbeat = heartbeat{at: time.Now(), interval: interval, timeout: timeout, renews: allowsRenewals(settings)}
	m.timer.Reset(timeout)
	c.shareSessions.noteHeartbeat(key, m.heartbeat)

	if assigned := c.assignmentIn(m.topics); m.epoch == openingEpoch || !slices.Equal(assigned, m.assigned) {
		m.assigned = assigned
		m.previousEpoch = req.MemberEpoch
		m.epoch = kafka.NextEpoch(m.epoch)
		m.remote.SetEpoch(m.epoch)
	}
	resp.MemberEpoch = m.epoch
	resp.HeartbeatIntervalMillis = int32(interval.Milliseconds())
	if req.MemberEpoch != m.epoch || req.SubscribedTopicNames != nil {
		resp.Assignment = new(kmsg.ShareGroupHeartbeatResponseAssignment)
		for _, a := range m.assigned {
			resp.Assignment.TopicPartitions = append(resp.Assignment.TopicPartitions,
				kmsg.ShareGroupHeartbeatResponseAssignmentTopicPartition{TopicID: a.id, Partitions: a.partitions()})
		}
	}
	return nil
}

// expire removes a member whose session has timed out. It runs on the member's timer, and checks again because a heartbeat may have
// arrived while it waited for the lock.
func (s *shareMembers) expire(key shareKey) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if m := s.all[key]; m != nil && !m.heartbeat.isCurrent() {
		s.remove(key)
	}
}

// remove ends a membership; mu is held. The member's jobs stay with its session.
func (s *shareMembers) remove(key shareKey) {
	m := s.all[key]
	m.timer.Stop()
	m.remote.Leave()
	delete(s.all, key)
}

func (s *shareMembers) removeAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for key := range s.all {
		s.remove(key)
	}
}
