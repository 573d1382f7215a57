//go:build linux

package drivers

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/outbox"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const payments = "payments"

func payment(value string) stream.Record { return stream.Record{Topic: payments, Value: []byte(value)} }

// pay adds a row for the topic that has room, and waits until that topic has no pending rows.
func (w *world) pay(value string) {
	w.t.Helper()
	w.addRecords(payment(value))
	w.relay.Notify()
	w.awaitNone(pending + " AND topic = 'payments'")
}

func (w *world) wantPayments(values ...string) {
	w.t.Helper()
	kit.Eq(w.t, "payments", valuesOf(streamtest.ReadAll(w.t, w.eng, payments)), values)
}

// The rows of a full topic stay pending, hold up no others, and keep their order, also across a restart of the relay.
func TestFullTopicIsSkipped(t *testing.T) {
	for _, isOnServer := range []bool{false, true} {
		t.Run(fmt.Sprint("server=", isOnServer), func(t *testing.T) {
			onBoth(t, func(w *world) {
				if isOnServer {
					connect, _ := w.newServer()
					w.client = connect()
				}
				streamtest.CreateTopic(w.t, w.eng, payments, 1)
				lift := streamtest.FillTopic(w.t, w.eng, topic)
				orders := numbered("order", 1200)
				w.addRecords(payment("first"))
				w.add(orders[:1100]...)
				w.start()
				w.pay("second")
				w.stop()
				w.add(orders[1100:]...)
				w.start()
				w.pay("third")
				w.wantPayments("first", "second", "third")
				kit.Eq(w.t, "pending rows", w.count(pending), len(orders))
				kit.Eq(w.t, "warnings", w.warnings(), "")

				lift()
				w.send("last")
				w.want(append(orders, "last")...)
			})
		})
	}
}

// countReads counts the statements that read pending rows with their records.
func (w *world) countReads() *atomic.Int64 {
	reads := new(atomic.Int64)
	w.hook.Store(new(hook(func(query string, run func() error) error {
		if strings.Contains(query, "length(record)") {
			reads.Add(1)
		}
		return run()
	})))
	return reads
}

// The relay goes through a skipped backlog in steps, and not again for each row. It still finds a row whose id is used a second time.
func TestLargeSkippedBacklog(t *testing.T) {
	onBoth(t, func(w *world) {
		streamtest.CreateTopic(w.t, w.eng, payments, 1)
		streamtest.FillTopic(w.t, w.eng, topic)
		w.add("order")
		// The gaps between the ids stand for more rows.
		w.exec(`INSERT INTO runnel_outbox (id, token, topic, record)
			WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2000)
			SELECT i * 2000, token, topic, record FROM n, runnel_outbox`)
		if w.Dialect == outbox.Postgres {
			w.exec("ALTER TABLE runnel_outbox ALTER id RESTART WITH 5000000")
		}
		reads := w.countReads()
		w.start()
		w.pay("first")
		kit.Eq(w.t, "the backlog takes many reads", reads.Swap(0) > 30, true)
		for _, value := range numbered("", 3) {
			w.pay(value)
		}
		if reads.Load() > 30 {
			w.t.Errorf("%d reads for three rows", reads.Load())
		}

		w.exec("DELETE FROM runnel_outbox WHERE id > 1")
		began := time.Now()
		w.pay("reused")
		if w.Dialect == outbox.SQLite {
			w.atMost("the wait of a row with a used id", time.Since(began), 5*time.Second)
		}
	})
}

// SQLite uses the ids of deleted rows again. The new rows keep their order, even if they reach far beyond the deleted ones.
func TestManyRowsReplaceSkippedOnes(t *testing.T) {
	onSQLite(t, func(w *world) {
		streamtest.CreateTopic(w.t, w.eng, payments, 1)
		streamtest.FillTopic(w.t, w.eng, topic)
		w.add(numbered("order", 600)...)
		w.start()
		w.pay("first")

		values := numbered("payment", 1200)
		var records []stream.Record
		for _, value := range values {
			records = append(records, payment(value))
		}
		w.exec("DELETE FROM runnel_outbox WHERE id > 1")
		w.addRecords(records...)
		w.pay("last")
		w.wantPayments(slices.Concat([]string{"first"}, values, []string{"last"})...)
	})
}

// PostgreSQL commits a low id after the relay has passed it. That row still goes before those that are added later.
func TestLateCommitAmongSkippedRows(t *testing.T) {
	w := newWorld(t, newPostgres(t))
	streamtest.CreateTopic(t, w.eng, payments, 1)
	streamtest.FillTopic(t, w.eng, topic)
	late := w.begin(payment("late"))
	w.add(numbered("order", 1200)...)
	w.start()
	w.pay("a")
	w.pay("b")
	kit.Check(t, late.Commit())
	w.pay("c")
	w.wantPayments("a", "b", "late", "c")
}

// Loops that wait for room do not keep all of it from the relay (C9).
func TestRelayGetsItsTurn(t *testing.T) {
	for _, place := range []string{"engine", "server", "client's gate"} {
		t.Run(place, func(t *testing.T) {
			onSQLite(t, func(w *world) {
				ctx, cancel := context.WithCancel(w.t.Context())
				var running sync.WaitGroup
				defer running.Wait()
				defer cancel()
				config := stream.QueueConfig{Group: "q", Topics: []string{topic}, MaxOpenJobs: 5, Workers: 1}
				if place != "engine" {
					connect, _ := w.newServer()
					w.client = connect()
				}
				if place == "client's gate" {
					kit.Must(w.client.NewQueue(ctx, config))(w.t)
				}
				q := kit.Must(w.eng.NewQueue(ctx, config))(w.t)
				running.Go(func() {
					_ = q.Run(ctx, func(context.Context, *stream.Delivery) error {
						time.Sleep(100 * time.Millisecond)
						return nil
					})
				})
				p := kit.Must(w.eng.NewProducer(ctx, stream.ProducerConfig{}))(w.t)
				for range 20 {
					running.Go(func() {
						for ctx.Err() == nil {
							_, _ = p.ProduceSync(ctx, &stream.Record{Topic: topic})
						}
					})
				}

				w.start()
				for range 3 {
					w.add(numbered("row", 10)...)
					time.Sleep(10 * time.Second)
					kit.Eq(w.t, "pending rows", w.count(pending), 0)
				}
			})
		})
	}
}
