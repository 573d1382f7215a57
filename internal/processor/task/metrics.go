package task

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/owner"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/internal/processor/unread"
	"github.com/runnelmq/runnel/stream"
)

// This file has what the client's metrics and the test kit ask of a task.

// IsOwner reports whether the group has given the state to this instance.
func (t *Task) IsOwner() bool { return t.Host.Monitor.Read().IsOwner }

// HasEnded reports whether Run has returned.
func (t *Task) HasEnded() bool { return t.Host.Monitor.Read().Ended != nil }

// Metrics returns all metrics. ctx limits the request for the lag.
func (t *Task) Metrics(ctx context.Context) stream.ProcessorMetrics {
	s := t.Host.Monitor.Read()
	m := t.MetricsAt(&s)
	if s.State != nil {
		tps := InputPartitions(&s, t.Host.Shard)
		m.Lag = LagOf(tps, s.Position, EndsOf(ctx, t.Host.Admin, tps))
	}
	return m
}

// MetricsAt returns the metrics of a status, without the Lag, which needs a request.
func (t *Task) MetricsAt(s *status.Status) stream.ProcessorMetrics {
	m := t.Summary(s)
	if !m.IsLoading {
		m.Inputs = inputMetrics(s, t.Host.Shard)
	}
	return m
}

// Summary is MetricsAt without the Inputs.
func (t *Task) Summary(s *status.Status) stream.ProcessorMetrics {
	m := stream.ProcessorMetrics{
		IsOwner: s.IsOwner, Owner: s.Checkpoint.Owner, IsLoading: s.IsLoading(), Lag: -1,
		Keys: s.Checkpoint.Digest.Keys, Late: s.Checkpoint.Late, Dead: s.Checkpoint.Dead, IsDrained: s.IsDrained(),
		Stuck: s.Stuck.Name, StuckSince: s.Stuck.Since, StuckErr: s.Stuck.Cause,
		StuckIn: s.Stuck.Record.In, StuckOffset: s.Stuck.Record.Offset,
		Holding: slices.Concat(s.HeldInputs, s.HeldLookups), Unhandled: slices.Clone(s.Unhandled),
		Err: cmp.Or(s.Ended, s.Failure, s.LookupsFailure, s.Refused, owner.CheckClock(t.Host, s.Checkpoint.Clock, t.Host.Wall())),
	}
	for _, tp := range s.Awaited {
		if !slices.Contains(s.HeldInputs, tp) {
			m.Holding = append(m.Holding, tp)
			m.Awaited = append(m.Awaited, tp)
		}
	}
	if s.State == nil {
		m.LoadLeft += s.StateLeft
	}
	if s.Lookups == nil {
		m.LoadLeft += s.LookupsLeft
	}
	if now := s.Checkpoint.Clock.Now; now != form.None {
		m.Clock = form.Time(now)
	}
	return m
}

// inputMetrics says how far each input is behind the clock, as far as that is committed.
func inputMetrics(s *status.Status, shard form.Shard) map[string]stream.InputMetrics {
	if s.State == nil {
		return nil
	}
	all := map[string]stream.InputMetrics{}
	for _, topic := range s.Inputs {
		var m stream.InputMetrics
		oldest, newest := form.Never, form.None
		for _, tp := range shard.Partitions(topic.Name, topic.Partitions) {
			stored, err := status.StoredPosition(s.State, tp)
			if stored == nil || err != nil || stored.Newest == 0 {
				continue
			}
			newest = max(newest, stored.Newest)
			if stored.Newest < oldest {
				oldest, m.Slowest = stored.Newest, tp.Partition
			}
		}
		if newest != form.None {
			m.Newest = form.Time(newest)
			m.Behind = form.Time(max(s.Checkpoint.Clock.Now, newest)).Sub(form.Time(oldest))
		}
		all[topic.Name] = m
	}
	return all
}

// InputPartitions returns a shard's partitions of the inputs that a status knows.
func InputPartitions(s *status.Status, shard form.Shard) (tps []stream.TopicPartition) {
	for _, topic := range s.Inputs {
		tps = append(tps, shard.Partitions(topic.Name, topic.Partitions)...)
	}
	return tps
}

// EndsOf returns the end offsets of some partitions, or nil after an error.
func EndsOf(ctx context.Context, admin stream.Admin, tps []stream.TopicPartition) stream.Offsets {
	if len(tps) == 0 {
		return nil
	}
	ends, err := admin.EndOffsets(ctx, tps...)
	if err != nil {
		return nil
	}
	return ends
}

// LagOf returns the number of offsets between the positions and the ends of some partitions, or -1 if it is not known.
func LagOf(tps []stream.TopicPartition, position unread.Positions, ends stream.Offsets) (lag int64) {
	for _, tp := range tps {
		offset, isKnown := position(tp)
		if !isKnown || ends == nil {
			return -1
		}
		lag += max(ends[tp].Offset-offset, 0)
	}
	return lag
}

// Settle waits until views see what the task has done so far. It returns an error if the task is loading or stuck, if no owner is
// known, or if something is due.
func (t *Task) Settle(ctx context.Context) (client.Settlement, error) { return t.settle(ctx, true) }

// SettleCopy is Settle for a task that is in no group, and so never knows of an owner.
func (t *Task) SettleCopy(ctx context.Context) (client.Settlement, error) {
	return t.settle(ctx, false)
}

func (t *Task) settle(ctx context.Context, needsOwner bool) (client.Settlement, error) {
	s := t.Host.Monitor.Read()
	switch {
	case s.Ended != nil:
		return client.Settlement{}, fmt.Errorf("its Run has returned: %v", s.Ended)
	case s.Stuck.Name != "":
		return client.Settlement{}, fmt.Errorf("it is stuck on %s: %v", s.Stuck.Name, s.Stuck.Cause)
	case s.IsLoading() || (needsOwner && s.Term == nil && !s.IsStandby):
		return client.Settlement{}, fmt.Errorf("it is loading, or has no owner; its last error is %v",
			cmp.Or(s.GroupFailure, s.Failure, s.LookupsFailure))
	case s.Term != nil:
		if err := s.Term.Settle(ctx); err != nil {
			return client.Settlement{}, err
		}
	}
	var settled client.Settlement
	err := t.Host.Monitor.Await(ctx, func(s *status.Status) bool {
		settled = client.Settlement{Checkpoints: map[int]int64{t.Host.Shard.Index: s.Checkpoint.Number}, Fired: s.Fired}
		return s.Checkpoint.Number >= s.Committed
	})
	if err != nil {
		err = fmt.Errorf("it has not applied its last commit: %v", err)
	}
	return settled, err
}
