package meta

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"sync"
)

// offsetIndex lists the partitions in which each group may have an offset. The keys are ordered by partition, so without the
// index, finding one group's offsets would scan all offsets. The index lives in memory only, and is built on first use. It may
// list offsets that are gone, but it lists every offset whose commit has returned.
type offsetIndex struct {
	mu    sync.Mutex // no other lock is taken under it
	table *offsetTable
}

// offsetTable is one generation of an offsetIndex.
type offsetTable struct {
	byGroup  map[string]map[PartitionID]struct{}
	entries  int
	complete bool // the store has been scanned; before that it has only the commits since its creation
	limit    int  // entries at which a complete table is dropped; only that frees the entries of deleted offsets
}

// offsetKey names a committed offset.
type offsetKey struct {
	partition PartitionID
	group     string
}

// minOffsetTableGrowth keeps a small table from being built again and again.
const minOffsetTableGrowth = 10_000

func (t *offsetTable) add(keys []offsetKey) {
	for _, k := range keys {
		partitions := t.byGroup[k.group]
		if partitions == nil {
			partitions = map[PartitionID]struct{}{}
			t.byGroup[k.group] = partitions
		}
		before := len(partitions)
		partitions[k.partition] = struct{}{}
		t.entries += len(partitions) - before
	}
}

// written adds the offsets of a batch to the index. Call it after the batch's commit, whether the commit has succeeded or not.
func (x *offsetIndex) written(keys []offsetKey) {
	if len(keys) == 0 {
		return
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.table == nil {
		return
	}
	x.table.add(keys)
	if x.table.complete && x.table.entries > x.table.limit {
		x.table = nil
	}
}

// drop discards the index, so that its next use rebuilds it. Call it after a change that can bring deleted offsets back: a
// repair, or a reopening of the database.
func (x *offsetIndex) drop() {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.table = nil
}

// current returns the table, and creates an empty one if there is none. All later commits add their offsets to it.
func (x *offsetIndex) current() (t *offsetTable, complete bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.table == nil {
		x.table = &offsetTable{byGroup: map[string]map[PartitionID]struct{}{}}
	}
	return x.table, x.table.complete
}

// partitionsOf returns, in the order of the keys, the partitions in which a group may have an offset.
func (s *Store) partitionsOf(group string) ([]PartitionID, error) {
	x := &s.offsetIndex
	table, complete := x.current()
	var stored []offsetKey
	if !complete {
		// The scan runs without the lock, so that it does not block commits.
		err := s.Offsets(func(p PartitionID, group string, _ Offset) error {
			stored = append(stored, offsetKey{p, group})
			return nil
		})
		if err != nil {
			x.drop()
			return nil, err
		}
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	if !table.complete {
		table.add(stored)
		table.complete = true
		table.limit = 2*table.entries + minOffsetTableGrowth
	}
	return slices.SortedFunc(maps.Keys(table.byGroup[group]), func(a, b PartitionID) int {
		return cmp.Or(bytes.Compare(a.Topic[:], b.Topic[:]), cmp.Compare(a.Partition, b.Partition))
	}), nil
}

// PartitionOffset is a group's committed offset in one partition.
type PartitionOffset struct {
	Partition PartitionID
	Offset
}

// OffsetsOf returns the committed offsets of one group. Like Offsets, it leaves out offsets that are lost to damage. Only the
// first call goes through the keys of all partitions.
func (s *Store) OffsetsOf(group string) ([]PartitionOffset, error) {
	partitions, err := s.partitionsOf(group)
	if err != nil {
		return nil, err
	}
	var offsets []PartitionOffset
	for _, p := range partitions {
		o, found, err := s.Offset(p, group)
		if err != nil && !isLost(err) {
			return nil, err
		}
		if found && err == nil {
			offsets = append(offsets, PartitionOffset{p, o})
		}
	}
	return offsets, nil
}
