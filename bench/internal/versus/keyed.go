package versus

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/store"
)

// toReachAllPartitions returns how many records each client has to send until the keys have chosen every partition.
func (t *trial) toReachAllPartitions() (records int) {
	var key [store.KeySize]byte
	for reached := map[int]bool{}; len(reached) < t.Partitions; records++ {
		for shard := range t.Clients {
			t.gen.Key(&key, shard, records)
			reached[store.PartitionOf(key[:], t.Partitions)] = true
		}
	}
	return records
}

// verifyKeyed compares every byte of a log whose keys chose the partitions. counts are the records of each client.
func (t *trial) verifyKeyed(counts []int) error {
	read, err := t.readKeyed()
	if err == nil && !slices.Equal(read, counts) {
		err = fmt.Errorf("verify: read %v records, wrote %v", read, counts)
	}
	return err
}

// readKeyed checks that the log has the first records of each client and nothing else: each once, in the partition of
// its key, and there in the client's order. It returns how many each client has.
func (t *trial) readKeyed() ([]int, error) {
	read := make([]int, t.Clients)
	ends := make([]int, t.Clients)
	for p := range t.Partitions {
		check := &keyedChecker{trial: t, partition: p, read: read, ends: make([]int, t.Clients)}
		if err := t.log.Scan(p, check.add); err != nil {
			return nil, fmt.Errorf("verify partition %d: %w", p, err)
		}
		for shard, end := range check.ends {
			ends[shard] = max(ends[shard], end)
		}
	}
	// No record was there twice, so a count that equals its end leaves no gap.
	if !slices.Equal(read, ends) {
		return nil, fmt.Errorf("verify: read %v records of the first %v", read, ends)
	}
	t.sample[harness.Verified] = float64(sum(read))
	return read, nil
}

// A keyedChecker is given the records of one partition in order.
type keyedChecker struct {
	trial     *trial
	partition int
	offset    int64 // of the next record
	read      []int // the records of each client, in all partitions
	ends      []int // the number after each client's last record in this partition
	key       [store.KeySize]byte
}

func (c *keyedChecker) add(key, value []byte, offset int64) error {
	t := c.trial
	// Markers of transactions have offsets. So have records that were numbered but not stored before a kill.
	mayJump := t.Step == catalog.InTxn || t.Kind == catalog.Txn || t.Kind == catalog.Process || t.Kind == catalog.Crash
	if offset < c.offset || (offset > c.offset && !mayJump) {
		return fmt.Errorf("offset %d follows where %d has to", offset, c.offset)
	}
	shard, i, ok := dataset.Origin(key)
	if !ok || shard >= t.Clients || store.PartitionOf(key, t.Partitions) != c.partition {
		return fmt.Errorf("offset %d: key %x is none that was sent here", offset, key)
	}
	if i < c.ends[shard] {
		return fmt.Errorf("offset %d: record %d of shard %d follows record %d", offset, i, shard, c.ends[shard]-1)
	}
	t.gen.Key(&c.key, shard, i)
	if !bytes.Equal(key, c.key[:]) || !bytes.Equal(value, t.gen.Value(shard, i)) {
		return fmt.Errorf("offset %d: record %d of shard %d has other bytes than were sent", offset, i, shard)
	}
	c.offset = offset + 1
	c.ends[shard] = i + 1
	c.read[shard]++
	return nil
}
