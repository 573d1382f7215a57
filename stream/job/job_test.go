package job_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/backendtest"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Each order causes one more job. The machine is lost after those have run, and its remote copy has only the orders.
func TestTokensAfterALostMachine(t *testing.T) {
	const orders = 20
	pay := job.Kind[string]{Name: "pay"}
	finish := func(ctx ctxType, j *textJob, payment stream.Record) error { return j.Finish(ctx, nil, payment) }
	for name, order := range map[string]func(ctx ctxType, j *textJob, payment stream.Record) error{
		"next job":                  finish,
		"next job of another round": finish,
		"child": func(ctx ctxType, _ *textJob, payment stream.Record) error {
			return errOf(job.All[struct{}](ctx, "pay", payment))
		},
		"undo": func(ctx ctxType, _ *textJob, payment stream.Record) error {
			if err := job.Undo(ctx, "pay", payment); err != nil {
				return err
			}
			return job.Abort(errBroken)
		},
		"start": func(ctxType, *textJob, stream.Record) error { return nil }, // which leaves its message unread
	} {
		t.Run(name, func(t *testing.T) {
			backendtest.Each(t, func(t *testing.T, kind backendtest.Kind) {
				if kind.IsElected() {
					t.Skip("only an engine has a remote copy")
				}
				runRig(t, kind, stream.Options{Remote: &stream.Remote{Store: memstore.New()}}, job.Config{}, func(r *rig) {
					run := func(continues bool) {
						pay.Handle(r.q, func(_ ctxType, j *textJob) error {
							r.record(j.Token())
							return nil
						})
						r.run(func(ctx ctxType, j *textJob) error {
							if continues && j.Args != "again" {
								return j.Continue(ctx, "again")
							}
							return order(ctx, j, kit.Must(pay.Record(r.q, "10 EUR"))(r))
						})
					}
					for i := range orders {
						id := fmt.Sprint("order-", i)
						r.enqueue(id)
						if name == "start" {
							kit.Check(r, job.SendOrStart(r.Context(), r.q, kit.Must(pay.Record(r.q, "10 EUR", stream.JobID(id)))(r), "box", "", 1))
						}
					}
					kit.Check(r, r.eng.WaitRemote(r.Context()))
					run(name == "next job of another round")
					kit.Advance(900 * time.Millisecond)

					r.eng = streamtest.LoseDisk(r, r.eng)
					if kind == backendtest.Engine {
						r.client = r.eng
					}
					r.stop()
					r.open()
					run(false)
					r.wantDistinctEvents(2*orders, orders)
				})
			})
		})
	}
}

// Equal records are different jobs: in one call, in two calls, in two rounds and in two jobs.
func TestEqualRecordsHaveTokensOfTheirOwn(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.run(func(ctx ctxType, j *textJob) error {
			if j.Args == "pay" {
				r.record(j.Token())
				return nil
			}
			payment := kit.Must(flow.Record(r.q, "pay"))(r)
			for _, name := range []string{"first", "second"} {
				if _, err := job.All[struct{}](ctx, name, payment, payment); err != nil {
					return err
				}
			}
			if j.Args != "last round" {
				return j.Continue(ctx, "last round")
			}
			return j.Finish(ctx, nil, payment, payment)
		})
		r.enqueue("a")
		r.enqueue("b")
		r.wantDistinctEvents(20, 20)
	})
}

// A job of an outbox's row continues, and its headers go to new records without the token. They still name its row.
func TestCopiesOfAContinuedJobHaveNextJobsOfTheirOwn(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		producer := kit.Must(r.client.NewProducer(r.Context(), stream.ProducerConfig{}))(r)
		defer func() { kit.Check(r, producer.Close(r.Context())) }()
		row := kit.Must(flow.Record(r.q, "row"))(r)
		row.Headers = append(row.Headers, stream.Header{Key: "runnel.outbox", Value: []byte("ABCDEFGHIJKLMNOPQRSTUVWXYZ")})
		kit.Must(producer.ProduceSync(r.Context(), &row))(r)
		r.run(func(ctx ctxType, j *textJob) error {
			switch j.Args {
			case "pay":
				r.record(j.Token())
				return nil
			case "row":
				return j.Continue(ctx, "wait")
			case "wait":
				time.Sleep(10 * time.Second)
			case "continue":
				return j.Continue(ctx, "finish")
			}
			return j.Finish(ctx, nil, kit.Must(flow.Record(r.q, "pay"))(r))
		})
		kit.Advance(5 * time.Second)

		for listed, err := range r.q.Jobs().List(r.Context(), stream.JobFilter{All: true}) {
			kit.Check(r, err)
			headers := slices.DeleteFunc(listed.Headers, func(h stream.Header) bool { return h.Key == "runnel.outbox" })
			for _, args := range []string{`"continue"`, `"continue"`, `"finish"`, `"finish"`} {
				kit.Must(producer.ProduceSync(r.Context(), &stream.Record{Topic: row.Topic, Value: []byte(args), Headers: headers}))(r)
			}
			break
		}
		kit.Advance(10 * time.Second)
		r.wantDistinctEvents(5, 5)
	})
}

// A test cannot know the token of a next record, so RequireRecords leaves it out.
func TestNextRecordComparesWithoutItsToken(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		streamtest.CreateTopic(r, r.client, "events", 1)
		event := stream.Record{Topic: "events", Value: []byte("paid")}
		r.run(func(ctx ctxType, j *textJob) error { return j.Finish(ctx, nil, event) })
		r.enqueue("a")
		streamtest.RequireRecords(r, streamtest.WaitRecords(r, r.client, "events", 1), event)
	})
}
