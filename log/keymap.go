package log

import (
	"hash/maphash"
	"math"
)

// keyMap maps each key to its last offset, in bounded memory. It stores 96 bits of hash instead of the key. If a billion records are
// compared with a million keys, the odds of a collision are 1 to 10^14. The slots are small, because each further pass that a full map
// causes rewrites all that has been compacted before.
type keyMap struct {
	slots    []keySlot // a power of two
	n        int
	maxSlots int   // limit of len(slots)
	from     int64 // no offset is lower
	seeds    [2]maphash.Seed
}

type keyHash [3]uint32

type keySlot struct {
	hash keyHash
	next uint32 // the offset minus keyMap.from, plus 1; 0: free
}

// maxMappedOffsets is how far a pass may reach. One more batch may go beyond it, and a batch has fewer than 2^31 offsets.
const maxMappedOffsets = 1 << 31

const (
	keySlotSize = 16
	keySlotsMin = 1 << 10
	keyLoad     = 0.85
)

// newKeyMap returns a map for the offsets from the given one on, with the given limits on keys and bytes.
func newKeyMap(from, keys, bytes int64) *keyMap {
	m := &keyMap{from: from, maxSlots: keySlotsMin, seeds: [2]maphash.Seed{maphash.MakeSeed(), maphash.MakeSeed()}}
	mostSlots := int(max(min(bytes, math.MaxInt), 0) / keySlotSize) // no slice has more bytes than an int can count
	for 2*m.maxSlots <= mostSlots {
		m.maxSlots *= 2
	}
	slots := keySlotsMin
	for slots < m.maxSlots && keyLoad*float64(slots) <= float64(keys) {
		slots *= 2
	}
	m.slots = make([]keySlot, slots)
	return m
}

func (m *keyMap) hash(key []byte) keyHash {
	first := maphash.Bytes(m.seeds[0], key)
	return keyHash{uint32(first), uint32(first >> 32), uint32(maphash.Bytes(m.seeds[1], key))}
}

// prefetch loads the slots of these keys into the processor's cache together, so that the misses overlap.
func (m *keyMap) prefetch(hs []keyHash) (sum int64) {
	mask := uint32(len(m.slots) - 1)
	for i := range hs {
		sum += int64(m.slots[hs[i][0]&mask].next)
	}
	return sum
}

// slot is where the key is, or where it belongs.
func (m *keyMap) slot(h keyHash) *keySlot {
	mask := uint32(len(m.slots) - 1)
	for i := h[0] & mask; ; i = (i + 1) & mask {
		if s := &m.slots[i]; s.next == 0 || s.hash == h {
			return s
		}
	}
}

// get returns the last offset of a key, -1 if it is not there.
func (m *keyMap) get(h keyHash) int64 { return m.offsetIn(m.slot(h)) }

func (m *keyMap) offsetIn(s *keySlot) int64 {
	if s.next == 0 {
		return -1
	}
	return m.from + int64(s.next) - 1
}

// put records a key's offset, which must exceed all earlier ones. It returns the key's previous offset, or -1, and
// whether there was room.
func (m *keyMap) put(h keyHash, offset int64) (before int64, ok bool) {
	s := m.slot(h)
	if s.next == 0 {
		if float64(m.n) >= keyLoad*float64(len(m.slots)) {
			if len(m.slots) >= m.maxSlots {
				return -1, false
			}
			m.grow()
			s = m.slot(h)
		}
		m.n++
		s.hash = h
	}
	before = m.offsetIn(s)
	s.next = uint32(offset - m.from + 1)
	return before, true
}

func (m *keyMap) grow() {
	old := m.slots
	m.slots = make([]keySlot, 2*len(old))
	for _, s := range old {
		if s.next > 0 {
			*m.slot(s.hash) = s
		}
	}
}

// offsetSet is a bitmap of offsets, relative to a first one.
type offsetSet struct {
	from int64
	bits []uint64
}

func (o *offsetSet) add(offset int64) {
	i := int((offset - o.from) / 64)
	if i >= len(o.bits) {
		o.bits = append(o.bits, make([]uint64, max(i+1, 2*len(o.bits))-len(o.bits))...)
	}
	o.bits[i] |= 1 << ((offset - o.from) % 64)
}

func (o *offsetSet) has(offset int64) bool {
	i := int((offset - o.from) / 64)
	return i < len(o.bits) && o.bits[i]&(1<<((offset-o.from)%64)) != 0
}
