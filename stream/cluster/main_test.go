// Package cluster_test shows that one program runs on an engine in this process and on a Kafka cluster: scenarios are
// written against stream.Client and run on both. The client of the cluster (spike_*_test.go) is a spike, over franz-go;
// the cluster is franz-go's in-process fake.
package cluster_test

import (
	"context"
	"errors"
	"strconv"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"go.uber.org/goleak"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// A scenario is a test program. dial returns another client of the same data; for the engine, it returns the engine
// itself.
type scenario func(t *testing.T, c stream.Client, dial func() stream.Client)

// onBoth runs a scenario on the engine and on the cluster.
func onBoth(t *testing.T, s scenario) {
	t.Helper()
	t.Run("engine", func(t *testing.T) { onEngine(t, s) })
	t.Run("cluster", func(t *testing.T) { onCluster(t, s) })
}

// either picks the expected result for the engine or for the cluster, which may report less or word it differently.
func either[T any](c stream.Client, engine, cluster T) T {
	if _, ok := c.(*stream.Engine); ok {
		return engine
	}
	return cluster
}

func onEngine(t *testing.T, s scenario) {
	t.Helper()
	e := testkit.Must(stream.OpenMemory(nil))(t)
	defer func() { testkit.Check(t, e.Close()) }()
	s(t, e, func() stream.Client { return e })
}

func onCluster(t *testing.T, s scenario) {
	t.Helper()
	onFake(t, func(t *testing.T, k *kfake.Cluster) {
		dial := func() stream.Client {
			c := testkit.Must(connect(k.ListenAddrs()...))(t)
			t.Cleanup(func() { testkit.Check(t, c.Close()) })
			return c
		}
		s(t, dial(), dial)
	})
}

// onFake runs fn with a cluster of three brokers, which outlives every cleanup of t.
func onFake(t *testing.T, fn func(t *testing.T, k *kfake.Cluster)) {
	t.Helper()
	testkit.LongOnly(t, "needs loopback TCP, and waits in real time")
	k := testkit.Must(kfake.NewCluster(kfake.NumBrokers(3)))(t)
	t.Cleanup(k.Close)
	fn(t, k)
}

// is fails the test unless err matches want.
func is(t testing.TB, what string, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("%s: got %v, want %v", what, err, want)
	}
}

func tp(topic string, partition int32) stream.TopicPartition {
	return stream.TopicPartition{Topic: topic, Partition: partition}
}

func create(t testing.TB, c stream.Client, topic string, partitions int) {
	t.Helper()
	testkit.Check(t, c.Admin().CreateTopic(t.Context(), topic, stream.TopicConfig{Partitions: partitions}))
}

func newProducer(t testing.TB, c stream.Client, cfg stream.ProducerConfig) stream.Producer {
	t.Helper()
	return testkit.Must(c.NewProducer(t.Context(), cfg))(t)
}

func newConsumer(t testing.TB, c stream.Client, cfg stream.ConsumerConfig) stream.Consumer {
	t.Helper()
	return testkit.Must(c.NewConsumer(t.Context(), cfg))(t)
}

// fill appends records with the values first, first+1, … end-1 to a partition.
func fill(t testing.TB, c stream.Client, to stream.TopicPartition, first, end int) {
	t.Helper()
	p := newProducer(t, c, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
	var rs []stream.Record
	for i := first; i < end; i++ {
		rs = append(rs, stream.Record{Topic: to.Topic, Partition: to.Partition, Value: []byte(strconv.Itoa(i))})
	}
	testkit.Must(p.ProduceAll(t.Context(), rs, nil))(t)
	testkit.Check(t, p.Close(t.Context()))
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
	testkit.Check(t, c.Assign(tps...))
	var rs []stream.Record
	for quiet := 0; quiet < 4; quiet++ { // trailing markers move no position, so rely on empty polls
		got := testkit.Must(c.Poll(t.Context(), 0))(t)
		if len(got) > 0 {
			quiet = -1
		}
		rs = append(rs, got...)
	}
	testkit.Check(t, c.Close(t.Context()))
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
