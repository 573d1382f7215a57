package interop

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/test/kit"
)

const clientTakeovers = 20

// eachTakeover runs fn for each way in which an instance can take over without a loss.
func eachTakeover(t *testing.T, fn func(t *testing.T, d *deployment, takeOver func())) {
	p := newPlatform(t)
	t.Run("handover", func(t *testing.T) {
		d := p.deploy(t)
		fn(t, d, d.handOver)
	})
	t.Run("sync-handover", func(t *testing.T) {
		d := p.deploy(t, "--remote-sync")
		fn(t, d, d.handOver)
	})
	t.Run("sync-wipe", func(t *testing.T) {
		d := p.deploy(t, "--remote-sync")
		fn(t, d, d.killAndWipe)
	})
}

// Flink and Kafka Streams stay exactly once while instances on empty disks take over their open transactions (R5).
func TestTakeoverUnderApplications(t *testing.T) {
	if !*applications || !*withMinIO {
		t.Skip("needs -applications and -minio")
	}
	for _, name := range applicationNames {
		t.Run(name, func(t *testing.T) {
			classPath := buildApplication(t, name, "Numbering.java")
			eachTakeover(t, func(t *testing.T, d *deployment, takeOver func()) {
				disturbApplication(t, classPath, d.address(), takeOver)
			})
		})
	}
}

// Clients begin a transaction on one instance, and commit or abort it on the next. A member of a group gets each committed
// record once and in order, and has to join again only after a kill (R5).
func TestTakeoverUnderClients(t *testing.T) {
	eachTakeover(t, func(t *testing.T, d *deployment, takeOver func()) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute) // only a hang takes that long
		defer cancel()
		broker := d.address()
		producers := map[string]takeoverProducer{"franz-go": franzTxns(ctx, t, broker), "sarama": saramaTxns(t, broker)}
		member := joinReaders(ctx, t, broker)
		defer member.Close() // while it can still leave its group

		for round := range clientTakeovers {
			before, after := fmt.Sprint("before ", round), fmt.Sprint("after ", round)
			commits := round%3 != 0
			for name, p := range producers {
				kit.Check(t, p.begin())
				kit.Check(t, p.send(name, before))
			}
			takeOver()
			member.awaitJoins(1 + d.kills)
			want := map[string][]string{}
			for name, p := range producers {
				kit.Check(t, p.send(name, after))
				kit.Check(t, p.end(commits))
				want[name] = []string{before, after}
			}
			if commits {
				kit.Eq(t, "records", member.pollByKey(2*len(producers)), want)
				kit.Check(t, member.CommitUncommittedOffsets(ctx))
			}
		}
	})
}

// newBalancedClient connects through a load balancer. That closes new connections while it has no instance, which franz-go
// by default takes for a mistake in the settings of TLS.
func newBalancedClient(t *testing.T, broker string, opts ...kgo.Opt) *kgo.Client {
	opts = append(opts, kgo.SeedBrokers(broker), kgo.AlwaysRetryEOF(), kgo.MetadataMinAge(100*time.Millisecond))
	return kit.Must(kgo.NewClient(opts...))(t)
}

// reader is a member of a group that reads the committed records of the topic out.
type reader struct {
	*kgo.Client
	ctx   context.Context
	t     *testing.T
	joins atomic.Int64
}

func joinReaders(ctx context.Context, t *testing.T, broker string) *reader {
	r := &reader{ctx: ctx, t: t}
	r.Client = newBalancedClient(t, broker, kgo.ConsumerGroup("readers"), kgo.ConsumeTopics("out"),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.DisableAutoCommit(),
		kgo.OnPartitionsAssigned(func(context.Context, *kgo.Client, map[string][]int32) { r.joins.Add(1) }))
	r.awaitJoins(1)
	return r
}

// awaitJoins waits until the member has joined its group n times, and fails if it has done so more often.
func (r *reader) awaitJoins(n int64) {
	for r.joins.Load() < n && r.ctx.Err() == nil {
		<-time.After(10 * time.Millisecond)
	}
	kit.Eq(r.t, "joins", r.joins.Load(), n)
}

// pollByKey returns the values of at least count records.
func (r *reader) pollByKey(count int) map[string][]string {
	values := map[string][]string{}
	for count > 0 {
		fetches := r.PollFetches(r.ctx)
		fetches.EachError(func(_ string, _ int32, err error) {
			if _, lostGroup := errors.AsType[*kgo.ErrGroupSession](err); !lostGroup { // awaitJoins counts those
				r.t.Fatal(err)
			}
		})
		for _, record := range fetches.Records() {
			key := string(record.Key)
			values[key] = append(values[key], string(record.Value))
			count--
		}
	}
	return values
}

// takeoverProducer writes transactions to the topic out.
type takeoverProducer struct {
	begin func() error
	send  func(key, value string) error
	end   func(commit bool) error
}

func franzTxns(ctx context.Context, t *testing.T, broker string) takeoverProducer {
	c := newBalancedClient(t, broker, kgo.DefaultProduceTopic("out"), kgo.TransactionalID("franz-go"),
		kgo.TransactionTimeout(10*time.Minute))
	t.Cleanup(c.Close)
	return takeoverProducer{
		begin: c.BeginTransaction,
		send:  func(key, value string) error { return c.ProduceSync(ctx, kgo.KeyStringRecord(key, value)).FirstErr() },
		end:   func(commit bool) error { return c.EndTransaction(ctx, kgo.TransactionEndTry(commit)) },
	}
}

func saramaTxns(t *testing.T, broker string) takeoverProducer {
	config := sarama.NewConfig()
	config.Net.MaxOpenRequests = 1
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Return.Successes = true
	config.Producer.Transaction.ID = "sarama"
	config.Producer.Transaction.Timeout = 10 * time.Minute
	p := kit.Must(sarama.NewSyncProducer([]string{broker}, config))(t)
	t.Cleanup(func() { kit.Check(t, p.Close()) })
	return takeoverProducer{
		begin: p.BeginTxn,
		send: func(key, value string) error {
			m := &sarama.ProducerMessage{Topic: "out", Key: sarama.StringEncoder(key), Value: sarama.StringEncoder(value)}
			_, _, err := p.SendMessage(m)
			return err
		},
		end: func(commit bool) error {
			if commit {
				return p.CommitTxn()
			}
			return p.AbortTxn()
		},
	}
}
