package cluster_test

import (
	"context"
	"crypto/rand"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// loneTopic is a cluster of three real brokers, whose topic "lone" has one replica.
type loneTopic struct {
	*testing.T
	client stream.Client
	raw    kmsg.Requestor
	broker int32
}

// withLoneTopic puts the topic on a broker that does not coordinate a transactional id. In the end, the topic must have one committed record.
func withLoneTopic(t *testing.T, id string, test func(l *loneTopic)) {
	onThreeBrokers(t, func(t *testing.T, _ stream.Client, _ func() stream.Client) {
		var log kit.Log
		l := &loneTopic{T: t, client: connect(t, kafka.Addrs, cluster.Options{Logger: log.Logger()}), raw: franz(t)}
		newProducer(t, l.client, stream.ProducerConfig{TransactionalID: id}) // it waits for the coordinator
		find := &kmsg.FindCoordinatorRequest{CoordinatorKey: id, CoordinatorType: 1}
		l.broker = 1 + kit.Must(find.RequestWith(t.Context(), l.raw))(t).NodeID%2
		creation := kmsg.NewPtrCreateTopicsRequest()
		creation.Topics = []kmsg.CreateTopicsRequestTopic{{
			Topic: "lone", NumPartitions: -1, ReplicationFactor: -1,
			ReplicaAssignment: []kmsg.CreateTopicsRequestTopicReplicaAssignment{{Replicas: []int32{l.broker}}},
			Configs:           []kmsg.CreateTopicsRequestTopicConfig{{Name: "min.insync.replicas", Value: new("1")}},
		}}
		kit.Must(creation.RequestWith(t.Context(), l.raw))(t)
		l.awaitLeader(l.broker)

		test(l)
		committed := values(drain(t, l.client, stream.ReadCommitted, tp("lone", 0)))
		t.Log("the client has logged:", log.String())
		for _, r := range drain(t, l.client, stream.ReadUncommitted, tp("lone", 0)) {
			t.Log("a record is stored at offset", r.Offset)
		}
		kit.Eq(t, "records", committed, []string{"new"})
	})
}

func (l *loneTopic) awaitLeader(want int32) {
	kit.Await(l, hang, "the leader", func() bool {
		m, err := (&kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: new("lone")}}}).RequestWith(l.Context(), l.raw)
		return err == nil && len(m.Topics[0].Partitions) == 1 && m.Topics[0].Partitions[0].Leader == want
	})
}

func (l *loneTopic) kill() {
	kafka.Kill(int(l.broker))
	l.awaitLeader(-1)
}

func (l *loneTopic) revive() {
	kit.Check(l, kafka.Revive(l.Context()))
	l.awaitLeader(l.broker)
}

// A partition's only broker dies inside a transaction. The commit keeps its record, although an abort follows. (D1)
func TestCommitWithoutALeader(t *testing.T) {
	id := rand.Text()
	withLoneTopic(t, id, func(l *loneTopic) {
		p := newProducer(l, l.client, stream.ProducerConfig{TransactionalID: id})
		tx := beginIn(l, p, "lone")
		l.kill()
		kit.Check(l, tx.Commit(l.Context()))
		l.revive()
		kit.Check(l, beginIn(l, p, "lone").Abort(l.Context()))
	})
}

// The same happens to a processor's output, and the processor starts twice during the outage, so that Kafka forgets the outcome. (D1)
func TestCrashLoopWithoutALeader(t *testing.T) {
	config := state.Config{Name: rand.Text(), Producer: stream.ProducerConfig{TransactionTimeout: hang}}
	withLoneTopic(t, "_runnel_state."+config.Name, func(l *loneTopic) {
		// runOnce stands for an instance that makes one commit.
		runOnce := func(output ...stream.Record) {
			p := kit.Must(state.New(killingClient{l.client, l}, config))(l)
			defer streamtest.Go(l, p.Run)()
			ctx, cancel := context.WithTimeout(l.Context(), 2*hang)
			defer cancel()
			kit.Check(l, p.Update(ctx, func(_ context.Context, tx *state.Tx) error {
				state.Table[time.Time]{Name: "starts"}.Put(tx, "last", tx.Now())
				for _, r := range output {
					tx.Produce(r)
				}
				return nil
			}))
		}
		runOnce(stream.Record{Topic: "lone", Value: []byte("new")})
		runOnce()
		runOnce()
		l.revive()
		kit.Await(l, hang, "the end of the hanging transaction", func() bool { // the client may not know the leader yet
			runOnce()
			return kit.Must(l.client.Admin().Producers(l.Context(), tp("lone", 0)))(l)[0].TxnStart < 0
		})
	})
}

// killingClient kills the broker of the lone topic just before the commit of a transaction that has written there.
type killingClient struct {
	stream.Client
	lone *loneTopic
}

type killingProducer struct {
	stream.Producer
	lone *loneTopic
}

type killingTxn struct {
	stream.Txn
	producer   killingProducer
	hasWritten bool
}

func (c killingClient) NewProducer(ctx context.Context, config stream.ProducerConfig) (stream.Producer, error) {
	p, err := c.Client.NewProducer(ctx, config)
	return killingProducer{p, c.lone}, err
}

func (p killingProducer) Begin(ctx context.Context) (stream.Txn, error) {
	tx, err := p.Producer.Begin(ctx)
	return &killingTxn{Txn: tx, producer: p}, err
}

func (tx *killingTxn) Produce(ctx context.Context, r *stream.Record, done func(stream.Receipt, error)) {
	tx.hasWritten = tx.hasWritten || r.Topic == "lone"
	tx.Txn.Produce(ctx, r, done)
}

func (tx *killingTxn) Commit(ctx context.Context) error {
	if tx.hasWritten && tx.producer.Flush(ctx) == nil {
		tx.producer.lone.kill()
	}
	return tx.Txn.Commit(ctx)
}
