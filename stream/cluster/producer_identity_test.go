package cluster_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// site is an address whose server can be replaced by an empty one, which gives out the same producer ids.
type site struct {
	*testing.T
	server atomic.Pointer[streamtest.KafkaBroker]
	// dialsToFailure counts down, and the dial that brings it to 0 fails.
	dialsToFailure atomic.Int64
}

func (s *site) dial(ctx context.Context, network, _ string) (net.Conn, error) {
	if s.dialsToFailure.Add(-1) == 0 {
		return nil, errBoom
	}
	server := s.server.Load()
	return server.Dial(ctx, network, server.Addr)
}

func (s *site) setUpAnew() {
	server := streamtest.Kafka(s)
	create(s, server.Engine, "a", 1)
	create(s, server.Engine, "b", 1)
	if old := s.server.Swap(server); old != nil {
		kit.Check(s, old.Engine.Close())
	}
}

func (s *site) producer() stream.Producer {
	options := cluster.Options{Dial: s.dial, MetadataMaxAge: time.Hour}
	return newProducer(s, connect(s.T, []string{s.server.Load().Addr}, options), stream.ProducerConfig{})
}

func (s *site) send(p stream.Producer, count int, topics ...string) {
	for _, topic := range topics {
		for range count {
			kit.Must(p.ProduceSync(s.Context(), &stream.Record{Topic: topic}))(s)
		}
	}
}

// A producer that has outlived its cluster loses no record, nor does the one that has got its id from the next cluster. (C1)
func TestClusterIsSetUpAnew(t *testing.T) {
	for name, c := range map[string]struct{ before, rivalsFirst, failingDial int }{
		"the rival is ahead":               {3, 5, 0},
		"the rival is level":               {3, 3, 0},
		"nothing was sent before":          {0, 2, 0},
		"the question for the topic fails": {3, 5, 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := &site{T: t}
				s.setUpAnew()
				survivor := s.producer()
				s.send(survivor, c.before, "a", "b")
				time.Sleep(time.Minute) // or else the first attempt would fail on a dead connection

				s.setUpAnew()
				rival := s.producer()
				s.send(rival, c.rivalsFirst, "a", "b")
				s.dialsToFailure.Store(int64(c.failingDial))
				s.send(survivor, 4, "a", "b")
				s.send(rival, 4, "a", "b")
				for _, topic := range []string{"a", "b"} {
					kit.Eq(t, "records in "+topic, len(streamtest.ReadAll(t, s.server.Load().Engine, topic)), c.rivalsFirst+8)
				}
			})
		})
	}
}

// A producer that only reconnects keeps its id, so that a quiet one does not fill the brokers' memory.
func TestQuietProducerKeepsItsID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &site{T: t}
		s.setUpAnew()
		p := s.producer()
		for range 3 {
			s.send(p, 1, "a")
			time.Sleep(time.Minute)
		}
		kit.Eq(t, "ids", len(kit.Must(s.server.Load().Engine.Admin().Producers(t.Context(), tp("a", 0)))(t)), 1)
	})
}

// Confirming a topic asks only its leader, so a broker that hangs does not delay a quiet producer.
func TestQuietProducerBesideAHungBroker(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		var isHung atomic.Bool
		addrs := k.ListenAddrs()
		c := connect(t, addrs, cluster.Options{Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
			if address != addrs[0] && isHung.Load() {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return dial(ctx, network, address)
		}})
		create(t, c, "t", 1)
		kit.Check(t, k.MoveTopicPartition("t", 0, 0))
		p := newProducer(t, c, stream.ProducerConfig{})
		for range 10 {
			start := time.Now()
			kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "t"}))(t)
			kit.Eq(t, "the record has waited", time.Since(start) > time.Second, false)
			isHung.Store(true)
			time.Sleep(time.Minute)
		}
	})
}

// After a failed batch, a partition either halts, or continues with an id under which no record counts as a repeat. (C1)
func TestPartitionHaltsOrGetsANewID(t *testing.T) {
	for halts, want := range map[bool][]string{true: {"first"}, false: {"first", "next"}} {
		onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
			ctx, c := t.Context(), connect(t, k.ListenAddrs(), cluster.Options{Dial: dial})
			create(t, c, "t", 1)
			if halts {
				ctx = client.WithHalt(ctx)
			}
			p := kit.Must(c.NewProducer(ctx, stream.ProducerConfig{}))(t)
			send := func(value string) error {
				_, err := p.ProduceSync(ctx, &stream.Record{Topic: "t", Value: []byte(value)})
				return err
			}
			kit.Check(t, send("first"))
			k.ControlKey(int16(kmsg.Produce), func(req kmsg.Request) (kmsg.Response, error, bool) {
				denied := []kmsg.ProduceResponseTopicPartition{{ErrorCode: kerr.TopicAuthorizationFailed.Code}}
				return &kmsg.ProduceResponse{Version: req.GetVersion(), Topics: []kmsg.ProduceResponseTopic{{Topic: "t", Partitions: denied}}}, nil, true
			})
			kit.Is(t, send("refused"), cluster.ErrAccessDenied)
			kit.Eq(t, "the next record fails", send("next") != nil, halts)
			kit.Eq(t, "records", values(drain(t, c, stream.ReadUncommitted, tp("t", 0))), want)
		})
	}
}
