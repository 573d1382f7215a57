package cluster_test

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const perStep = 30 // records

// pipeline writes numbers to topic t, through a plain and a named producer, while two Process calls copy them to out.
// disturb runs during each of the steps. Every number must be acknowledged, and arrive once.
func pipeline(t *testing.T, c stream.Client, dial func() stream.Client, steps int, disturb func(step int)) {
	var h streamtest.History
	create(t, c, "t", 3)
	create(t, c, "out", 1)
	for _, id := range []string{"a", "b"} {
		cfg := copyConfig(id)
		cfg.MaxRecords = 5
		defer startProcess(t, h.Wrap(dial()), cfg, copyRecords)()
	}
	plain := newProducer(t, h.Wrap(dial()), stream.ProducerConfig{Partitioner: stream.RoundRobinPartitioner()})
	named := newProducer(t, h.Wrap(dial()), stream.ProducerConfig{Name: "n"})
	for step := range steps {
		var wg sync.WaitGroup
		for kind, p := range []stream.Producer{plain, named} {
			wg.Go(func() {
				for i := step*perStep + kind; i < (step+1)*perStep; i += 2 {
					v := []byte(strconv.Itoa(i))
					r := &stream.Record{Topic: "t", Key: v, Value: v, Sequence: int64(kind * i)}
					_, err := p.ProduceSync(t.Context(), r)
					if kind == 1 && stream.IsRetriable(err) {
						_, err = p.ProduceSync(t.Context(), r)
					}
					if err != nil {
						t.Errorf("record %d: %v", i, err)
						return
					}
					<-time.After(30 * time.Millisecond)
				}
			})
		}
		<-time.After(200 * time.Millisecond)
		disturb(step)
		wg.Wait()
		if t.Failed() {
			return
		}
	}
	requireCopied(t, c, 3, steps*perStep)
	kit.Check(t, h.Check(t.Context(), c,
		streamtest.ExactlyOnce("g"), streamtest.NoDuplicates("t"), streamtest.NoDuplicates("out")))
}

// Nothing is lost or doubled while each of three real brokers in turn is killed under load.
func TestBrokersAreKilled(t *testing.T) {
	onThreeBrokers(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		pipeline(t, c, dial, 7, func(step int) {
			if step%2 == 1 {
				kafka.Kill(step / 2)
			} else {
				requireCopied(t, c, 3, (step+1)*perStep) // without the broker
				kit.Check(t, kafka.Revive(t.Context()))
				awaitReplicas(t)
			}
		})
	})
}

// Nothing is lost or doubled while live brokers hand over their partitions, those of the coordinators too.
func TestLeadersAreElected(t *testing.T) {
	onThreeBrokers(t, func(t *testing.T, c stream.Client, dial func() stream.Client) {
		pipeline(t, c, dial, 3, func(step int) { makeLeader(t, int32(step)) })
	})
}

// makeLeader makes one of three brokers the leader of all partitions.
func makeLeader(t *testing.T, id int32) {
	cl := franz(t)
	kit.Await(t, hang, "the leaders have moved", func() bool {
		req := kmsg.NewPtrAlterPartitionAssignmentsRequest()
		for _, topic := range kit.Must(kmsg.NewPtrMetadataRequest().RequestWith(t.Context(), cl))(t).Topics {
			moves := kmsg.AlterPartitionAssignmentsRequestTopic{Topic: *topic.Topic}
			for _, p := range topic.Partitions {
				if p.Leader != id {
					moves.Partitions = append(moves.Partitions, kmsg.AlterPartitionAssignmentsRequestTopicPartition{
						Partition: p.Partition, Replicas: []int32{id, (id + 1) % 3, (id + 2) % 3},
					})
				}
			}
			if len(moves.Partitions) > 0 {
				req.Topics = append(req.Topics, moves)
			}
		}
		kit.Must(req.RequestWith(t.Context(), cl))(t)
		kit.Must(kmsg.NewPtrElectLeadersRequest().RequestWith(t.Context(), cl))(t)
		return len(req.Topics) == 0
	})
}

