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
	"github.com/runnelmq/runnel/internal/processor/look"
	"github.com/runnelmq/runnel/internal/processor/task"
	"github.com/runnelmq/runnel/stream"
)

// This file shows all shards as one processor to the client's metrics, the test kit and the tools.

var _ look.Instance = (*router)(nil)

func (r *router) IsOwner() bool  { return slices.ContainsFunc(r.tasks, (*task.Task).IsOwner) }
func (r *router) HasEnded() bool { return r.host.Monitor.Read().Ended != nil }

// bestInformed returns the tasks and their handles, each from the instance on this client that owns the shard, or else from this one.
func (r *router) bestInformed() ([]*task.Task, []handle) {
	tasks, handles := slices.Clone(r.tasks), slices.Clone(r.handles)
	for _, listed := range internals.ProcessorsOf(r.host.Client).Named(r.host.Config.Name) {
		other, ok := listed.(*router)
		if !ok || other == r || len(other.tasks) != len(tasks) {
			continue
		}
		for i, t := range other.tasks {
			if t.IsOwner() {
				tasks[i] = t
				handles[i] = other.handles[i]
			}
		}
	}
	return tasks, handles
}

// Explain explains the shard of a partition, or without a topic the first that has something to say.
func (r *router) Explain(tp stream.TopicPartition) string {
	tasks, _ := r.bestInformed()
	for i, t := range tasks {
		if tp.Topic != "" && i != form.ShardOf(tp.Partition, len(tasks)) {
			continue
		}
		if reason := t.Explain(tp); reason != "" {
			return reason
		}
	}
	return ""
}

func (r *router) Snapshots(ctx context.Context) ([]cache.Snapshot, error) {
	tasks, _ := r.bestInformed()
	return snapshotsOf(ctx, tasks...)
}

func (r *router) Settle(ctx context.Context) (client.Settlement, error) {
	all := client.Settlement{Checkpoints: map[int]int64{}}
	for i, t := range r.tasks {
		shown := t.Host.Monitor.Read()
		if shown.IsElsewhere() {
			continue
		}
		settled, err := r.handles[i].Settle(ctx)
		if err == nil && shown.IsMoving {
			err = errors.New("it is about to move to another instance")
		}
		if err != nil {
			return all, t.Host.Shard.About(err)
		}
		maps.Copy(all.Checkpoints, settled.Checkpoints)
		all.Fired += settled.Fired
	}
	return all, nil
}

// Metrics needs two requests for the lag, however many shards there are.
func (r *router) Metrics(ctx context.Context) stream.ProcessorMetrics {
	h := r.host
	shared := h.Monitor.Read()
	tps := task.InputPartitions(&shared, h.Shard)
	ofGroup := groupPositions(ctx, &shared, tps)
	ends := task.EndsOf(ctx, h.Admin, tps)

	all := stream.ProcessorMetrics{IsReader: h.Config.ReadOnly, Err: cmp.Or(shared.Ended, shared.GroupFailure, shared.LookupsFailure)}
	if shared.Lookups == nil {
		all.LoadLeft = shared.LookupsLeft
	}
	tasks, handles := r.bestInformed()
	for i, t := range tasks {
		shown := t.Host.Monitor.Read()
		m := stream.ProcessorMetrics{IsElsewhere: true, Lag: -1}
		if !shown.IsElsewhere() {
			m = handles[i].MetricsAt(&shown)
		}
		if !m.IsReader {
			m.Owner = shown.PlannedOwner
		}
		if shown.Role != nil && !m.IsReader {
			m.Lag = task.LagOf(task.InputPartitions(&shared, t.Host.Shard), ofGroup, ends)
		}
		addShard(&all, t.Host.Shard, m)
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
