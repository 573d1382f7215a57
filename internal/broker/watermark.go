package broker

import (
	"time"

	"github.com/runnelmq/runnel/internal/base/wheel"
)

// syncPatience is how long the high watermark may stand before a record until the broker syncs it for its readers.
const syncPatience = 100 * time.Millisecond

// HighWatermark is the offset up to which readers see records by default; see log.Log.HighWatermark. If it is before the log end, it
// is going to move, or the log is going to be reopened. Both wake the partition's watchers.
func (f *LogHandle) HighWatermark() int64 {
	f.refresh()
	end := f.l.EndOffset() // first, so that a later append does not look like a record that is held back
	watermark := f.l.HighWatermark()
	if watermark < end && !f.watchesSync.Load() && f.watchesSync.CompareAndSwap(false, true) {
		f.syncIfStuckAt(watermark)
	}
	return watermark
}

// syncIfStuckAt syncs the log after a while, unless the high watermark has left this offset by then. The producer may have given
// up, or may wait for something else first: for the remote copy, or for room in a bounded topic, which only the readers can make. The
// flusher is no help, since SyncInterval may be long.
func (f *LogHandle) syncIfStuckAt(watermark int64) {
	b := f.p.b
	patience := syncPatience
	if b.Remote.Syncs() { // producers leave the sync to the next upload, which begins only after the current one
		patience = 0
	}
	b.wheel.Schedule(wheel.NewTimer(func() {
		var err error
		if f.l.HighWatermark() == watermark {
			err = f.WaitDurable(b.cleaner.ctx, f.EndOffset()) // an error has taken the partition offline
		}
		f.watchesSync.Store(false)
		if err == nil {
			f.HighWatermark() // a reader may have found later records held back meanwhile
		}
	}), patience)
}
