package cache

import (
	"encoding/binary"
	"slices"
)

// sort sorts the places of a run that is being made, and keeps only the last of each key.
//
// The keys share long prefixes. So it sorts by a few bytes at a time, as integers.
func (r *run) sort() {
	ranks := make([]rank, len(r.places))
	for i := range ranks {
		ranks[i] = rank(i)
	}
	r.places = r.appendSorted(make([]place, 0, cap(r.places)), ranks, 0)
}

// rank stands for a change during a sort. From the top, it has digitBytes of the key, three bits that count them, since the key may
// end sooner, and the change's index.
type rank uint64

const (
	digitBytes = 4
	indexBits  = 29
)

func newRank(keyPart string, index int) rank {
	var digit [digitBytes]byte
	count := copy(digit[:], keyPart)
	return rank(binary.BigEndian.Uint32(digit[:]))<<32 | rank(count)<<indexBits | rank(index)
}

func (r rank) index() int     { return int(r % (1 << indexBits)) }
func (r rank) digit() rank    { return r >> indexBits }
func (r rank) hasEnded() bool { return r.digit()%8 < digitBytes }

// appendSorted appends the places of ranks whose keys are equal up to an offset.
func (r *run) appendSorted(sorted []place, ranks []rank, offset int) []place {
	for i, old := range ranks {
		ranks[i] = newRank(r.key(old.index())[offset:], old.index())
	}
	slices.Sort(ranks)

	for len(ranks) > 0 {
		equal := 1
		for equal < len(ranks) && ranks[equal].digit() == ranks[0].digit() {
			equal++
		}
		if equal == 1 || ranks[0].hasEnded() {
			sorted = append(sorted, r.places[ranks[equal-1].index()])
		} else {
			sorted = r.appendSorted(sorted, ranks[:equal], offset+digitBytes)
		}
		ranks = ranks[equal:]
	}
	return sorted
}
