package ops

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// ResetOffsets moves a group's committed offsets atomically. PlanReset only says where to.
var (
	PlanReset    = define("groups.plan_reset", ReadAll, offsetResetter{}.run)
	ResetOffsets = define("groups.reset", Write, offsetResetter{execute: true}.run)
)

// ResetRequest says which offsets move, and where to. Positions outside a log are clamped to it.
type ResetRequest struct {
	Group Text `json:"group"`
	// Topics holds the partitions of each topic; none: all. Without topics, those in which the group has offsets move.
	Topics map[string][]int32 `json:"topics,omitzero"`

	// One of these is set.
	Offset *int64 `json:"offset,omitzero"`
	Time   *int64 `json:"time,omitzero"` // ms since 1970
	Shift  *int64 `json:"shift,omitzero"`
}

// OffsetReset is the move in one partition.
type OffsetReset struct {
	Group     Text   `json:"group"`
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Old       *int64 `json:"old_offset"` // nil: none
	New       int64  `json:"new_offset"`
	Executed  bool   `json:"executed"`
}

type offsetResetter struct{ execute bool }

func (r offsetResetter) run(ctx context.Context, e *stream.Engine, req ResetRequest, out Out[OffsetReset]) error {
	name := string(req.Group)
	d, err := e.Broker().DescribeGroup(name)
	switch named := len(req.Topics) > 0; {
	case named && errors.Is(err, stream.ErrUnknownGroup):
		out.Notef("group %s does not exist yet", kafka.Printable(name))
	case named && errors.Is(err, stream.ErrCorrupt): // a reset replaces lost offsets
	case err != nil:
		return err
	case len(d.Members) > 0 && out.inProgram():
		return fmt.Errorf("%w: close the consumers of %s first", stream.ErrGroupNotEmpty, kafka.Printable(name))
	}
	moves, err := req.plan(ctx, e, d.Offsets)
	if err == nil && r.execute && !out.inProgram() {
		err = removeStoredMembers(e, name)
	}
	if err == nil && r.execute {
		offsets := stream.Offsets{}
		for _, m := range moves {
			tp := stream.TopicPartition{Topic: m.Topic, Partition: m.Partition}
			offsets[tp] = stream.OffsetMetadata{Offset: m.New, LeaderEpoch: -1}
		}
		err = e.Admin().SetOffsets(ctx, name, offsets)
	}
	for i := 0; err == nil && i < len(moves); i++ {
		moves[i].Executed = r.execute
		err = out.Send(moves[i])
	}
	return err
}

func (req ResetRequest) plan(ctx context.Context, e *stream.Engine, has []broker.GroupOffset) ([]OffsetReset, error) {
	var to stream.OffsetSpec
	switch {
	case req.Offset != nil:
		to = stream.ToOffset(*req.Offset)
	case req.Time != nil:
		to = stream.ToTime(time.UnixMilli(*req.Time))
	case req.Shift != nil:
		to = stream.ToShift(*req.Shift)
	default:
		return nil, errors.New("no position to reset to")
	}
	ps, err := req.partitions(e.Broker(), has)
	if err != nil {
		return nil, err
	}
	var moves []OffsetReset
	for _, p := range ps {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		m := OffsetReset{Group: req.Group, Topic: p.Topic().Name(), Partition: p.TopicPartition().Partition}
		old, ok, err := e.Broker().CommittedOffset(string(req.Group), p)
		if err != nil && req.Shift != nil { // a lost offset cannot be shifted
			return nil, err
		} else if ok {
			m.Old = &old.Offset
		}
		if m.New, err = resolveOffset(p, to, old.Offset); err != nil {
			return nil, err
		}
		moves = append(moves, m)
	}
	return moves, nil
}

func (req ResetRequest) partitions(b *broker.Broker, has []broker.GroupOffset) (ps []*broker.Partition, err error) {
	if len(req.Topics) == 0 {
		for _, o := range has {
			ps = append(ps, o.Partition)
		}
		if err = b.CheckOffsets(string(req.Group)); err == nil && len(ps) == 0 {
			err = errors.New("the group has no committed offsets; name its topics with --topic")
		}
		return ps, err
	}
	for _, name := range slices.Sorted(maps.Keys(req.Topics)) {
		t, err := b.Topic(name)
		if err != nil {
			return nil, err
		}
		if len(req.Topics[name]) == 0 {
			ps = append(ps, t.Partitions()...)
		}
		for _, n := range slices.Compact(slices.Sorted(slices.Values(req.Topics[name]))) {
			p, err := b.Partition(stream.TopicPartition{Topic: name, Partition: n})
			if err != nil {
				return nil, err
			}
			ps = append(ps, p)
		}
	}
	return ps, nil
}

// resolveOffset is stream.OffsetSpec.Resolve in a partition.
func resolveOffset(p *broker.Partition, to stream.OffsetSpec, committed int64) (int64, error) {
	start, end, _, err := p.Bounds()
	if err != nil {
		return 0, err
	}
	return to.Resolve(committed, start, end, func(t time.Time) (int64, bool, error) {
		found, ok, err := p.OffsetForTime(kafka.Millis(t))
		return found.Offset, ok, err
	})
}
