package move

import (
	"math"
	"sort"

	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// indexedRuns is the most runs that a lookup in an offsetIndex decodes. A chunk of small transactions has tens of thousands,
// and a queue looks up each of its jobs.
const indexedRuns = 32

// offsetIndex finds the copies of source offsets.
type offsetIndex struct {
	pieces []placedSpan // each ends with a record; they share the chunks' Runs
	end    int64        // of the target's partition
}

// offsetMap returns the map from source offsets to target offsets. All chunks of the partition must have been verified.
func (p *partitionState) offsetMap() jobtable.OffsetMap {
	x := &offsetIndex{end: p.checkedOffset}
	for _, c := range p.chunks {
		x.add(c)
	}
	return x.find
}

// add divides a chunk into pieces.
func (x *offsetIndex) add(rest placedSpan) {
	for n := 0; ; n++ {
		piece := rest
		from, to, ok := rest.cutRun()
		if !ok {
			return
		}
		if n%indexedRuns == 0 {
			x.pieces = append(x.pieces, piece)
		}
		x.pieces[len(x.pieces)-1].Next = to
		rest.base += to - from
	}
}

// find implements jobtable.OffsetMap.
func (x *offsetIndex) find(offset int64) jobtable.Stretch {
	if i := sort.Search(len(x.pieces), func(i int) bool { return x.pieces[i].Next > offset }); i < len(x.pieces) {
		base := x.pieces[i].base
		for from, to := range x.pieces[i].runs() {
			if to > offset {
				return jobtable.Stretch{From: from, To: to, Base: base}
			}
			base += to - from
		}
	}
	return jobtable.Stretch{From: math.MaxInt64, To: math.MaxInt64, Base: x.end}
}
