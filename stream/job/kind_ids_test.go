package job_test

import (
	"cmp"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// This file has the jobs of different kinds that share an id. (G10)

var (
	invoice  = job.Kind[string]{Name: "invoice"}
	shipment = job.Kind[string]{Name: "shipment"}

	order7   = stream.JobID("order-7")
	deadJobs = stream.JobFilter{States: []stream.JobState{stream.JobDead}}
)

// handleOrders records the arguments of invoices and shipments. With the arguments "dies", a job dies at its first call.
func (r *rig) handleOrders() {
	for _, kind := range []job.Kind[string]{invoice, shipment} {
		kind.Handle(r.q, func(_ ctxType, j *textJob) error {
			r.record(kind.Name + ":" + j.Args)
			if j.Args == "dies" && r.count(kind.Name+":dies") == 1 {
				return stream.Reject(errBroken)
			}
			return nil
		})
	}
}

// produce enqueues a job without a caller that waits for the queue.
func (r *rig) produce(kind job.Kind[string], args string, headers ...stream.Header) {
	kit.Must(r.q.Producer().ProduceSync(r.Context(), new(kit.Must(kind.Record(r.q, args, headers...))(r))))(r)
	kit.Advance(time.Second)
}

func (r *rig) wantKindRefused(_ job.Ticket, err error) {
	r.Helper()
	kit.Says(r, err, stream.ErrInvalidRecord, `kind "invoice", so one of kind "shipment"`)
}

func TestEnqueueRefusesTheIDOfAnotherKind(t *testing.T) {
	for name, headers := range map[string][]stream.Header{"plain": {order7}, "replacing": {order7, stream.Replace(0)}} {
		t.Run(name, func(t *testing.T) {
			withRig(t, job.Config{}, func(r *rig) {
				ticket := kit.Must(invoice.Enqueue(r.Context(), r.q, "first", order7))(r)
				r.wantKindRefused(shipment.Enqueue(r.Context(), r.q, "refused", headers...))
				kit.Eq(r, "a repeat is a duplicate", kit.Must(invoice.Enqueue(r.Context(), r.q, "repeat", order7))(r).Duplicate, true)
				r.powerCut()
				r.handleOrders()
				r.start()
				ticket.Queue = r.q
				kit.Check(r, ticket.Wait(r.Context()))
				kit.Check(r, kit.Must(shipment.Enqueue(r.Context(), r.q, "later", headers...))(r).Wait(r.Context()))
				r.wantEvents("invoice:first shipment:later")
				kit.Eq(r, "dead jobs", r.list(deadJobs), nil)
			})
		})
	}
}

// The queue cannot read the replacement, so it decides when it is told of it.
func TestEnqueueRefusesAReplacementBehindABacklog(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		kit.Must(invoice.Enqueue(r.Context(), r.q, "first", order7))(r)
		producer := kit.Must(r.client.NewProducer(r.Context(), stream.ProducerConfig{TransactionalID: "open"}))(r)
		defer func() { kit.Check(r, producer.Close(r.Context())) }()
		tx := kit.Must(producer.Begin(r.Context()))(r)
		backlog := make([]stream.Record, 20_000)
		for i := range backlog {
			backlog[i] = r.squareOf(i, stream.NotBefore(time.Now().Add(day+time.Duration(i)*time.Second)))
		}
		kit.Must(tx.ProduceAll(r.Context(), backlog, nil))(r)
		r.wantKindRefused(shipment.Enqueue(r.Context(), r.q, "refused", order7, stream.Replace(0)))
		kit.Check(r, tx.Abort(r.Context()))
		r.handleOrders()
		r.start()
		kit.Advance(time.Minute)
		r.wantEvents("invoice:first")
		kit.Eq(r, "dead jobs", r.list(deadJobs), nil)
	})
}

func TestJobWithTheIDOfAnotherKindIsDeadIfNoCallerWaits(t *testing.T) {
	for name, headers := range map[string][]stream.Header{"plain": {order7}, "replacing": {order7, stream.Replace(0)}} {
		t.Run(name, func(t *testing.T) {
			withRig(t, job.Config{}, func(r *rig) {
				r.produce(invoice, "first", order7)
				r.produce(shipment, "second", headers...)
				r.retryAll(0)
				kit.Eq(r, "dead jobs", r.list(stream.JobFilter{Error: `"invoice", so one of kind "shipment"`}), []string{"order-7"})

				// Neither a replacement nor a success of the other kind stands for its work.
				r.produce(invoice, "again", order7, stream.Replace(0))
				r.handleOrders()
				r.start()
				kit.Advance(time.Second)
				r.retryAll(1)
				kit.Advance(time.Second)
				r.wantEvents("invoice:again shipment:second")
			})
		})
	}
}

func TestDeadJobsOfTwoKindsAreBothRevived(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.handleOrders()
		r.start()
		r.produce(invoice, "dies", order7)
		r.produce(shipment, "dies", order7, stream.Replace(0))
		r.deploy()
		r.retryAll(1)
		r.handleOrders()
		r.start()
		kit.Advance(time.Second)
		r.retryAll(1)
		kit.Advance(time.Second)
		r.wantEvents("invoice:dies shipment:dies invoice:dies shipment:dies")
	})
}

