package processor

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

// This file implements client.Processor, for the client's metrics and for the test kit.

func (p *Processor) IsOwner() bool { return p.host.Monitor.Read().IsOwner }

func (p *Processor) HasEnded() bool { return p.host.Monitor.Read().Ended != nil }

func (p *Processor) Metrics(ctx context.Context) stream.ProcessorMetrics {
	s := p.host.Monitor.Read()
	m := p.metricsOf(&s)
	if s.State != nil && !m.IsReader {
		tps := p.host.inputPartitions(&s)
		m.Lag = lagOf(tps, s.Position, p.host.endsOf(ctx, tps))
	}
	return m
}

// metricsOf returns all but the Lag, which needs a request.
func (p *Processor) metricsOf(s *status.Status) stream.ProcessorMetrics {
	m := stream.ProcessorMetrics{
		IsOwner: s.IsOwner, IsReader: p.host.Config.ReadOnly, Owner: s.Checkpoint.Owner, IsLoading: s.IsLoading(), Lag: -1,
		Keys: s.Checkpoint.Digest.Keys, Late: s.Checkpoint.Late, Dead: s.Checkpoint.Dead, IsDrained: s.IsDrained(),
		Stuck: s.Stuck.Name, StuckSince: s.Stuck.Since, StuckErr: s.Stuck.Cause,
		StuckIn: s.Stuck.Record.In, StuckOffset: s.Stuck.Record.Offset,
		Holding: slices.Concat(s.HeldInputs, s.HeldLookups), Unhandled: slices.Clone(s.Unhandled),
		Err: cmp.Or(s.Ended, s.Failure, s.LookupsFailure, s.Refused, owner.CheckClock(p.host.Host, s.Checkpoint.Clock, p.host.Wall())),
	}
	for _, tp := range s.Awaited {
		if !slices.Contains(s.HeldInputs, tp) {
			m.Holding = append(m.Holding, tp)
			m.Awaited = append(m.Awaited, tp)
		}
	}
	if !m.IsLoading && !m.IsReader {
		m.Inputs = inputMetrics(s, p.host.Shard)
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

// inputPartitions returns the host's partitions of the inputs that a status knows.
func (h *host) inputPartitions(s *status.Status) (tps []stream.TopicPartition) {
	for _, topic := range s.Inputs {
		tps = append(tps, h.Shard.Partitions(topic.Name, topic.Partitions)...)
	}
	return tps
}

// endsOf returns nil after an error.
func (h *host) endsOf(ctx context.Context, tps []stream.TopicPartition) stream.Offsets {
	if len(tps) == 0 {
		return nil
	}
	ends, err := h.Admin.EndOffsets(ctx, tps...)
	if err != nil {
		return nil
	}
	return ends
}

// lagOf returns the number of offsets between the positions and the ends of some partitions, or -1 if it is not known.
func lagOf(tps []stream.TopicPartition, position unread.Positions, ends stream.Offsets) (lag int64) {
	for _, tp := range tps {
		offset, isKnown := position(tp)
		if !isKnown || ends == nil {
			return -1
		}
		lag += max(ends[tp].Offset-offset, 0)
	}
	return lag
}

func (p *Processor) Settle(ctx context.Context) (client.Settlement, error) {
	s := p.host.Monitor.Read()
	switch {
	case s.Ended != nil:
		return client.Settlement{}, fmt.Errorf("its Run has returned: %v", s.Ended)
	case s.Stuck.Name != "":
		return client.Settlement{}, fmt.Errorf("it is stuck on %s: %v", s.Stuck.Name, s.Stuck.Cause)
	case s.IsLoading() || (s.Term == nil && !s.IsStandby && !p.host.Config.ReadOnly):
		return client.Settlement{}, fmt.Errorf("it is loading, or has no owner; its last error is %v",
			cmp.Or(s.GroupFailure, s.Failure, s.LookupsFailure))
	case s.Term != nil:
		if err := s.Term.Settle(ctx); err != nil {
			return client.Settlement{}, err
		}
	}
	var settled client.Settlement
	err := p.host.Monitor.Await(ctx, func(s *status.Status) bool {
		settled = client.Settlement{Checkpoints: map[int]int64{p.host.Shard.Index: s.Checkpoint.Number}, Fired: s.Fired}
		return s.Checkpoint.Number >= s.Committed
	})
	if err != nil {
		err = fmt.Errorf("it has not applied its last commit: %v", err)
	}
	return settled, err
}
