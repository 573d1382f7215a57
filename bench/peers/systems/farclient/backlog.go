package farclient

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/runnelmq/runnel/bench/store"
)

// backlog holds records that do not compress. A key begins with its record's number.
type backlog struct {
	records int
	size    int // of a key and a value
	data    []byte
}

func newBacklog(records, valueSize int) *backlog {
	b := &backlog{records: records, size: store.KeySize + valueSize}
	b.data = make([]byte, records*b.size)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b.data) // it cannot fail
	for i := range records {
		binary.BigEndian.PutUint32(b.key(i), uint32(i))
	}
	return b
}

func (b *backlog) key(i int) []byte   { return b.data[i*b.size:][:store.KeySize] }
func (b *backlog) value(i int) []byte { return b.data[i*b.size:][store.KeySize:b.size] }

// checker verifies that records are those of a backlog, and come once and in the order of their partition.
type checker struct {
	backlog     *backlog
	count, want int
	doneAt      time.Time
	seen        []bool
	last        map[int32]int // by partition
}

func newChecker(b *backlog, want int) *checker {
	return &checker{backlog: b, want: want, seen: make([]bool, b.records), last: map[int32]int{}}
}

func (c *checker) isDone() bool { return c.count >= c.want }

func (c *checker) add(partition int32, key, value []byte) error {
	if len(key) != store.KeySize || binary.BigEndian.Uint32(key) >= uint32(c.backlog.records) {
		return fmt.Errorf("key %x is none that was sent", key)
	}
	i := int(binary.BigEndian.Uint32(key))
	switch {
	case !bytes.Equal(key, c.backlog.key(i)) || !bytes.Equal(value, c.backlog.value(i)):
		return fmt.Errorf("record %d has other bytes than were sent", i)
	case c.seen[i] || i < c.last[partition]:
		return fmt.Errorf("record %d is repeated or out of order in partition %d", i, partition)
	}
	c.seen[i] = true
	c.last[partition] = i
	c.count++
	if c.count == c.want {
		c.doneAt = time.Now()
	}
	return nil
}
