package tables

import (
	"hash/maphash"
	"math/rand/v2"
)

const leastCells = 64

// slotMap finds slots by their keys. It is a hash table with linear probing. Go's map takes three times the memory while keys come
// and go, never gives it back, and must load a key to delete or to move it.
type slotMap struct {
	seed maphash.Seed
	// These have an element for each cell, and their length is a power of two. The hash of an empty cell is 0.
	hashes []uint32
	slots  []*slot
	count  int
	// prefetched is never read. Writing it makes the CPU load a value while it waits for the key.
	prefetched byte
}

func newSlotMap() slotMap {
	m := slotMap{seed: maphash.MakeSeed()}
	m.resize(leastCells)
	return m
}

// shorten returns the hash that a cell stores.
func shorten(hash uint64) uint32 { return max(uint32(hash), 1) }

// wrap returns the first cell for a hash, or the cell for an index beyond the ends.
func (m *slotMap) wrap(n uint32) uint32 { return n & uint32(len(m.hashes)-1) }

// get returns the slot of a key, or nil.
func (m *slotMap) get(key string) *slot { return probe(m, maphash.String(m.seed, key), key) }

func (m *slotMap) getBytes(key []byte) *slot { return probe(m, maphash.Bytes(m.seed, key), key) }

func probe[K string | []byte](m *slotMap, longHash uint64, key K) *slot {
	hash := shorten(longHash)
	for cell := m.wrap(hash); m.hashes[cell] != 0; cell = m.wrap(cell + 1) {
		if m.hashes[cell] != hash {
			continue
		}
		s := m.slots[cell]
		if len(s.value) > 0 {
			m.prefetched = s.value[0]
		}
		if s.key == string(key) {
			return s
		}
	}
	return nil
}

// add adds a slot whose key has none.
func (m *slotMap) add(s *slot) {
	m.count++
	if m.count > len(m.hashes)*2/3 {
		m.resize(2 * len(m.hashes))
	}
	s.hash = shorten(maphash.String(m.seed, s.key))
	m.place(s.hash, s)
}

func (m *slotMap) place(hash uint32, s *slot) {
	cell := m.wrap(hash)
	for m.hashes[cell] != 0 {
		cell = m.wrap(cell + 1)
	}
	m.hashes[cell] = hash
	m.slots[cell] = s
}

// remove removes a slot that the map has. Later slots move into the hole if a probe for them would otherwise end there.
func (m *slotMap) remove(s *slot) {
	hole := m.wrap(s.hash)
	for m.slots[hole] != s {
		hole = m.wrap(hole + 1)
	}
	for cell := m.wrap(hole + 1); m.hashes[cell] != 0; cell = m.wrap(cell + 1) {
		if probed := m.wrap(cell - m.hashes[cell]); probed >= m.wrap(cell-hole) {
			m.hashes[hole] = m.hashes[cell]
			m.slots[hole] = m.slots[cell]
			hole = cell
		}
	}
	m.hashes[hole] = 0
	m.slots[hole] = nil

	m.count--
	if len(m.hashes) > leastCells && m.count < len(m.hashes)/8 {
		m.resize(len(m.hashes) / 2)
	}
}

func (m *slotMap) resize(cells int) {
	hashes, slots := m.hashes, m.slots
	m.hashes = make([]uint32, cells)
	m.slots = make([]*slot, cells)
	for cell, hash := range hashes {
		if hash != 0 {
			m.place(hash, slots[cell])
		}
	}
}

// random returns one of the slots. The map must not be empty.
func (m *slotMap) random() *slot {
	for {
		if s := m.slots[rand.IntN(len(m.slots))]; s != nil {
			return s
		}
	}
}
