package cache

import (
	"sort"
	"strings"
)

// run is a sorted list of changes, with at most one for each key. It never changes, so snapshots can share it. It holds no pointer
// for each key, so the garbage collector need not look into it.
type run struct {
	data   string // each key is followed by its value
	places []place
	// deletedBytes is the part of size that the deletions take.
	deletedBytes int
}

// place says where a change is in the data of its run.
type place struct {
	start, keyLength int32
	valueLength      int32 // or deleted
}

const (
	placeBytes = 12
	deleted    = -1
)

func (p place) end() int32 { return p.start + p.keyLength + max(p.valueLength, 0) }

// change is an element of a run. Its strings keep the whole run in memory.
type change struct {
	key, value string
	isDeletion bool
}

func (r *run) size() int { return len(r.data) + placeBytes*len(r.places) }

func (r *run) key(i int) string {
	p := r.places[i]
	return r.data[p.start : p.start+p.keyLength]
}

func (r *run) change(i int) change {
	p := r.places[i]
	if p.valueLength == deleted {
		return change{key: r.key(i), isDeletion: true}
	}
	return change{key: r.key(i), value: r.data[p.start+p.keyLength:][:p.valueLength]}
}

// search returns the index of the first key that is not below the given one.
func (r *run) search(key string) int {
	return sort.Search(len(r.places), func(i int) bool { return r.key(i) >= key })
}

func (r *run) countDeleted() {
	for _, p := range r.places {
		if p.valueLength == deleted {
			r.deletedBytes += int(p.keyLength) + placeBytes
		}
	}
}

// mergeRuns returns the changes of two runs, without those that the newer one has replaced.
func mergeRuns(newer, older *run) *run {
	var data strings.Builder
	data.Grow(len(newer.data) + len(older.data))
	places := make([]place, 0, len(newer.places)+len(older.places))
	add := func(from *run, i int) {
		p := from.places[i]
		places = append(places, place{int32(data.Len()), p.keyLength, p.valueLength})
		data.WriteString(from.data[p.start:p.end()])
	}

	i, k := 0, 0
	for i < len(newer.places) && k < len(older.places) {
		switch strings.Compare(newer.key(i), older.key(k)) {
		case -1:
			add(newer, i)
			i++
		case 1:
			add(older, k)
			k++
		default:
			k++
		}
	}
	for ; i < len(newer.places); i++ {
		add(newer, i)
	}
	for ; k < len(older.places); k++ {
		add(older, k)
	}
	merged := &run{data: data.String(), places: places}
	merged.countDeleted()
	return merged
}
