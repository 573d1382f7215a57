//go:build linux

package drivers

import (
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
	"github.com/runnelmq/runnel/stream/web"
)

const day = 24 * time.Hour

func (w *world) metrics() stream.OutboxMetrics { return w.eng.Metrics().Outboxes["runnel_outbox"] }

func (w *world) page() string { return w.pageAt("") }

func (w *world) pageAt(query string) string {
	request := httptest.NewRequest(http.MethodGet, "http://127.0.0.1/"+query, nil)
	request.RemoteAddr = "127.0.0.1:1"
	response := httptest.NewRecorder()
	web.Handler(w.eng, &web.Options{Authenticate: func(http.ResponseWriter, *http.Request) bool { return true }}).ServeHTTP(response, request)
	return response.Body.String()
}

func TestFailedRowIsShown(t *testing.T) {
	onBoth(t, func(w *world) {
		w.addRecords(job("a"), stream.Record{Topic: "late"})
		w.start()
		kit.Await(w.t, hang, "the failed row", func() bool { return w.metrics().Failed == 1 })
		kit.Contains(w.t, w.page(), "Outbox stuck", "row 2 for topic late: the topic does not exist")
		var text strings.Builder
		kit.Check(w.t, w.eng.Metrics().WritePrometheus(&text))
		kit.Contains(w.t, text.String(), `runnel_outbox_failed_rows{outbox="runnel_outbox"} 1`, `sent_rows_total{outbox="runnel_outbox"} 1`)

		streamtest.CreateTopic(w.t, w.eng, "late", 1)
		kit.Await(w.t, hang, "the page to be healthy", func() bool { return strings.Contains(w.page(), "Healthy") })
		w.stop()
		kit.Eq(w.t, "outboxes after the stop", w.eng.Metrics().Outboxes, nil)
	})
}

func TestSearchFindsRowsThatAreNotSent(t *testing.T) {
	onBoth(t, func(w *world) {
		order := func(topic, id, value string) stream.Record {
			return stream.Record{Topic: topic, Value: []byte(value), Headers: []stream.Header{stream.JobID(id)}}
		}
		w.addRecords(order("late", "order-1", ""), order(job("").Topic, "order-sent", ""))
		w.start()
		kit.Await(w.t, hang, "the failed row", func() bool { return w.metrics().Failed == 1 && w.metrics().Sent == 1 })
		lift := streamtest.FillDisk(w.t, w.eng)
		defer lift()
		mentions := slices.Repeat([]stream.Record{order(job("").Topic, "other", "about order-2")}, 70)
		w.addRecords(append(mentions, order(job("").Topic, "order-2'%", ""))...)

		page := w.pageAt("?find=order-")
		kit.Contains(w.t, page, "stuck in the outbox", "row 1 of runnel_outbox", "the topic does not exist", "row 73 of runnel_outbox",
			"Found 2 jobs. The search is complete.")
		kit.Contains(w.t, w.pageAt("?find=order-2%27%25"), "in the outbox", "Found 1 job.")
	})
}

func TestFailingRelayIsShown(t *testing.T) {
	onSQLite(t, func(w *world) {
		w.settle()
		lift := streamtest.FillDisk(w.t, w.eng)
		w.add("a", "b")
		time.Sleep(10 * time.Minute)
		m := w.metrics()
		kit.Eq(w.t, "pending rows", m.Pending, 2)
		kit.Eq(w.t, "age", m.Oldest.Round(time.Minute), 10*time.Minute)
		kit.Is(w.t, m.Err, stream.ErrDiskFull)
		lift()
		time.Sleep(time.Minute)
		m = w.metrics()
		kit.Eq(w.t, "all is well", m.Err == nil && m.Pending == 0 && m.Oldest == 0, true)

		w.fence(unknownList)
		w.add("c")
		w.awaitEnd(stream.ErrFenced)
		kit.Contains(w.t, w.page(), "Outbox failing", "fenced")
	})
}