// Nothing is lost or doubled while leaders and coordinators move.
func TestLeadersMove(t *testing.T) {
	kit.Slow(t)
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		another := func() stream.Client { return connect(t, k.ListenAddrs(), cluster.Options{Dial: dial}) }
		pipeline(t, another(), another, 3, func(int) {
			k.ShufflePartitionLeaders()
			k.RehashCoordinators()
		})
	})
}

// Calls find the new coordinators when the old ones never come back.
func TestCoordinatorsAreGone(t *testing.T) {
	onFake(t, func(t *testing.T, k *kfake.Cluster, dial dialFunc) {
		var gone sync.Map
		addrs := k.ListenAddrs()
		c := connect(t, addrs, cluster.Options{Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
			isGone := func(int32) bool { _, ok := gone.Load(address); return ok }
			if isGone(0) {
				return nil, io.ErrClosedPipe
			}
			nc, err := dial(ctx, network, address)
			return &lossyConn{Conn: nc, lose: isGone}, err
		}})
		create(t, c, "t", 1)
		p := newProducer(t, c, stream.ProducerConfig{TransactionalID: "x"})
		newProducer(t, c, stream.ProducerConfig{TransactionalID: "y"})
		co := newConsumer(t, c, stream.ConsumerConfig{Group: "x"})
		use := func() {
			kit.Check(t, begin(t, p).Commit(t.Context()))
			kit.Must(co.Committed(t.Context(), tp("t", 0)))(t)
			kit.Eq(t, "ids", len(kit.Must(c.Admin().Transactions(t.Context()))(t)), 2)
		}
		use()
		id := k.CoordinatorFor("x")
		gone.Store(addrs[id], true)
		kit.Check(t, k.RemoveNode(id))
		use()
	})
}

// lossyConn breaks when a response has arrived and lose says so. The broker has then carried out the request.
type lossyConn struct {
	net.Conn
	key  atomic.Int32 // of the last request
	lose func(key int32) bool
}

func (c *lossyConn) Write(p []byte) (int, error) {
	c.key.Store(int32(p[5]))
	return c.Conn.Write(p)
}

func (c *lossyConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if c.lose(c.key.Load()) {
		return 0, errors.Join(io.EOF, c.Close())
	}
	return n, err
}

func connectLossy(t *testing.T, b *streamtest.KafkaBroker, lose func(key int32) bool) stream.Client {
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		nc, err := b.Dial(ctx, network, address)
		return &lossyConn{Conn: nc, lose: lose}, err
	}
	return connect(t, []string{b.Addr}, cluster.Options{Dial: dial})
}

// Nothing is lost or doubled while responses of all kinds get lost.
func TestResponsesAreLost(t *testing.T) {
	kit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		b, seed := streamtest.Kafka(t), kit.Seed(t)
		var reads atomic.Uint64
		var lossy atomic.Bool
		lose := func(int32) bool { return lossy.Load() && rand.NewPCG(seed, reads.Add(1)).Uint64()%15 == 0 }
		pipeline(t, b.Engine, func() stream.Client { return connectLossy(t, b, lose) }, 4, func(int) { lossy.Store(true) })
	})
}

// A commit without a response has an unknown outcome. Both Commit and Abort then find out that it succeeded.
func TestCommitInDoubt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const endTxn = 26
		var lossy atomic.Bool
		c := connectLossy(t, streamtest.Kafka(t), func(key int32) bool { return key == endTxn && lossy.Load() })
		create(t, c, "t", 1)
		p := newProducer(t, c, stream.ProducerConfig{TransactionalID: "tx"})
		for _, abort := range []bool{true, false} {
			tx := kit.Must(p.Begin(t.Context()))(t)
			kit.Must(tx.ProduceSync(t.Context(), &stream.Record{Topic: "t"}))(t)
			ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
			lossy.Store(true)
			kit.ErrorOf(t, "Commit", tx.Commit(ctx), stream.ErrOutcomeUnknown)
			lossy.Store(false)
			cancel()
			if abort {
				kit.ErrorOf(t, "Abort", tx.Abort(t.Context()), stream.ErrInvalidTxnState)
			} else {
				kit.Check(t, tx.Commit(t.Context()))
			}
		}
		kit.Eq(t, "records", len(drain(t, c, stream.ReadCommitted, tp("t", 0))), 2)
	})
}
