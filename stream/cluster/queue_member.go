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

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// shareMember keeps a queue in its share group, and its view of leaders and settings current.
type shareMember struct {
	queue         *queue
	epoch         int32
	assigned      []kmsg.ShareGroupHeartbeatResponseAssignmentTopicPartition // q.mu guards it
	settingsRead  time.Time
	hasSeenTopics bool // findLeaders has warned of those that are missing
}

// run sends heartbeats and refreshes the leaders and settings until ctx ends. Then it leaves the group.
func (m *shareMember) run(ctx context.Context) {
	q := m.queue
	q.background.Go(func() { // a missing coordinator must not hide new leaders
		everySecond(ctx, func() {
			m.step(ctx, "leaders", m.findLeaders)
			m.readSettings(ctx)
			m.step(ctx, "window", m.checkWindows)
		})
	})
	everySecond(ctx, func() { m.step(ctx, "group", m.heartbeat) })
	leaveCtx, cancel := context.WithTimeout(q.life.Aborted, 5*time.Second)
	defer cancel()

	// A heartbeat with epoch -1 leaves the group, and one with 0 joins it.
	m.epoch = -1
	_ = m.heartbeat(leaveCtx) // or the session times out
}

// everySecond calls fn until ctx ends; at first more often, because the first assignment takes a few heartbeats.
func everySecond(ctx context.Context, fn func()) {
	for pause := 20 * time.Millisecond; ctx.Err() == nil; pause = min(pause*3/2, time.Second) {
		fn()
		chans.Sleep(ctx, pause)
	}
}

// step runs one of the recurring tasks. If the task fails, its error remains a problem of the queue until the task succeeds.
func (m *shareMember) step(ctx context.Context, name string, fn func(context.Context) error) {
	err := fn(ctx)
	if ctx.Err() == nil {
		m.queue.mu.Lock()
		defer m.queue.mu.Unlock()
		m.queue.setProblem(name, err)
	}
}

// heartbeat joins, stays in or leaves the group.
func (m *shareMember) heartbeat(ctx context.Context) error {
	q := m.queue
	req := &kmsg.ShareGroupHeartbeatRequest{
		GroupID: q.config.Group, MemberID: q.memberID, MemberEpoch: m.epoch, SubscribedTopicNames: q.config.Topics,
	}
	start := time.Now()
	return query(ctx, q.conn, req, func(resp *kmsg.ShareGroupHeartbeatResponse) error {
		err := codeError(resp.ErrorCode, req.GroupID, resp.ErrorMessage)
		if err == nil {
			m.epoch = resp.MemberEpoch
			q.mu.Lock()
			defer q.mu.Unlock()
			q.mu.roundTrip = time.Since(start)
			if resp.Assignment != nil {
				m.assigned = resp.Assignment.TopicPartitions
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
	q := m.queue
	known, err := q.conn.metadata(ctx, q.config.Topics)
	q.mu.Lock()
	defer q.mu.Unlock()
	if err == nil && !m.hasSeenTopics {
		m.hasSeenTopics = true
		for _, topic := range q.config.Topics {
			if known[topic].leaders == nil {
				q.warn(client.WarnMissingTopic, "topic", topic)
			}
		}
	}
	if err != nil || (len(m.assigned) == 0 && len(known) > 0) { // the group's state is not set up yet
		return err
	}

	names := map[[16]byte]string{}
	byLeader := map[int32][]sharePartition{}
	assigned := map[sharePartition]bool{}
	for _, tp := range known.partitions() {
		id := known[tp.Topic].id
		leader := known.leader(tp)
		names[id] = tp.Topic
		if leader < 0 {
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
	q.mu.partitions = byLeader
	q.mu.assigned = assigned
	maps.DeleteFunc(q.mu.fetched, func(p sharePartition, _ fetchState) bool { return names[p.topicID] == "" })
	q.mu.changed.Broadcast()
	return err
}

// readSettings reloads the group's settings once per MetadataMaxAge, since a later NewQueue with the same name may have changed
// them.
func (m *shareMember) readSettings(ctx context.Context) {
	q := m.queue
	if time.Since(m.settingsRead) < q.client.options.MetadataMaxAge {
		return
	}
	m.settingsRead = time.Now()
	all, _, _ := readSettings(ctx, q.conn, groupResource(q.config.Group)) // after an error the old ones stay
	if s := parseShareSettings(all); s.maxAttempts > 0 && s.lease > 0 {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.mu.settings = s
	}
}

// checkWindows reports the partitions that deliver nothing because this queue has a slow or delayed record there.
func (m *shareMember) checkWindows(ctx context.Context) error {
	q := m.queue
	first := map[stream.TopicPartition]int64{}
	q.mu.Lock()
	s := q.mu.settings
	for _, l := range q.mu.leases {
		f := q.mu.fetched[l.sharePartition]
		mayBlock := time.Since(l.acquired) > time.Second && (f.empty || f.end-l.offset >= s.window)
		if offset, ok := first[l.tp]; mayBlock && (!ok || l.offset < offset) {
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
