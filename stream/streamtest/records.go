package streamtest

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/test/history"
	"github.com/runnelmq/runnel/stream"
)

var errNilClient = fmt.Errorf("streamtest: %w: the client is nil", stream.ErrInvalidConfig)

func requireClient(t testing.TB, c stream.Client) {
	t.Helper()
	if usercode.IsNil(c) {
		t.Fatalf("%v", errNilClient)
	}
}

// CreateTopic creates a topic with this number of partitions and default settings.
func CreateTopic(t testing.TB, c stream.Client, topic string, partitions int) {
	t.Helper()
	requireClient(t, c)
	ctx, cancel := limitedContext()
	defer cancel()
	if err := c.Admin().CreateTopic(ctx, topic, stream.TopicConfig{Partitions: partitions}); err != nil {
		t.Fatalf("streamtest: create topic %q: %v", topic, err)
	}
}

// Produce is ProduceRecords for records that have only a value. They go to the partitions in turn, starting with
// partition 0 in each call.
func Produce(t testing.TB, c stream.Client, topic string, values ...string) []stream.Receipt {
	t.Helper()
	turn := -1
	return produceEach(t, c, topic, withValues(values), func(_ *stream.Record, partitions int) int32 {
		turn++
		return int32(turn % partitions)
	})
}

// ProduceRecords writes records to a topic in order, each in a batch of its own, and waits for their Acks: by default until they are
// synced. A missing topic is created, by Options.AutoCreate or else with one partition. Record.Topic is ignored. A record goes to its
// Partition. If Partition is 0 and the record has a key, it goes to the partition of that key. Functions that were started with Go get the
// time to subscribe first; see Go.
func ProduceRecords(t testing.TB, c stream.Client, topic string, rs ...stream.Record) []stream.Receipt {
	t.Helper()
	byKey := stream.KeyPartitioner()
	return produceEach(t, c, topic, rs, func(r *stream.Record, partitions int) int32 {
		if r.Partition == 0 && r.Key != nil {
			return byKey.Partition(r, partitions)
		}
		return r.Partition
	})
}

type partitionFunc func(r *stream.Record, partitions int) int32

func (f partitionFunc) Partition(r *stream.Record, partitions int) int32 { return f(r, partitions) }

func withValues(values []string) []stream.Record {
	rs := make([]stream.Record, len(values))
	for i, v := range values {
		rs[i].Value = []byte(v)
	}
	return rs
}

func produceEach(t testing.TB, c stream.Client, topic string, rs []stream.Record, f partitionFunc) []stream.Receipt {
	t.Helper()
	requireClient(t, c)
	awaitServices(t, c, topic)
	ctx, cancel := limitedContext()
	defer cancel()
	p, err := c.NewProducer(ctx, stream.ProducerConfig{Partitioner: f})
	if err != nil {
		t.Fatalf("streamtest: produce to %q: %v", topic, err)
	}
	defer p.Close(ctx) // nothing is left to flush
	receipts := make([]stream.Receipt, len(rs))
	for i, r := range rs {
		r.Topic = topic
		if receipts[i], err = p.ProduceSync(ctx, &r); errors.Is(err, stream.ErrUnknownTopic) {
			err = c.Admin().CreateTopic(ctx, topic, stream.TopicConfig{})
			if err == nil || errors.Is(err, stream.ErrTopicExists) {
				receipts[i], err = p.ProduceSync(ctx, &r)
			}
		}
		if err != nil {
			t.Fatalf("streamtest: produce record %d of %d to %q: %v", i+1, len(rs), topic, err)
		}
	}
	return receipts
}

// ReadAll returns what a ReadCommitted consumer can read of a topic now, by partition and offset. It leaves out aborted
// records, and stops at an open transaction. A missing topic or a record that cannot be read fails the test.
//
// A Kafka client with acks=0, which is kafka-go's default, returns before its records are stored. While a client that may be of this kind
// is connected, ReadAll first waits until the test's other goroutines are blocked. That takes 30 ms or more in real time.
func ReadAll(t testing.TB, c stream.Client, topic string) []stream.Record {
	t.Helper()
	requireClient(t, c)
	if seen := witnessOf(c); seen != nil && seen.MayHaveUnreadRecords() {
		awaitBlocked()
	}
	rs, err := readVisible(c, topic)
	if err != nil {
		t.Fatalf("streamtest: read %q: %v%s", topic, err, finalCluesOf(c, ""))
	}
	return rs
}

// WaitRecords waits until ReadAll would return at least n records of a topic, and returns all of them. It also waits for the topic to be
// created. It fails the test after one minute, after 24 hours of virtual time, or as SetWaitLimit says.
func WaitRecords(t testing.TB, c stream.Client, topic string, n int) (rs []stream.Record) {
	t.Helper()
	requireClient(t, c)
	clues := func() string { return cluesOf(c, "") }
	err := retryUntilNil(t, fmt.Sprintf("%d records in %q", n, topic), clues, func(context.Context) (err error) {
		if rs, err = readVisible(history.Unwrap(c), topic); err == nil && len(rs) < n {
			err = fmt.Errorf("it has %d", len(rs))
		}
		return err
	})
	if err != nil {
		t.Fatalf("streamtest: topic %q has not got %d records: %v%s", topic, n, err, finalCluesOf(c, ""))
	}
	return rs
}

func readVisible(c stream.Client, topic string) (all []stream.Record, err error) {
	ctx, cancel := limitedContext()
	defer cancel()
	tps, err := topicPartitions(ctx, c, topic)
	if err != nil {
		return nil, err
	}
	for _, tp := range tps {
		if all, err = appendVisible(ctx, all, c, tp); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// appendVisible appends the records of a partition to all. It counts them first, so that a producer cannot keep it
// going.
func appendVisible(
	ctx context.Context, all []stream.Record, c stream.Client, tp stream.TopicPartition,
) ([]stream.Record, error) {
	reader, err := openReader(ctx, c, tp)
	if err != nil {
		return nil, err
	}
	defer reader.Close(ctx)
	lags, err := reader.Lag(ctx)
	for left := lags[tp].Records; left > 0 && err == nil; {
		var rs []stream.Record
		rs, err = reader.Poll(ctx, int(min(left, 500)))
		all, left = append(all, rs...), left-int64(len(rs))
		if len(rs) == 0 && err == nil { // retention or compaction may have removed the rest
			lags, err = reader.Lag(ctx)
			left = min(left, lags[tp].Records)
		}
	}
	return all, err
}

func topicPartitions(ctx context.Context, c stream.Client, topic string) (tps []stream.TopicPartition, err error) {
	infos, err := c.Admin().Topics(ctx, topic)
	if err != nil {
		return nil, err
	}
	for i := range infos[0].Partitions {
		tps = append(tps, stream.TopicPartition{Topic: topic, Partition: int32(i)})
	}
	return tps, nil
}

// openReader returns a ReadCommitted consumer without a group, at the start of tps.
func openReader(ctx context.Context, c stream.Client, tps ...stream.TopicPartition) (stream.Consumer, error) {
	reader, err := c.NewConsumer(ctx, stream.ConsumerConfig{
		Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted, MaxWait: 100 * time.Millisecond,
	})
	if err != nil {
		return nil, err
	}
	if err := reader.Assign(tps...); err != nil {
		return nil, errors.Join(err, reader.Close(ctx))
	}
	return reader, nil
}
