package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/stream"
)

// The group of an election has a protocol of its own, so that no consumer can join it. Only the chosen member gets an assignment.
const (
	electionProtocolType = "runnel-queue"
	electionProtocol     = "keeper"
)

// electionMember implements elected.Member.
type electionMember struct {
	conn           *conn
	group          stream.GroupMetadata
	sessionTimeout time.Duration
}

func (c electedCluster) NewMember(group string, sessionTimeout time.Duration) (elected.Member, error) {
	conn, err := c.newConn()
	if err != nil {
		return nil, err
	}
	conn.timeout = kafka.SaturatingAdd(conn.timeout, 2*sessionTimeout) // a rebalance waits for the members that have died
	return &electionMember{conn: conn, group: stream.GroupMetadata{Group: group}, sessionTimeout: sessionTimeout}, nil
}

func (m *electionMember) Join(ctx context.Context, offer []byte, choose func([][]byte) int) (isChosen bool, err error) {
	err = m.conn.retry(ctx, func(ctx context.Context) error {
		members, err := m.join(ctx, offer)
		if err == nil {
			isChosen, err = m.sync(ctx, members, choose)
		}
		if errors.Is(err, kafka.ErrUnknownMember) {
			m.group.MemberID = ""
		}
		if isAny(err, kafka.ErrUnknownMember, kafka.ErrRebalance, kafka.ErrIllegalGeneration) {
			return fmt.Errorf("%w: %v", errNotYet, err)
		}
		return err
	})
	return isChosen, err
}

// join returns the members if this one leads the group.
func (m *electionMember) join(ctx context.Context, offer []byte) ([]kmsg.JoinGroupResponseMember, error) {
	req := &kmsg.JoinGroupRequest{
		Group: m.group.Group, MemberID: m.group.MemberID,
		SessionTimeoutMillis: millis(m.sessionTimeout), RebalanceTimeoutMillis: millis(m.sessionTimeout),
		ProtocolType: electionProtocolType, Protocols: []kmsg.JoinGroupRequestProtocol{{Name: electionProtocol, Metadata: offer}},
	}
	resp, err := req.RequestWith(ctx, m.conn)
	if err == nil && resp.ErrorCode == kerr.MemberIDRequired.Code {
		m.group.MemberID = resp.MemberID
		req.MemberID = resp.MemberID
		resp, err = req.RequestWith(ctx, m.conn)
	}
	if err != nil {
		return nil, requestError(err)
	}
	if resp.ErrorCode == 0 {
		m.group.MemberID = resp.MemberID
		m.group.Generation = resp.Generation
	}
	return resp.Members, codeError(resp.ErrorCode, m.group.Group, nil)
}

func (m *electionMember) sync(
	ctx context.Context, members []kmsg.JoinGroupResponseMember, choose func([][]byte) int,
) (isChosen bool, err error) {
	req := &kmsg.SyncGroupRequest{
		Group: m.group.Group, MemberID: m.group.MemberID, Generation: m.group.Generation,
		ProtocolType: new(electionProtocolType), Protocol: new(electionProtocol),
	}
	var offers [][]byte
	for _, member := range members {
		offers = append(offers, member.ProtocolMetadata)
		req.GroupAssignment = append(req.GroupAssignment, kmsg.SyncGroupRequestGroupAssignment{MemberID: member.MemberID})
	}
	if len(members) > 0 {
		req.GroupAssignment[choose(offers)].MemberAssignment = []byte{1}
	}
	resp, err := req.RequestWith(ctx, m.conn)
	if err != nil {
		return false, requestError(err)
	}
	return len(resp.MemberAssignment) > 0, codeError(resp.ErrorCode, m.group.Group, nil)
}

func (m *electionMember) Heartbeat(ctx context.Context) error {
	req := &kmsg.HeartbeatRequest{Group: m.group.Group, MemberID: m.group.MemberID, Generation: m.group.Generation}
	return query(ctx, m.conn, req, func(resp *kmsg.HeartbeatResponse) error { return codeError(resp.ErrorCode, m.group.Group, nil) })
}

func (m *electionMember) Commit(ctx context.Context, offsets stream.Offsets) error {
	return m.conn.commit(ctx, m.group, offsets)
}

func (m *electionMember) Close(ctx context.Context) {
	defer m.conn.Close()
	if id := m.group.MemberID; id != "" {
		req := &kmsg.LeaveGroupRequest{Group: m.group.Group, MemberID: id, Members: []kmsg.LeaveGroupRequestMember{{MemberID: id}}}
		_ = query(ctx, m.conn, req, func(resp *kmsg.LeaveGroupResponse) error { return codeError(resp.ErrorCode, m.group.Group, nil) })
	}
}

// CheckGroup returns an error if the client lacks Read on the group. To find out, it sends the heartbeat of a member that does not
// exist: a broker checks the right before it looks for the member.
func (c electedCluster) CheckGroup(ctx context.Context, name string) error {
	stranger := electionMember{conn: c.conn, group: stream.GroupMetadata{Group: name, MemberID: "none", Generation: -1}}
	if err := stranger.Heartbeat(ctx); errors.Is(err, ErrAccessDenied) {
		return fmt.Errorf("the queue needs Read on its group: %w", err)
	}
	return nil
}
