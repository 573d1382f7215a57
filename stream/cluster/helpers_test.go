package cluster_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

func tp(topic string, partition int32) stream.TopicPartition {
	return stream.TopicPartition{Topic: topic, Partition: partition}
}

func create(t testing.TB, c stream.Client, topic string, partitions int) {
	t.Helper()
	kit.Check(t, c.Admin().CreateTopic(t.Context(), topic, stream.TopicConfig{Partitions: partitions}))
}

func newProducer(t testing.TB, c stream.Client, cfg stream.ProducerConfig) stream.Producer {
	t.Helper()
	return kit.Must(c.NewProducer(t.Context(), cfg))(t)
}

func newConsumer(t testing.TB, c stream.Client, cfg stream.ConsumerConfig) stream.Consumer {
	t.Helper()
	return kit.Must(c.NewConsumer(t.Context(), cfg))(t)
}

// fill appends records with the values first, first+1, … end-1 to a partition.
func fill(t testing.TB, c stream.Client, to stream.TopicPartition, first, end int) {
	t.Helper()
	p := newProducer(t, c, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
	var rs []stream.Record
	for i := first; i < end; i++ {
		rs = append(rs, stream.Record{Topic: to.Topic, Partition: to.Partition, Value: []byte(strconv.Itoa(i))})
	}
	kit.Must(p.ProduceAll(t.Context(), rs, nil))(t)
	kit.Check(t, p.Close(t.Context()))
}

// hang is the timeout after which a wait counts as hung.
const hang = time.Minute

// gather polls until it has n records, and not one more.
func gather(t testing.TB, c stream.Consumer, n int) (rs []stream.Record) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), hang)
	defer cancel()
	for len(rs) < n {
		got, err := c.Poll(ctx, n-len(rs))
		if err != nil {
			t.Fatalf("after %d of %d records: %v", len(rs), n, err)
		}
		rs = append(rs, got...)
	}
	return rs
}

// drain polls until the consumer is at the end of every partition that it has.
func drain(t testing.TB, cl stream.Client, iso stream.Isolation, tps ...stream.TopicPartition) []stream.Record {
	t.Helper()
	c := newConsumer(t, cl, stream.ConsumerConfig{
		Reset: stream.ResetEarliest, Isolation: iso, MaxWait: 50 * time.Millisecond,
	})
	kit.Check(t, c.Assign(tps...))
	var rs []stream.Record
	for _, at := range tps {
		for kit.Must(c.Lag(t.Context(), at))(t)[at].Records > 0 {
			rs = append(rs, kit.Must(c.Poll(t.Context(), 10_000))(t)...)
		}
	}
	kit.Check(t, c.Close(t.Context()))
	return rs
}

func values(rs []stream.Record) []string {
	vs := []string{}
	for _, r := range rs {
		vs = append(vs, string(r.Value))
	}
	return vs
}

// numbers returns the decimal forms of first, first+1, … end-1.
func numbers(first, end int) []string {
	vs := []string{}
	for i := first; i < end; i++ {
		vs = append(vs, strconv.Itoa(i))
	}
	return vs
}
