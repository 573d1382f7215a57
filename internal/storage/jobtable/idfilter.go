package jobtable

import (
	"hash/maphash"
)

// Nearly every id that is looked up is new. The store takes 20 µs to find that an id is absent, and longer as it grows. So a
// topic with many lookups keeps a Bloom filter of its stored ids in memory. The filter is only a cache, and is built step by step
// from the stored keys. Pebble's own filters would still cost a visit to one table on each level.

const (
	// A new filter has bytesPerID for each id, and is worn out when it has twice as many. Its false positive rate is then 0.2 to 1 %.
	bytesPerID     = 3
	minFilterBytes = 16 << 10
	maxFilterBytes = 32 << 20
	// An idle topic keeps a filter of up to this size, because building a new one has to scan the tombstones of all removed ids.
	idleFilterBytes = 64 << 10

	// While a filter is built, one step runs after every readsPerStep reads of the store, and adds filterStep times
	// Limits.HeadLength ids.
	filterStep   = 16
	readsPerStep = 32
	// idsPerRead is about twice the number of ids that a scan visits in the time of one point read.
	idsPerRead = 256
)

// bloom is a Bloom filter whose bits for one id lie in one word, so that a lookup misses the processor's cache once.
type bloom struct {
	seed  maphash.Seed
	words []uint64
	added int
}

func newBloom(bytes int) *bloom {
	return &bloom{seed: maphash.MakeSeed(), words: make([]uint64, bytes/8)}
}

func (b *bloom) bytes() int { return 8 * len(b.words) }

// bitsOf returns the word and the bits that stand for a hash.
func (b *bloom) bitsOf(hash uint64) (word *uint64, bits uint64) {
	const bitsPerID = 5
	for i := range bitsPerID {
		bits |= 1 << (hash >> (6 * i) & 63)
	}
	return &b.words[hash>>32*uint64(len(b.words))>>32], bits
}

func (b *bloom) add(hash uint64) {
	word, bits := b.bitsOf(hash)
	if *word&bits != bits { // an id is stored again when its job ends
		*word |= bits
		b.added++
	}
}

func (b *bloom) isWornOut() bool { return b.added*bytesPerID > 2*b.bytes() }

func (b *bloom) mayHave(id string) bool {
	word, bits := b.bitsOf(maphash.String(b.seed, id))
	return *word&bits == bits
}

// idFilter knows which ids the store lacks.
type idFilter struct {
	complete *bloom // has every stored id; nil: there is none
	building *bloom // has the ids before nextKey, and the ids stored since the building began
	nextKey  string
	reads    int // of the store, since the last filter was completed or dropped
}

func (f *idFilter) mayHave(id string) bool { return f.complete == nil || f.complete.mayHave(id) }

// add puts an id that has just been stored into the complete filter and into the one that is being built.
func (f *idFilter) add(id string) {
	for _, b := range [...]*bloom{f.complete, f.building} {
		if b != nil {
			b.add(maphash.String(b.seed, id))
		}
	}
}

// noteRead counts a lookup of an id that had to read the store. Once lookups are frequent enough to pay for a filter, or the
// filter is too full, it builds a new filter step by step.
func (t *Topic) noteRead() {
	f := &t.ids.filter
	f.reads++
	isWornOut := f.complete == nil || f.complete.isWornOut()
	interval := min(readsPerStep, t.limits.HeadLength)
	if f.complete != nil { // with a filter, only the ids that pass it are read, so reads are rare
		interval = max(interval/8, 1)
	}
	if !isWornOut || f.reads%interval != 0 {
		return
	}

	if f.building == nil {
		ids := t.countIDs()
		if (f.complete == nil && f.reads < ids/idsPerRead) || (f.complete != nil && ids*bytesPerID > 2*maxFilterBytes) {
			return
		}
		f.building = newBloom(min(max(bytesPerID*ids, minFilterBytes), maxFilterBytes))
		f.nextKey = ownerKey("")
	}
	f.build(&t.ids.draft, filterStep*t.limits.HeadLength)
}

// countIDs returns an upper bound of the ids in the open tables.
func (t *Topic) countIDs() (ids int) {
	for _, table := range t.tables {
		ids += int(table.Spans(ByOffset) + table.Spans(AcceptedIDs) + table.Spans(FreedIDs))
	}
	return ids
}

// build adds up to limit further stored ids to the filter that is being built. After an error, the next call repeats the step.
func (f *idFilter) build(d *draft, limit int) {
	left := limit
	var last []byte
	err := d.scan(f.nextKey, string(rune(kindOwner+1)), func(key, _ []byte) (more bool) {
		f.building.add(maphash.Bytes(f.building.seed, key[1:]))
		left--
		if left == 0 {
			last = append(last, key...)
		}
		return left > 0
	})
	switch {
	case err != nil:
	case left == 0:
		f.nextKey = string(last) + "\x00"
	default:
		f.complete = f.building
		f.building = nil
		f.reads = 0
	}
}

// DropCaches frees the memory that only makes the topic faster.
func (t *Topic) DropCaches() {
	f := &t.ids.filter
	if f.complete != nil && f.complete.bytes() <= idleFilterBytes {
		*f = idFilter{complete: f.complete}
	} else {
		*f = idFilter{}
	}
	t.jobCache = jobCache{}
	t.delta.bytes = append([]byte(nil), t.delta.bytes...)
}
