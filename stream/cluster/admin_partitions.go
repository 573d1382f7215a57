package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// resolve checks that the partitions exist. Without tps it returns all.
func (a admin) resolve(ctx context.Context, tps []stream.TopicPartition) ([]stream.TopicPartition, metadata, error) {
	if len(tps) > 0 {
		m, err := a.conn.lookup(ctx, tps...)
		return tps, m, err
	}
	m, err := a.conn.metadata(ctx, nil)
	return m.partitions(), m, err
}

func (a admin) listOffsets(ctx context.Context, at int64, tps []stream.TopicPartition) (stream.Offsets, error) {
	tps, _, err := a.resolve(ctx, tps)
	if err != nil {
		return nil, err
	}
	return a.conn.listOffsets(ctx, at, stream.ReadUncommitted, tps)
}

func (a admin) StartOffsets(ctx context.Context, tps ...stream.TopicPartition) (stream.Offsets, error) {
	ctx = usercode.OrBackground(ctx)
	return a.listOffsets(ctx, atStart, tps)
}

func (a admin) EndOffsets(ctx context.Context, tps ...stream.TopicPartition) (stream.Offsets, error) {
	ctx = usercode.OrBackground(ctx)
	return a.listOffsets(ctx, atEnd, tps)
}

func (a admin) OffsetsForTime(ctx context.Context, t time.Time, tps ...stream.TopicPartition) (stream.Offsets, error) {
	ctx = usercode.OrBackground(ctx)
	return a.listOffsets(ctx, atTime(t), tps)
}

// DeleteRecords deletes the records below the given offsets. It raises an offset that is below the log start to the log start, so
// that a repeated call succeeds.
func (a admin) DeleteRecords(ctx context.Context, before map[stream.TopicPartition]int64) error {
	ctx = usercode.OrBackground(ctx)
	starts, err := a.conn.listOffsets(ctx, atStart, stream.ReadUncommitted, partitionsOf(before))
	if err != nil || len(before) == 0 {
		return err
	}
	req := kmsg.NewPtrDeleteRecordsRequest()
	for topic, ps := range byTopic(partitionsOf(before)) {
		t := kmsg.DeleteRecordsRequestTopic{Topic: topic}
		for _, n := range ps {
			offset := before[partition(topic, n)]
			if offset >= 0 {
				offset = max(offset, starts[partition(topic, n)].Offset)
			}
			t.Partitions = append(t.Partitions, kmsg.DeleteRecordsRequestTopicPartition{Partition: n, Offset: offset})
		}
		req.Topics = append(req.Topics, t)
	}
	err = update(ctx, a.conn, req, func(resp *kmsg.DeleteRecordsResponse) (err error) {
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				var hint *string
				if p.ErrorCode == kerr.PolicyViolation.Code {
					hint = new("Kafka deletes records only if cleanup.policy includes delete")
				}
				err = cmp.Or(err, codeError(p.ErrorCode, partition(t.Topic, p.Partition), hint))
			}
		}
		return err
	})
	if errors.Is(err, kafka.ErrUnsupported) { // franz-go's words name no request
		return fmt.Errorf("the cluster refuses DeleteRecords: %w", err)
	}
	return err
}

// Health reports a partition without a leader as failed. A cluster does not show full disks or damage to clients.
func (a admin) Health(ctx context.Context, tps ...stream.TopicPartition) ([]stream.PartitionHealth, error) {
	ctx = usercode.OrBackground(ctx)
	tps, m, err := a.resolve(ctx, tps)
	if err != nil {
		return nil, err
	}
	out := make([]stream.PartitionHealth, len(tps))
	for i, tp := range tps {
		out[i].TopicPartition = tp
		if m.leader(tp) < 0 {
			out[i].State = stream.PartitionFailed
			out[i].Err = errNoLeader(tp)
		}
	}
	return out, nil
}

// errNoLeader makes a partition without a leader look like a failed one of the engine.
func errNoLeader(tp stream.TopicPartition) error {
	return fmt.Errorf("%w: %s: %w", kafka.ErrPartitionFailed, tp, kerr.LeaderNotAvailable)
}
