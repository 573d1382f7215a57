package processor

import (
	"context"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/election"
	"github.com/runnelmq/runnel/internal/processor/look"
	"github.com/runnelmq/runnel/internal/processor/owner"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/internal/processor/task"
)

// plain is a processor without shards: one task, which is a standby until it wins the election of its group.
type plain struct{ *task.Task }

var _ look.Instance = (*plain)(nil)

func (p *plain) Run(ctx context.Context) error {
	return p.RunAs(ctx, p, func(program *owner.Program) error {
		outline := program.Outline()
		return p.RunAlone(ctx, program, func(r *task.Run, ctx context.Context) error { return p.runElection(ctx, r, outline) })
	})
}

// runElection takes part in one election, until the instance has lost its place in the group or cannot continue as the owner.
func (p *plain) runElection(outer context.Context, r *task.Run, program *status.Program) error {
	if err := p.Host.PrepareTopics(outer, program); err != nil {
		return err
	}
	e, err := election.Join(outer, p.Host, program)
	if err != nil {
		return err
	}
	defer e.Leave()
	ctx, stop := poll.EndingWith(outer, e.Context())
	defer stop()

	untilWon, stopStanding := poll.EndingWith(ctx, e.Won())
	defer stopStanding()
	err = p.Host.Retry(untilWon, p.Host.Monitor.SetFailure, r.StandBy)
	if ctx.Err() == nil && e.Won().Err() != nil {
		err = r.Own(ctx, e.Membership())
	}
	if e.Context().Err() != nil { // the loss of the membership explains any other error
		return context.Cause(e.Context())
	}
	return err
}

func (p *plain) Erase(ctx context.Context, keys []string) error { return eraseIn(ctx, p.Task, keys) }

func (p *plain) Snapshots(ctx context.Context) ([]cache.Snapshot, error) {
	return snapshotsOf(ctx, p.Task)
}
