package broker

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/kafka"
)

// partitionTable holds a topic's partitions. A Partition is loaded when it is first asked for, so unused partitions cost nothing. Open
// loads the partitions that have a directory or have had records, so a partition that is not loaded is empty and healthy.
type partitionTable struct {
	count atomic.Int32 // changed with mu held

	mu      sync.RWMutex // no other lock is taken under it
	growths []growth     // oldest first
	loaded  map[int32]*Partition
	sorted  []*Partition // the values of loaded, by number; nil after one was added
}

// growth is the creation of a topic, or a later addition of partitions.
type growth struct {
	total  int32 // partitions afterwards
	change int64 // see Partition.CreatedAtChange
}

// grow gives the topic total partitions.
func (t *Topic) grow(total int) {
	table := &t.partitions
	table.mu.Lock()
	defer table.mu.Unlock()
	table.growths = append(table.growths, growth{total: int32(total), change: t.b.Catalog.Changes() + 1})
	table.count.Store(int32(total))
}

// PartitionCount returns the number of partitions.
func (t *Topic) PartitionCount() int { return int(t.partitions.count.Load()) }

// Partition returns the partition with this number, or nil if there is none.
func (t *Topic) Partition(n int32) *Partition {
	if p := t.loadedPartition(n); p != nil {
		return p
	}
	table := &t.partitions
	table.mu.Lock()
	defer table.mu.Unlock()
	if n < 0 || n >= table.count.Load() {
		return nil
	}
	if p := table.loaded[n]; p != nil {
		return p
	}
	i, _ := slices.BinarySearchFunc(table.growths, n+1, func(g growth, total int32) int {
		return cmp.Compare(g.total, total)
	})
	p := newPartition(t, n, table.growths[i].change)
	if table.loaded == nil {
		table.loaded = map[int32]*Partition{}
	}
	table.loaded[n] = p
	table.sorted = nil
	return p
}

// Partitions returns all partitions by number. Each then takes memory for as long as the topic exists, so prefer
// PartitionCount, Partition and UsedPartitions. The caller must not change the slice.
func (t *Topic) Partitions() []*Partition {
	count := t.PartitionCount()
	if loaded := t.loadedPartitions(); len(loaded) == t.PartitionCount() {
		return loaded
	}
	all := make([]*Partition, count)
	for n := range all {
		all[n] = t.Partition(int32(n))
	}
	return all
}

// UsedPartitions returns, by number, the partitions that may have records or a fault. All others are empty and healthy.
// In a read-only broker that holds as of Open or the last FollowWriter. The caller must not change the slice.
func (t *Topic) UsedPartitions() []*Partition {
	if t.b.meta.Damaged() {
		return t.Partitions() // the keys that show a partition's use may be lost
	}
	loaded := t.loadedPartitions()
	if !slices.ContainsFunc(loaded, (*Partition).unused) {
		return loaded
	}
	return slices.DeleteFunc(slices.Clone(loaded), (*Partition).unused)
}

// UsedPartition returns the partition with this number if it is one of UsedPartitions, and otherwise nil.
func (t *Topic) UsedPartition(n int32) *Partition {
	if t.b.meta.Damaged() {
		return t.Partition(n)
	}
	if p := t.loadedPartition(n); p != nil && !p.unused() {
		return p
	}
	return nil
}

// unused reports whether the partition is known to be empty and healthy without its log being open.
func (p *Partition) unused() bool {
	return p.handle.Load() == nil && !p.hasFiles() && p.state.Load() == int32(kafka.PartitionOK)
}

// hasFiles reports whether the partition is known to have a directory, or to have had one.
func (p *Partition) hasFiles() bool { return p.stored.Load() || p.appended.Load() }

// LeaderEpoch returns the leader epoch of the next batch of partition n, without loading the partition.
func (t *Topic) LeaderEpoch(n int32) int32 {
	epoch := t.b.Epoch() // first: a log that is opened from now on has at least this one
	if p := t.loadedPartition(n); p != nil {
		return p.leaderEpoch()
	}
	return epoch
}

// loadedPartition returns the partition with this number, or nil if it is not loaded.
func (t *Topic) loadedPartition(n int32) *Partition {
	table := &t.partitions
	table.mu.RLock()
	defer table.mu.RUnlock()
	return table.loaded[n]
}

// loadedPartitions returns the partitions that are loaded, by number. The caller must not change the slice.
func (t *Topic) loadedPartitions() []*Partition {
	table := &t.partitions
	table.mu.Lock()
	defer table.mu.Unlock()
	if table.sorted == nil && len(table.loaded) > 0 {
		table.sorted = slices.SortedFunc(maps.Values(table.loaded), func(x, y *Partition) int {
			return cmp.Compare(x.tp.Partition, y.tp.Partition)
		})
	}
	return table.sorted
}

// assumeStored counts all partitions as used, when it cannot be found out which are.
func (t *Topic) assumeStored() {
	for _, p := range t.Partitions() {
		p.stored.Store(true)
	}
}
