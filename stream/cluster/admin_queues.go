package cluster

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/stream"
)

// describeShareGroup describes a queue. Its members count as open Queue values.
func (c *conn) describeShareGroup(ctx context.Context, name string) (info groupDescription, err error) {
	req := &kmsg.ShareGroupDescribeRequest{GroupIDs: []string{name}}
	err = query(ctx, c, req, func(resp *kmsg.ShareGroupDescribeResponse) error {
		if len(resp.Groups) == 0 {
			return errNoResponse
		}
		g := resp.Groups[0]
		info.Group = name
		info.State = g.GroupState
		info.Queue = &stream.QueueInfo{Open: len(g.Members)}
		for _, m := range g.Members {
			info.topics = append(info.topics, m.SubscribedTopicNames...)
		}
		return codeError(g.ErrorCode, name, g.ErrorMessage)
	})
	return info, err
}

// sharePosition is a share group's stored state in a partition. start and lag are -1 until a record has been acknowledged.
type sharePosition struct {
	start int64 // all records below it are finished
	lag   int64 // unfinished offsets up to the log end
	err   error
}

// sharePositions returns a queue's stored state in each partition that it has one for.
func (c *conn) sharePositions(ctx context.Context, name string) (map[stream.TopicPartition]sharePosition, error) {
	out := map[stream.TopicPartition]sharePosition{}
	req := kmsg.NewPtrDescribeShareGroupOffsetsRequest()
	req.Groups = []kmsg.DescribeShareGroupOffsetsRequestGroup{{GroupID: name}}
	return out, query(ctx, c, req, func(resp *kmsg.DescribeShareGroupOffsetsResponse) (err error) {
		for _, g := range resp.Groups {
			err = codeError(g.ErrorCode, name, g.ErrorMessage)
			for _, t := range g.Topics {
				for _, p := range t.Partitions {
					tp := partition(t.Topic, p.Partition)
					out[tp] = sharePosition{p.StartOffset, p.Lag, codeError(p.ErrorCode, tp, p.ErrorMessage)}
				}
			}
		}
		return err
	})
}

// measureQueue adds the settings and figures to a queue's description. It omits unreadable partitions.
func (a admin) measureQueue(ctx context.Context, g *groupReport) (err error) {
	c, info := a.conn, g.Queue
	all, _, err := c.settings(ctx, groupResource(g.Group))
	if err != nil && !errors.Is(err, ErrAccessDenied) {
		return err
	}
	g.settings = parseShareSettings(all)
	info.MaxAttempts = g.settings.maxAttempts
	info.Lease = g.settings.lease
	info.DeadLetter = g.settings.deadLetter
	if g.stored, err = c.sharePositions(ctx, g.Group); err != nil {
		return err
	}

	g.topics = append(topicsOf(partitionsOf(g.stored)), g.topics...)
	info.Topics = slices.Compact(slices.Sorted(slices.Values(g.topics)))
	m, err := c.metadata(ctx, append([]string{}, info.Topics...))
	if err != nil {
		return err
	}

	tps := slices.DeleteFunc(m.partitions(), func(tp stream.TopicPartition) bool {
		return m.leader(tp) < 0 || g.stored[tp].err != nil
	})
	if g.Offsets, g.ends, err = c.bounds(ctx, stream.ReadCommitted, tps); err != nil {
		return err
	}

	// The queue is at its stored start, unless retention has removed that offset.
	for tp, start := range g.Offsets {
		if p, ok := g.stored[tp]; ok && p.start > start.Offset {
			g.Offsets[tp] = stream.OffsetMetadata{Offset: p.start, LeaderEpoch: -1}
		}
	}
	return a.countQueue(ctx, g)
}

// countQueue sets a queue's lag and figures. Brokers do not show leases, so all unfinished records count as ready
// except those that this client holds.
func (a admin) countQueue(ctx context.Context, g *groupReport) (err error) {
	if g.Lag, err = a.client.lag(ctx, g.Offsets, stream.ReadCommitted); err != nil {
		return err
	}
	// The stored start is one acknowledgement behind, so its record may have been finished days ago. The age is therefore measured
	// at the highest offset that the first unfinished record can have.
	held, firstHeld := a.client.heldRecords(g.Group)
	later := stream.Offsets{}
	for tp, start := range g.Offsets {
		offset := g.ends[tp].Offset - g.stored[tp].lag
		if first, ok := firstHeld[tp]; ok {
			offset = min(offset, first)
		}
		if g.stored[tp].lag > 0 && offset > start.Offset {
			later[tp] = stream.OffsetMetadata{Offset: offset}
		}
	}

	ages, err := a.client.lag(ctx, later, stream.ReadCommitted)
	g.Queue.Partitions = map[stream.TopicPartition]stream.QueueStats{}
	for tp, lag := range g.Lag {
		// The broker's lag leaves out the finished records after the start, so it is the closer bound.
		if p, ok := g.stored[tp]; ok && p.lag >= 0 {
			lag.Records = min(lag.Records, p.lag)
		}
		if age, ok := ages[tp]; ok || lag.Records == 0 {
			lag.Time = age.Time
		}
		s := held[tp]
		s.Ready = max(lag.Records-s.InWork-s.Waiting, 0)
		s.Oldest = lag.Time
		g.Lag[tp] = lag
		g.Queue.Partitions[tp] = s
		g.Queue.QueueStats = addStats(g.Queue.QueueStats, s)
	}
	return err
}

