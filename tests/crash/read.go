package crash

import (
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/stream"
)

// partitionRecords are the records that a consumer has got from each partition.
type partitionRecords = map[stream.TopicPartition][]stream.Record

// drain reads partitions from their start until a poll is empty, and returns also where the consumer then is.
func drain(
	ctx context.Context, eng *stream.Engine, tps []stream.TopicPartition, config stream.ConsumerConfig,
) (got partitionRecords, positions map[stream.TopicPartition]int64, err error) {
	config.MaxWait = -1
	c, err := eng.NewConsumer(ctx, config)
	if err != nil {
		return nil, nil, fmt.Errorf("A1/A2: consumer: %w", err)
	}
	defer func() { err = errors.Join(err, c.Close(ctx)) }()
	if err := errors.Join(c.Assign(tps...), c.SeekToStart()); err != nil {
		return nil, nil, fmt.Errorf("A1/A2: assign: %w", err)
	}
	got = partitionRecords{}
	for {
		rs, err := c.Poll(ctx, 0)
		if err != nil {
			return nil, nil, fmt.Errorf("A1/A2: poll: %w", err)
		}
		if len(rs) == 0 {
			break
		}
		for _, r := range rs {
			tp := stream.TopicPartition{Topic: r.Topic, Partition: r.Partition}
			if before := got[tp]; len(before) > 0 && r.Offset <= before[len(before)-1].Offset {
				return nil, nil, fmt.Errorf("A5: offset %d of %v follows %d", r.Offset, tp, before[len(before)-1].Offset)
			}
			got[tp] = append(got[tp], r)
		}
	}
	positions = map[stream.TopicPartition]int64{}
	for _, tp := range tps {
		if positions[tp], err = c.Position(tp); err != nil {
			return nil, nil, fmt.Errorf("A3: position in %v: %w", tp, err)
		}
	}
	return got, positions, nil
}

// readAll reads partitions from the start and expects exactly n records.
func readAll(ctx context.Context, eng *stream.Engine, tps []stream.TopicPartition, n int) (partitionRecords, error) {
	got, _, err := drain(ctx, eng, tps, stream.ConsumerConfig{Reset: stream.ResetNone, Isolation: stream.ReadUncommitted})
	for _, rs := range got {
		n -= len(rs)
	}
	if err == nil && n != 0 {
		return nil, fmt.Errorf("A3: there are %d records less than the end offsets say", n)
	}
	return got, err
}

// readToEnds reads partitions to their ends. If the log start overtakes it, it continues from there.
func readToEnds(ctx context.Context, eng *stream.Engine, tps []stream.TopicPartition, ends stream.Offsets) (partitionRecords, error) {
	got, positions, err := drain(ctx, eng, tps, stream.ConsumerConfig{Reset: stream.ResetEarliest, Isolation: stream.ReadUncommitted})
	for tp, at := range positions {
		if at != ends[tp].Offset {
			return nil, fmt.Errorf("A3: nothing comes of %v any more at %d, which ends at %d", tp, at, ends[tp].Offset)
		}
	}
	return got, err
}

// readAs reads partitions. No transaction is open, so the reader must reach the log end. (D3)
func readAs(
	ctx context.Context, eng *stream.Engine, tps []stream.TopicPartition, ends stream.Offsets, as stream.Isolation,
) (partitionRecords, error) {
	got, positions, err := drain(ctx, eng, tps, stream.ConsumerConfig{Reset: stream.ResetNone, Isolation: as})
	for tp, at := range positions {
		if at != ends[tp].Offset {
			return nil, fmt.Errorf("D3: a reader (isolation %v) of %v comes to %d, the log ends at %d", as, tp, at, ends[tp].Offset)
		}
	}
	return got, err
}

// readRange gives check the records of a partition from one offset up to the end, which must follow without a gap.
func readRange(
	ctx context.Context, c stream.Consumer, tp stream.TopicPartition, from, end int64, check func(*stream.Record) error,
) error {
	if err := errors.Join(c.Assign(tp), c.Seek(tp, from)); err != nil {
		return fmt.Errorf("A1/A2: assign: %w", err)
	}
	for at := from; at < end; {
		rs, err := c.Poll(ctx, 1000)
		if err != nil {
			return fmt.Errorf("A1/A2: poll at %d: %w", at, err)
		}
		if len(rs) == 0 {
			return fmt.Errorf("A3: nothing at %d, the log ends at %d", at, end)
		}
		for i := range rs {
			if rs[i].Offset != at {
				return fmt.Errorf("A5: offset %d follows %d", rs[i].Offset, at-1)
			}
			if err := check(&rs[i]); err != nil {
				return fmt.Errorf("offset %d of %d: %w", at, end, err)
			}
			at++
		}
	}
	return nil
}
