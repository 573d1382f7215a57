package stream_test

// These are the examples of docs/guides/retention.md.

import (
	"context"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// Three ways to keep a topic from filling the disk.
func ExampleTopicConfig_retention() {
	ctx := context.Background()
	eng := memory()
	defer eng.Close()

	for name, config := range map[string]stream.TopicConfig{
		"visits":   {Retention: 7 * 24 * time.Hour, RetentionBytes: 1 << 30}, // the bytes are for each partition
		"accounts": {Cleanup: stream.CleanupCompact},
		"mails":    {DeleteFinished: true},
	} {
		_, err := eng.Admin().EnsureTopic(ctx, name, config) // creates the topic, or changes these settings
		check(err)
	}

	topics, err := eng.Admin().Topics(ctx, "visits")
	check(err)
	fmt.Println(topics[0].Config)
	// Output: map[retention.bytes:1073741824 retention.ms:604800000]
}

// With LogAppendTime, retention counts from the time at which a record is stored, whatever its producer has set.
func ExampleTopicConfig_logAppendTime() {
	ctx := context.Background()
	eng := memory()
	defer eng.Close()

	_, err := eng.Admin().EnsureTopic(ctx, "visits", stream.TopicConfig{
		Retention: 7 * 24 * time.Hour,
		Config:    map[string]string{"message.timestamp.type": "LogAppendTime"},
	})
	check(err)

	p, err := eng.NewProducer(ctx, stream.ProducerConfig{})
	check(err)
	receipt, err := p.ProduceSync(ctx, &stream.Record{Topic: "visits", Timestamp: time.Now().AddDate(0, -1, 0)})
	check(err)
	fmt.Println("counts as new:", time.Since(receipt.Timestamp) < time.Hour)
	// Output: counts as new: true
}

// Compaction keeps the last record of each key, at its offset.
func ExampleEngine_Compact_tombstone() {
	ctx := context.Background()
	eng := memory()
	defer eng.Close()
	_, err := eng.Admin().EnsureTopic(ctx, "accounts", stream.TopicConfig{Cleanup: stream.CleanupCompact})
	check(err)
	p, err := eng.NewProducer(ctx, stream.ProducerConfig{})
	check(err)

	_, err = p.ProduceAll(ctx, []stream.Record{
		{Topic: "accounts", Key: []byte("ann"), Value: []byte("10")},
		{Topic: "accounts", Key: []byte("bob"), Value: []byte("20")},
		{Topic: "accounts", Key: []byte("ann"), Value: []byte("15")}, // replaces 10
		{Topic: "accounts", Key: []byte("bob")},                      // a tombstone: deletes 20
	}, nil)
	check(err)
	_, err = eng.Compact(ctx, "accounts") // compacts now; offsets 2 and 3 remain
	check(err)

	c, err := eng.NewConsumer(ctx, stream.ConsumerConfig{Topics: []string{"accounts"}, Reset: stream.ResetEarliest})
	check(err)
	records, err := c.Poll(ctx, 100)
	check(err)
	for _, r := range records {
		fmt.Printf("%d %s %q\n", r.Offset, r.Key, r.Value)
	}
	// Output:
	// 2 ann "15"
	// 3 bob ""
}

// Delete the start of a partition.
func ExampleAdmin_deleteRecords() {
	ctx := context.Background()
	eng := memory()
	defer eng.Close()
	produce(eng, "tea", "rice", "milk")

	tp := stream.TopicPartition{Topic: "orders", Partition: 0}
	check(eng.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{tp: 2})) // deletes offsets 0 and 1

	printCommitted(eng, "orders")
	// Output: milk
}
