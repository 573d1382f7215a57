package records

import (
	"bytes"
	"slices"

	"github.com/runnelmq/runnel/internal/storage/batch"
)

// upcoming lists the offsets that will soon be read out of order. Retries come in any order. If they are spread over more batches than
// the cache holds, each retry would decompress a whole batch. The cache then keeps only the records at these offsets.
type upcoming struct {
	offsets []int64 // sorted
	misses  int     // reads since the list was made whose offsets were not in it
}

// The bounds of upcoming: smaller batches are cheap to read again, and more offsets would take long to list.
const (
	minPartialRecords = 16
	maxUpcoming       = 16384
)

// KeepUpcoming caches a batch that has been read for one offset, while many other records are still to be read out of order. waiting is
// their number. If their batches would not fit into the cache, it keeps only the records that are needed soon. list returns the offsets
// of about n records that are needed first, sorted.
func (p *Partition) KeepUpcoming(b *Batch, offset, waiting int64, list func(n int) []int64) {
	if b.Count() >= minPartialRecords {
		room := int64(p.reader.cache.Limit()/2) * int64(b.Count()) / int64(len(b.Batch)) // in records
		if waiting >= room && p.upcoming.update(offset, room, list) {
			b = p.upcomingOf(b)
		}
	}
	p.Keep(b)
}

// update lists the offsets again once too many have been missed. It reports whether the list is fit for use.
func (u *upcoming) update(offset, room int64, list func(n int) []int64) bool {
	if _, isListed := slices.BinarySearch(u.offsets, offset); isListed {
		return true
	}
	// A miss costs about as much as listing some thousand offsets.
	u.misses++
	if u.misses*1024 < len(u.offsets) {
		return false
	}
	*u = upcoming{offsets: list(int(max(min(room, maxUpcoming), 1)))}
	return true
}

// upcomingOf returns the part of a batch that is upcoming.
func (p *Partition) upcomingOf(b *Batch) *Batch {
	offsets := p.upcoming.offsets
	from, _ := slices.BinarySearch(offsets, b.BaseOffset())
	to, _ := slices.BinarySearch(offsets, b.LastOffset()+1)
	wanted := offsets[from:to]
	kept, _, err := p.reader.filter.Apply(b.Batch, func(r *batch.Record) bool {
		_, isWanted := slices.BinarySearch(wanted, r.Offset)
		return isWanted
	}, -1)
	if err != nil {
		return b
	}
	partial := newBatch(p, bytes.Clone(kept))
	partial.isPartial = true
	return partial
}
