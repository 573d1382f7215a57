package cluster

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// ListOffsets timestamps for the two ends of a log.
const (
	atEnd   = -1
	atStart = -2
)

// atTime returns the ListOffsets timestamp for t. Negative ones have other meanings.
func atTime(t time.Time) int64 { return max(kafka.Millis(t), 0) }

// listOffsets returns the offsets at a timestamp. A partition without one is absent.
func (c *conn) listOffsets(
	ctx context.Context, at int64, iso stream.Isolation, tps []stream.TopicPartition,
) (stream.Offsets, error) {
	out := stream.Offsets{}
	err := c.retry(ctx, func(ctx context.Context) error {
		m, err := c.lookup(ctx, tps...)
		if err != nil {
			return err
		}

		// Each attempt groups the partitions anew, because leaders may have moved.
		byLeader := map[int32][]stream.TopicPartition{}
		for _, tp := range tps {
			byLeader[m.leader(tp)] = append(byLeader[m.leader(tp)], tp)
		}
		for leader, tps := range byLeader {
			if leader < 0 {
				return codeError(kerr.LeaderNotAvailable.Code, tps[0], nil)
			}
			if err := readOffsets(ctx, c.Broker(int(leader)), at, iso, tps, out); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return out, nil
}

// reachableTimeout is how long reachableEnds waits for a leader.
const reachableTimeout = 2 * time.Second

// reachableEnds returns the visible log ends of the partitions whose leaders answer within reachableTimeout. It leaves out the
// other partitions, so that an outage of one partition does not fail the caller.
func (c *conn) reachableEnds(
	ctx context.Context, iso stream.Isolation, byLeader map[int32][]stream.TopicPartition,
) stream.Offsets {
	ctx, cancel := context.WithTimeout(ctx, reachableTimeout)
	defer cancel()
	results := make(chan stream.Offsets)
	for leader, tps := range byLeader {
		go func() {
			found := stream.Offsets{}
			_ = c.retry(ctx, func(ctx context.Context) error {
				return readOffsets(ctx, c.Broker(int(leader)), atEnd, iso, tps, found)
			})
			results <- found
		}()
	}

	ends := stream.Offsets{}
	for range byLeader {
		maps.Copy(ends, <-results)
	}
	return ends
}

// readOffsets sends one ListOffsets request, and adds the offsets to out. It returns the first error of a partition.
func readOffsets(
	ctx context.Context, leader kmsg.Requestor, at int64, iso stream.Isolation, tps []stream.TopicPartition,
	out stream.Offsets,
) error {
	req := kmsg.NewPtrListOffsetsRequest()
	req.IsolationLevel = isolationLevel(iso == stream.ReadCommitted)
	for topic, ps := range byTopic(tps) {
		t := kmsg.ListOffsetsRequestTopic{Topic: topic}
		for _, n := range ps {
			t.Partitions = append(t.Partitions,
				kmsg.ListOffsetsRequestTopicPartition{Partition: n, CurrentLeaderEpoch: -1, Timestamp: at})
		}
		req.Topics = append(req.Topics, t)
	}

	resp, err := req.RequestWith(ctx, leader)
	if err != nil {
		return requestError(err)
	}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			tp := partition(t.Topic, p.Partition)
			switch {
			case p.ErrorCode == kerr.UnknownTopicOrPartition.Code: // the next lookup decides
				err = cmp.Or(err, fmt.Errorf("%w: the leader does not know %s", errNotYet, tp))
			case p.ErrorCode != 0:
				err = cmp.Or(err, codeError(p.ErrorCode, tp, nil))
			case at < 0:
				out[tp] = stream.OffsetMetadata{Offset: p.Offset, LeaderEpoch: -1}
			case p.Offset >= 0:
				out[tp] = stream.OffsetMetadata{Offset: p.Offset, LeaderEpoch: p.LeaderEpoch}
			}
		}
	}
	return err
}

// bounds returns the log starts and the visible log ends.
func (c *conn) bounds(
	ctx context.Context, iso stream.Isolation, tps []stream.TopicPartition,
) (starts, ends stream.Offsets, err error) {
	if starts, err = c.listOffsets(ctx, atStart, iso, tps); err == nil {
		ends, err = c.listOffsets(ctx, atEnd, iso, tps)
	}
	return starts, ends, err
}

// unstable stands for an offset that a transaction is about to commit.
const unstable = -2

// committed returns a group's offsets; without tps, all of them. With requireStable, some may be unstable.
func (c *conn) committed(
	ctx context.Context, group string, tps []stream.TopicPartition, requireStable bool,
) (stream.Offsets, error) {
	offsets, err := c.storedOffsets(ctx, group, tps, requireStable)
	maps.DeleteFunc(offsets, isNoOffset)
	return offsets, err
}

func isNoOffset(_ stream.TopicPartition, at stream.OffsetMetadata) bool { return at.Offset == -1 }

// storedOffsets is committed, but also returns the offsets of -1 that have metadata.
func (c *conn) storedOffsets(
	ctx context.Context, group string, tps []stream.TopicPartition, requireStable bool,
) (out stream.Offsets, err error) {
	if group == "" {
		return nil, errNoGroup
	}
	req := kmsg.NewPtrOffsetFetchRequest()
	req.Group = group
	req.RequireStable = requireStable

	// Without partitions, Topics stays nil, which asks for all of the group's offsets.
	for topic, ps := range byTopic(tps) {
		req.Topics = append(req.Topics, kmsg.OffsetFetchRequestTopic{Topic: topic, Partitions: ps})
	}

	err = query(ctx, c, req, func(resp *kmsg.OffsetFetchResponse) error {
		out = stream.Offsets{}
		if resp.ErrorCode == kerr.GroupIDNotFound.Code {
			return nil
		}
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				tp := partition(t.Topic, p.Partition)
				switch {
				case p.ErrorCode == kerr.UnstableOffsetCommit.Code:
					out[tp] = stream.OffsetMetadata{Offset: unstable}
				case p.ErrorCode != 0:
					return codeError(p.ErrorCode, tp, nil)
				case p.Offset >= 0 || (p.Offset == -1 && orEmpty(p.Metadata) != ""):
					out[tp] = stream.OffsetMetadata{
						Offset: p.Offset, LeaderEpoch: p.LeaderEpoch, Metadata: orEmpty(p.Metadata),
					}
				}
			}
		}
		return codeError(resp.ErrorCode, group, nil)
	})
	return out, err
}

