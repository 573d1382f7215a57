package cluster_test

import (
	"bytes"
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// faultyMove is an engine with the topic old, and a cluster. The records are so old that Kafka forgets their producer.
type faultyMove struct {
	*testing.T
	engine  *stream.Engine
	client  stream.Client
	seeds   []string
	dial    dialFunc
	written []string
}

func onFaultyMoves(t *testing.T, fn func(m *faultyMove)) {
	run := func(t *testing.T, seeds []string, dial dialFunc) {
		m := &faultyMove{T: t, engine: streamtest.New(t), seeds: seeds, dial: dial}
		m.client = connect(t, seeds, cluster.Options{Dial: dial})
		create(t, m.engine, "old", 1)
		fn(m)
		kit.Eq(t, "records", values(drain(t, m.client, stream.ReadUncommitted, tp("old", 0))), m.written)
	}
	t.Run("wire", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			b := streamtest.Kafka(t)
			run(t, []string{b.Addr}, b.Dial)
		})
	})
	onKafka(t, func(t *testing.T, _ stream.Client, _ func() stream.Client) {
		run(t, kafka.Addrs, new(net.Dialer).DialContext)
	})
}

func (m *faultyMove) write(value string) {
	m.written = append(m.written, value)
	at := time.Unix(int64(len(m.written)), 0)
	streamtest.ProduceRecords(m, m.engine, "old", stream.Record{Value: []byte(value), Timestamp: at})
}

// move moves the topic. fault, if set, replaces the first write of the last record to a connection.
func (m *faultyMove) move(final bool, fault func(c net.Conn, request []byte) (int, error)) error {
	var hit atomic.Bool
	value := []byte(m.written[len(m.written)-1])
	c := connect(m, m.seeds, cluster.Options{Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
		c, err := m.dial(ctx, network, address)
		return writeHook{c, func(p []byte) (int, error) {
			if fault != nil && bytes.Contains(p, value) && !hit.Swap(true) {
				return fault(c, p)
			}
			return c.Write(p)
		}}, err
	}})
	_, err := cluster.Move(m.Context(), m.engine, c, cluster.MoveOptions{Switch: final})
	return err
}

type writeHook struct {
	net.Conn
	write func([]byte) (int, error)
}

func (h writeHook) Write(p []byte) (int, error) { return h.write(p) }

// awaitProducerExpiry lets two of the broker's checks pass.
func awaitProducerExpiry() { <-time.After(time.Second) }

// A seek by time finds the same record after a move. Kafka would stop at any transaction marker before it.
func TestMoveKeepsSeekByTime(t *testing.T) {
	onFaultyMoves(t, func(m *faultyMove) {
		for i, value := range []string{"1st value", "2nd value", "3rd value"} {
			m.write(value)
			kit.Check(m, m.move(i == 2, func(c net.Conn, p []byte) (int, error) { return len(p), c.Close() }))
		}
		at := kit.Must(m.client.Admin().OffsetsForTime(m.Context(), time.Unix(3, 0), tp("old", 0)))(m)
		kit.Eq(m, "offset", at[tp("old", 0)].Offset, 2)
	})
}

// A batch whose response is lost is not written twice, even if the broker has forgotten it.
func TestMoveLosesAResponse(t *testing.T) {
	onFaultyMoves(t, func(m *faultyMove) {
		m.write("1st value")
		kit.Check(m, m.move(true, func(c net.Conn, request []byte) (int, error) {
			defer c.Close()
			defer awaitProducerExpiry()
			return c.Write(request)
		}))
	})
}

// A run that is suspended just before it sends a batch adds nothing after another run has switched.
func TestMoveSuspended(t *testing.T) {
	onFaultyMoves(t, func(m *faultyMove) {
		m.write("1st value")
		kit.ErrorOf(m.T, "the suspended run", m.move(false, func(c net.Conn, request []byte) (int, error) {
			if err := m.move(true, nil); err != nil {
				m.Error(err)
			}
			awaitProducerExpiry()
			_ = c.SetDeadline(time.Time{})
			return c.Write(request)
		}), stream.ErrFenced)
	})
}

// One run copies partitions with different leaders, while these change.
func TestMoveFollowsLeaders(t *testing.T) {
	kit.LongOnly(t, "needs three fake brokers")
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		e, c := streamtest.New(t), connect(t, k.ListenAddrs(), cluster.Options{Dial: dial})
		topics := []string{"a", "b", "c", "d", "e", "f", "g", "h"}
		for _, topic := range topics {
			create(t, e, topic, 1)
			streamtest.Produce(t, e, topic, topic)
		}
		o := cluster.MoveOptions{Switch: true, Progress: func(_, _ int64) { k.ShufflePartitionLeaders() }}
		kit.Must(cluster.Move(t.Context(), e, c, o))(t)
		for _, topic := range topics {
			kit.Eq(t, "records", values(drain(t, c, stream.ReadUncommitted, tp(topic, 0))), []string{topic})
		}
	})
}

// A broker may apply a topic's old limit for a moment after it shows the new one. The move waits for that, but not for
// ever.
func TestMoveWaitsForARaisedLimit(t *testing.T) {
	for refusals, want := range map[int]error{3: nil, -1: stream.ErrRecordTooLarge} {
		onFaults(t, func(t *testing.T, k *kfake.Cluster, c stream.Client) {
			e := streamtest.New(t)
			config := stream.TopicConfig{Partitions: 2, Config: map[string]string{"max.message.bytes": "5000000"}}
			kit.Check(t, e.Admin().CreateTopic(t.Context(), "t", config))
			fill(t, e, tp("t", 0), 0, 3)
			k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: "t", Err: kerr.MessageTooLarge, Count: refusals})
			_, err := cluster.Move(t.Context(), e, c, cluster.MoveOptions{})
			kit.ErrorOf(t, "Move", err, want)
			if want == nil {
				kit.Eq(t, "records", values(drain(t, c, stream.ReadUncommitted, tp("t", 0))), numbers(0, 3))
			}
		})
	}
}
