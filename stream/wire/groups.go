package wire

import (
	"bytes"
	"cmp"
	"errors"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/kafka"
)

var groupAPIs = []api{
	handler(0, 6, (*conn).findCoordinator),
	handler(0, 9, (*conn).joinGroup),
	handler(0, 5, (*conn).syncGroup),
	handler(0, 4, (*conn).heartbeat),
	handler(0, 5, (*conn).leaveGroup),
	inTurn(groupTurns, handler(0, 6, (*conn).describeGroups)),
	inTurn(groupTurns, handler(0, 5, (*conn).listGroups)),
	durable(inTurn(groupTurns, handler(0, 2, (*conn).deleteGroups))),
	handler(0, 1, (*conn).consumerGroupHeartbeat),
	handler(0, 1, (*conn).consumerGroupDescribe),
}

// Limits of what a client can make the coordinators keep. maxDecoded limits metadata and assignments.
const (
	maxName       = 32000 // bytes; a member id, which adds a suffix, must fit the 15 bits of older versions
	maxMemberName = 255   // bytes of the client id that a member is shown with
	maxGroupSize  = 2000  // members, and ids that were handed out
	maxProtocols  = 32    // of one member
)

// storable reports whether the names survive the metadata store and fit a response of every version.
func storable(names ...string) bool {
	for _, n := range names {
		if len(n) > maxName || !utf8.ValidString(n) {
			return false
		}
	}
	return true
}

// coordinatorCode returns Kafka's code for the error of a group or transaction request. Clients treat an unexpected code there as
// fatal, so all temporary errors become COORDINATOR_NOT_AVAILABLE, which they retry.
func coordinatorCode(err error) int16 {
	code := errorCode(err)
	if code == kerr.KafkaStorageError.Code || code == kerr.RequestTimedOut.Code || errors.Is(err, kafka.ErrOutcomeUnknown) {
		return kerr.CoordinatorNotAvailable.Code
	}
	return code
}

func memberOf(name, member string, instance *string, generation int32) group.Identity {
	return group.Identity{Group: name, MemberID: member, InstanceID: orEmpty(instance), Generation: generation}
}

// memberName returns the client id that a member is shown with.
func (c *conn) memberName() string {
	return strings.ToValidUTF8(c.clientID[:min(len(c.clientID), maxMemberName)], "?")
}

func (c *conn) findCoordinator(req *kmsg.FindCoordinatorRequest, resp *kmsg.FindCoordinatorResponse) {
	resp.NodeID = nodeID
	resp.Host = c.host
	resp.Port = c.port
	if t := req.CoordinatorType; t != 0 && t != 1 && (t != 2 || req.Version < 6) { // group, transaction, share
		resp.NodeID = -1
		resp.Host = ""
		resp.Port = -1
		resp.ErrorCode, resp.ErrorMessage = kerr.InvalidRequest.Code, new("unknown type of coordinator")
	}
	for _, key := range req.CoordinatorKeys {
		resp.Coordinators = append(resp.Coordinators, kmsg.FindCoordinatorResponseCoordinator{
			Key: key, NodeID: resp.NodeID, Host: resp.Host, Port: resp.Port,
			ErrorCode: resp.ErrorCode, ErrorMessage: resp.ErrorMessage,
		})
	}
}

func (c *conn) joinGroup(req *kmsg.JoinGroupRequest, resp *kmsg.JoinGroupResponse) {
	j := group.Joined{MemberID: req.MemberID, Generation: -1}
	if j.Err = checkJoin(req); j.Err == nil {
		j = c.awaitJoin(c.joinRequest(req))
	}
	if j.SkipAssignment && req.Version < 9 {
		// An older client skips the assignment only if it takes itself for a follower.
		j.Leader, j.Members = j.Leader+"-before", nil
	}
	resp.ErrorCode = coordinatorCode(j.Err)
	resp.Generation = j.Generation
	resp.MemberID = j.MemberID
	resp.LeaderID = j.Leader
	resp.ProtocolType = orNull(j.ProtocolType)
	resp.Protocol = orNull(j.Protocol)
	resp.SkipAssignment = j.SkipAssignment
	for _, m := range j.Members {
		resp.Members = append(resp.Members, kmsg.JoinGroupResponseMember{
			MemberID: m.ID, InstanceID: orNull(m.InstanceID), ProtocolMetadata: m.Metadata,
		})
	}
}

