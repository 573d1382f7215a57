package elected

import (
	"context"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/stream"
)

const (
	roomInterval = 250 * time.Millisecond
	// countInterval is how often a cache that stays full looks at the backlog that waits in Kafka.
	countInterval = 5 * time.Second
	// reclaimInterval is how often a cache that stays full looks for copies to remove, which reads all of it.
	reclaimInterval = 5 * time.Minute
)

// awaitRoom blocks the copying while the cache has no room, which leaves the backlog in Kafka. A state that outgrew this disk
// would stop each successor too.
func (f *feed) awaitRoom(ctx context.Context, cursors []*Cursor) {
	t := f.term
	chans.Signal(t.historyGrew) // the history has to make room for these records too
	var counted time.Time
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
		if time.Since(counted) > t.slowed(countInterval) {
			counted = time.Now()
			f.countBacklog(ctx, cursors)
		}
		if time.Since(reclaimed) > reclaimInterval && t.isServing() && t.engine.Metrics().Queues[t.queue].Ready <= t.mirror.Uncopied() {
			reclaimed = time.Now()
			t.spawn(func() { t.reclaim(feedLimit) })
		}
	}
}

// countBacklog has the queue's figures include the records that are not copied. Otherwise they would show an idle queue.
func (f *feed) countBacklog(ctx context.Context, cursors []*Cursor) {
	var tps []stream.TopicPartition
	for _, c := range cursors {
		tps = append(tps, c.TopicPartition)
	}
	ends, _ := f.term.Cluster.Ends(ctx, stream.ReadCommitted, tps...) // the last figures stay
	for tp, end := range ends {
		f.term.mirror.Partition(tp).NoteBacklog(end.Offset)
	}
}