func TestWindowKnowsTheKindAfterTheRecordHasGone(t *testing.T) {
	config := job.Config{Queue: stream.QueueConfig{DedupWindow: time.Hour, KeepFinished: -1}}
	withRig(t, config, func(r *rig) {
		r.handleOrders()
		r.start()
		kit.Check(r, kit.Must(invoice.Enqueue(r.Context(), r.q, "first", order7))(r).Wait(r.Context()))
		kit.Check(r, r.client.Admin().DeleteRecords(r.Context(), map[stream.TopicPartition]int64{{Topic: "jobs"}: 1}))
		r.powerCut()
		r.wantKindRefused(shipment.Enqueue(r.Context(), r.q, "refused", order7))
		r.wantKindRefused(shipment.Enqueue(r.Context(), r.q, "refused", order7, stream.Replace(0)))
		kit.Eq(r, "a repeat is a duplicate", kit.Must(invoice.Enqueue(r.Context(), r.q, "repeat", order7))(r).Duplicate, true)
	})
}

func TestFormerNamesCountAsTheSameKind(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		bill := job.Kind[string]{Name: "bill", FormerNames: []string{"invoice"}}
		isDuplicate := func(kind job.Kind[string], id string, headers ...stream.Header) bool {
			return kit.Must(kind.Enqueue(r.Context(), r.q, kind.Name+"-"+id, append(headers, stream.JobID(id))...))(r).Duplicate
		}
		got := []bool{isDuplicate(invoice, "1"), isDuplicate(bill, "1"), isDuplicate(bill, "2"), isDuplicate(invoice, "2")}
		kit.Eq(r, "duplicates", got, []bool{false, true, false, true})
		isDuplicate(invoice, "3")
		isDuplicate(bill, "3", stream.Replace(0))

		// The headers of a job do not make its kind's names those of another kind.
		copied := kit.Must(bill.Record(r.q, "", stream.JobID("1")))(r).Headers
		r.wantKindRefused(shipment.Enqueue(r.Context(), r.q, "refused", copied...))
		bill.Handle(r.q, func(_ ctxType, j *textJob) error {
			r.record(j.Args)
			return nil
		})
		r.start()
		kit.Advance(time.Second)
		r.wantEvents("invoice-1 bill-2 bill-3")
	})
}

func TestJobHandsItsIDToANextJobOfAnotherKind(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		invoice.Handle(r.q, func(ctx ctxType, j *textJob) error {
			r.record("invoice")
			return j.Finish(ctx, nil, kit.Must(shipment.Record(r.q, "", order7))(r))
		})
		shipment.Handle(r.q, func(ctx ctxType, _ *textJob) error {
			return cmp.Or(errOf(r.step(ctx, "shipment")), job.Sleep(ctx, "deliver", time.Hour))
		})
		r.start()
		r.produce(invoice, "first", order7)
		ticket := kit.Must(invoice.Enqueue(r.Context(), r.q, "repeat", order7))(r)
		kit.Eq(r, "the repeat", []any{ticket.Duplicate, ticket.Kind}, []any{true, "shipment"})
		_, err := flow.Enqueue(r.Context(), r.q, "third", order7)
		kit.Is(r, err, stream.ErrInvalidRecord)
		r.wantEvents("invoice shipment")
	})
}

func TestChildWithTheIDOfAnotherKindIsDead(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.produce(invoice, "first", order7, stream.NotBefore(time.Now().Add(time.Hour)))
		r.handleOrders()
		r.enqueue("parent")
		r.run(func(ctx ctxType, j *textJob) error {
			outcomes, err := job.All[struct{}](ctx, "ship", kit.Must(shipment.Record(r.q, "", order7))(r))
			if err == nil {
				kit.Says(r, outcomes[0].Err, job.ErrDead, "another kind has the id")
				return j.Finish(ctx, "told")
			}
			return err
		})
		r.wantResult("parent", "told")
	})
}

// The refused jobs have never had the id, so the job that has it is neither hidden by them nor later than they are.
func TestRefusedJobsLeaveTheResultOfTheIDAlone(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{DedupWindow: time.Minute}}, func(r *rig) {
		r.handleOrders()
		kit.Must(invoice.Enqueue(r.Context(), r.q, "first", order7))(r)
		for range 20 {
			r.produce(shipment, "refused", order7)
		}
		r.start()
		kit.Advance(time.Second)
		r.produce(shipment, "refused", order7)
		kit.Eq(r, "outcome", r.get("order-7").Outcome, stream.JobAccepted)
		kit.Advance(time.Minute)
		r.runNow(stream.JobFilter{States: deadJobs.States, Kind: "shipment"}, 1)
		kit.Advance(time.Second)
		r.wantEvents("invoice:first shipment:refused")
	})
}