func checkJoin(req *kmsg.JoinGroupRequest) error {
	if !storable(req.Group) {
		return kafka.ErrInvalidGroup
	}
	ok := storable(orEmpty(req.InstanceID), req.ProtocolType)
	for _, p := range req.Protocols {
		ok = ok && storable(p.Name)
	}
	if !ok || len(req.Protocols) > maxProtocols {
		return kerr.InvalidRequest
	}
	return nil
}

func (c *conn) joinRequest(req *kmsg.JoinGroupRequest) group.JoinRequest {
	r := group.JoinRequest{
		Group: req.Group, MemberID: req.MemberID, InstanceID: orEmpty(req.InstanceID), ProtocolType: req.ProtocolType,
		ClientID: c.memberName(), Host: c.clientHost,
		SessionTimeout:  time.Duration(req.SessionTimeoutMillis) * time.Millisecond,
		RequireMemberID: req.Version >= 4, InitialDelay: c.o.InitialRebalanceDelay, MaxSize: maxGroupSize,
	}
	r.RebalanceTimeout = cmp.Or(time.Duration(max(req.RebalanceTimeoutMillis, 0))*time.Millisecond, r.SessionTimeout)
	for _, p := range req.Protocols {
		// A copy, so that the member does not keep the whole request alive.
		r.Protocols = append(r.Protocols, group.Protocol{Name: p.Name, Metadata: bytes.Clone(p.Metadata)})
	}
	return r
}

// awaitJoin joins the group, and waits for the next generation. If the connection ends first, the member stays for its session
// timeout, and may continue on another connection. A new member that has not learned its id yet cannot continue, and is removed at
// once.
func (c *conn) awaitJoin(r group.JoinRequest) group.Joined {
	done := make(chan group.Joined, 1)
	id := c.groups.Join(r, func(j group.Joined) { done <- j })
	select {
	case j := <-done:
		return j
	case <-c.ctx.Done():
	}
	if id != "" && r.MemberID == "" && r.InstanceID == "" {
		_ = c.b.Groups().Leave(r.Group, id, "") // it may be gone already
	}
	return group.Joined{Err: c.ctx.Err(), MemberID: r.MemberID, Generation: -1}
}

func (c *conn) syncGroup(req *kmsg.SyncGroupRequest, resp *kmsg.SyncGroupResponse) {
	r := group.SyncRequest{
		Identity:     memberOf(req.Group, req.MemberID, req.InstanceID, req.Generation),
		ProtocolType: orEmpty(req.ProtocolType), Protocol: orEmpty(req.Protocol), Assignments: map[string][]byte{},
	}
	for _, a := range req.GroupAssignment {
		r.Assignments[a.MemberID] = bytes.Clone(a.MemberAssignment)
	}
	done := make(chan group.Synced, 1)
	c.groups.Sync(r, func(s group.Synced) { done <- s })
	select {
	case s := <-done:
		resp.ErrorCode, resp.MemberAssignment = coordinatorCode(s.Err), s.Assignment
		resp.ProtocolType, resp.Protocol = orNull(s.ProtocolType), orNull(s.Protocol)
	case <-c.ctx.Done():
		resp.ErrorCode = coordinatorCode(c.ctx.Err())
	}
}

func (c *conn) heartbeat(req *kmsg.HeartbeatRequest, resp *kmsg.HeartbeatResponse) {
	resp.ErrorCode = coordinatorCode(c.groups.Heartbeat(memberOf(req.Group, req.MemberID, req.InstanceID, req.Generation)))
}

func (c *conn) leaveGroup(req *kmsg.LeaveGroupRequest, resp *kmsg.LeaveGroupResponse) {
	if req.Version < 3 {
		resp.ErrorCode = coordinatorCode(c.groups.Leave(req.Group, req.MemberID, ""))
	}
	for _, m := range req.Members {
		err := c.groups.Leave(req.Group, m.MemberID, orEmpty(m.InstanceID))
		if err != nil && !errors.Is(err, kafka.ErrUnknownMember) && !errors.Is(err, kafka.ErrFencedInstance) {
			resp.ErrorCode, resp.Members = coordinatorCode(err), nil
			return
		}
		resp.Members = append(resp.Members, kmsg.LeaveGroupResponseMember{
			MemberID: m.MemberID, InstanceID: m.InstanceID, ErrorCode: coordinatorCode(err),
		})
	}
}
