//go:build linux

package drivers

import (
	"context"
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	typed "github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/outbox"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// echo is a job whose result is its argument.
var echo = typed.Kind[string]{Name: "echo"}

// openQueue runs a queue of echo.
func (w *world) openQueue(client stream.Client, config stream.QueueConfig) *typed.Queue {
	q := kit.Must(typed.Open(w.t.Context(), client, typed.Config{Name: "echoes", Queue: config, Logger: discard}))(w.t)
	echo.Handle(q, func(ctx context.Context, j *typed.Job[string]) error {
		switch j.Args {
		case "bad":
			return stream.Reject(errInjected)
		case "slow":
			time.Sleep(time.Minute)
		}
		return j.Finish(ctx, j.Args)
	})
	streamtest.Go(w.t, q.Run)
	return q
}

func (w *world) enqueue(box *outbox.Outbox, q *typed.Queue, value string, headers ...stream.Header) outbox.Ticket {
	w.t.Helper()
	tx := kit.Must(w.db.Begin())(w.t)
	ticket := kit.Must(outbox.Enqueue(w.t.Context(), box, tx, q, echo, value, headers...))(w.t)
	kit.Check(w.t, tx.Commit())
	return ticket
}

func (w *world) wantResult(ticket outbox.Ticket, want string) {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(w.t.Context(), hang)
	defer cancel()
	kit.Eq(w.t, "result", kit.Must(outbox.Result[string](ctx, ticket))(w.t), want)
}

func requestsGetTheirOwnResults(w *world, client stream.Client) {
	defer w.stop()
	w.config.Poll = time.Hour // the wait calls Notify
	q := w.openQueue(client, stream.QueueConfig{})
	w.start()
	var tickets []outbox.Ticket
	for i := range 20 {
		var headers []stream.Header
		if i%4 > 0 {
			headers = append(headers, stream.JobID("report"))
		}
		tickets = append(tickets, w.enqueue(w.relay.Outbox, q, fmt.Sprint(i), headers...))
		w.wantResult(tickets[i], fmt.Sprint(i))
	}
	for i, ticket := range tickets { // later jobs have had the id since
		w.wantResult(ticket, fmt.Sprint(i))
	}
	kit.Is(w.t, w.enqueue(w.relay.Outbox, q, "bad").Wait(w.t.Context()), typed.ErrDead)
}

func TestRequestsGetTheirOwnResults(t *testing.T) {
	onBoth(t, func(w *world) { requestsGetTheirOwnResults(w, w.eng) })
	onSQLite(t, func(w *world) {
		w.connect(cluster.Options{FullQueues: true})
		requestsGetTheirOwnResults(w, w.client)
	})
	onSQLite(t, func(w *world) {
		options := cluster.Options{FullQueues: true, CacheDir: w.t.TempDir()}
		elected.Tuning{}.Apply(&options)
		w.connect(options)
		requestsGetTheirOwnResults(w, w.client)
	})
}

func TestTicketOfAStandby(t *testing.T) {
	onSQLite(t, func(w *world) {
		own := w.newInstance(w.newEngine())
		connect, _ := w.newServer()
		standby := w.join(connect())
		w.join(connect())
		q := w.openQueue(standby.client, stream.QueueConfig{})
		w.wantResult(w.enqueue(standby.box, q, "a", stream.JobID("x")), "a")

		// The other engine has an earlier job of the id.
		own.start()
		q = w.openQueue(own.client, stream.QueueConfig{DedupWindow: time.Hour})
		kit.Check(w.t, kit.Must(echo.Enqueue(w.t.Context(), q, "earlier", stream.JobID("x")))(w.t).Wait(w.t.Context()))
		kit.Is(w.t, w.enqueue(own.box, q, "b", stream.JobID("x")).Wait(w.t.Context()), outbox.ErrOtherEngine)
		kit.Is(w.t, w.enqueue(own.box, q, "c").Wait(w.t.Context()), outbox.ErrOtherEngine)
	})
}

func TestTicketOfADuplicate(t *testing.T) {
	for _, window := range []time.Duration{0, time.Hour} {
		onSQLite(t, func(w *world) {
			q := w.openQueue(w.eng, stream.QueueConfig{DedupWindow: window})
			w.start()
			w.wantResult(w.enqueue(w.box(), q, "long ago", stream.JobID("x")), "long ago")
			time.Sleep(2 * time.Hour)
			first := w.enqueue(w.box(), q, "first", stream.JobID("x"), stream.NotBefore(time.Now().Add(time.Minute)))
			if window > 0 {
				w.wantResult(first, "first")
			}
			time.Sleep(time.Second)
			second := w.enqueue(w.box(), q, "second", stream.JobID("x"))
			kit.Eq(w.t, "is a duplicate", kit.Must(second.Job(w.t.Context()))(w.t).Duplicate, true)
			w.wantResult(second, "first")
		})
	}
}

func TestTicketOfAReplacedJob(t *testing.T) {
	onSQLite(t, func(w *world) {
		q := w.openQueue(w.eng, stream.QueueConfig{})
		w.start()
		replace := []stream.Header{stream.JobID("x"), stream.Replace(0), stream.NotBefore(time.Now().Add(time.Minute))}
		first := w.enqueue(w.box(), q, "first", replace...)
		w.enqueue(w.box(), q, "second", replace...)
		w.wantResult(first, "second")
	})
}

// No id leads to a job that is replaced while its handler runs.
func TestTicketOfAJobThatIsReplacedInWork(t *testing.T) {
	onSQLite(t, func(w *world) {
		q := w.openQueue(w.eng, stream.QueueConfig{})
		w.start()
		replace := []stream.Header{stream.JobID("x"), stream.Replace(0)}
		first := w.enqueue(w.box(), q, "slow", replace...)
		time.Sleep(5 * time.Second)
		w.enqueue(w.box(), q, "second", replace...)
		time.Sleep(5 * time.Second)
		kit.Eq(w.t, "is a duplicate", kit.Must(first.Job(w.t.Context()))(w.t).Duplicate, false)
		w.wantResult(first, "second")
		time.Sleep(time.Minute)
	})
}

// The earlier job of the id ends while the row waits in the table.
func TestTicketOfAJobThatIsReplacedAfterAnEarlierOne(t *testing.T) {
	onSQLite(t, func(w *world) {
		q := w.openQueue(w.eng, stream.QueueConfig{})
		kit.Must(echo.Enqueue(w.t.Context(), q, "earlier", stream.JobID("x"), stream.NotBefore(time.Now().Add(time.Second))))(w.t)
		ticket := w.enqueue(w.box(), q, "slow", stream.JobID("x"))
		time.Sleep(5 * time.Second)
		w.start()
		time.Sleep(5 * time.Second)
		w.enqueue(w.box(), q, "successor", stream.JobID("x"), stream.Replace(0))
		time.Sleep(5 * time.Second)
		w.wantResult(ticket, "successor")
		kit.Eq(w.t, "is a duplicate", kit.Must(ticket.Job(w.t.Context()))(w.t).Duplicate, false)
		time.Sleep(time.Minute)
	})
}

// The tickets are stored, and used when the records have left the log, and again when the jobs have left the history.
func TestOldTickets(t *testing.T) {
	onSQLite(t, func(w *world) {
		ctx := w.t.Context()
		q := w.openQueue(w.eng, stream.QueueConfig{KeepFinished: time.Hour})
		deleteRecords := func() { // as DeleteFinished does
			tp := stream.TopicPartition{Topic: "echoes"}
			end := kit.Must(w.eng.Admin().EndOffsets(ctx, tp))(w.t)[tp].Offset
			kit.Check(w.t, w.eng.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{tp: end}))
		}
		values := numbered("job", 3)
		var tickets []outbox.Ticket
		for _, value := range values { // each is enqueued before the one before it has ended, but is sent after that
			tickets = append(tickets, w.enqueue(w.box(), q, value, stream.JobID("x"), stream.NotBefore(time.Now().Add(time.Minute))))
			time.Sleep(40 * time.Second)
			w.settle()
			w.stop()
		}
		stored := kit.Must(json.Marshal(tickets))(w.t)
		time.Sleep(10 * time.Minute)
		deleteRecords()

		tickets = nil
		kit.Check(w.t, json.Unmarshal(stored, &tickets))
		kit.Is(w.t, tickets[0].Wait(ctx), stream.ErrInvalidConfig)
		for i := range tickets {
			tickets[i].Outbox = w.box()
			tickets[i].Queue = q
			w.wantResult(tickets[i], values[i])
		}

		time.Sleep(2 * time.Hour)
		w.start()
		w.wantResult(w.enqueue(w.box(), q, "later", stream.JobID("x")), "later")
		kit.Is(w.t, tickets[0].Wait(ctx), stream.ErrUnknownJob)
		deleteRecords()
		kit.Is(w.t, tickets[0].Wait(ctx), stream.ErrUnknownJob)
	})
}

