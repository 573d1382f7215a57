package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// A new leader may lack the end of the log, and reuse those offsets for other records (KIP-320). Each fetch therefore names the
// leader's epoch, and fails if there is a newer one. The consumer then asks where the epoch of its last batch ends.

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
	asked := map[stream.TopicPartition]epochQuery{}
	for _, f := range parts {
		if f.newLeader && f.batchEpoch >= 0 && f.batchEpoch < f.leaderEpoch {
			asked[f.tp] = epochQuery{epoch: f.batchEpoch, leaderEpoch: f.leaderEpoch}
		}
	}
	if len(asked) == 0 {
		return parts
	}

	ends := readEpochEnds(ctx, leader, asked)
	for _, f := range parts {
		switch end, ok := ends[f.tp]; {
		case !ok, errors.Is(end.err, kafka.ErrUnsupported): // a broker that cannot tell of a loss can still be read
		case end.err != nil:
			f.err = end.err
		case end.offset >= 0 && end.offset < f.offset:
			f.err = &truncation{end: end.offset}
		}
	}
	return slices.DeleteFunc(slices.Clone(parts), func(f *partitionFetch) bool { return f.err != nil })
}

// epochQuery asks where an epoch ends. A leader refuses it unless its own epoch is leaderEpoch.
type epochQuery struct{ epoch, leaderEpoch int32 }

// epochEnd is the offset after the last record of an epoch, or -1 if the leader does not know it.
type epochEnd struct {
	offset int64
	err    error
}

// readEpochEnds sends one OffsetForLeaderEpoch request. The result has an entry for each query.
func readEpochEnds(
	ctx context.Context, leader kmsg.Requestor, asked map[stream.TopicPartition]epochQuery,
) map[stream.TopicPartition]epochEnd {
	req := kmsg.NewPtrOffsetForLeaderEpochRequest()
	req.ReplicaID = -1
	for topic, numbers := range byTopic(partitionsOf(asked)) {
		t := kmsg.OffsetForLeaderEpochRequestTopic{Topic: topic}
		for _, n := range numbers {
			q := asked[partition(topic, n)]
			t.Partitions = append(t.Partitions, kmsg.OffsetForLeaderEpochRequestTopicPartition{
				Partition: n, CurrentLeaderEpoch: q.leaderEpoch, LeaderEpoch: q.epoch,
			})
		}
		req.Topics = append(req.Topics, t)
	}

	resp, err := req.RequestWith(ctx, leader)
	ends := map[stream.TopicPartition]epochEnd{}
	for tp := range asked {
		ends[tp] = epochEnd{err: cmp.Or(requestError(err), errNoResponse)}
	}
	if err != nil {
		return ends
	}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			tp := partition(t.Topic, p.Partition)
			if _, ok := asked[tp]; ok {
				ends[tp] = epochEnd{p.EndOffset, codeError(p.ErrorCode, tp, nil)}
			}
		}
	}
	return ends
}

// withoutStaleEpochs returns a copy of offsets that the application has given. In the copy, a leader epoch is -1 unless the records
// of that epoch are known to reach the offset. The application may have raised an offset and kept its old epoch, and the next
// consumer would mistake that for a loss of records. fetched holds the positions of the committing consumer; an offset that they
// confirm needs no request.
func (c *conn) withoutStaleEpochs(ctx context.Context, given, fetched stream.Offsets) (stream.Offsets, error) {
	o := withoutUnsetEpochs(given)
	var doubtful []stream.TopicPartition
	for tp, at := range o {
		position, ok := fetched[tp]
		reached := ok && at.LeaderEpoch == position.LeaderEpoch && at.Offset <= position.Offset
		if at.LeaderEpoch >= 0 && !reached {
			doubtful = append(doubtful, tp)
		}
	}
	if len(doubtful) == 0 {
		return o, nil
	}

	m, err := c.lookup(ctx, doubtful...)
	if err != nil {
		return nil, err
	}
	byLeader := map[int32]map[stream.TopicPartition]epochQuery{}
	for _, tp := range doubtful {
		leader := m.leader(tp)
		if byLeader[leader] == nil {
			byLeader[leader] = map[stream.TopicPartition]epochQuery{}
		}
		byLeader[leader][tp] = epochQuery{epoch: o[tp].LeaderEpoch, leaderEpoch: m[tp.Topic].epochs[tp.Partition]}
	}

	// A leader that does not answer must not hold up the commit, which is valid without an epoch.
	ctx, cancel := context.WithTimeout(ctx, reachableTimeout)
	defer cancel()
	for leader, asked := range byLeader {
		for tp, end := range readEpochEnds(ctx, c.Broker(int(leader)), asked) {
			if at := o[tp]; end.err != nil || end.offset < at.Offset {
				at.LeaderEpoch = -1
				o[tp] = at
			}
		}
	}
	return o, nil
}

// fetchedPositions returns the positions whose epochs a leader has confirmed by a fetch; mu is held.
func (c *consumer) fetchedPositions() stream.Offsets {
	o := stream.Offsets{}
	for tp, pc := range c.mu.partitions {
		if pc.verified {
			o[tp] = stream.OffsetMetadata{Offset: pc.position, LeaderEpoch: pc.epoch}
		}
	}
	return o
}

// confirmOutOfRange checks each out-of-range error against the log's bounds at the current leader, and makes the error transient
// unless the bounds confirm it. A former leader still serves fetches as a follower, and its log may be shorter.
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
		f.logStart = starts[tp].Offset
		if err != nil || (starts[tp].Offset <= f.offset && f.offset <= ends[tp].Offset) {
			f.err = errNotYet
		}
	}
}

// truncate moves the position back to the end of the surviving records, whatever the reset policy, unless the partition has a
// bookmark. The engine does the same. mu is held.
func (c *consumer) truncate(pc *partitionConsumer, end int64) {
	if pc.position <= end { // only records that were fetched ahead are lost
		c.discard(pc)
		return
	}
	if err := c.mu.bookmarks.CheckCut(pc.tp, pc.position, end); err != nil {
		c.fail(pc, err)
		return
	}
	c.client.options.Logger.Warn("the log has lost records that were read; continuing after the last surviving record",
		"group", kafka.Printable(c.config.Group), "partition", pc.tp, "offset", pc.position, "end", end)
	pc.lost = lostRecords{from: end, to: pc.position, epoch: pc.epoch}
	c.moveTo(pc, end, true)
}

// checkNotLost returns an error if the log has lost one of the records. A commit of that record would skip the record that has its
// offset now.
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
