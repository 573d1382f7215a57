package processor

import (
	"context"
	"fmt"

	"github.com/runnelmq/runnel/internal/processor/election"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/internal/processor/owner"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/internal/processor/task"
	"github.com/runnelmq/runnel/internal/processor/watermark"
	"github.com/runnelmq/runnel/stream"
)

// shards is a processor with several shards, to which one member of its group gives their roles. For a call that concerns all of them,
// the instance does its own part, and reads from the log whether the others have done theirs.
type shards struct{ *router }

func newShards(in *instance.Instance, hosts []*instance.Host) *shards {
	return &shards{newRouter(in, hosts, func(r *router, t *task.Task) handle { return &shard{t, r} })}
}

func (s *shards) Run(ctx context.Context) error { return s.run(ctx, s.stayInGroup) }

func (s *shards) stayInGroup(ctx context.Context, program *status.Program) error {
	var hosts []*instance.Host
	for _, t := range s.tasks {
		hosts = append(hosts, t.Host)
	}
	return s.host.Retry(ctx, s.host.Monitor.SetGroupFailure, election.NewMember(s.host.Instance, hosts, program).Run)
}

// CatchUp first waits for the group's offsets if any shard is elsewhere, and then for the copies that the instance has.
func (s *shards) CatchUp(ctx context.Context) error {
	if err := s.host.CheckCaller(ctx, "CatchUp"); err != nil {
		return err
	}
	held, err := s.held(ctx)
	if err == nil && len(held) < len(s.tasks) {
		err = s.catchUpByGroup(ctx, s.host) // for all at once, which saves requests
	}
	if err == nil {
		held, err = s.held(ctx) // a shard may have come or gone meanwhile
	}
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("%w%s", err, s.Explain(stream.TopicPartition{}))
	} else if err != nil {
		return err
	}
	return s.catchUpEach(ctx, held)
}

// held returns the shards of which the instance should have a copy.
func (s *shards) held(ctx context.Context) (held []*task.Task, _ error) {
	for _, t := range s.tasks {
		r, err := t.Host.Monitor.AwaitRole(ctx)
		if err != nil {
			return nil, err
		}
		if r.Duty != status.None {
			held = append(held, t)
		}
	}
	return held, nil
}

// byOwner divides the shards into this instance's and the others.
func (s *shards) byOwner(ctx context.Context, method string) (own, others []*task.Task, _ error) {
	if err := s.host.CheckCaller(ctx, method); err != nil {
		return nil, nil, err
	}
	for _, t := range s.tasks {
		switch _, err := t.Writer.AwaitTerm(ctx); err.(type) {
		case nil:
			own = append(own, t)
		case fault.NotOwner:
			others = append(others, t)
		default:
			return nil, nil, t.WithReason(ctx, err)
		}
	}
	return own, others, nil
}

// Drain drains this instance's shards. It returns a fault.NotOwner for the first other shard that is not drained yet.
func (s *shards) Drain(ctx context.Context) error {
	own, others, err := s.byOwner(ctx, "Drain")
	if err != nil {
		return err
	}
	if err := drainTogether(ctx, own); err != nil {
		return err
	}
	for _, t := range others {
		last, err := t.Host.Source.Last(ctx)
		if err != nil {
			return t.Host.About(err)
		}
		if !last.Checkpoint.Clock.Drain.IsOver() {
			return t.Host.NotOwner()
		}
	}
	return s.CatchUp(ctx) // it reports what a handler has sent to a shard that was drained already
}

// drainTogether drains no shard before all have caught up, since their handlers may produce to each other's inputs.
func drainTogether(ctx context.Context, tasks []*task.Task) error {
	for _, t := range tasks {
		if err := t.AwaitHandlers(ctx); err != nil {
			return err
		}
		defer t.Writer.RequestDrain(watermark.Complete)()
	}
	commits := func() (sum int64) {
		for _, t := range tasks {
			sum += t.Host.Monitor.Read().Checkpoint.Number
		}
		return sum
	}
	catchUp := func(t *task.Task, ctx context.Context) error { return t.WithReason(ctx, t.AwaitInputsAsOwner(ctx)) }
	// Each round can give the others new input, so it repeats until a round has committed nothing.
	for before, rounds := int64(-1), 0; before != commits() && rounds < owner.MaxGenerations; rounds++ {
		before = commits()
		if err := together(ctx, tasks, catchUp); err != nil {
			return err
		}
	}
	return together(ctx, tasks, (*task.Task).Drain)
}

func (s *shards) Erase(ctx context.Context, keys []string) error {
	if len(keys) == 0 {
		return s.host.CheckCaller(ctx, "Erase")
	}
	own, others, err := s.byOwner(ctx, "Erase")
	if err != nil {
		return err
	}
	return erase(ctx, s.host.Instance, keys, own, others)
}
