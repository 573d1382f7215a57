package cluster

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/kafka"
)

// shareMember keeps a queue in its share group. Leases do not depend on the membership, so it ends when Close begins.
type shareMember struct {
	q        *queue
	epoch    int32
	assigned []kmsg.ShareGroupHeartbeatResponseAssignmentTopicPartition
}

func (m *shareMember) run() {
	q := m.q
	for sleep(q.closing, retryInterval); q.closing.Err() == nil; sleep(q.closing, time.Second) {
		if err := m.heartbeat(q.closing); err != nil && q.closing.Err() == nil {
			q.reportProblem(err)
		}
	}
	ctx, cancel := context.WithTimeout(q.aborted, leaveTimeout)
	defer cancel()
	_, _ = q.conn.Request(ctx,
		&kmsg.ShareGroupHeartbeatRequest{GroupID: q.cfg.Group, MemberID: q.memberID, MemberEpoch: -1})
}

// heartbeat joins or stays in the group, and publishes the assigned partitions with their leaders.
func (m *shareMember) heartbeat(ctx context.Context) error {
	q := m.q
	req := &kmsg.ShareGroupHeartbeatRequest{
		GroupID: q.cfg.Group, MemberID: q.memberID, MemberEpoch: m.epoch, SubscribedTopicNames: q.cfg.Topics,
	}
	err := query(ctx, q.conn, req, func(resp *kmsg.ShareGroupHeartbeatResponse) error {
		err := codeError(resp.ErrorCode, req.GroupID, resp.ErrorMessage)
		if err == nil {
			if m.epoch = resp.MemberEpoch; resp.Assignment != nil {
				m.assigned = resp.Assignment.TopicPartitions
			}
		} else if isAny(err, kafka.ErrUnknownMember, kafka.ErrUnknownGroup, kerr.FencedMemberEpoch) {
			m.epoch = 0
		}
		return err
	})
	if err != nil {
		return err
	}
	known, err := q.conn.metadata(ctx, q.cfg.Topics)
	if err != nil {
		return err
	}
	names, assignment := map[[16]byte]string{}, map[int32][]sharePartition{}
	for name, t := range known {
		names[t.id] = name
	}
	for _, t := range m.assigned {
		for _, n := range t.Partitions {
			tp := partition(names[t.TopicID], n)
			if leader := known.leader(tp); leader >= 0 {
				assignment[leader] = append(assignment[leader], sharePartition{t.TopicID, tp})
			}
		}
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.mu.assignment = assignment
	return nil
}

// reportProblem keeps an error for Receive, and logs it unless it repeats the last one.
func (q *queue) reportProblem(err error) {
	q.mu.Lock()
	last := q.mu.problem
	q.mu.problem = err
	q.mu.Unlock()
	if err != nil && (last == nil || last.Error() != err.Error()) {
		q.c.o.Logger.Warn("queue request failed; will retry", "queue", kafka.Printable(q.cfg.Group), "error", err)
	}
}
