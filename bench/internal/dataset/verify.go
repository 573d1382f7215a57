package dataset

import (
	"bytes"
	"encoding/binary"
	"fmt"

	"github.com/runnelmq/runnel/stream"
)

// A Checker is given the records of one partition in order, and compares every byte of them with what the generator
// makes. It knows that offsets go up from 0, by one, that each shard's records come in order, and that
// there is nothing else.
type Checker struct {
	gen    *Generator
	first  int   // the lowest shard
	Next   []int // the number of the next record of each shard
	Offset int64 // of the next record
}

// NewChecker returns a checker of the shards from first on.
func NewChecker(g *Generator, first, shards int) *Checker {
	return &Checker{gen: g, first: first, Next: make([]int, shards)}
}

func (c *Checker) Add(key, value []byte, offset int64) error {
	if offset != c.Offset {
		return fmt.Errorf("offset %d follows where %d has to", offset, c.Offset)
	}
	c.Offset = offset + 1
	shard, i, ok := Origin(key)
	if !ok || shard < c.first || shard-c.first >= len(c.Next) {
		return fmt.Errorf("offset %d: key %x is none that was sent here", offset, key)
	}
	want := c.Next[shard-c.first]
	if i != want {
		return fmt.Errorf("offset %d: record %d of shard %d where record %d has to be", offset, i, shard, want)
	}
	c.Next[shard-c.first]++
	var k [KeySize]byte
	c.gen.Key(&k, shard, i)
	if !bytes.Equal(key, k[:]) || !bytes.Equal(value, c.gen.Value(shard, i)) {
		return fmt.Errorf("offset %d: record %d of shard %d has other bytes than were sent", offset, i, shard)
	}
	return nil
}

// Done reports whether each shard has come to its end, perShard records.
func (c *Checker) Done(perShard int) error {
	for i, n := range c.Next {
		if n != perShard {
			return fmt.Errorf("%d records of shard %d where %d were sent", n, c.first+i, perShard)
		}
	}
	return nil
}

// A Tally is what the timed passes over records keep: it depends on every record's key, size, offset, place and one
// byte of its value. It costs little, and the same on both sides.
type Tally struct {
	Records int
	Sum     uint64
}

func (t *Tally) Add(key, value []byte, offset int64) {
	t.Records++
	if len(key) < 8 || len(value) == 0 {
		return // and the sum is not the one that is expected
	}
	t.Sum = (t.Sum ^ binary.BigEndian.Uint64(key)) * 0x9e3779b97f4a7c15
	t.Sum += uint64(value[t.Records%len(value)]) + uint64(len(value))<<8 + uint64(offset)<<20
}

// Expected is the tally of the first n records of a shard that has a partition of its own.
func Expected(g *Generator, shard, n int) Tally {
	var t Tally
	var k [KeySize]byte
	for i := range n {
		g.Key(&k, shard, i)
		t.Add(k[:], g.Value(shard, i), int64(i))
	}
	return t
}

func (t *Tally) AddAll(rs []stream.Record) {
	for i := range rs {
		t.Add(rs[i].Key, rs[i].Value, rs[i].Offset)
	}
}