func TestRelayBehindAnOpenTransactionIsShown(t *testing.T) {
	onSQLite(t, func(w *world) {
		ctx := w.t.Context()
		w.settle()
		w.stop()
		p := kit.Must(w.eng.NewProducer(ctx, stream.ProducerConfig{TransactionalID: "other", TransactionTimeout: 10 * time.Minute}))(w.t)
		tx := kit.Must(p.Begin(ctx))(w.t)
		kit.Must(tx.ProduceSync(ctx, &stream.Record{Topic: listTopic, Key: []byte("other/1")}))(w.t)
		w.add("a")
		w.start()
		time.Sleep(5 * time.Second)
		kit.Eq(w.t, "pending rows", w.metrics().Pending, 1)
		time.Sleep(30 * time.Second)
		kit.Contains(w.t, w.page(), "Outbox failing", "a transaction is open")
		w.wantLogged("a transaction is open")
		kit.Check(w.t, tx.Abort(ctx))
		w.settle()
		w.want("a")
	})
}

// A statement costs about 0.1 ms.
func TestIdleDaysInVirtualTime(t *testing.T) {
	onSQLite(t, func(w *world) {
		var statements atomic.Int64
		w.hook.Store(new(hook(func(_ string, run func() error) error {
			statements.Add(1)
			return run()
		})))
		w.send("a")
		time.Sleep(3 * day)
		if n := statements.Load(); n > 2500 {
			w.t.Errorf("%d statements in three idle days", n)
		}
		kit.Eq(w.t, "kept rows", w.count("true"), 0)
		kit.Contains(w.t, w.page(), "Healthy")

		query, args, err := w.relay.Statement(job("b"))
		kit.Check(w.t, err)
		w.exec(query, args...)
		kit.Advance(time.Second)
		w.want("a", "b")
		time.Sleep(time.Hour)
		w.atMost("a row of another Outbox value", w.deliver("c"), 1100*time.Millisecond)

		other := w.box()
		query, args, err = other.Statement(job("d"))
		kit.Check(w.t, err)
		time.Sleep(time.Hour)
		w.exec(query, args...)
		other.Notify()
		kit.Advance(time.Second)
		w.want("a", "b", "c", "d")
	})
}

func TestTopicIsCreatedWhileTheRelayIsIdle(t *testing.T) {
	onSQLite(t, func(w *world) {
		w.addRecords(stream.Record{Topic: "late", Value: []byte("waited")})
		w.settle()
		time.Sleep(time.Hour)
		streamtest.CreateTopic(w.t, w.eng, "late", 1)
		kit.Advance(2 * time.Second)
		streamtest.RequireValues(w.t, streamtest.ReadAll(w.t, w.eng, "late"), "waited")
	})
}

func TestRelaysKeepTheirLeaseWhileIdle(t *testing.T) {
	onSQLite(t, func(w *world) {
		a := w.join(w.eng)
		w.deliver("1")
		time.Sleep(5 * time.Hour)
		w.config.Keep = 20 * time.Minute // so it looks far more often than the leader
		b := w.join(w.newEngine())
		time.Sleep(90 * time.Minute)
		kit.Eq(w.t, "the lease has moved", strings.Contains(w.log.String(), "has taken the lease"), false)
		b.want()
		a.kill()
		w.atMost("the takeover", w.deliver("2"), takeover)
	})
}

func TestListsOfOldStartsAreDeleted(t *testing.T) {
	onSQLite(t, func(w *world) {
		values := numbered("job", 20)
		for _, value := range values {
			w.stop()
			w.send(value)
		}
		restore := w.backUpDatabase()
		time.Sleep(2 * day)
		kit.Must(w.eng.Compact(w.t.Context(), listTopic))(w.t)
		lists := 0
		for _, r := range streamtest.ReadAll(w.t, w.eng, listTopic) {
			if r.Value != nil {
				lists++
			}
		}
		kit.Eq(w.t, "records: the newest list and the retired ones", lists, 2)

		restore() // it has the marks of the deleted lists
		w.settle()
		w.want(values...)
		kit.Eq(w.t, "log", w.warnings(), "")
	})
}
