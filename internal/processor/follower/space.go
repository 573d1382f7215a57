package follower

import (
	"context"
	"path"
	"time"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/stream"
)

// A cache needs free space to drop its old values, so one that has filled its disk fails at each reopening. It is rebuilt when it has
// lacked space maxShortages times, each within shortageMemory of the last.
const (
	maxShortages   = 3
	shortageMemory = 10 * time.Minute
)

// space is what a directory knows of the room on its disk.
type space struct {
	engine          *broker.Broker // nil unless it is on the same disk
	keep            int64          // bytes that the caches leave free for the engine
	held            int64          // bytes that the engine leaves free for the cache, from its first rebuild until Run returns
	isRebuilding    bool
	needsCompaction bool // see compactForRebuild

	shortages    int
	lastShortage time.Time
}

func newSpace(fsys vfs.FS, dir string, c stream.Client) space {
	engine := internals.EngineOf(c)
	if engine == nil || !internals.Broker(engine).SharesDisk(fsys, dir) {
		return space{}
	}
	b := internals.Broker(engine)
	return space{engine: b, keep: b.KeptFromCaches()}
}

// noteShortage counts that the state's cache has lacked space, and reports whether to rebuild it.
func (d *Directory) noteShortage() (needsRebuild bool) {
	s := &d.space
	if time.Since(s.lastShortage) > shortageMemory {
		s.shortages = 0
	}
	s.shortages++
	s.lastShortage = time.Now()

	size := cache.Size(d.fs, d.base+stateSuffix)
	free, _, err := d.fs.Free(path.Dir(d.base))
	mayHelp := err == nil && free > s.keep-size
	return s.shortages >= maxShortages && mayHelp
}

// noteRebuild keeps the space of the state's cache from the engine's producers, or the new cache might never fit. The caller removes
// the old one next, since no commit may fit until then.
func (d *Directory) noteRebuild() {
	s := &d.space
	s.shortages = 0
	s.isRebuilding = true
	s.needsCompaction = true
	s.hold(max(s.held, cache.Size(d.fs, d.base+stateSuffix)))
}

// compactForRebuild compacts an engine's state topic before a rebuild for lack of space. Its old values would fill the cache again.
// It returns only the error of ctx.
func (d *Directory) compactForRebuild(ctx context.Context, source *Source) error {
	engine := internals.EngineOf(source.Client)
	if engine == nil || source.IsReader || !d.space.needsCompaction {
		return nil
	}
	_, err := engine.Compact(ctx, source.topic())
	d.space.needsCompaction = err != nil // the rebuild may fit anyway
	return ctx.Err()
}

// noteLoaded ends a rebuild. The producers get the space back, except for what the new cache needs to drop its old values.
func (d *Directory) noteLoaded(c cache.Cache) {
	if !d.space.isRebuilding || c.Flush() != nil { // an error ends the cache
		return
	}
	d.space.isRebuilding = false
	d.space.needsCompaction = false
	d.space.hold(cache.RoomToCompact(d.fs, d.base+stateSuffix))
}

func (s *space) hold(bytes int64) {
	if s.engine != nil {
		s.engine.AddToReserve(bytes - s.held)
		s.held = bytes
	}
}

// fitsTwice reports whether the disk has room to build and to compact a second cache of the state.
func (d *Directory) fitsTwice() bool {
	name := d.base + stateSuffix
	free, _, err := d.fs.Free(path.Dir(d.base))
	return err != nil || free-d.space.keep >= cache.Size(d.fs, name)+cache.RoomToCompact(d.fs, name)
}
