package stream

import (
	"context"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

func (c *consumer) Seek(tp TopicPartition, offset int64) error {
	if offset < 0 {
		return fmt.Errorf("%w: %d", kafka.ErrOffsetOutOfRange, offset)
	}
	if err := c.lockIfOpen(); err != nil {
		return err
	}
	defer c.mu.Unlock()
	pc, err := c.assignedPartition(tp)
	if err != nil {
		return err
	}
	if c.c.Borrow {
		pc.retainCursor() // TypedConsumer.Poll seeks before its caller has seen the records
	}
	c.seek(pc, offset)
	c.waiter.Wake()
	return nil
}

// seek moves a partition to a position that the application has chosen; c.mu is held.
func (c *consumer) seek(pc *partitionConsumer, offset int64) {
	if offset > pc.next { // a group without an offset will never commit the records that it skips
		pc.p.NoteStart(c.c.Group, offset)
	}
	pc.seek(offset)
}

// seekAll moves each selected partition to the offset that fn returns. If fn fails, none moves.
func (c *consumer) seekAll(tps []TopicPartition, fn func(p *broker.Partition) (int64, error)) error {
	if err := c.lockIfOpen(); err != nil {
		return err
	}
	defer c.mu.Unlock()
	ts, err := c.selectPartitions(tps)
	if err != nil {
		return err
	}
	to := make([]int64, len(ts))
	for i, pc := range ts {
		if to[i], err = fn(pc.p); err != nil {
			return err
		}
	}
	for i, pc := range ts {
		c.seek(pc, to[i])
	}
	c.waiter.Wake()
	return nil
}

func (c *consumer) SeekToStart(tps ...TopicPartition) error {
	return c.seekAll(tps, func(p *broker.Partition) (int64, error) {
		start, _, _, err := p.Bounds()
		return start, err
	})
}

func (c *consumer) SeekToEnd(tps ...TopicPartition) error {
	return c.seekAll(tps, c.offsetOfEnd)
}

func (c *consumer) SeekToTime(ctx context.Context, at time.Time, tps ...TopicPartition) error {
	ctx = usercode.OrBackground(ctx)
	if err := ctx.Err(); err != nil {
		return err
	}
	return c.seekAll(tps, func(p *broker.Partition) (int64, error) {
		f, ok, err := p.OffsetForTime(kafka.Millis(at))
		if err != nil || ok {
			return f.Offset, err
		}
		return c.offsetOfEnd(p)
	})
}

func (c *consumer) Position(tp TopicPartition) (int64, error) {
	if err := c.lockIfOpen(); err != nil {
		return 0, err
	}
	defer c.mu.Unlock()
	pc, err := c.assignedPartition(tp)
	if err != nil {
		return 0, err
	}
	if err := c.initPosition(pc); err != nil {
		return 0, err
	}
	pc.pinned = true
	return pc.position, nil
}

// IsHeldUpTo implements client.BesideWriter.
func (c *consumer) IsHeldUpTo(tp TopicPartition, end int64) bool {
	if !c.readsMarkers {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	pc := c.mu.byTP[tp]
	return pc != nil && pc.handle != nil && pc.markers.HeldUpTo(pc.position) >= end
}

func (c *consumer) Lag(ctx context.Context, tps ...TopicPartition) (map[TopicPartition]Lag, error) {
	ctx = usercode.OrBackground(ctx)
	if err := c.lockIfOpen(); err != nil {
		return nil, err
	}
	ts, err := c.selectPartitions(tps)
	at := make([]int64, len(ts))
	for i, pc := range ts {
		if err == nil {
			err = c.initPosition(pc)
		}
		at[i] = pc.position
	}
	c.mu.Unlock()
	if err != nil {
		return nil, err
	}
	isolation := c.c.Isolation
	if c.isBesideWriter() {
		isolation = ReadUncommitted
	}
	out := make(map[TopicPartition]Lag, len(ts))
	for i, pc := range ts {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		end, err := c.visibleEnd(pc.p)
		if err != nil {
			return nil, err
		}
		if out[pc.tp], err = c.e.lag(pc.p, at[i], end, isolation); err != nil {
			return nil, err
		}
	}
	return out, nil
}
