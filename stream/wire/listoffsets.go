package wire

import (
	"math"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/log"
)

// The timestamps of ListOffsets that are no times.
const (
	listLatest = -1 - iota
	listEarliest
	listMaxTimestamp
	listEarliestLocal
	listLatestTiered
)

const readCommitted = 1 // isolation level

var offsetNotFound = log.TimeOffset{Offset: -1, Timestamp: -1, LeaderEpoch: -1}

func (c *conn) listOffsets(req *kmsg.ListOffsetsRequest, resp *kmsg.ListOffsetsResponse) {
	asked := map[kafka.TopicPartition]int{}
	key := func(topic string, n int32) kafka.TopicPartition { // a huge name would be hashed for each partition
		return kafka.TopicPartition{Topic: topic[:min(len(topic), kafka.MaxTopicName+1)], Partition: n}
	}
	for _, t := range req.Topics {
		for _, p := range t.Partitions {
			asked[key(t.Topic, p.Partition)]++
		}
	}
	for _, t := range req.Topics {
		answer := kmsg.ListOffsetsResponseTopic{Topic: t.Topic}
		for _, p := range t.Partitions {
			found, err := offsetNotFound, error(kerr.InvalidRequest)
			if asked[key(t.Topic, p.Partition)] == 1 {
				found, err = c.listOffset(t.Topic, p, req.IsolationLevel == readCommitted)
			}
			answer.Partitions = append(answer.Partitions, kmsg.ListOffsetsResponseTopicPartition{
				Partition: p.Partition, ErrorCode: partitionCode(err, true),
				Offset: found.Offset, Timestamp: found.Timestamp, LeaderEpoch: found.LeaderEpoch,
			})
		}
		resp.Topics = append(resp.Topics, answer)
	}
}

func (c *conn) findLog(topic string, n, epoch int32) (*broker.Partition, *broker.LogHandle, error) {
	if err := c.ctx.Err(); err != nil {
		return nil, nil, err
	}
	p, err := c.partitionNamed(topic, n)
	if err != nil {
		return nil, nil, err
	}
	f, err := logAtEpoch(p, epoch)
	return p, f, err
}

func (c *conn) listOffset(
	topic string, req kmsg.ListOffsetsRequestTopicPartition, committed bool,
) (log.TimeOffset, error) {
	p, f, err := c.findLog(topic, req.Partition, req.CurrentLeaderEpoch)
	if err != nil {
		return offsetNotFound, err
	}
	start, _, _ := f.Bounds()
	limit := f.HighWatermark()
	if committed {
		limit = max(start, min(limit, f.LastStableOffset()))
	}
	switch req.Timestamp {
	case listLatest:
		p.NoteEndAsked(limit)
		return log.TimeOffset{Offset: limit, Timestamp: -1, LeaderEpoch: f.EpochAt(limit)}, nil
	case listEarliest, listEarliestLocal:
		return log.TimeOffset{Offset: start, Timestamp: -1, LeaderEpoch: f.EpochAt(start)}, nil
	case listMaxTimestamp:
		return newestRecord(p, limit)
	case listLatestTiered:
		return offsetNotFound, nil
	}
	if req.Timestamp < 0 {
		return offsetNotFound, kerr.UnsupportedVersion
	}
	return firstRecordAt(p, req.Timestamp, limit)
}

// firstRecordAt finds the first record below the offset limit with timestamp t or later.
func firstRecordAt(p *broker.Partition, t, limit int64) (log.TimeOffset, error) {
	found, ok, err := p.OffsetForTime(t)
	if !ok || err != nil || found.Offset >= limit {
		return offsetNotFound, err
	}
	return found, nil
}

// newestRecord finds the first record with the greatest timestamp below the offset limit, by bisection over time.
func newestRecord(p *broker.Partition, limit int64) (log.TimeOffset, error) {
	best := offsetNotFound
	for most := int64(math.MaxInt64); best.Timestamp < most; {
		least := best.Timestamp + 1
		t := least + (most-least)/2
		switch found, err := firstRecordAt(p, t, limit); {
		case err != nil:
			return offsetNotFound, err
		case found == offsetNotFound:
			most = t - 1
		default:
			best = found
		}
	}
	return best, nil
}

func (c *conn) offsetForLeaderEpoch(req *kmsg.OffsetForLeaderEpochRequest, resp *kmsg.OffsetForLeaderEpochResponse) {
	for _, t := range req.Topics {
		answer := kmsg.OffsetForLeaderEpochResponseTopic{Topic: t.Topic}
		for _, p := range t.Partitions {
			end := kmsg.OffsetForLeaderEpochResponseTopicPartition{Partition: p.Partition, LeaderEpoch: -1, EndOffset: -1}
			_, f, err := c.findLog(t.Topic, p.Partition, p.CurrentLeaderEpoch)
			if err == nil && p.LeaderEpoch >= 0 && p.LeaderEpoch <= f.Epoch() {
				end.LeaderEpoch = p.LeaderEpoch // this broker has led every epoch
				end.EndOffset, err = f.EpochEnd(p.LeaderEpoch)
			}
			end.ErrorCode = partitionCode(err, true)
			answer.Partitions = append(answer.Partitions, end)
		}
		resp.Topics = append(resp.Topics, answer)
	}
}
