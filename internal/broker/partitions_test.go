package broker

import (
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

func numbersOf(ps []*Partition) (numbers []int32) {
	for _, p := range ps {
		numbers = append(numbers, p.tp.Partition)
	}
	return numbers
}

// Only the partitions that are asked for are loaded, and after a restart those with records. A read-only broker finds
// the ones that a writer has begun to use.
func TestPartitionsLoadOnUse(t *testing.T) {
	sim := vfs.NewSim(1)
	b := open(t, sim)
	kit.Check(t, b.Catalog.CreateTopic("t", MaxPartitions, map[string]string{"retention.ms": "-1"}))
	put(t, b, kafka.TopicPartition{Topic: "t", Partition: 70}, 1)
	put(t, b, kafka.TopicPartition{Topic: "t", Partition: 8}, 1)
	topic := kit.Must(b.Catalog.Topic("t"))(t)
	topic.Partition(5)
	kit.Eq(t, "loaded", numbersOf(topic.loadedPartitions()), []int32{5, 8, 70})
	kit.Eq(t, "used", numbersOf(topic.UsedPartitions()), []int32{8, 70})
	kit.Eq(t, "counted", b.Counts().Partitions, MaxPartitions)
	options := b.o
	kit.Check(t, b.Close())

	options.ReadOnly = true
	reader := kit.Must(Open(options))(t)
	defer reader.Close()
	b = open(t, sim)
	defer b.Close()
	kit.Eq(t, "after a restart", numbersOf(kit.Must(b.Catalog.Topic("t"))(t).loadedPartitions()), []int32{8, 70})
	put(t, b, kafka.TopicPartition{Topic: "t", Partition: 9}, 1)
	kit.Check(t, reader.Catalog.FollowWriter())
	kit.Eq(t, "read-only", numbersOf(kit.Must(reader.Catalog.Topic("t"))(t).UsedPartitions()), []int32{8, 9, 70})
}

// A partition that is loaded late still knows when it was created, which decides where a group starts in it.
func TestPartitionKeepsItsAge(t *testing.T) {
	b := open(t, vfs.NewSim(1))
	defer b.Close()
	kit.Check(t, b.Catalog.CreateTopic("t", 2, nil))
	created := b.Catalog.Changes()
	kit.Check(t, b.Catalog.AddPartitions("t", 3))
	kit.Check(t, b.Catalog.CreateTopic("other", 1, nil))
	var ages []int64
	for _, p := range kit.Must(b.Catalog.Topic("t"))(t).Partitions() {
		ages = append(ages, p.CreatedAtChange())
	}
	kit.Eq(t, "created at", ages, []int64{created, created, created + 1})
}
