package processor

import (
	"cmp"
	"context"
	"log/slog"
	"sync"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/internal/processor/owner"
	"github.com/runnelmq/runnel/internal/processor/placement"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/internal/processor/task"
	"github.com/runnelmq/runnel/stream"
)

// router runs the tasks of an instance with several shards, and finds the shard of a key or a partition. It is what the client knows
// as the processor. Shards that write and shards that only read both stand behind one.
type router struct {
	host *instance.Host // of what the shards share
	// runs lets one call of Run through at a time. Nothing is registered in it.
	runs    *task.Registry
	tasks   []*task.Task
	handles []handle // each wraps the task of the same number
}

// handle is what the application gets for one task: a shard, or the reader of one.
type handle interface {
	Processor
	Settle(ctx context.Context) (client.Settlement, error)
	MetricsAt(s *status.Status) stream.ProcessorMetrics
}

var errShardAlone = fault.Invalid("a shard does not run by itself; call Run of its Shards")

// newRouter returns a router with a task for each host, which wrap wraps.
func newRouter(in *instance.Instance, hosts []*instance.Host, wrap func(*router, *task.Task) handle) *router {
	r := &router{host: in.Shared, runs: task.NewRegistry(in.Shared)}
	for _, h := range hosts {
		t := task.New(h)
		r.tasks = append(r.tasks, t)
		r.handles = append(r.handles, wrap(r, t))
	}
	return r
}

func (r *router) All() (all []Processor) {
	for _, h := range r.handles {
		all = append(all, h)
	}
	return all
}

func (r *router) IndexOf(key string) int { return indexOf(key, r.host.Rule, r.host.Logger) }

func indexOf(key string, rule *placement.Rule, logger *slog.Logger) int {
	index, err := rule.ShardOf(&stream.Record{Key: []byte(key)})
	if err != nil {
		logger.Error("For cannot place a key, and returns shard 0", "error", err)
	}
	return index
}

func (r *router) ofPartition(partition int32) *task.Task {
	return r.tasks[form.ShardOf(partition, len(r.tasks))]
}

// Ready waits until the instance could serve each shard of which it should have a copy.
func (r *router) Ready(ctx context.Context) error {
	if err := r.host.CheckCaller(ctx, "Ready"); err != nil {
		return err
	}
	for _, t := range r.tasks {
		if err := t.Host.Monitor.AwaitLoaded(ctx, func(s *status.Status) bool { return s.IsElsewhere() || s.CanTakeOver() }); err != nil {
			return t.Host.About(t.WithReason(ctx, err))
		}
	}
	return nil
}

// catchUpEach calls CatchUp of the handles of some tasks at once.
func (r *router) catchUpEach(ctx context.Context, tasks []*task.Task) error {
	return together(ctx, tasks, func(t *task.Task, ctx context.Context) error { return r.handles[t.Host.Shard.Index].CatchUp(ctx) })
}

// roleGiver gives each shard its roles, until ctx ends or an error is permanent.
type roleGiver func(ctx context.Context, program *status.Program) error

// run is serve for a call of Run, during which the client lists the router among its processors.
func (r *router) run(ctx context.Context, giveRoles roleGiver) error {
	return r.runs.RunAs(ctx, r, func(*owner.Program) error { return r.serve(ctx, giveRoles) })
}

// serve runs all shards, until outer ends or the error of one is permanent.
func (r *router) serve(outer context.Context, giveRoles roleGiver) (err error) {
	defer func() {
		for _, t := range r.tasks {
			t.EndRun(err)
		}
	}()
	programs, err := r.beginRuns()
	if err != nil {
		return err
	}
	shared := programs[0].Outline() // all have the same inputs and lookups
	r.host.Monitor.BeginRun(shared)
	dir, err := r.host.OpenDirectory(outer)
	if err != nil {
		return err
	}
	defer dir.Close()
	defer r.host.CloseSender()

	ctx, stop, first := untilFirstError(outer)
	defer stop(nil)
	var running sync.WaitGroup
	for i, t := range r.tasks {
		part := dir.OfShard(t.Host.Source)
		defer part.Close()
		run := t.Open(ctx, programs[i], part)
		running.Go(func() {
			defer run.Close()
			defer stop(fault.ErrExited) // if a handler ends the goroutine
			stop(t.Host.About(run.PlayRoles(ctx)))
		})
	}
	if shared.HasLookups() {
		running.Go(func() { stop(r.host.FollowLookups(ctx, shared, dir)) })
	}
	stop(giveRoles(ctx, shared))
	running.Wait()
	return cmp.Or(outer.Err(), first())
}

func (r *router) beginRuns() (programs []*owner.Program, _ error) {
	for i, t := range r.tasks {
		program, err := t.BeginRun()
		if err != nil {
			return nil, err
		}
		programs = append(programs, program)
		if !program.ReadsSameAs(programs[0]) {
			return nil, fault.Invalid("shard %d has other inputs or lookups than shard 0; register them in the function that NewShards calls", i)
		}
	}
	return programs, nil
}
