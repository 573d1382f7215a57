package cluster

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// checkAssigned returns an error unless the consumer is open and has these partitions; mu is held.
func (c *consumer) checkAssigned(tps ...stream.TopicPartition) error {
	if c.mu.closed {
		return kafka.ErrClosed
	}
	for _, tp := range tps {
		if c.mu.partitions[tp] == nil {
			return fmt.Errorf("%w: %s", kafka.ErrNotAssigned, tp)
		}
	}
	return nil
}

func (c *consumer) Seek(tp stream.TopicPartition, offset int64) error {
	if offset < 0 {
		return fmt.Errorf("%w: %d", kafka.ErrOffsetOutOfRange, offset)
	}
	return c.seek(stream.Offsets{tp: {Offset: offset}}, false)
}

// seek moves all partitions, or none if one is not assigned. verified says that the offsets lie in their logs.
func (c *consumer) seek(o stream.Offsets, verified bool) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.checkAssigned(partitionsOf(o)...); err != nil {
		return err
	}
	for tp, at := range o {
		c.moveTo(c.mu.partitions[tp], at.Offset, verified)
		c.mu.partitions[tp].isSought = true
	}
	return nil
}

// seekTo seeks to a ListOffsets timestamp, or to the end if no record is that late.
func (c *consumer) seekTo(ctx context.Context, at int64, tps []stream.TopicPartition) error {
	tps = c.orAssignment(tps)
	to := stream.Offsets{}

	// The ends come first. The offsets for the timestamp then replace them where there is one.
	for _, at := range slices.Compact([]int64{atEnd, at}) {
		found, err := c.conn.listOffsets(ctx, at, c.config.Isolation, tps)
		if err != nil {
			return err
		}
		maps.Copy(to, found)
	}
	return c.seek(to, true)
}

func (c *consumer) SeekToTime(ctx context.Context, t time.Time, tps ...stream.TopicPartition) error {
	ctx = usercode.OrBackground(ctx)
	return c.seekTo(ctx, atTime(t), tps)
}

func (c *consumer) SeekToStart(tps ...stream.TopicPartition) error {
	return c.seekTo(context.Background(), atStart, tps)
}

func (c *consumer) SeekToEnd(tps ...stream.TopicPartition) error {
	return c.seekTo(context.Background(), atEnd, tps)
}

func (c *consumer) Position(tp stream.TopicPartition) (int64, error) {
	o, err := c.positions(context.Background(), tp)
	return o[tp].Offset, err
}

// positions returns the offsets of the next records, and looks up those that no poll has needed yet. The error says why
// a partition has none.
func (c *consumer) positions(ctx context.Context, tps ...stream.TopicPartition) (stream.Offsets, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.initPositions(ctx); err != nil {
		return nil, err
	}
	if err := c.checkAssigned(tps...); err != nil {
		return nil, err
	}

	o := stream.Offsets{}
	for _, tp := range tps {
		switch pc := c.mu.partitions[tp]; {
		case pc.position >= 0:
			o[tp] = stream.OffsetMetadata{Offset: pc.position}
		case pc.deleted:
			return nil, fmt.Errorf("%w: %s", kafka.ErrUnknownTopic, tp)
		case pc.failed:
			return nil, fmt.Errorf("%w: %s", kafka.ErrNoOffset, tp)
		case c.mu.subscription.metadata.leader(tp) < 0:
			return nil, errNoLeader(tp)
		default:
			return nil, fmt.Errorf("%w: %s", kafka.ErrUnstableOffset, tp)
		}
	}
	return o, nil
}

func (c *consumer) Lag(
	ctx context.Context, tps ...stream.TopicPartition,
) (map[stream.TopicPartition]stream.Lag, error) {
	ctx = usercode.OrBackground(ctx)
	o, err := c.positions(ctx, c.orAssignment(tps)...)
	if err != nil {
		return nil, err
	}
	return c.client.lag(ctx, o, c.config.Isolation)
}

func (c *consumer) Pause(tps ...stream.TopicPartition)  { c.setPaused(tps, true, c.discard) }
func (c *consumer) Resume(tps ...stream.TopicPartition) { c.setPaused(tps, false, c.clearFailure) }

// setPaused pauses or resumes those of tps that are assigned, and calls then for each with mu held.
func (c *consumer) setPaused(tps []stream.TopicPartition, paused bool, then func(*partitionConsumer)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, tp := range tps {
		if pc := c.mu.partitions[tp]; pc != nil {
			pc.paused = paused
			then(pc)
		}
	}
}

func (c *consumer) Paused() []stream.TopicPartition {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(partitionsOf(c.mu.partitions), func(tp stream.TopicPartition) bool {
		return !c.mu.partitions[tp].stopped()
	})
}