// maxOffsetMetadata is the limit of OffsetMetadata.Metadata, in bytes.
const maxOffsetMetadata = 4096

// checkOffsets refuses what the engine refuses. Kafka accepts any offset, and commits the valid part of a request.
func (c *conn) checkOffsets(ctx context.Context, o stream.Offsets) error {
	ends, err := c.listOffsets(ctx, atEnd, stream.ReadUncommitted, partitionsOf(o))
	if err != nil {
		return err
	}
	for tp, at := range o {
		if end := ends[tp].Offset; at.Offset < 0 || at.Offset > end {
			return fmt.Errorf("%w: offset %d of %s, which ends at %d", kafka.ErrOffsetOutOfRange, at.Offset, tp, end)
		}
		if len(at.Metadata) > maxOffsetMetadata {
			return fmt.Errorf("%w: %d bytes for %s", kafka.ErrMetadataTooLarge, len(at.Metadata), tp)
		}
	}
	return nil
}

// commit commits offsets as a member, or with generation -1 for a group without members.
func (c *conn) commit(ctx context.Context, g stream.GroupMetadata, o stream.Offsets) error {
	if len(o) == 0 {
		return ctx.Err()
	}
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Group = g.Group
	req.MemberID = g.MemberID
	req.Generation = g.Generation
	req.InstanceID = instanceOf(g)
	for topic, ps := range byTopic(partitionsOf(o)) {
		t := kmsg.OffsetCommitRequestTopic{Topic: topic}
		for _, n := range ps {
			at := o[partition(topic, n)]
			t.Partitions = append(t.Partitions, kmsg.OffsetCommitRequestTopicPartition{
				Partition: n, Offset: at.Offset, LeaderEpoch: at.LeaderEpoch, Metadata: &at.Metadata,
			})
		}
		req.Topics = append(req.Topics, t)
	}
	return update(ctx, c, req, func(resp *kmsg.OffsetCommitResponse) (err error) {
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				err = cmp.Or(err, codeError(p.ErrorCode, partition(t.Topic, p.Partition), nil))
			}
		}
		return err
	})
}

// instanceOf returns the instance id for a commit. Only a member may send one.
func instanceOf(g stream.GroupMetadata) *string {
	if g.MemberID == "" {
		return nil
	}
	return nullable(g.InstanceID)
}

// offsetsAfter returns, for each partition, the position after the highest of rs.
func offsetsAfter(rs []stream.Record) stream.Offsets {
	o := stream.Offsets{}
	for i := range rs {
		tp := partition(rs[i].Topic, rs[i].Partition)
		if at, ok := o[tp]; !ok || rs[i].Offset >= at.Offset {
			o[tp] = stream.OffsetMetadata{Offset: rs[i].Offset + 1, LeaderEpoch: rs[i].LeaderEpoch}
		}
	}
	return o
}

// withoutUnsetEpochs returns a copy of offsets that the application has given, with -1 in place of each leader epoch of 0. An epoch
// of 0 is what an unset field has, and it would make Kafka's consumers go back to where epoch 0 ends.
func withoutUnsetEpochs(given stream.Offsets) stream.Offsets {
	o := maps.Clone(given)
	for tp, at := range o {
		if at.LeaderEpoch == 0 {
			at.LeaderEpoch = -1
			o[tp] = at
		}
	}
	return o
}
