package cluster_test

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// connectSlow returns a client. After delay is called, its next response of a kind takes a second.
func connectSlow(t *testing.T, b *streamtest.KafkaBroker, kind kmsg.Key) (c stream.Client, delay func()) {
	var armed atomic.Bool
	return connectLossy(t, b, func(key int32) bool {
		if key == int32(kind) && armed.Swap(false) {
			kit.Pause(t.Context(), time.Second)
		}
		return false
	}), func() { armed.Store(true) }
}

// A commit for a partition that stays succeeds, although the member has not heard of the new generation yet.
func TestCommitDuringRebalance(t *testing.T) {
	withBothProtocols(t, func(t *testing.T, p protocol) {
		c, delay := connectSlow(t, streamtest.Kafka(t), p.join)
		create(t, c, "t", 1)
		fill(t, c, tp("t", 0), 0, 2)
		co := newConsumer(t, c, p.config())
		gather(t, co, 2)
		delay()
		kit.Check(t, c.Admin().AddPartitions(t.Context(), "t", 2))
		kit.Must(co.Poll(t.Context(), 0))(t)
		time.Sleep(600 * time.Millisecond) // the request that brings the new generation has left
		kit.Check(t, co.Commit(t.Context()))
	})
}

// A consumer that closes before it knows its member id does not hold up the next rebalance.
func TestCloseDuringFirstJoin(t *testing.T) {
	withBothProtocols(t, func(t *testing.T, p protocol) {
		c, delay := connectSlow(t, streamtest.Kafka(t), p.join)
		create(t, c, "t", 2)
		cfg := p.config()
		first := newConsumer(t, c, cfg)
		delay()
		brief := newConsumer(t, c, cfg)
		synctest.Wait()
		kit.Check(t, brief.Close(t.Context()))
		kit.Returns(t, 20*time.Second, "the next rebalance", func() { share(t, 1, first, newConsumer(t, c, cfg)) })
	})
}

// An automatic commit replaces an offset beyond the log end, as an unclean leader election leaves it.
func TestCommittedOffsetBeyondTheEnd(t *testing.T) {
	onKafka(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		create(t, c, "t", 1)
		fill(t, c, tp("t", 0), 0, 2)
		req, at := kmsg.NewPtrOffsetCommitRequest(), tp("t", 0)
		req.Group, req.Topics = "g", []kmsg.OffsetCommitRequestTopic{{
			Topic: "t", TopicID: kit.Must(c.Admin().Topics(t.Context(), "t"))(t)[0].ID,
			Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: 100}},
		}}
		observer := newConsumer(t, c, stream.ConsumerConfig{Group: "g"})
		committed := func() int64 { return kit.Must(observer.Committed(t.Context(), at))(t)[at].Offset }
		kit.Eq(t, "at first", committed(), 0)
		kit.Must(req.RequestWith(t.Context(), franz(t)))(t)
		kit.Eq(t, "planted", committed(), 100)
		cfg := memberConfig()
		cfg.ManualCommit = false
		co := newConsumer(t, c, cfg)
		gather(t, co, 2)
		kit.Must(co.PollInto(t.Context(), nil))(t)
		kit.Check(t, co.Close(t.Context()))
		kit.Eq(t, "after Close", committed(), 2)
	})
}

// A member with automatic commits hands a partition over at its position.
func TestRevocationCommits(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		create(t, c, "t", 2)
		fill(t, c, tp("t", 0), 0, 2)
		fill(t, c, tp("t", 1), 2, 4)
		cfg := memberConfig()
		cfg.ManualCommit, cfg.CommitInterval = false, time.Hour
		one := newConsumer(t, c, cfg)
		gather(t, one, 4)
		two := newConsumer(t, c, cfg)
		kit.Eq(t, "records read twice", len(share(t, 1, one, two)), 0)
		kit.Eq(t, "position", kit.Must(two.Position(two.Assignment()[0]))(t), 2)
	})
}

// A member that cannot reach its coordinator for SessionTimeout gives up its partitions, which another may have by now.
func TestSessionEndsInOutage(t *testing.T) {
	onFaults(t, func(t *testing.T, k *kfake.Cluster, c stream.Client) {
		cfg := memberConfig()
		cfg.SessionTimeout = 6 * time.Second
		co := newConsumer(t, c, cfg)
		h := k.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Heartbeat}, Err: kerr.CoordinatorLoadInProgress, Count: -1})
		kit.Await(t, hang, "the partitions are lost", func() bool { return len(co.Assignment()) == 0 })
		h.Remove()
		share(t, 2, co)
	})
}
