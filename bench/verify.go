package main

import (
	"bytes"
	"encoding/binary"
	"fmt"

	"github.com/runnelmq/runnel/stream"
)

// A checker is given the records of one partition in order, and compares every byte of them with what the generator
// makes. It knows that offsets go up from 0, by one but for markers, that each shard's records come in order, and that
// there is nothing else.
type checker struct {
	gen      *generator
	first    int       // the lowest shard
	next     []int     // the number of the next record of each shard
	receipts [][]int64 // nil, or the offset that each shard's sender was told for each of its records
	offset   int64     // of the next record
	markers  bool      // offsets may be left out, since markers of transactions have them
}

// newChecker returns a checker of the shards from first on.
func newChecker(g *generator, first, shards int) *checker {
	return &checker{gen: g, first: first, next: make([]int, shards)}
}

func (c *checker) add(key, value []byte, offset int64) error {
	if offset != c.offset && !(c.markers && offset > c.offset) {
		return fmt.Errorf("offset %d follows where %d has to", offset, c.offset)
	}
	c.offset = offset + 1
	shard, i, ok := origin(key)
	if !ok || shard < c.first || shard-c.first >= len(c.next) {
		return fmt.Errorf("offset %d: key %x is none that was sent here", offset, key)
	}
	want := c.next[shard-c.first]
	if i != want {
		return fmt.Errorf("offset %d: record %d of shard %d where record %d has to be", offset, i, shard, want)
	}
	c.next[shard-c.first]++
	var k [keySize]byte
	c.gen.key(&k, shard, i)
	if !bytes.Equal(key, k[:]) || !bytes.Equal(value, c.gen.value(shard, i)) {
		return fmt.Errorf("offset %d: record %d of shard %d has other bytes than were sent", offset, i, shard)
	}
	if c.receipts != nil {
		told := c.receipts[shard-c.first]
		if i >= len(told) || told[i] != offset {
			return fmt.Errorf("offset %d: its sender has no receipt that says so for record %d of shard %d", offset, i, shard)
		}
	}
	return nil
}

// done reports whether each shard has come to its end, perShard records.
func (c *checker) done(perShard int) error {
	for i, n := range c.next {
		if n != perShard {
			return fmt.Errorf("%d records of shard %d where %d were sent", n, c.first+i, perShard)
		}
	}
	return nil
}

// A tally is what the timed passes over records keep: it depends on every record's key, size, offset, place and one
// byte of its value. It costs little, and the same on both sides.
type tally struct {
	records int
	sum     uint64
}

func (t *tally) add(key, value []byte, offset int64) {
	t.records++
	if len(key) < 8 || len(value) == 0 {
		return // and the sum is not the one that is expected
	}
	t.sum = (t.sum ^ binary.BigEndian.Uint64(key)) * 0x9e3779b97f4a7c15
	t.sum += uint64(value[t.records%len(value)]) + uint64(len(value))<<8 + uint64(offset)<<20
}

// expected is the tally of the first n records of a shard that has a partition of its own.
func expected(g *generator, shard, n int) tally {
	var t tally
	var k [keySize]byte
	for i := range n {
		g.key(&k, shard, i)
		t.add(k[:], g.value(shard, i), int64(i))
	}
	return t
}

func (t *tally) addAll(rs []stream.Record) {
	for i := range rs {
		t.add(rs[i].Key, rs[i].Value, rs[i].Offset)
	}
}
