package stream

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Admin returns the client that manages topics and groups.
func (e *Engine) Admin() Admin { return admin{e} }

type admin struct{ e *Engine }

func (a admin) CreateTopic(ctx context.Context, name string, c TopicConfig) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := c.Validate(); err != nil {
		return err
	}
	return a.e.b.CreateTopic(name, max(c.Partitions, 1), c.settings())
}

func (a admin) DeleteTopic(ctx context.Context, name string) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	return a.e.b.DeleteTopic(name)
}

func (a admin) AddPartitions(ctx context.Context, topic string, total int) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	return a.e.b.AddPartitions(topic, total)
}

func (a admin) Topics(ctx context.Context, names ...string) ([]TopicInfo, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	ts, err := a.e.b.Topics()
	if err != nil {
		return nil, err
	}
	if len(names) > 0 {
		ts = ts[:0]
		for _, n := range names {
			t, err := a.e.b.Topic(n)
			if err != nil {
				return nil, err
			}
			ts = append(ts, t)
		}
	}
	out := make([]TopicInfo, 0, len(ts))
	for _, t := range ts {
		out = append(out, TopicInfo{
			Name: t.Name(), ID: t.ID(), Partitions: len(t.Partitions()), Config: maps.Clone(t.Config()),
		})
	}
	return out, nil
}

// collectOffsets calls fn for each partition and omits those for which it finds no offset.
func (a admin) collectOffsets(
	ctx context.Context, tps []TopicPartition, fn func(p *broker.Partition) (o OffsetMetadata, ok bool, err error),
) (Offsets, error) {
	out := make(Offsets, len(tps))
	for _, tp := range tps {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		p, err := a.e.b.Partition(tp)
		if err != nil {
			return nil, err
		}
		o, ok, err := fn(p)
		if err != nil {
			return nil, err
		}
		if ok {
			out[tp] = o
		}
	}
	return out, nil
}

// listOffsets is collectOffsets, but covers all partitions if tps is empty.
func (a admin) listOffsets(
	ctx context.Context, tps []TopicPartition, fn func(p *broker.Partition) (o OffsetMetadata, ok bool, err error),
) (Offsets, error) {
	if len(tps) > 0 {
		return a.collectOffsets(ctx, tps, fn)
	}
	ts, err := a.e.b.Topics()
	if err != nil {
		return nil, err
	}
	out := Offsets{}
	for _, t := range ts {
		for _, p := range t.Partitions() {
			if err := ctx.Err(); err != nil {
				return nil, err
			}
			switch o, ok, err := fn(p); {
			case t.Deleted(): // since it was listed
			case err != nil:
				return nil, err
			case ok:
				out[p.TopicPartition()] = o
			}
		}
	}
	return out, nil
}

func (a admin) StartOffsets(ctx context.Context, tps ...TopicPartition) (Offsets, error) {
	return a.listOffsets(ctx, tps, func(p *broker.Partition) (OffsetMetadata, bool, error) {
		start, _, _, err := p.Bounds()
		return OffsetMetadata{Offset: start, LeaderEpoch: -1}, true, err
	})
}

func (a admin) EndOffsets(ctx context.Context, tps ...TopicPartition) (Offsets, error) {
	return a.listOffsets(ctx, tps, func(p *broker.Partition) (OffsetMetadata, bool, error) {
		_, end, _, err := p.Bounds()
		return OffsetMetadata{Offset: end, LeaderEpoch: -1}, true, err
	})
}

func (a admin) OffsetsForTime(ctx context.Context, t time.Time, tps ...TopicPartition) (Offsets, error) {
	return a.listOffsets(ctx, tps, func(p *broker.Partition) (OffsetMetadata, bool, error) {
		f, ok, err := p.OffsetForTime(kafka.Millis(t))
		return OffsetMetadata{Offset: f.Offset, LeaderEpoch: f.LeaderEpoch}, ok, err
	})
}

// allPartitions lists the partitions of all topics.
func (a admin) allPartitions() (tps []TopicPartition, err error) {
	ts, err := a.e.b.Topics()
	for _, t := range ts {
		for _, p := range t.Partitions() {
			tps = append(tps, p.TopicPartition())
		}
	}
	return tps, err
}

func (a admin) Health(ctx context.Context, tps ...TopicPartition) ([]PartitionHealth, error) {
	all := len(tps) == 0
	if all {
		var err error
		if tps, err = a.allPartitions(); err != nil {
			return nil, err
		}
	}
	deleting := a.e.b.Deleting()
	out := make([]PartitionHealth, 0, len(tps))
	for _, tp := range tps {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		p, err := a.e.b.Partition(tp)
		if err != nil && all {
			continue // deleted meanwhile
		}
		if err != nil {
			if deleting[tp] == nil {
				return nil, err
			}
			out = append(out, PartitionHealth{tp, PartitionDeleting, deleting[tp]})
			continue
		}
		s, why := p.Health()
		out = append(out, PartitionHealth{tp, s, why})
	}
	if all {
		live := len(out)
		for tp, why := range deleting {
			out = append(out, PartitionHealth{tp, PartitionDeleting, why})
		}
		slices.SortFunc(out[live:], func(x, y PartitionHealth) int {
			return cmp.Or(cmp.Compare(x.Topic, y.Topic), cmp.Compare(x.Partition, y.Partition))
		})
	}
	return out, nil
}

func (a admin) AlterTopic(ctx context.Context, topic string, set map[string]string, unset ...string) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	return a.e.b.AlterTopic(topic, set, unset)
}

func (a admin) DeleteRecords(ctx context.Context, before map[TopicPartition]int64) error {
	var errs []error
	for tp, offset := range before {
		if err := ctx.Err(); err != nil {
			return errors.Join(append(errs, err)...)
		}
		p, err := a.e.b.Partition(tp)
		if err == nil {
			err = p.DeleteRecords(ctx, offset)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}
