package cache

import (
	"iter"
	"strings"
)

// Batch collects copies of changes for Apply. They may come in any order, and of those with one key, the last counts.
type Batch struct {
	data   strings.Builder
	places []place
	sorted int // how many of the first places are sorted, without a repeated key
}

// NewBatch returns a batch with room for so many changes, whose keys and values have so many bytes. It can grow beyond that.
func NewBatch(changes, bytes int) *Batch {
	b := &Batch{places: make([]place, 0, changes+1)}
	b.data.Grow(bytes + spareBytes)
	return b
}

// spareBytes leaves room for the mark that ends most batches.
const spareBytes = 1 << 10

// BatchOf returns a batch with some changes.
func BatchOf(changes ...Pair) *Batch {
	bytes := 0
	for _, p := range changes {
		bytes += len(p.Key) + len(p.Value)
	}
	b := NewBatch(len(changes), bytes)
	for _, p := range changes {
		b.Set(p.Key, p.Value)
	}
	return b
}

// Set gives a key a value, or deletes the key if value is nil. The key must be in allKeys.
func (b *Batch) Set(key string, value []byte) {
	p := place{int32(b.data.Len()), int32(len(key)), int32(len(value))}
	if value == nil {
		p.valueLength = deleted
	}
	b.places = append(b.places, p)
	b.data.WriteString(key)
	b.data.Write(value)
}

// Len returns the number of changed keys.
func (b *Batch) Len() int { return len(b.run().places) }

// All yields the changes in the order of their keys. A nil value is a deletion. The bytes are valid until the next change.
func (b *Batch) All() iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		var scratch []byte
		r := b.run()
		for _, p := range r.places {
			scratch = append(scratch[:0], r.data[p.start:p.end()]...)
			value := scratch[p.keyLength:]
			if p.valueLength == deleted {
				value = nil
			}
			if !yield(scratch[:p.keyLength], value) {
				return
			}
		}
	}
}

// run sorts the changes, and returns them.
func (b *Batch) run() *run {
	r := &run{data: b.data.String(), places: b.places}
	for i := max(b.sorted, 1); i < len(r.places); i++ {
		if r.key(i-1) >= r.key(i) {
			r.sort()
			break
		}
	}
	b.places = r.places
	b.sorted = len(r.places)
	r.countDeleted()
	return r
}
