package processor

import (
	"cmp"
	"context"
	"runtime"
	"sync"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/placement"
	"github.com/runnelmq/runnel/stream"
)

// Shards is state.Shards. Each shard is a Processor, which gets its role from one membership in place of an election of its own.
type Shards struct {
	// whole has what the shards share: the directory, the lookups and the producer of Send. If there is one shard, it is that shard.
	whole   *Processor
	shards  []*Processor
	rule    *placement.Rule
	budget  *cache.Budget
	warming chan struct{} // see follower.Source
	// isMerged says that a reader shows the shards as one, and so places no key.
	isMerged bool
}

// NewShards returns count shards that do nothing before Run. One shard is a processor without shards.
func NewShards(c stream.Client, config Config, count int) *Shards {
	s := &Shards{
		whole: New(c, config), rule: placement.NewRule(config.Partitioner, count), budget: cache.NewBudget(count),
		warming: make(chan struct{}, max(runtime.GOMAXPROCS(0)/2, 1)),
	}
	if count == 1 {
		s.shards = []*Processor{s.whole}
		return s
	}
	s.whole.host.family = s
	for _, shard := range form.AllShards(count) {
		s.shards = append(s.shards, newProcessor(s.whole.host.newShard(shard)))
	}
	return s
}

// All returns the shards by their numbers. The caller must not change the slice.
func (s *Shards) All() []*Processor { return s.shards }

// IndexOf returns the number of a key's shard.
func (s *Shards) IndexOf(key string) int {
	index, err := s.rule.ShardOf(&stream.Record{Key: []byte(key)})
	if err != nil {
		s.whole.host.logger.Error("For cannot place a key, and returns shard 0", "error", err)
	}
	return index
}

func (s *Shards) ofPartition(partition int32) *Processor {
	return s.shards[int(max(partition, 0))%len(s.shards)]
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
	h.monitor.BeginRun(whole.program.outline())
	dir, err := follower.OpenDirectory(outer, h.source, h.config.Dir, s.whole.Disk)
	if err != nil {
		return err
	}
	defer dir.Close()
	defer h.closeSender()

	ctx, stop, first := untilFirstError(outer)
	defer stop(nil)
	var running sync.WaitGroup
	for _, r := range runs {
		part := dir.OfShard(r.host.source)
		defer part.Close()
		closeStore := r.openStore(ctx, part)
		running.Go(func() {
			defer closeStore()
			defer stop(errExited) // if a handler ends the goroutine
			stop(r.host.about(r.playRoles(ctx)))
		})
	}
	if whole.program.hasLookups() {
		running.Go(func() { stop(whole.followLookups(ctx, dir)) })
	}
	if !h.config.ReadOnly {
		stop(whole.retry(ctx, h.monitor.SetGroupFailure, newMember(s, whole.program).run))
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
		if !r.program.readsSameAs(runs[0].program) {
			return nil, fault.Invalid("shard %d has other inputs or lookups than shard 0; register them in the function that NewShards calls",
				p.host.shard.Index)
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
				stop(p.host.about(err))
			}
		})
	}
	calls.Wait()
	return first()
}
