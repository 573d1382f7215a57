package outbox_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/outbox"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const payments = 20

var paymentQueue = stream.QueueConfig{Group: "pay", Topics: []string{"payments"}, MaxAttempts: 5}

// attempt is what a handler sees of a payment.
type attempt struct {
	onceKey, token string
	headers        []stream.Header
}

// pay enqueues payments that differ only in their places. The marker of each one's transaction takes an offset.
func pay(t *testing.T, c stream.Client, n int) {
	p := kit.Must(c.NewProducer(t.Context(), stream.ProducerConfig{TransactionalID: "shop"}))(t)
	for i := range n {
		r := stream.Record{Topic: "payments", Value: []byte("10 EUR"), Timestamp: time.UnixMilli(1e11)}
		r.Headers = []stream.Header{{Key: "shop", Value: []byte("north")}}[:i%2]
		tx := kit.Must(p.Begin(t.Context()))(t)
		kit.Must(tx.ProduceSync(t.Context(), &r))(t)
		kit.Check(t, tx.Commit(t.Context()))
	}
	kit.Check(t, p.Close(t.Context()))
}

// attemptPayments receives each payment once, and returns the attempts in the order of the log.
func attemptPayments(t *testing.T, q stream.Queue) (ds []*stream.Delivery, attempts []attempt) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for len(ds) < payments {
		ds = append(ds, kit.Must(q.Receive(ctx, payments-len(ds)))(t)...)
	}
	slices.SortFunc(ds, func(a, b *stream.Delivery) int { return cmp.Compare(a.Offset, b.Offset) })
	box := outbox.New(nil, outbox.Config{Dialect: outbox.SQLite})
	for _, d := range ds {
		_, args, err := box.OnceStatement(d)
		kit.Check(t, err)
		attempts = append(attempts, attempt{args[2].(string), d.Token(), d.Headers})
	}
	return ds, attempts
}

// A payment that was attempted before a move is not booked again after it, and no later one is taken for it.
func TestOnceAfterAMove(t *testing.T) {
	for _, isFull := range []bool{true, false} {
		t.Run(fmt.Sprint("FullQueues=", isFull), func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
				ctx := t.Context()
				streamtest.CreateTopic(t, e, "payments", 1)
				pay(t, e, 2+payments)
				kit.Check(t, e.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{{Topic: "payments"}: 4}))
				q := kit.Must(e.NewQueue(ctx, paymentQueue))(t)
				ds, before := attemptPayments(t, q)
				kit.Check(t, errors.Join(q.Release(ctx, 0, ds...), q.Close(ctx)))

				c := connectToCluster(t, isFull)
				kit.Must(cluster.Move(ctx, e, c, cluster.MoveOptions{Switch: true, FullQueues: isFull}))(t)
				q = kit.Must(c.NewQueue(ctx, paymentQueue))(t)
				defer q.Close(ctx)
				ds, after := attemptPayments(t, q)
				kit.Eq(t, "attempts", after, before)
				for i, a := range after {
					kit.Eq(t, "offset", ds[i].Offset, int64(i))
					kit.Eq(t, "the short key, which databases have stored", a.onceKey, fmt.Sprintf(`"" payments 0 %d 100000000000`, 4+2*i))
				}
				kit.Check(t, q.Accept(ctx, ds...))

				// These get offsets that the moved payments had at the source, and a later time.
				streamtest.Produce(t, c, "payments", slices.Repeat([]string{"10 EUR"}, payments)...)
				ds, later := attemptPayments(t, q)
				kit.Eq(t, "first new offset", ds[0].Offset, payments)
				seen := map[string]bool{}
				for _, a := range slices.Concat(before, later) {
					seen[a.onceKey] = true
					seen[a.token] = true
				}
				kit.Eq(t, "different keys and tokens", len(seen), 4*payments)
			})
		})
	}
}

// Next jobs keep their tokens in a move, and Once knows them by those, although a handler does not see the header.
func TestDerivedTokensAfterAMove(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		ctx := t.Context()
		streamtest.CreateTopic(t, e, "payments", 1)
		pay(t, e, 1)
		q := kit.Must(e.NewQueue(ctx, paymentQueue))(t)
		order := kit.Must(q.Receive(ctx, 1))(t)[0]
		kit.Check(t, order.Finish(ctx, nil, slices.Repeat([]stream.Record{{Topic: "payments"}}, payments)...))
		ds, before := attemptPayments(t, q)
		kit.Check(t, errors.Join(q.Release(ctx, 0, ds...), q.Close(ctx)))
		for i, r := range streamtest.ReadAll(t, e, "payments")[1:] {
			kit.Eq(t, "the short key", before[i].onceKey, fmt.Sprintf(`"" payments %s`, r.Headers[0].Value))
		}

		c := connectToCluster(t, true)
		kit.Must(cluster.Move(ctx, e, c, cluster.MoveOptions{Switch: true, FullQueues: true}))(t)
		q = kit.Must(c.NewQueue(ctx, paymentQueue))(t)
		defer q.Close(ctx)
		_, after := attemptPayments(t, q)
		kit.Eq(t, "attempts", after, before)
	})
}

// connectToCluster returns the client of a new server. With FullQueues, it takes that for Kafka.
func connectToCluster(t *testing.T, fullQueues bool) stream.Client {
	b := streamtest.Kafka(t)
	o := cluster.Options{Dial: b.Dial, FullQueues: fullQueues, ShareGroups: !fullQueues, Logger: slog.New(slog.DiscardHandler)}
	elected.Tuning{FS: vfs.NewMemory(), Slowdown: 60}.Apply(&o)
	c := kit.Must(cluster.Connect(t.Context(), []string{b.Addr}, &o))(t)
	t.Cleanup(func() { kit.Check(t, c.Close()) })
	return c
}
