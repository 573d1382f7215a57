package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// shareMember keeps a queue in its share group, and its view of leaders and settings current.
type shareMember struct {
	q            *queue
	epoch        int32
	assigned     []kmsg.ShareGroupHeartbeatResponseAssignmentTopicPartition // q.mu guards it
	settingsRead time.Time
}

// run leaves the group when ctx ends.
func (m *shareMember) run(ctx context.Context) {
	q := m.q
	q.background.Go(func() { // a missing coordinator must not hide new leaders
		everySecond(ctx, func() {
			m.step(ctx, "leaders", m.findLeaders)
			m.readSettings(ctx)
			m.step(ctx, "window", m.checkWindows)
		})
	})
	everySecond(ctx, func() { m.step(ctx, "group", m.heartbeat) })
	leaveCtx, cancel := context.WithTimeout(q.aborted, 5*time.Second)
	defer cancel()
	m.epoch = -1
	_ = m.heartbeat(leaveCtx) // or the session times out
}

// everySecond calls fn until ctx ends; at first more often, because the first assignment takes a few heartbeats.
func everySecond(ctx context.Context, fn func()) {
	for pause := 20 * time.Millisecond; ctx.Err() == nil; pause = min(pause*3/2, time.Second) {
		fn()
		sleep(ctx, pause)
	}
}

func (m *shareMember) step(ctx context.Context, name string, fn func(context.Context) error) {
	if err := fn(ctx); ctx.Err() == nil {
		m.q.mu.Lock()
		defer m.q.mu.Unlock()
		m.q.setProblem(name, err)
	}
}

// heartbeat joins, stays in or leaves the group.
func (m *shareMember) heartbeat(ctx context.Context) error {
	q := m.q
	req := &kmsg.ShareGroupHeartbeatRequest{
		GroupID: q.cfg.Group, MemberID: q.memberID, MemberEpoch: m.epoch, SubscribedTopicNames: q.cfg.Topics,
	}
	return query(ctx, q.conn, req, func(resp *kmsg.ShareGroupHeartbeatResponse) error {
		err := codeError(resp.ErrorCode, req.GroupID, resp.ErrorMessage)
		if err == nil {
			if m.epoch = resp.MemberEpoch; resp.Assignment != nil {
				q.mu.Lock()
				m.assigned = resp.Assignment.TopicPartitions
				q.mu.Unlock()
			}
		} else if isAny(err, kafka.ErrUnknownMember, kafka.ErrUnknownGroup, kerr.FencedMemberEpoch) {
			m.epoch = 0
		}
		return err
	})
}

// findLeaders publishes the partitions to fetch: all, not only the assigned ones. Kafka assigns partitions regardless
// of free workers, even to a member that has crashed, but lets every member fetch any of them.
func (m *shareMember) findLeaders(ctx context.Context) error {
	q := m.q
	known, err := q.conn.metadata(ctx, q.cfg.Topics)
	q.mu.Lock()
	defer q.mu.Unlock()
	if err != nil || len(m.assigned) == 0 && len(known) > 0 { // the group's state is not set up yet
		return err
	}
	names, byLeader, assigned := map[[16]byte]string{}, map[int32][]sharePartition{}, map[sharePartition]bool{}
	for _, tp := range known.partitions() {
		id, leader := known[tp.Topic].id, known.leader(tp)
		if names[id] = tp.Topic; leader < 0 {
			err = cmp.Or(err, errNoLeader(tp))
		} else {
			byLeader[leader] = append(byLeader[leader], sharePartition{id, tp})
		}
	}
	for _, t := range m.assigned {
		for _, n := range t.Partitions {
			assigned[sharePartition{t.TopicID, partition(names[t.TopicID], n)}] = true
		}
	}
	q.mu.partitions, q.mu.assigned = byLeader, assigned
	maps.DeleteFunc(q.mu.fetched, func(p sharePartition, _ fetchState) bool { return names[p.topicID] == "" })
	q.mu.changed.broadcast()
	return err
}

// readSettings follows a later NewQueue of the same name.
func (m *shareMember) readSettings(ctx context.Context) {
	q := m.q
	if time.Since(m.settingsRead) < q.c.o.MetadataMaxAge {
		return
	}
	m.settingsRead = time.Now()
	all, _, _ := readSettings(ctx, q.conn, groupResource(q.cfg.Group)) // after an error the old ones stay
	if s := parseShareSettings(all); s.maxAttempts > 0 && s.lease > 0 {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.mu.settings = s
	}
}

// checkWindows reports the partitions that deliver nothing because this queue has a slow or delayed record there.
func (m *shareMember) checkWindows(ctx context.Context) error {
	q, first := m.q, map[stream.TopicPartition]int64{}
	q.mu.Lock()
	s := q.mu.settings
	for _, l := range q.mu.leases {
		f := q.mu.fetched[l.sharePartition]
		suspect := time.Since(l.acquired) > time.Second && (f.empty || f.end-l.offset >= s.window)
		if offset, ok := first[l.tp]; suspect && (!ok || l.offset < offset) {
			first[l.tp] = l.offset
		}
	}
	q.mu.Unlock()
	if len(first) == 0 || s.window == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second) // a dead leader must not delay findLeaders
	defer cancel()
	ends, _ := q.conn.listOffsets(ctx, atEnd, stream.ReadCommitted, partitionsOf(first))
	var errs []error
	for _, tp := range partitionsOf(ends) {
		if text := s.heldBack(first[tp], ends[tp].Offset); text != "" {
			errs = append(errs, fmt.Errorf("%s: %s", tp, text))
		}
	}
	return errors.Join(errs...)
}
