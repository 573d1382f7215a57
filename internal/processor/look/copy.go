package look

import (
	"context"
	"fmt"
	"log/slog"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// Copy is a temporary cache of a processor's state, with all its shards. It is safe for concurrent use.
type Copy struct {
	turn   chans.Mutex // guards the rest
	source *follower.Source
	dir    *follower.Directory // nil: it is closed
	shards map[int]*shardCopy
	watch  func(follower.Status) // of the running load
}

type shardCopy struct {
	source   *follower.Source
	store    *follower.Store
	follower *follower.Follower
}

// loader fills the copy of one shard.
type loader func(*follower.Follower, context.Context) error

// NewCopy returns an empty Copy, which must be closed. logger may be nil.
func NewCopy(c stream.Client, name string, logger *slog.Logger) *Copy {
	loaded := &Copy{turn: make(chans.Mutex, 1), shards: map[int]*shardCopy{}}
	loaded.source = follower.NewSource(c, name, logger, func(s follower.Status) {
		if loaded.watch != nil {
			loaded.watch(s)
		}
	})
	loaded.source.Budget = cache.NewBudget(1)
	loaded.dir = follower.OpenScratch(loaded.source.Logger)
	return loaded
}

// Snapshot reads what is new in the state topic, and returns the state. If ctx ends, the next call continues the load. Errors: those
// of Open; stream.ErrClosed.
func (c *Copy) Snapshot(ctx context.Context, progress Progress) (*Snapshot, error) {
	return c.snapshotAfter(ctx, (*follower.Follower).Load, progress)
}

func (c *Copy) snapshotAfter(ctx context.Context, load loader, progress Progress) (*Snapshot, error) {
	if err := c.turn.LockWithin(ctx); err != nil {
		return nil, err
	}
	defer c.turn.Unlock()
	if c.dir == nil {
		return nil, stream.ErrClosed
	}
	count, _ := c.source.CountShards(ctx) // the load reports an error that matters
	s := new(Snapshot)
	for i := 0; i < count; i++ {
		shard := form.Shard{Index: i, Count: count}
		if err := c.addShard(ctx, s, shard, load, progress); err != nil {
			s.Close()
			return nil, shard.About(follower.AboutScratch(err))
		}
		if first := s.Parts[0]; first.Offset >= 0 { // it also knows the number if it is from a cache
			count = first.Checkpoint.Shards
		}
	}
	return s, nil
}

// addShard loads a shard, and adds it to a snapshot.
func (c *Copy) addShard(ctx context.Context, s *Snapshot, shard form.Shard, load loader, progress Progress) error {
	copied := c.shards[shard.Index]
	if copied == nil {
		source := c.source.OfShard(shard)
		store := follower.NewStore(source, c.dir.OfShard(source))
		copied = &shardCopy{source, store, follower.New(store)}
		c.shards[shard.Index] = copied
	}
	stage := "loading the state"
	if shard.IsOfMany() {
		stage = fmt.Sprintf("loading shard %d of %d", shard.Index, shard.Count)
	}
	c.watch = progress.OfOffsets(stage)
	err := load(copied.follower, ctx)
	c.watch = nil
	if err == nil && shard.IsOfMany() {
		err = copied.store.Cache().Flush() // so that only the shard that is loading takes memory
	}
	if err != nil {
		return err
	}
	copied.follower.Close() // so the next load notices a topic that has been created again

	state, err := copied.store.Cache().Snapshot()
	if err != nil {
		return err
	}
	return s.add(copied.source, state)
}

// Close waits for a running load, and removes the files. Reads of its snapshots then fail.
func (c *Copy) Close() {
	c.turn.Lock()
	defer c.turn.Unlock()
	if c.dir == nil {
		return
	}
	for _, copied := range c.shards {
		copied.follower.Close()
		copied.store.Close()
	}
	c.dir.Close()
	c.dir = nil
}

// CheckShard loads a shard as an instance without a cache would, and returns the offset of its checkpoint, or -1. Errors: those of Open.
func CheckShard(ctx context.Context, c stream.Client, name string, shard form.Shard, progress Progress) (offset int64, _ error) {
	s := &Snapshot{owned: NewCopy(c, name, nil)}
	defer s.Close()
	if err := s.owned.addShard(ctx, s, shard, (*follower.Follower).Load, progress); err != nil {
		return 0, follower.AboutScratch(err)
	}
	return s.Parts[0].Offset, nil
}