// addStats sums two partitions' figures. It keeps the earliest end of a delay and the greatest age.
func addStats(s, o stream.QueueStats) stream.QueueStats {
	if s.Waiting == 0 || (o.Waiting > 0 && o.WaitingUntil.Before(s.WaitingUntil)) {
		s.WaitingUntil = o.WaitingUntil
	}
	s.Ready += o.Ready
	s.InWork += o.InWork
	s.Overrunning += o.Overrunning
	s.Waiting += o.Waiting
	s.Oldest = max(s.Oldest, o.Oldest)
	return s
}

// heldRecords counts, for each partition, the records that this client's Queue values with this name are running or are holding for
// a retry. It also returns the lowest leased offset of each partition.
func (c *clusterClient) heldRecords(
	name string,
) (held map[stream.TopicPartition]stream.QueueStats, first map[stream.TopicPartition]int64) {
	c.mu.Lock()
	open := maps.Clone(c.mu.open)
	c.mu.Unlock()
	held = map[stream.TopicPartition]stream.QueueStats{}
	first = map[stream.TopicPartition]int64{}
	for ch := range open {
		if q, ok := ch.(*queue); ok && q.config.Group == name {
			q.mu.Lock()
			for _, l := range q.mu.leases {
				if offset, ok := first[l.tp]; !ok || l.offset < offset {
					first[l.tp] = l.offset
				}
				if q.mu.delivered[l.delivery] != nil {
					running := stream.QueueStats{InWork: 1}
					if l.overrun {
						running.Overrunning = 1
					}
					held[l.tp] = addStats(held[l.tp], running)
				} else if l.ackIsFinal && !l.isDue() {
					delayed := stream.QueueStats{Waiting: l.lastOffset - l.offset + 1, WaitingUntil: l.due}
					held[l.tp] = addStats(held[l.tp], delayed)
				}
			}
			q.mu.Unlock()
		}
	}
	return held, first
}

// setQueueStart makes a queue without members begin at these offsets, with no record after them finished.
func (c *conn) setQueueStart(ctx context.Context, queue string, o stream.Offsets) error {
	req := &kmsg.AlterShareGroupOffsetsRequest{GroupID: queue}
	for topic, ps := range byTopic(partitionsOf(o)) {
		t := kmsg.AlterShareGroupOffsetsRequestTopic{Topic: topic}
		for _, n := range ps {
			t.Partitions = append(t.Partitions,
				kmsg.AlterShareGroupOffsetsRequestTopicPartition{Partition: n, StartOffset: o[partition(topic, n)].Offset})
		}
		req.Topics = append(req.Topics, t)
	}
	return update(ctx, c, req, func(resp *kmsg.AlterShareGroupOffsetsResponse) error {
		errs := []error{codeError(resp.ErrorCode, queue, resp.ErrorMessage)}
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				errs = append(errs, codeError(p.ErrorCode, partition(t.Topic, p.Partition), p.ErrorMessage))
			}
		}
		return cmp.Or(errs...)
	})
}

// removeQueueTopics makes a queue without members forget its state in these topics.
func (c *conn) removeQueueTopics(ctx context.Context, queue string, topics []string) error {
	req := &kmsg.DeleteShareGroupOffsetsRequest{GroupID: queue}
	for _, topic := range topics {
		req.Topics = append(req.Topics, kmsg.DeleteShareGroupOffsetsRequestTopic{Topic: topic})
	}
	return update(ctx, c, req, func(resp *kmsg.DeleteShareGroupOffsetsResponse) error {
		errs := []error{codeError(resp.ErrorCode, queue, resp.ErrorMessage)}
		for _, t := range resp.Topics {
			// The topics exist, so this code says that the queue has no state in one.
			if t.ErrorCode != kerr.UnknownTopicOrPartition.Code {
				errs = append(errs, codeError(t.ErrorCode, t.Topic, t.ErrorMessage))
			}
		}
		return cmp.Or(errs...)
	})
}
