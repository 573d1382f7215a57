package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// A new leader may lack the end of the log, and give its offsets to other records (KIP-320). Each fetch therefore names
// the leader's epoch, and fails if there is a newer one. The consumer then asks where the epoch of its last batch ends.

// truncation is the error of a fetch whose offset lies in records that the log has lost.
type truncation struct{ end int64 } // of the records that survive

func (t *truncation) Error() string {
	return fmt.Sprintf("the log has lost its records from offset %d", t.end)
}

// lostRecords are records that a consumer has delivered and the log has lost.
type lostRecords struct {
	from, to int64
	epoch    int32 // records of later leaders have replaced them
}

func (l lostRecords) contain(r *stream.Record) bool {
	return l.from <= r.Offset && r.Offset < l.to && r.LeaderEpoch <= l.epoch
}

// findTruncations asks a leader about the partitions that it has not served yet. It sets the error of those that must
// not be fetched now, and returns the others.
func findTruncations(ctx context.Context, leader kmsg.Requestor, parts []*partitionFetch) []*partitionFetch {
	req := kmsg.NewPtrOffsetForLeaderEpochRequest()
	req.ReplicaID = -1
	asked := map[stream.TopicPartition]*partitionFetch{}
	for _, f := range parts {
		if f.newLeader && f.batchEpoch >= 0 && f.batchEpoch < f.leaderEpoch {
			asked[f.tp] = f
			f.err = errNoResponse
		}
	}
	if len(asked) == 0 {
		return parts
	}
	for topic, numbers := range byTopic(partitionsOf(asked)) {
		t := kmsg.OffsetForLeaderEpochRequestTopic{Topic: topic}
		for _, n := range numbers {
			f := asked[partition(topic, n)]
			t.Partitions = append(t.Partitions, kmsg.OffsetForLeaderEpochRequestTopicPartition{
				Partition: n, CurrentLeaderEpoch: f.leaderEpoch, LeaderEpoch: f.batchEpoch,
			})
		}
		req.Topics = append(req.Topics, t)
	}

	if resp, err := req.RequestWith(ctx, leader); err == nil {
		noteEpochEnds(resp, asked)
	}
	return slices.DeleteFunc(slices.Clone(parts), func(f *partitionFetch) bool { return f.err != nil })
}

// noteEpochEnds compares the offsets of fetches with the ends of their epochs. An unknown end is -1.
func noteEpochEnds(resp *kmsg.OffsetForLeaderEpochResponse, asked map[stream.TopicPartition]*partitionFetch) {
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			f := asked[partition(t.Topic, p.Partition)]
			if f == nil {
				continue
			}
			f.err = codeError(p.ErrorCode, f.tp, nil)
			if f.err == nil && p.EndOffset >= 0 && p.EndOffset < f.offset {
				f.err = &truncation{end: p.EndOffset}
			}
		}
	}
}

// withoutStaleEpochs returns o with -1 for each epoch that ended before its offset. Such an offset has been edited, and a
// consumer would take it for one behind lost records.
func (c *conn) withoutStaleEpochs(ctx context.Context, o stream.Offsets) (stream.Offsets, error) {
	withEpoch := slices.DeleteFunc(partitionsOf(o), func(tp stream.TopicPartition) bool { return o[tp].LeaderEpoch < 0 })
	if len(withEpoch) == 0 {
		return o, nil
	}
	m, err := c.lookup(ctx, withEpoch...)
	if err != nil {
		return nil, err
	}
	byLeader := map[int32][]*partitionFetch{}
	for _, tp := range withEpoch {
		byLeader[m.leader(tp)] = append(byLeader[m.leader(tp)], &partitionFetch{
			tp: tp, offset: o[tp].Offset, batchEpoch: o[tp].LeaderEpoch, leaderEpoch: m[tp.Topic].epochs[tp.Partition],
			newLeader: true,
		})
	}

	checked := maps.Clone(o)
	for leader, parts := range byLeader {
		findTruncations(ctx, c.Broker(int(leader)), parts)
		for _, f := range parts {
			if f.err != nil { // also if the leader does not tell
				at := o[f.tp]
				at.LeaderEpoch = -1
				checked[f.tp] = at
			}
		}
	}
	return checked, nil
}

// confirmOutOfRange asks the leaders before a position is given up. A former leader still serves fetches as a follower,
// and its log may be shorter.
func (c *consumer) confirmOutOfRange(ctx context.Context, parts []*partitionFetch) {
	refused := map[stream.TopicPartition]*partitionFetch{}
	for _, f := range parts {
		if errors.Is(f.err, kafka.ErrOffsetOutOfRange) {
			refused[f.tp] = f
		}
	}

	if len(refused) == 0 {
		return
	}
	starts, ends, err := c.conn.bounds(ctx, stream.ReadUncommitted, partitionsOf(refused))
	for tp, f := range refused {
		if err != nil || starts[tp].Offset <= f.offset && f.offset <= ends[tp].Offset {
			f.err = errNotYet
		}
	}
}

// truncate goes on after the last record that survives, as the engine does, whatever the reset policy. mu is held.
func (c *consumer) truncate(pc *partitionConsumer, end int64) {
	if pc.position <= end { // only records that were fetched ahead are lost
		c.discard(pc)
		return
	}
	c.client.options.Logger.Warn("the log has lost records that were read; going on after the last that survives",
		"group", kafka.Printable(c.config.Group), "partition", pc.tp, "offset", pc.position, "end", end)
	pc.lost = lostRecords{from: end, to: pc.position, epoch: pc.epoch}
	c.moveTo(pc, end, true)
}

// checkNotLost refuses to commit a record that the log has lost, which would skip the one that has its offset now.
func (c *consumer) checkNotLost(rs []stream.Record) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range rs {
		tp := partition(rs[i].Topic, rs[i].Partition)
		if pc := c.mu.partitions[tp]; pc != nil && pc.lost.contain(&rs[i]) {
			return fmt.Errorf("%s: %w: the log has lost the record at offset %d",
				tp, kafka.ErrOffsetOutOfRange, rs[i].Offset)
		}
	}
	return nil
}
