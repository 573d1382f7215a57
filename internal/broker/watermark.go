package broker

import (
	"time"

	"github.com/runnelmq/runnel/internal/base/wheel"
)

// syncPatience is how long the high watermark may stand before a record until the broker syncs it for its readers.
const syncPatience = 100 * time.Millisecond

// reopenPatience is how long readers wait behind the record of a failed sync. Many programs end at a poll's error, so a
// partition gets the time to come back without one.
const reopenPatience = 5 * time.Second

// HighWatermark is the offset up to which readers see records by default; see log.Log.HighWatermark. If it is before the log end, it
// is going to move, and to wake the partition's watchers.
//
// If the sync fails, readers wait for the log to be reopened. After reopenPatience, HighWatermark returns the log end, so that
// they get the error. A failed log gives them no record that is not durable.
func (f *LogHandle) HighWatermark() int64 {
	f.refresh()
	end := f.l.EndOffset() // first, so that a later append does not look like a record that is held back
	watermark := f.l.HighWatermark()
	if watermark < end && f.staysFailed.Load() {
		return end
	}
	if watermark < end && !f.watchesSync.Load() && f.watchesSync.CompareAndSwap(false, true) {
		f.syncIfStuckAt(watermark)
	}
	return watermark
}

// limitReadersWait is called when the partition's log fails. It ends the wait of its readers after reopenPatience.
func (p *Partition) limitReadersWait() {
	f := p.handle.Load()
	if f == nil {
		return
	}
	p.b.wheel.Schedule(wheel.NewTimer(func() {
		f.staysFailed.Store(f.Err() != nil)
		p.watchers.wake()
	}), reopenPatience)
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
