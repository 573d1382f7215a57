package processor

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/internal/processor/task"
	"github.com/runnelmq/runnel/internal/processor/unread"
	"github.com/runnelmq/runnel/stream"
)

// This file waits for shards of which the instance has no copy. Their positions are the offsets of the processor's group.

var offsetsBackoff = kafka.Backoff{First: 5 * time.Millisecond, Longest: 250 * time.Millisecond}

// catchUpByGroup waits for what a host's partitions of the inputs have now.
func (r *router) catchUpByGroup(ctx context.Context, h *instance.Host) error {
	for failures := 1; ; failures++ {
		left, err := rangesFromStart(ctx, h)
		if err == nil {
			return r.awaitGroup(ctx, h, left)
		}
		if !fault.IsOutage(err) {
			return err
		}
		if !chans.Sleep(ctx, instance.RetryBackoff.After(failures)) {
			return fmt.Errorf("%w: %v", ctx.Err(), err)
		}
	}
}

// rangesFromStart returns all offsets of the inputs. An instance without inputs takes those of the other members.
func rangesFromStart(ctx context.Context, h *instance.Host) (all []unread.Range, _ error) {
	topics := slices.Collect(maps.Keys(h.Monitor.Read().Inputs))
	if len(topics) == 0 {
		var err error
		if topics, err = assignedInputs(ctx, h); err != nil {
			return nil, err
		}
	}
	for _, topic := range topics {
		ranges, err := unread.OfTopic(ctx, h, noState{}, topic)
		if err != nil {
			return nil, err
		}
		all = append(all, ranges...)
	}
	return all, nil
}

func assignedInputs(ctx context.Context, h *instance.Host) ([]string, error) {
	groups, err := h.Admin.Groups(client.WithoutLag(ctx), h.Config.Name)
	if err != nil {
		return nil, err
	}
	topics := map[string]bool{}
	for _, member := range groups[0].Members {
		for _, tp := range member.Assignment {
			topics[tp.Topic] = true
		}
	}
	if len(topics) == 0 || groups[0].State != "Stable" {
		return nil, fmt.Errorf("%w: the group is rebalancing", stream.ErrTimeout)
	}
	delete(topics, h.Config.LateTopic())
	return slices.Collect(maps.Keys(topics)), nil
}

// noState is a cache.Reader without keys.
type noState struct{}

func (noState) Get(string) ([]byte, error)                                   { return nil, nil }
func (noState) Scan(cache.Span, int) (_ []cache.Pair, _ cache.Span, _ error) { return }

// awaitGroup waits until the group has passed the records of some ranges. It waits through outages.
func (r *router) awaitGroup(ctx context.Context, h *instance.Host, left []unread.Range) error {
	probes, probeAt := 1, time.Now().Add(task.ProbeBackoff.First)
	for tries := 1; ; tries++ {
		s := r.host.Monitor.Read()
		if s.Ended != nil {
			return s.Ended
		}
		var tps []stream.TopicPartition
		for _, st := range left {
			tps = append(tps, st.In)
		}
		var hasAdvanced bool
		if left, hasAdvanced = unread.Advance(left, groupPositions(ctx, &s, tps)); len(left) == 0 {
			return nil
		}
		if hasAdvanced {
			probes, probeAt = 1, time.Now().Add(task.ProbeBackoff.First)
		}
		if time.Now().After(probeAt) {
			if isOver, err := r.probe(ctx, h, left); isOver {
				return err
			}
			probes++
			probeAt = time.Now().Add(task.ProbeBackoff.After(probes))
		}
		if !chans.Sleep(ctx, offsetsBackoff.After(tries)) {
			shard := r.ofPartition(left[0].In.Partition).Host
			return fmt.Errorf("%w; shard %d, whose owner has the address %q, has not passed %s offset %d",
				ctx.Err(), shard.Shard.Index, shard.Monitor.Read().PlannedOwner, left[0].In, left[0].From)
		}
	}
}

// probe reports whether the group will never pass some ranges: they have no committed record, or a shard has been drained.
func (r *router) probe(ctx context.Context, h *instance.Host, left []unread.Range) (isOver bool, _ error) {
	found := unread.CheckEmpty(ctx, h, left)
	record, ok := errors.AsType[unread.Error](found)
	if !ok {
		return found == nil, nil
	}
	last, err := r.ofPartition(record.In.Partition).Host.Source.Last(ctx)
	if err != nil || !last.Checkpoint.Clock.Drain.IsOver() {
		return false, nil
	}
	s := r.host.Monitor.Read()
	position := groupPositions(ctx, &s, []stream.TopicPartition{record.In}) // the drain may have handled the record meanwhile
	offset, isKnown := position(record.In)
	return isKnown && offset <= record.Offset, fmt.Errorf("%w: %v", fault.ErrDrained, found)
}

// groupPositions fetches the group's offsets. After an error, none is known.
func groupPositions(ctx context.Context, s *status.Status, tps []stream.TopicPartition) unread.Positions {
	var offsets stream.Offsets
	if s.Member != nil && len(tps) > 0 {
		offsets, _ = s.Member.Committed(ctx, tps...)
	}
	return func(tp stream.TopicPartition) (int64, bool) {
		at, isKnown := offsets[tp]
		return at.Offset, isKnown
	}
}
