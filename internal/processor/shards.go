package processor

import (
	"cmp"
	"context"
	"sync"

	"github.com/runnelmq/runnel/internal/processor/election"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/internal/processor/placement"
	"github.com/runnelmq/runnel/stream"
)

// Shards is state.Shards. Each shard is a Processor, which gets its role from one membership in place of an election of its own.
type Shards struct {
	// whole has what the shards share: the directory, the lookups and the producer of Send. If there is one shard, it is that shard.
	whole  *Processor
	shards []*Processor
	rule   *placement.Rule
}

// NewShards returns count shards that do nothing before Run. One shard is a processor without shards.
func NewShards(c stream.Client, config Config, count int) *Shards {
	rule := placement.NewRule(config.Partitioner, count)
	if count == 1 {
		whole := New(c, config)
		return &Shards{whole: whole, shards: []*Processor{whole}, rule: rule}
	}
	return newShards(c, config, count, rule)
}

func newShards(c stream.Client, config Config, count int, rule *placement.Rule) *Shards {
	in, hosts := instance.NewWithShards(c, config, count, rule)
	s := &Shards{whole: newProcessor(newHost(in.Shared)), rule: rule}
	s.whole.host.family = s
	for _, h := range hosts {
		shard := newProcessor(newHost(h))
		shard.host.family = s
		s.shards = append(s.shards, shard)
	}
	return s
}

// All returns the shards by their numbers. The caller must not change the slice.
func (s *Shards) All() []*Processor { return s.shards }

// IndexOf returns the number of a key's shard.
func (s *Shards) IndexOf(key string) int {
	index, err := s.rule.ShardOf(&stream.Record{Key: []byte(key)})
	if err != nil {
		s.whole.host.Logger.Error("For cannot place a key, and returns shard 0", "error", err)
	}
	return index
}

func (s *Shards) ofPartition(partition int32) *Processor {
	return s.shards[form.ShardOf(partition, len(s.shards))]
}

// Run is state.Shards.Run.
func (s *Shards) Run(ctx context.Context) error {
	if len(s.shards) == 1 {
		return s.whole.Run(ctx)
	}
	return s.whole.runAs(ctx, s, func(r *run) error { return s.serve(ctx, r) })
}

// serve runs all shards, until outer ends or the error of one is permanent.
func (s *Shards) serve(outer context.Context, whole *run) (err error) {
	defer func() {
		for _, p := range s.shards {
			p.endRun(err)
		}
	}()
	runs, err := s.beginRuns()
	if err != nil {
		return err
	}
	h := whole.host
	whole.program = runs[0].program
	h.Monitor.BeginRun(whole.program.Outline())
	dir, err := h.OpenDirectory(outer)
	if err != nil {
		return err
	}
	defer dir.Close()
	defer h.CloseSender()

	ctx, stop, first := untilFirstError(outer)
	defer stop(nil)
	var running sync.WaitGroup
	for _, r := range runs {
		part := dir.OfShard(r.host.Source)
		defer part.Close()
		closeStore := r.openStore(ctx, part)
		running.Go(func() {
			defer closeStore()
			defer stop(fault.ErrExited) // if a handler ends the goroutine
			stop(r.host.About(r.playRoles(ctx)))
		})
	}
	if whole.program.Outline().HasLookups() {
		running.Go(func() { stop(h.FollowLookups(ctx, whole.program.Outline(), dir)) })
	}
	if !h.Config.ReadOnly {
		var hosts []*instance.Host
		for _, p := range s.shards {
			hosts = append(hosts, p.host.Host)
		}
		stop(h.Retry(ctx, h.Monitor.SetGroupFailure, election.NewMember(h.Instance, hosts, whole.program.Outline()).Run))
	}
	running.Wait()
	return cmp.Or(outer.Err(), first())
}

func (s *Shards) beginRuns() (runs []*run, _ error) {
	for _, p := range s.shards {
		r, err := p.beginRun()
		if err != nil {
			return nil, err
		}
		runs = append(runs, r)
		if !r.program.ReadsSameAs(runs[0].program) {
			return nil, fault.Invalid("shard %d has other inputs or lookups than shard 0; register them in the function that NewShards calls",
				p.host.Shard.Index)
		}
	}
	return runs, nil
}

// untilFirstError is context.WithCancelCause, but only first returns the cause. A client may return the cause of its context, and a
// shard must not take the error of another for its own.
func untilFirstError(outer context.Context) (_ context.Context, stop func(error), first func() error) {
	ctx, cancel := context.WithCancel(outer)
	failed, fail := context.WithCancelCause(context.Background())
	stop = func(err error) {
		fail(err)
		cancel()
	}
	return ctx, stop, func() error { return context.Cause(failed) }
}

// together calls fn for some shards at once. The first error ends the other calls.
func together(outer context.Context, shards []*Processor, fn func(*Processor, context.Context) error) error {
	ctx, stop, first := untilFirstError(outer)
	defer stop(nil)
	var calls sync.WaitGroup
	for _, p := range shards {
		calls.Go(func() {
			if err := fn(p, ctx); err != nil {
				stop(p.host.About(err))
			}
		})
	}
	calls.Wait()
	return first()
}
