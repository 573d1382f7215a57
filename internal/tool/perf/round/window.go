package round

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
)

// A window keeps a producer without a rate just ahead of the readers, so that the measured rate is one that lasts. It has room for as
// many unread records as were read lately, and some more. So it grows until the target or the readers are busy.
//
// Records that wait for their acknowledgement do not count, since a full buffer makes for larger batches, as in any bulk load.
type window struct {
	least        int64
	mostUnsynced int64 // see mostUnsyncedBytes
	allowed      int64 // the producer may send up to so many without another look

	// The records that have been read are noted once in each lead.
	noted, notedBefore int64
	notedAt            time.Duration
}

const (
	// leastLead is how far a producer may be ahead, in time, beyond a round trip to the target and one back to the reader.
	leastLead = 250 * time.Millisecond
	// leastWindowBytes, for all producers together, takes about 15 s at 128 kbit/s.
	leastWindowBytes = 256 << 10
	// A full buffer would outlast its timeout on a slow link. So a producer gives a cluster's client what that has carried in linkTime,
	// but no more than linkGrowth times all that it has carried.
	linkTime   = 5 * time.Second
	linkGrowth = 8
	// An engine frees a batch's buffer before the sync, so many producers could run gigabytes ahead of the disk, and a round would end
	// before their acknowledgements. mostUnsyncedBytes is for all producers together.
	mostUnsyncedBytes = 256 << 20
)

func (p *producer) newWindow(size float64) window {
	w := p.round.Workload
	least := int64(leastWindowBytes/size) / p.round.producerCount()
	if w.IsQueue() {
		least = 4 * int64(w.Workers) * int64(w.Members) / int64(w.Producers)
	}
	least = max(least, 2*p.burstSize, 2*int64(w.Transaction), int64(2*float64(w.BatchSize)/size))
	return window{least: least, mostUnsynced: max(least, int64(mostUnsyncedBytes/size)/p.round.producerCount())}
}

// awaitRoom waits until the window has room. It returns the present time twice, or false at the end of the round.
//
// It does not wait within a transaction, since that would keep the readers from the records for which other producers wait.
func (p *producer) awaitRoom(ctx context.Context, now time.Duration) (due, woke time.Duration, ok bool) {
	pause := time.Millisecond * time.Duration(1+p.round.producerCount()/100)
	for ; !p.mustStop(ctx, now); now = p.round.now() {
		if p.txn != nil || p.hasRoom(now) {
			return now, now, true
		}
		chans.Sleep(ctx, pause)
	}
	return 0, 0, false
}

func (p *producer) hasRoom(now time.Duration) bool {
	w := &p.window
	sent := p.sent.Load()
	if sent >= w.allowed {
		// The next look comes soon, since the records that are acknowledged meanwhile will take their share of the room.
		w.allowed = sent + min(p.roomOnTheLink(now), p.roomForTheReaders(now), w.least)
	}
	return sent < w.allowed
}

func (p *producer) roomOnTheLink(now time.Duration) int64 {
	acknowledged := p.acknowledged.Load()
	if p.round.IsEmbedded {
		return p.window.mostUnsynced - (p.sent.Load() - acknowledged)
	}
	factor := min(linkTime.Seconds()/(now-p.round.start).Seconds(), linkGrowth)
	return int64(factor*float64(acknowledged-p.filled)) + p.window.least - (p.sent.Load() - acknowledged)
}

func (p *producer) roomForTheReaders(now time.Duration) int64 {
	r, w := p.round, &p.window
	if r.Workload.Groups == 0 {
		return never
	}
	read := int64(never)
	for _, g := range p.topic.groups {
		read = min(read, g.ledger.countFrom(p.generator.stamp.producer))
	}
	lead := leastLead
	if quickest := r.meters.quickest.Load(); quickest != never {
		lead += 2 * time.Duration(quickest)
	}
	if now-w.notedAt >= lead {
		w.notedBefore, w.noted = w.noted, read
		w.notedAt = now
	}
	unread := p.acknowledged.Load() - read
	if r.Workload.IsQueue() { // one buffer of jobs could keep the workers busy for hours
		unread = p.sent.Load() - read
	}
	return read - w.notedBefore + w.least - unread
}
