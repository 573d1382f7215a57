package stream

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Admin returns the client that manages topics and groups.
func (e *Engine) Admin() Admin { return admin{e} }

type admin struct{ e *Engine }

// change makes a durable change, and confirms it. If ctx ends while the disk is stalled, the change continues in the background.
func (a admin) change(ctx context.Context, change func() error) error {
	return a.e.confirm(ctx, a.e.b.Disk().Detach(ctx, change))
}

func (a admin) CreateTopic(ctx context.Context, name string, c TopicConfig) error {
	ctx = usercode.OrBackground(ctx)
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := c.Validate(); err != nil {
		return err
	}
	set := c.settings()
	return a.change(ctx, func() error { return a.e.b.Catalog.CreateTopic(name, max(c.Partitions, 1), set) })
}

func (a admin) DeleteTopic(ctx context.Context, name string) error {
	ctx = usercode.OrBackground(ctx)
	if err := ctx.Err(); err != nil {
		return err
	}
	return a.change(ctx, func() error { return a.e.b.Catalog.DeleteTopic(name) })
}

func (a admin) AddPartitions(ctx context.Context, topic string, total int) error {
	ctx = usercode.OrBackground(ctx)
	if err := ctx.Err(); err != nil {
		return err
	}
	return a.change(ctx, func() error { return a.e.b.Catalog.AddPartitions(topic, total) })
}

func (a admin) Topics(ctx context.Context, names ...string) ([]TopicInfo, error) {
	ctx = usercode.OrBackground(ctx)
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if err := a.e.b.Catalog.FollowWriter(); err != nil {
		return nil, err
	}
	ts, err := a.e.b.Catalog.Topics(names...)
	if err != nil {
		return nil, err
	}
	out := make([]TopicInfo, 0, len(ts))
	for _, t := range ts {
		out = append(out, TopicInfo{
			Name: t.Name(), ID: t.ID(), Partitions: t.PartitionCount(), Config: maps.Clone(t.Config()),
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
		p, err := a.e.partition(tp)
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

// allTopics returns all topics. A read-only engine first looks for the topics and partitions that the writer has added.
func (a admin) allTopics() ([]*broker.Topic, error) {
	if err := a.e.b.Catalog.FollowWriter(); err != nil {
		return nil, err
	}
	return a.e.b.Catalog.Topics()
}

// listOffsets is like collectOffsets, but covers all partitions if tps is empty. In that case it does not open unused partitions:
// they get the offset ifUnused, or are omitted if ifUnused is nil.
func (a admin) listOffsets(
	ctx context.Context, tps []TopicPartition, ifUnused *OffsetMetadata,
	fn func(p *broker.Partition) (o OffsetMetadata, ok bool, err error),
) (Offsets, error) {
	if len(tps) > 0 {
		return a.collectOffsets(ctx, tps, fn)
	}
	ts, err := a.allTopics()
	if err != nil {
		return nil, err
	}
	out := Offsets{}
	for _, t := range ts {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		count := int32(t.PartitionCount())
		for n := int32(0); ifUnused != nil && n < count; n++ {
			out[TopicPartition{Topic: t.Name(), Partition: n}] = *ifUnused
		}
		for _, p := range t.UsedPartitions() {
			if err := ctx.Err(); err != nil {
				return nil, err
			}
			o, ok, err := fn(p)
			switch {
			case t.Deleted(): // since it was listed
				delete(out, p.TopicPartition())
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
	ctx = usercode.OrBackground(ctx)
	return a.listOffsets(ctx, tps, &OffsetMetadata{LeaderEpoch: -1}, func(p *broker.Partition) (OffsetMetadata, bool, error) {
		start, _, _, err := p.Bounds()
		return OffsetMetadata{Offset: start, LeaderEpoch: -1}, true, err
	})
}

func (a admin) EndOffsets(ctx context.Context, tps ...TopicPartition) (Offsets, error) {
	ctx = usercode.OrBackground(ctx)
	return a.listOffsets(ctx, tps, &OffsetMetadata{LeaderEpoch: -1}, func(p *broker.Partition) (OffsetMetadata, bool, error) {
		end, err := p.PresentEnd()
		return OffsetMetadata{Offset: end, LeaderEpoch: -1}, true, err
	})
}

func (a admin) OffsetsForTime(ctx context.Context, t time.Time, tps ...TopicPartition) (Offsets, error) {
	ctx = usercode.OrBackground(ctx)
	return a.listOffsets(ctx, tps, nil, func(p *broker.Partition) (OffsetMetadata, bool, error) {
		f, ok, err := p.OffsetForTime(kafka.Millis(t))
		return OffsetMetadata{Offset: f.Offset, LeaderEpoch: f.LeaderEpoch}, ok, err
	})
}

func (a admin) Health(ctx context.Context, tps ...TopicPartition) ([]PartitionHealth, error) {
	ctx = usercode.OrBackground(ctx)
	if len(tps) == 0 {
		return a.healthOfAll(ctx)
	}
	deleting := a.e.b.Catalog.FailedDeletions()
	out := make([]PartitionHealth, 0, len(tps))
	for _, tp := range tps {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		p, err := a.e.b.Catalog.Partition(tp)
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
	return out, nil
}

// healthOfAll returns the state of every partition, for a call of Health that names none.
func (a admin) healthOfAll(ctx context.Context) ([]PartitionHealth, error) {
	topics, err := a.e.b.Catalog.Topics()
	if err != nil {
		return nil, err
	}
	out := make([]PartitionHealth, 0, a.e.b.Counts().Partitions)
	ofDisk, stall := a.e.b.DiskHealth()
	for _, t := range topics {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		for n := range int32(t.PartitionCount()) {
			health := PartitionHealth{Topic: t.Name(), Partition: n, State: ofDisk, Err: stall}
			if p := t.UsedPartition(n); p != nil {
				health.State, health.Err = p.Health()
			}
			out = append(out, health)
		}
	}
	// The store is an entry and not the call's error, since a program may exit on an error while the store recovers.
	if err := a.e.b.MetaFailure(); err != nil {
		out = append(out, PartitionHealth{TopicPartition{Partition: -1}, PartitionFailed, err})
	} else if len(out) == 0 && stall != nil {
		out = append(out, PartitionHealth{TopicPartition{Partition: -1}, ofDisk, stall})
	}
	deleting := a.e.b.Catalog.FailedDeletions()
	for _, tp := range slices.SortedFunc(maps.Keys(deleting), TopicPartition.Compare) {
		out = append(out, PartitionHealth{tp, PartitionDeleting, deleting[tp]})
	}
	return out, nil
}

func (a admin) AlterTopic(ctx context.Context, topic string, set map[string]string, unset ...string) error {
	ctx = usercode.OrBackground(ctx)
	if err := ctx.Err(); err != nil {
		return err
	}
	set, unset = maps.Clone(set), slices.Clone(unset)
	return a.change(ctx, func() error { return a.e.b.Catalog.AlterTopic(topic, set, unset) })
}

func (a admin) DeleteRecords(ctx context.Context, before map[TopicPartition]int64) error {
	ctx = usercode.OrBackground(ctx)
	var errs []error
	for tp, offset := range before {
		if err := ctx.Err(); err != nil {
			return errors.Join(append(errs, err)...)
		}
		p, err := a.e.b.Catalog.Partition(tp)
		if err == nil {
			err = a.e.b.Disk().Detach(ctx, func() error { return p.DeleteRecords(ctx, offset) })
		}
		errs = append(errs, err)
	}
	return a.e.confirm(ctx, errors.Join(errs...))
}
