package form

import (
	"fmt"
	"strconv"

	"github.com/runnelmq/runnel/internal/kafka"
)

// MaxShards is the most shards that a processor can have.
const MaxShards = 1024

// Shard is one of the shards of a processor. A processor without shards counts as shard 0 of 1, and so does the zero value.
type Shard struct{ Index, Count int }

// AllShards returns the shards of a processor that has count of them.
func AllShards(count int) []Shard {
	all := make([]Shard, max(count, 1))
	for i := range all {
		all[i] = Shard{i, len(all)}
	}
	return all
}

// Total returns the number of shards, which is at least 1.
func (s Shard) Total() int { return max(s.Count, 1) }

// IsOfMany reports whether the processor has shards.
func (s Shard) IsOfMany() bool { return s.Count > 1 }

// Partitions returns those that the shard reads of a topic that has count of them.
func (s Shard) Partitions(topic string, count int) (tps []kafka.TopicPartition) {
	for i := s.Index; i < count; i += s.Total() {
		tps = append(tps, kafka.TopicPartition{Topic: topic, Partition: int32(i)})
	}
	return tps
}

// ShardOf returns the number of the shard that reads a partition, out of count shards. A negative partition counts as 0.
func ShardOf(partition int32, count int) int { return int(max(partition, 0)) % count }

// Suffix ends the shard's transactional id and the names of its caches. Shard 0 has none, so after a split it fences the writer of the
// state before, and replaces that one's cache.
func (s Shard) Suffix() string {
	if s.Index == 0 {
		return ""
	}
	return kafka.ShardMark + strconv.Itoa(s.Index)
}

// About names the shard in an error, if the processor has shards. It returns nil for nil.
func (s Shard) About(err error) error {
	if err == nil || !s.IsOfMany() {
		return err
	}
	return fmt.Errorf("shard %d: %w", s.Index, err)
}
