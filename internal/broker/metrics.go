package broker

import (
	"cmp"
	"errors"
	"io/fs"
	"math"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// Nothing in this file opens a log or reads one.

// EstimateLag estimates the number of records from an offset to the end of partition n, and the time of the first; see
// log.Log.EstimateBacklog.
func (t *Topic) EstimateLag(n int32, from int64) (records, oldest int64, err error) {
	p := t.UsedPartition(n)
	if p == nil {
		return 0, kafka.NoTimestamp, nil
	}
	summary, err := p.summary()
	if err != nil {
		return 0, kafka.NoTimestamp, err
	}
	records, oldest = summary.EstimateBacklog(from, math.MaxInt64)
	return records, oldest, nil
}

// EstimateLagBytes estimates the size of the batches from an offset to the end of partition n; see log.Log.EstimateBacklogBytes. It
// returns 0 where EstimateLag returns an error.
func (t *Topic) EstimateLagBytes(n int32, from int64) int64 {
	if p := t.UsedPartition(n); p != nil {
		if summary, err := p.summary(); err == nil {
			return summary.EstimateBacklogBytes(from)
		}
	}
	return 0
}

func (h queueHost) Used(id meta.TopicID) (numbers []int32) {
	if t := h.b.Catalog.TopicByID(id); t != nil {
		for _, p := range t.UsedPartitions() {
			numbers = append(numbers, p.tp.Partition)
		}
	}
	return numbers
}

func (h queueHost) Estimate(id meta.PartitionID, from, to int64) (records, first int64, err error) {
	p := h.b.Catalog.partition(id)
	if p == nil {
		return 0, kafka.NoTimestamp, nil // deleted meanwhile
	}
	summary, err := p.summary()
	if err != nil {
		return 0, kafka.NoTimestamp, err
	}
	records, first = summary.EstimateBacklog(from, min(to, summary.LastStableOffset()))
	return records, first, nil
}

// Measure returns the size of the topic's batches, and counts its partitions in states. A partition whose size is unknown is left out
// of the size, and the first such error is returned.
func (t *Topic) Measure(states map[kafka.PartitionState]int) (bytes int64, err error) {
	used := t.UsedPartitions()
	ofUnused, _ := t.b.DiskHealth()
	states[ofUnused] += t.PartitionCount() - len(used)
	for _, p := range used {
		state, _ := p.Health()
		states[state]++
		summary, unknown := p.summary()
		if unknown == nil {
			bytes += summary.BatchBytes()
		}
		err = cmp.Or(err, unknown)
	}
	return bytes, err
}

// DiskUse holds sizes in bytes.
type DiskUse struct {
	Store          int64 // the files of the metadata store and the journal
	Free, Capacity int64 // of the file system; 0 if it cannot tell
}

// DiskUse measures the store and the file system. Even with an error, it returns what it could find out.
func (b *Broker) DiskUse() (space DiskUse, err error) {
	if err := b.beginCall(); err != nil {
		return space, err
	}
	defer b.endCall()
	if _, free, capacity := b.DiskSpace(); capacity > 0 {
		space.Free = free
		space.Capacity = capacity
	}

	dir := b.o.dataDir()
	files, err := b.o.FS.List(dir.Part(datadir.Meta))
	for _, name := range datadir.JournalFiles {
		if info, err := b.o.FS.Stat(dir.Join(name)); err == nil { // not every engine has a journal
			files = append(files, info)
		}
	}
	for _, file := range files {
		space.Store += file.Size
	}
	if errors.Is(err, fs.ErrNotExist) {
		return space, nil
	}
	return space, kafka.Storage(err)
}
