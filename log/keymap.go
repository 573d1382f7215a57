package log

import (
	"hash/maphash"
	"math"
)

// keyMap maps each key to its last offset, in bounded memory. It stores 128 bits of hash instead of the key. With a
// billion keys, the odds of a collision are 1 to 10^20.
type keyMap struct {
	slots    []keySlot // a power of two
	n        int
	maxSlots int // limit of len(slots)
	seeds    [2]maphash.Seed
}

type keyHash [2]uint64

type keySlot struct {
	hash keyHash
	next int64 // the offset, plus 1; 0: free
}

const (
	keySlotSize = 24
	keySlotsMin = 1 << 10
	keyLoad     = 0.85
)

// newKeyMap returns a map with the given limits on keys and bytes.
func newKeyMap(keys, bytes int64) *keyMap {
	m := &keyMap{maxSlots: keySlotsMin, seeds: [2]maphash.Seed{maphash.MakeSeed(), maphash.MakeSeed()}}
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
	return keyHash{maphash.Bytes(m.seeds[0], key), maphash.Bytes(m.seeds[1], key)}
}

// prefetch loads the slots of these keys into the processor's cache together, so that the misses overlap.
func (m *keyMap) prefetch(hs []keyHash) (sum int64) {
	mask := uint64(len(m.slots) - 1)
	for i := range hs {
		sum += m.slots[hs[i][0]&mask].next
	}
	return sum
}

// slot is where the key is, or where it belongs.
func (m *keyMap) slot(h keyHash) *keySlot {
	mask := uint64(len(m.slots) - 1)
	for i := h[0] & mask; ; i = (i + 1) & mask {
		if s := &m.slots[i]; s.next == 0 || s.hash == h {
			return s
		}
	}
}

// get returns the last offset of a key, -1 if it is not there.
func (m *keyMap) get(h keyHash) int64 { return m.slot(h).next - 1 }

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
	before = s.next - 1
	s.next = offset + 1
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
