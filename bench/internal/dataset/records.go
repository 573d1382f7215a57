// Package dataset generates the records of the benchmarks and verifies what is read back.
package dataset

import (
	"encoding/binary"
	"math/rand/v2"
)

// KeySize is the size of every key: the record's number, its shard, and a mix of both.
const KeySize = 16

// valuesSize is about how many bytes of values a generator keeps: they fit into a second-level cache.
const valuesSize = 384 << 10

// A Generator creates records that depend only on their shard and number, so that a reader can compute what to expect.
// A shard is the sequence of records of one sender. A generator is read-only.
type Generator struct {
	Size   int // of a value
	values [][]byte
}

// NewGenerator returns a generator of text-like values of the given size.
func NewGenerator(size int) *Generator {
	count := 1
	for count*size < valuesSize {
		count *= 2
	}
	r := rand.New(rand.NewPCG(20, 26))
	g := &Generator{Size: size, values: make([][]byte, count)}
	slab := make([]byte, count*size)
	for i := range g.values {
		v := slab[i*size : (i+1)*size : (i+1)*size]
		fillText(v, r)
		g.values[i] = v
	}
	return g
}

var fields = []string{
	`"customer":"`, `"article":"`, `"station":"`, `"status":"open","ref":"`, `"price":"`, `"received":"`,
	`"note":"as before","by":"`,
}

// fillText fills v with fields of known names and random content: compressors halve it.
func fillText(v []byte, r *rand.Rand) {
	const content = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
	for at := 0; at < len(v); {
		at += copy(v[at:], fields[r.IntN(len(fields))])
		for range 8 + r.IntN(16) {
			if at < len(v) {
				v[at] = content[r.IntN(len(content))]
				at++
			}
		}
		at += copy(v[at:], `",`)
	}
}

// Key stores the key of a shard's record number i in k.
func (g *Generator) Key(k *[KeySize]byte, shard, i int) {
	binary.BigEndian.PutUint64(k[:], uint64(i))
	binary.BigEndian.PutUint32(k[8:], uint32(shard))
	binary.BigEndian.PutUint32(k[12:], (uint32(i)+uint32(shard)*977)*2654435761)
}

// Value returns the value of a shard's record number i. It is shared and must not be modified.
func (g *Generator) Value(shard, i int) []byte {
	return g.values[(i+shard*17)&(len(g.values)-1)]
}

// Origin returns what a key says of its shard and number.
func Origin(key []byte) (shard, i int, ok bool) {
	if len(key) != KeySize {
		return 0, 0, false
	}
	return int(binary.BigEndian.Uint32(key[8:])), int(binary.BigEndian.Uint64(key)), true
}
