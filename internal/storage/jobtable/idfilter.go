package jobtable

import (
	"hash/maphash"
)

// Nearly every id that is looked up is new. The store takes 20 µs to say so, and more as it grows. So a topic that is asked
// often keeps a Bloom filter of its stored ids in memory. It is only a cache, and is built from the keys, step by step.
// Pebble's own filters would still cost a visit to a table of each level.

const (
	// A filter is made for twice the ids that there are, with a byte for each. It then lets 0.1 to 3 % of new ids pass.
	minFilterBytes = 16 << 10
	maxFilterBytes = 32 << 20
	// An idle topic keeps a filter of up to this size. Building one passes the tombstones of all ids that are gone.
	idleFilterBytes = 64 << 10

	// A step of the building reads filterStep times Limits.HeadLength ids, and follows readsPerStep reads of the store.
	filterStep   = 16
	readsPerStep = 32
	// idsPerRead is about the number of ids that a scan passes in the time of one read, twice over.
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
	*word |= bits
	b.added++
}

func (b *bloom) mayHave(id string) bool {
	word, bits := b.bitsOf(maphash.String(b.seed, id))
	return *word&bits == bits
}

// idFilter knows which ids the store lacks.
type idFilter struct {
	complete *bloom // has every stored id; nil: there is none
	building *bloom // has those before nextKey, and those stored since it was begun
	nextKey  string
	reads    int // of the store, since the last filter was completed or dropped
}

func (f *idFilter) mayHave(id string) bool { return f.complete == nil || f.complete.mayHave(id) }

// add follows the storing of an id.
func (f *idFilter) add(id string) {
	for _, b := range [...]*bloom{f.complete, f.building} {
		if b != nil {
			b.add(maphash.String(b.seed, id))
		}
	}
}

// noteRead follows a read of the store for an id, and builds a filter once that pays.
func (t *Topic) noteRead() {
	f := &t.ids.filter
	f.reads++
	isWornOut := f.complete == nil || f.complete.added > f.complete.bytes()
	interval := min(readsPerStep, t.limits.HeadLength)
	if f.complete != nil { // only the ids that it lets pass are read
		interval = max(interval/8, 1)
	}
	if !isWornOut || f.reads%interval != 0 {
		return
	}

	if f.building == nil {
		ids := t.countIDs()
		if f.complete == nil && f.reads < ids/idsPerRead || f.complete != nil && ids > maxFilterBytes {
			return
		}
		f.building = newBloom(min(max(2*ids, minFilterBytes), maxFilterBytes))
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

// build adds the next stored ids. After an error it tries again later.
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

// DropCaches frees the memory that only makes the topic's ids faster.
func (t *Topic) DropCaches() {
	f := &t.ids.filter
	if f.complete != nil && f.complete.bytes() <= idleFilterBytes {
		*f = idFilter{complete: f.complete}
	} else {
		*f = idFilter{}
	}
	t.delta.bytes = append([]byte(nil), t.delta.bytes...)
}
