package elected

import (
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/workers/statelog"
)

const (
	// unflushedBytes is what the store may have in memory, and not yet on its disk.
	unflushedBytes = 8 << 20

	// These limits are fractions of the cache's capacity. Above feedLimit no further records are copied, so that twice the
	// store's size stays free for their jobs and for compactions. The results of jobs can grow the store further, up to
	// historyLimit. Reclaiming space can take minutes, so it begins at earlyLimit, and the copying need not stop for it.
	earlyLimit   = 0.3
	feedLimit    = 1.0 / 3
	historyLimit = 0.4
	// backfillLimit is the fraction that the previous keeper's store may take. No history can be dropped before all of it has been read.
	backfillLimit = 0.5
	// shedTo is the fraction of a limit down to which history is dropped. Each shedding costs a rewrite, so it must not come too often.
	shedTo = 0.8

	// shedPause is how long boundHistory waits after a shedding that has not made enough room.
	shedPause = 10 * time.Second
)

// cacheRoom is the size of the store, and what it could grow to, in bytes.
type cacheRoom struct{ used, capacity float64 }

// excess returns by how many bytes the store exceeds a share of its capacity.
func (r cacheRoom) excess(share float64) float64 { return r.used - share*r.capacity }

// measureRoom returns the size and the capacity of the store. If that fails, it ends the term and returns a value without excess.
func (t *term) measureRoom() cacheRoom {
	used, free, err := t.store.Room()
	if err != nil {
		t.end(err)
		return cacheRoom{}
	}
	return cacheRoom{used: float64(used), capacity: float64(used) + float64(free) - unflushedBytes}
}

// checkRoomFor returns an error if the history that a reader has left out does not fit into the cache.
func (t *term) checkRoomFor(at statelog.Position) error {
	room := t.measureRoom()
	room.used = float64(at.StoreBytes())
	if room.used == 0 || room.excess(backfillLimit) <= 0 {
		return nil
	}
	return fmt.Errorf("the cache in %s (Options.CacheDir) has too little room for the queue's history; the state takes %d MiB",
		t.CacheDir, at.StoreBytes()>>20)
}

// noteHistoryGrowth implements queue.Options.HistoryGrew. It wakes boundHistory, and reports whether history is being shed.
// Measuring waits for the disk, so it is left to boundHistory.
func (t *term) noteHistoryGrowth() (isShort bool) {
	chans.Signal(t.historyGrew)
	return t.isShedding.Load()
}

// boundHistory keeps finished jobs from filling the cache, until the term ends.
func (t *term) boundHistory() {
	var triedInVain time.Time // when open jobs have last kept the cache above earlyLimit
	for {
		select {
		case <-t.historyGrew:
		case <-t.ctx.Done():
			return
		}
		limit := earlyLimit
		if time.Since(triedInVain) < reclaimInterval {
			limit = historyLimit
		}
		if t.measureRoom().excess(limit) <= 0 {
			continue
		}
		t.isShedding.Store(true)
		t.reclaim(limit)
		t.isShedding.Store(false)
		for _, q := range t.coordinator().AwaitingRoom() {
			q.GrantRoom()
		}
		room := t.measureRoom()
		if room.excess(earlyLimit) > 0 {
			triedInVain = time.Now()
		}
		if room.excess(historyLimit) > 0 {
			chans.Sleep(t.ctx, shedPause)
		}
	}
}

// reclaim frees the space of finished jobs, in this cache and, by a rewrite, in the cache of a successor. If the store still
// exceeds the limit, the oldest history is dropped.
func (t *term) reclaim(limit float64) {
	isRewritten := t.rewriteIf(func() bool {
		if err := t.shedHistory(limit); err != nil {
			t.end(err)
		}
		return t.ctx.Err() == nil
	})
	if isRewritten {
		chans.Signal(t.needsTrim)
	}
}

// shedHistory is the part of reclaim that concerns this cache. rewriting is held.
func (t *term) shedHistory(limit float64) error {
	isShort := false
	return t.coordinator().History().Shed(t.ctx, func() (share float64, err error) {
		if err := t.collect(); err != nil {
			return 0, err
		}
		err = t.store.CompactQueues()
		room := t.measureRoom()
		// Without any capacity something else has filled the disk, and the loss of the history would be in vain.
		isShort = room.capacity > 0 && (isShort || room.excess(limit) > 0)
		if !isShort {
			return 0, err
		}
		return room.excess(shedTo*limit) / room.used, err
	})
}
