package look

import (
	"context"
	"log/slog"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/stream"
)

// Copy is a temporary cache of a processor's state. It is safe for concurrent use.
type Copy struct {
	turn     chans.Mutex // guards the rest
	source   *follower.Source
	dir      *follower.Directory // nil: it is closed
	store    *follower.Store
	follower *follower.Follower
	watch    func(follower.Status) // of the running load
}

// NewCopy returns an empty Copy, which must be closed. logger may be nil.
func NewCopy(c stream.Client, name string, logger *slog.Logger) *Copy {
	loaded := &Copy{turn: make(chans.Mutex, 1)}
	loaded.source = follower.NewSource(c, name, logger, func(s follower.Status) {
		if loaded.watch != nil {
			loaded.watch(s)
		}
	})
	loaded.dir = follower.OpenScratch(loaded.source.Logger)
	loaded.store = follower.NewStore(loaded.source, loaded.dir)
	loaded.follower = follower.New(loaded.store)
	return loaded
}

// Snapshot reads what is new in the state topic, and returns the state. If ctx ends, the next call continues the load. Errors: those
// of Open; stream.ErrClosed.
func (c *Copy) Snapshot(ctx context.Context, progress Progress) (*Snapshot, error) {
	return c.snapshotAfter(ctx, c.follower.Load, progress)
}

func (c *Copy) snapshotAfter(ctx context.Context, load func(context.Context) error, progress Progress) (*Snapshot, error) {
	if err := c.turn.LockWithin(ctx); err != nil {
		return nil, err
	}
	defer c.turn.Unlock()
	if c.dir == nil {
		return nil, stream.ErrClosed
	}
	c.watch = progress.OfOffsets("loading the state")
	err := load(ctx)
	c.watch = nil
	if err != nil {
		return nil, follower.AboutScratch(err)
	}
	c.follower.Close() // so the next load notices a topic that has been created again

	state, err := c.store.Cache().Snapshot()
	if err != nil {
		return nil, follower.AboutScratch(err)
	}
	return newSnapshot(c.source, state)
}

// Close waits for a running load, and removes the files. Reads of its snapshots then fail.
func (c *Copy) Close() {
	c.turn.Lock()
	defer c.turn.Unlock()
	if c.dir == nil {
		return
	}
	c.follower.Close()
	c.store.Close()
	c.dir.Close()
	c.dir = nil
}
