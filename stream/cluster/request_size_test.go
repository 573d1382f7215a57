package cluster_test

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// connectLimited returns a client whose broker hangs up on a request above limit bytes, as Kafka does, and counts.
func connectLimited(t *testing.T, limit int, o cluster.Options) (c stream.Client, hangups *atomic.Int32) {
	b := streamtest.Kafka(t)
	hangups = new(atomic.Int32)
	o.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		c, err := b.Dial(ctx, network, address)
		return writeHook{c, func(request []byte) (int, error) {
			if len(request)-4 > limit { // the length before it does not count
				hangups.Add(1)
				return len(request), c.Close()
			}
			return c.Write(request)
		}}, err
	}
	return connect(t, []string{b.Addr}, o), hangups
}

// spread returns n records of a size, for partitions 0 to 3 in turn.
func spread(topic string, n, size int) (rs []stream.Record) {
	value := make([]byte, size)
	for i := range n {
		rs = append(rs, stream.Record{Topic: topic, Partition: int32(i % 4), Value: value})
	}
	return rs
}

// No request exceeds MaxRequestBytes, with the longest names and whatever BatchSize is.
func TestMaxRequestBytes(t *testing.T) {
	for _, limit := range []int{1 << 20, 100_000} {
		synctest.Test(t, func(t *testing.T) {
			topic, id := strings.Repeat("t", 200), strings.Repeat("i", 200)
			c, hangups := connectLimited(t, limit, cluster.Options{MaxRequestBytes: limit, ClientID: id})
			create(t, c, topic, 4)
			cfg := stream.ProducerConfig{
				TransactionalID: id, Linger: time.Second, BatchSize: 1 << 20, Partitioner: stream.ManualPartitioner(),
			}
			kit.Eq(t, "failures", failures(kit.Must(produceAll(t, c, cfg, spread(topic, limit/200, 1000)))(t)), nil)
			kit.Eq(t, "hang-ups", hangups.Load(), 0)
		})
	}
}

// Without the option, batches that wait share a large request. A broker that hangs up on it gets each record once, in
// small requests.
func TestRequestsOfABacklog(t *testing.T) {
	for limit, want := range map[int]int32{1 << 20: 1, 8 << 20: 0} {
		synctest.Test(t, func(t *testing.T) {
			b := streamtest.Kafka(t)
			var hangups, large atomic.Int32
			dial := func(ctx context.Context, network, address string) (net.Conn, error) {
				c, err := b.Dial(ctx, network, address)
				return writeHook{c, func(request []byte) (int, error) {
					time.Sleep(10 * time.Millisecond) // the other batches arrive meanwhile
					if len(request) > 1<<20 {
						large.Add(1)
					}
					if len(request)-4 > limit {
						hangups.Add(1)
						return len(request), c.Close()
					}
					return c.Write(request)
				}}, err
			}
			c := connect(t, []string{b.Addr}, cluster.Options{Dial: dial})
			create(t, c, "t", 4)
			cfg := stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}
			kit.Eq(t, "failures", failures(kit.Must(produceAll(t, c, cfg, spread("t", 16, 400_000)))(t)), nil)
			kit.Eq(t, "records", len(streamtest.ReadAll(t, b.Engine, "t")), 16)
			kit.Eq(t, "a large request was tried", large.Load() > 0, true)
			kit.Eq(t, "hang-ups", hangups.Load(), want)
		})
	}
}

// A record that exceeds the option is refused at once. Without the option it is sent, and a failure names the option.
func TestRecordBeyondMaxRequestBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		send := func(o cluster.Options) error {
			c, _ := connectLimited(t, 100_000, o)
			create(t, c, "t", 1)
			p := newProducer(t, c, stream.ProducerConfig{DeliveryTimeout: time.Second})
			_, err := p.ProduceSync(t.Context(), &stream.Record{Topic: "t", Value: make([]byte, 100_000)})
			kit.Eq(t, fmt.Sprint(err), strings.Contains(fmt.Sprint(err), "MaxRequestBytes"), true)
			return err
		}
		kit.ErrorOf(t, "with the option", send(cluster.Options{MaxRequestBytes: 100_000}), stream.ErrRecordTooLarge)
		kit.ErrorOf(t, "without", send(cluster.Options{}), stream.ErrTimeout)
		for _, n := range []int{-1, 99_999, 1<<30 + 1} {
			_, err := cluster.Connect(t.Context(), []string{"host:1"}, &cluster.Options{MaxRequestBytes: n})
			kit.ErrorOf(t, "a bad value", err, stream.ErrInvalidConfig)
		}
	})
}

// A move keeps to MaxRequestBytes, and to a max.message.bytes in TopicDefaults.
func TestMoveKeepsToLimits(t *testing.T) {
	for limit, o := range map[int]cluster.Options{
		1 << 20: {},
		100_000: {MaxRequestBytes: 100_000},
		1 << 30: {TopicDefaults: map[string]string{"max.message.bytes": "200000"}},
	} {
		synctest.Test(t, func(t *testing.T) {
			c, hangups := connectLimited(t, limit, o)
			e := streamtest.New(t)
			create(t, e, "t", 4)
			cfg := stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}
			kit.Must(produceAll(t, e, cfg, spread("t", 240, 10_000)))(t)
			kit.Eq(t, "records", kit.Must(cluster.Move(t.Context(), e, c, cluster.MoveOptions{}))(t).Records, 240)
			kit.Eq(t, "hang-ups", hangups.Load(), 0)
			if want := o.TopicDefaults["max.message.bytes"]; want != "" {
				kit.Eq(t, "limit", kit.Must(c.Admin().Topics(t.Context(), "t"))(t)[0].Config["max.message.bytes"], want)
			}
		})
	}
}