func TestTicketsThatLeadToNoJob(t *testing.T) {
	onBoth(t, func(w *world) {
		ctx := w.t.Context()
		q := w.openQueue(w.eng, stream.QueueConfig{})
		tx := w.begin()
		rolledBack := kit.Must(outbox.Enqueue(ctx, w.box(), tx, q, echo, "a", stream.JobID("x")))(w.t)
		_, err := outbox.Enqueue(ctx, w.box(), tx, q, typed.Kind[int]{Name: "k", Topic: "other"}, 1)
		kit.Says(w.t, err, stream.ErrInvalidConfig, "other")
		kit.Check(w.t, tx.Rollback())

		query, args, ticket, err := outbox.EnqueueStatement(w.box(), q, echo, "b", stream.JobID("x"))
		kit.Check(w.t, err)
		kit.Is(w.t, ticket.Wait(ctx), stream.ErrInvalidConfig)
		kit.Check(w.t, w.db.QueryRow(query, args...).Scan(&ticket.Row))
		broken := w.enqueue(w.box(), q, "c")
		w.exec("UPDATE runnel_outbox SET record = substr(record, 1, 3) WHERE id = $1", broken.Row)

		short, cancel := context.WithTimeout(ctx, 30*time.Millisecond)
		defer cancel()
		kit.Is(w.t, ticket.Wait(short), context.DeadlineExceeded) // no relay runs
		w.start()
		w.wantResult(ticket, "b")
		kit.Says(w.t, rolledBack.Wait(ctx), stream.ErrUnknownJob, "not committed")
		kit.Says(w.t, broken.Wait(ctx), outbox.ErrRowFailed, "the column record")
	})
}

// A move to a cluster writes the lists again, long after their rows were sent.
func TestTicketAfterAMove(t *testing.T) {
	onSQLite(t, func(w *world) {
		ctx := w.t.Context()
		q := w.openQueue(w.eng, stream.QueueConfig{KeepFinished: time.Hour})
		w.start()
		ticket := w.enqueue(w.relay.Outbox, q, "report", stream.JobID("x"))
		w.wantResult(ticket, "report")
		w.stop()

		time.Sleep(10 * time.Minute)
		tp := stream.TopicPartition{Topic: "echoes"}
		end := kit.Must(w.eng.Admin().EndOffsets(ctx, tp))(w.t)[tp].Offset
		kit.Check(w.t, w.eng.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{tp: end}))
		for _, list := range streamtest.ReadAll(w.t, w.eng, "_runnel_outbox") {
			streamtest.ProduceRecords(w.t, w.eng, list.Topic, stream.Record{Key: list.Key, Value: list.Value})
		}
		w.wantResult(ticket, "report")
	})
}
