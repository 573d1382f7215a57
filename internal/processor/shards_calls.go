package processor

import (
	"context"
	"fmt"

	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/owner"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/internal/processor/watermark"
	"github.com/runnelmq/runnel/stream"
)

// This file has the calls that concern all shards. An instance does its own part, and reads from the log whether the others have
// done theirs.

// CatchUp is state.Shards.CatchUp.
func (s *Shards) CatchUp(ctx context.Context) error {
	if err := s.whole.host.CheckCaller(ctx, "CatchUp"); err != nil {
		return err
	}
	if len(s.shards) == 1 || s.whole.host.Config.ReadOnly {
		return together(ctx, s.shards, (*Processor).CatchUp)
	}
	held, err := s.held(ctx)
	if err == nil && len(held) < len(s.shards) {
		err = s.whole.host.catchUpByGroup(ctx) // for all at once, which saves requests
	}
	if err == nil {
		held, err = s.held(ctx)
	}
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("%w%s", err, s.Explain(stream.TopicPartition{}))
	} else if err != nil {
		return err
	}
	return together(ctx, held, (*Processor).CatchUp)
}

// Ready is state.Shards.Ready.
func (s *Shards) Ready(ctx context.Context) error {
	if len(s.shards) == 1 {
		return s.whole.View(ctx, func(*tables.Reading) error { return nil })
	}
	if err := s.whole.host.CheckCaller(ctx, "Ready"); err != nil {
		return err
	}
	for _, p := range s.shards {
		if err := p.host.Monitor.AwaitLoaded(ctx, func(s *status.Status) bool { return s.IsElsewhere() || s.CanTakeOver() }); err != nil {
			return p.host.About(p.withReason(ctx, err))
		}
	}
	return nil
}

// held returns the shards of which the instance should have a copy.
func (s *Shards) held(ctx context.Context) (held []*Processor, _ error) {
	for _, p := range s.shards {
		r, err := p.host.Monitor.AwaitRole(ctx)
		if err != nil {
			return nil, err
		}
		if r.Duty != status.None {
			held = append(held, p)
		}
	}
	return held, nil
}

// byOwner divides the shards into this instance's and the others.
func (s *Shards) byOwner(ctx context.Context, method string) (own, others []*Processor, _ error) {
	if err := s.whole.host.checkWriter(ctx, method); err != nil {
		return nil, nil, err
	}
	for _, p := range s.shards {
		switch _, err := p.writer.AwaitTerm(ctx); err.(type) {
		case nil:
			own = append(own, p)
		case fault.NotOwner:
			others = append(others, p)
		default:
			return nil, nil, p.withReason(ctx, err)
		}
	}
	return own, others, nil
}

// Drain is state.Shards.Drain.
func (s *Shards) Drain(ctx context.Context) error {
	if len(s.shards) == 1 {
		return s.whole.Drain(ctx)
	}
	own, others, err := s.byOwner(ctx, "Drain")
	if err != nil {
		return err
	}
	if err := drainTogether(ctx, own); err != nil {
		return err
	}
	for _, p := range others {
		last, err := p.host.Source.Last(ctx)
		if err != nil {
			return p.host.About(err)
		}
		if !last.Checkpoint.Clock.Drain.IsOver() {
			return p.host.NotOwner()
		}
	}
	return s.CatchUp(ctx) // it reports what a handler has sent to a shard that was drained already
}

// drainTogether drains no shard before all have caught up, since their handlers may produce to each other's inputs.
func drainTogether(ctx context.Context, shards []*Processor) error {
	for _, p := range shards {
		if err := p.awaitHandlers(ctx); err != nil {
			return err
		}
		defer p.writer.RequestDrain(watermark.Complete)()
	}
	commits := func() (sum int64) {
		for _, p := range shards {
			sum += p.host.Monitor.Read().Checkpoint.Number
		}
		return sum
	}
	catchUp := func(p *Processor, ctx context.Context) error { return p.withReason(ctx, p.host.catchUp(ctx, true)) }
	for before, rounds := int64(-1), 0; before != commits() && rounds < owner.MaxGenerations; rounds++ {
		before = commits()
		if err := together(ctx, shards, catchUp); err != nil {
			return err
		}
	}
	return together(ctx, shards, (*Processor).Drain)
}

// Erase is state.Shards.Erase.
func (s *Shards) Erase(ctx context.Context, keys []string) error {
	if len(s.shards) == 1 || len(keys) == 0 {
		return s.whole.Erase(ctx, keys)
	}
	own, others, err := s.byOwner(ctx, "Erase")
	if err != nil {
		return err
	}
	return s.whole.host.erase(ctx, keys, own, others)
}
