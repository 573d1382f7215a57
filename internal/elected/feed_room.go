package elected

import (
	"context"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/chans"
)

const (
	roomInterval = 250 * time.Millisecond
	// reclaimInterval is how often a cache that stays full looks for copies to remove, which reads all of it.
	reclaimInterval = 5 * time.Minute
)

// awaitRoom leaves a backlog in Kafka while the cache has no room for it. A state that outgrew this disk would stop each successor
// too.
func (f *feed) awaitRoom(ctx context.Context, cursors []*Cursor) {
	t := f.term
	for reclaimed := (time.Time{}); ctx.Err() == nil; chans.Sleep(ctx, roomInterval) {
		if t.measureRoom().excess(feedLimit) <= 0 {
			return
		}

		err := fmt.Errorf("the cache in %s (Options.CacheDir) has no room for further jobs", t.CacheDir)
		for _, c := range cursors {
			f.failures.Store(c.TopicPartition, err)
		}
		if !f.wasShort.Swap(true) {
			t.Logger.Error("the queue reads its backlog only as its jobs finish", "queue", t.queue, "error", err)
		}
		if time.Since(reclaimed) > reclaimInterval && t.isServing() && t.engine.Metrics().Queues[t.queue].Ready == 0 {
			reclaimed = time.Now()
			t.spawn(func() { t.reclaim(feedLimit) })
		}
	}
}
