package processor

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// This file implements client.Processor and look.Instance for all shards together.

func (s *Shards) IsOwner() bool  { return slices.ContainsFunc(s.shards, (*Processor).IsOwner) }
func (s *Shards) HasEnded() bool { return s.whole.HasEnded() }

// bestInformed returns the shards, each from the instance on this client that owns it, or else from this one.
func (s *Shards) bestInformed() []*Processor {
	best := slices.Clone(s.shards)
	h := s.whole.host
	for _, instance := range internals.ProcessorsOf(h.Client).Named(h.Config.Name) {
		if other, ok := instance.(*Shards); ok && other != s && len(other.shards) == len(best) {
			for i, p := range other.shards {
				if p.IsOwner() {
					best[i] = p
				}
			}
		}
	}
	return best
}

// Explain explains the shard of a partition, or without a topic the first that has something to say.
func (s *Shards) Explain(tp stream.TopicPartition) string {
	for i, p := range s.bestInformed() {
		if tp.Topic != "" && s.shards[i] != s.ofPartition(tp.Partition) {
			continue
		}
		if reason := p.Explain(tp); reason != "" {
			return reason
		}
	}
	return ""
}

func (s *Shards) Snapshots(ctx context.Context) ([]cache.Snapshot, error) {
	return snapshotsOf(ctx, s.bestInformed())
}

func (s *Shards) Settle(ctx context.Context) (client.Settlement, error) {
	all := client.Settlement{Checkpoints: map[int]int64{}}
	for _, p := range s.shards {
		shown := p.host.Monitor.Read()
		if shown.IsElsewhere() {
			continue
		}
		settled, err := p.Settle(ctx)
		if err == nil && shown.IsMoving {
			err = errors.New("it is about to move to another instance")
		}
		if err != nil {
			return all, p.host.Shard.About(err)
		}
		maps.Copy(all.Checkpoints, settled.Checkpoints)
		all.Fired += settled.Fired
	}
	return all, nil
}

// Metrics needs two requests for the lag, however many shards there are.
func (s *Shards) Metrics(ctx context.Context) stream.ProcessorMetrics {
	h := s.whole.host
	whole := h.Monitor.Read()
	tps := h.inputPartitions(&whole)
	ofGroup := groupPositions(ctx, &whole, tps)
	ends := h.endsOf(ctx, tps)

	all := stream.ProcessorMetrics{IsReader: h.Config.ReadOnly, Err: cmp.Or(whole.Ended, whole.GroupFailure, whole.LookupsFailure)}
	if whole.Lookups == nil {
		all.LoadLeft = whole.LookupsLeft
	}
	for _, p := range s.bestInformed() {
		shown := p.host.Monitor.Read()
		m := stream.ProcessorMetrics{IsElsewhere: true, Lag: -1}
		if !shown.IsElsewhere() {
			m = p.metricsOf(&shown)
		}
		if !m.IsReader {
			m.Owner = shown.PlannedOwner
		}
		if shown.Role != nil && !m.IsReader {
			m.Lag = lagOf(p.host.inputPartitions(&whole), ofGroup, ends)
		}
		addShard(&all, p.host.Shard, m)
	}
	isKnown := func(m stream.ProcessorMetrics) bool { return !m.IsElsewhere }
	isOpen := func(m stream.ProcessorMetrics) bool { return isKnown(m) && !m.IsDrained }
	all.IsDrained = slices.ContainsFunc(all.Shards, isKnown) && !slices.ContainsFunc(all.Shards, isOpen)
	return all
}

// addShard adds the metrics of a shard to those of its processor.
func addShard(all *stream.ProcessorMetrics, shard form.Shard, m stream.ProcessorMetrics) {
	all.Shards = append(all.Shards, m)
	if shard.Index == 0 {
		all.Owner = m.Owner
	} else if m.Owner != all.Owner {
		all.Owner = ""
	}
	all.IsOwner = all.IsOwner || m.IsOwner
	all.IsLoading = all.IsLoading || m.IsLoading
	all.IsElsewhere = all.IsElsewhere || m.IsElsewhere
	all.LoadLeft += m.LoadLeft
	all.Keys += m.Keys
	all.Late += m.Late
	all.Dead += m.Dead
	all.Err = cmp.Or(all.Err, shard.About(m.Err))
	all.Holding = union(all.Holding, m.Holding)
	all.Awaited = union(all.Awaited, m.Awaited)
	all.Unhandled = union(all.Unhandled, m.Unhandled)

	if all.Lag < 0 || m.Lag < 0 {
		all.Lag = -1
	} else {
		all.Lag += m.Lag
	}
	if !m.Clock.IsZero() && (all.Clock.IsZero() || m.Clock.Before(all.Clock)) {
		all.Clock = m.Clock
	}
	if m.Stuck != "" && (all.Stuck == "" || m.StuckSince.Before(all.StuckSince)) {
		all.Stuck = m.Stuck
		all.StuckSince = m.StuckSince
		all.StuckErr = m.StuckErr
		all.StuckIn, all.StuckOffset = m.StuckIn, m.StuckOffset
	}
	for topic, input := range m.Inputs {
		if all.Inputs == nil {
			all.Inputs = map[string]stream.InputMetrics{}
		}
		all.Inputs[topic] = mergeInputs(all.Inputs[topic], input)
	}
}

// mergeInputs takes the latest time of both, and the partition that is furthest behind its own shard's clock.
func mergeInputs(a, b stream.InputMetrics) stream.InputMetrics {
	if a.Newest.IsZero() || b.Behind > a.Behind {
		a, b = b, a
	}
	if b.Newest.After(a.Newest) {
		a.Newest = b.Newest
	}
	return a
}

func union[T comparable](all, more []T) []T {
	for _, v := range more {
		if !slices.Contains(all, v) {
			all = append(all, v)
		}
	}
	return all
}
