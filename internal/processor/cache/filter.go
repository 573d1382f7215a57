package cache

import (
	"math/bits"

	"github.com/cespare/xxhash/v2"
)

// Filter is a Bloom filter, which spares a cache the reads of keys that it does not have. With two bytes for each key, it takes
// less than one in a hundred other keys for present.
type Filter []uint64

// NewFilter returns an empty filter of about so many bytes.
func NewFilter(bytes int) Filter { return make(Filter, max(bytes/8, 1)) }

// place returns the bits of a key. They are in one word, so that a key costs one access to the memory.
func (f Filter) place(key string) (word *uint64, mask uint64) {
	hash := xxhash.Sum64String(key)
	index, _ := bits.Mul64(hash, uint64(len(f)))
	return &f[index], 1<<(hash%64) | 1<<((hash>>6)%64) | 1<<((hash>>12)%64) | 1<<((hash>>18)%64)
}

// Add notes a key, and reports whether it may have been noted before.
func (f Filter) Add(key string) (mayHaveHad bool) {
	word, mask := f.place(key)
	mayHaveHad = *word&mask == mask
	*word |= mask
	return mayHaveHad
}

// Lacks reports whether a key has certainly not been noted.
func (f Filter) Lacks(key string) bool {
	word, mask := f.place(key)
	return *word&mask != mask
}
