package job_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/backend"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// This file runs the code of the README, docs/guides/queue.md and docs/guides/workflows.md.

type Letter struct{ To, Text string }

var Mail = job.Kind[Letter]{Name: "mail", MaxAttempts: 5, Timeout: time.Minute}

// withGuide runs fn in virtual time. r.q is the queue "jobs", with the defaults.
func withGuide(t *testing.T, fn func(ctx context.Context, r *rig, q *job.Queue)) {
	withRig(t, job.Config{}, func(r *rig) { fn(r.Context(), r, r.q) })
}

// withClient is withGuide for code that opens its own queue.
func withClient(t *testing.T, fn func(ctx context.Context, r *rig, eng stream.Client)) {
	backend.Each(t, func(t *testing.T, kind backend.Kind) {
		synctest.Test(t, func(t *testing.T) {
			r := &rig{T: t}
			r.connect(kind, stream.Options{})
			fn(t.Context(), r, r.client)
		})
	})
}

// send records the time of day and the letter.
func (r *rig) send(_ context.Context, l Letter) error {
	r.record(time.Now().UTC().Format("15:04:05 ") + l.To + l.Text)
	return nil
}

func (r *rig) runMail(q *job.Queue) {
	Mail.Handle(q, func(ctx context.Context, j *job.Job[Letter]) error { return r.send(ctx, j.Args) })
	r.startQueue(q)
}

func TestGuideFirstJob(t *testing.T) {
	withClient(t, func(ctx context.Context, r *rig, eng stream.Client) {
		send, stopped := r.send, make(chan error, 1)
		q, err := job.Open(ctx, eng, job.Config{Name: "jobs", Workers: 8})
		check(err)
		Mail.Handle(q, func(ctx context.Context, j *job.Job[Letter]) error {
			return send(ctx, j.Args) // nil: done; an error: try again later
		})
		go func() { stopped <- q.Run(ctx) }() // until ctx ends

		ticket, err := Mail.Enqueue(ctx, q, Letter{To: "ann"})
		check(err) // the job now survives a power cut
		check(ticket.Wait(ctx))
		r.wantEvents("00:00:00 ann")
	})
}

func TestReadmeFirstJob(t *testing.T) {
	withGuide(t, func(ctx context.Context, r *rig, q *job.Queue) {
		send, tomorrow := r.send, time.Now().Add(day)
		var Mail = job.Kind[Letter]{Name: "mail", MaxAttempts: 5}

		Mail.Handle(q, func(ctx context.Context, j *job.Job[Letter]) error { return send(ctx, j.Args) })
		ticket, err := Mail.Enqueue(ctx, q, Letter{To: "ann"}, stream.NotBefore(tomorrow))
		check(err)
		r.start()
		check(ticket.Wait(ctx))
		kit.Eq(r, "early", time.Now().Before(tomorrow), false)
		r.wantEvents("00:00:00 ann")
	})
}

func TestGuideLaterAndRepeats(t *testing.T) {
	withGuide(t, func(ctx context.Context, r *rig, q *job.Queue) {
		r.runMail(q)
		for _, isRepeat := range []bool{false, true} {
			ticket, err := Mail.Enqueue(ctx, q, Letter{To: "ann"},
				stream.JobID("reminder-17"), stream.NotBefore(time.Now().Add(2*time.Hour)))
			check(err)
			fmt.Println(ticket.Duplicate) // true: another job has the id, and this one does not run
			kit.Eq(r, "duplicate", ticket.Duplicate, isRepeat)
		}

		found, err := q.Jobs().Get(ctx, "reminder-17") // or ErrUnknownJob
		check(err)
		fmt.Println(found.State, found.Attempts) // also Due, LastError and the record

		moved, err := q.Jobs().Reschedule(ctx, stream.JobFilter{ID: "reminder-17"}, time.Now().Add(5*time.Hour))
		check(err)
		kit.Eq(r, "moved", moved, 1)
		kit.Advance(day / 2)
		r.wantEvents("05:00:00 ann")

		finished := stream.JobFilter{Kind: "mail", States: []stream.JobState{stream.JobFinished}}
		for j, err := range q.Jobs().List(ctx, finished) { // the newest first
			check(err)
			fmt.Printf("%v %v %s %s\n", j.Ended, j.Outcome, j.Value, j.Result)
		}
		for j := range q.Jobs().List(ctx, finished) {
			r.record(j.ID)
		}
		r.wantEvents("05:00:00 ann reminder-17")
	})
}

func TestGuideDebounce(t *testing.T) {
	withGuide(t, func(ctx context.Context, r *rig, q *job.Queue) {
		Reindex := job.Kind[string]{Name: "reindex"}
		Reindex.Handle(q, func(ctx context.Context, j *textJob) error { return r.send(ctx, Letter{To: j.Args}) })
		r.start()
		user := "ann"
		for range 20 {
			_, err := Reindex.Enqueue(ctx, q, user, stream.JobID("reindex-"+user),
				stream.NotBefore(time.Now().Add(30*time.Second)), // 30 s after the last change,
				stream.Replace(5*time.Minute))                    // but at most 5 minutes later than first planned
			check(err)
			kit.Advance(20 * time.Second)
		}
		kit.Advance(time.Hour)
		r.wantEvents("00:05:30 ann 00:06:50 ann")
	})
}

func TestGuideResult(t *testing.T) {
	withGuide(t, func(ctx context.Context, r *rig, q *job.Queue) {
		type Bill struct{ Customer string }
		Invoice := job.Kind[Bill]{Name: "invoice"}
		render := func(b Bill) string { return b.Customer + ".pdf" }
		Invoice.Handle(q, func(ctx context.Context, j *job.Job[Bill]) error {
			file := render(j.Args)
			next, err := Mail.Record(q, Letter{To: j.Args.Customer, Text: file})
			if err != nil {
				return err
			}
			return j.Finish(ctx, file, next) // the result, and any number of records
		})
		r.runMail(q)

		ticket, err := Invoice.Enqueue(ctx, q, Bill{Customer: "ann"})
		check(err)
		file, err := job.Result[string](ctx, ticket) // waits, without polling
		check(err)
		kit.Eq(r, "file", file, "ann.pdf")
		kit.Advance(time.Second)
		r.wantEvents("00:00:00 annann.pdf")
	})
}

type Call struct{ Tenant, URL string }

var Webhook = job.Kind[Call]{Name: "webhook", Key: func(c Call) string { return c.Tenant }}

func enqueueCalls(r *rig, q *job.Queue, tenant string, n int) (last job.Ticket) {
	for range n {
		last = kit.Must(Webhook.Enqueue(r.Context(), q, Call{Tenant: tenant}))(r)
	}
	return last
}

func TestGuideFairness(t *testing.T) {
	withClient(t, func(ctx context.Context, r *rig, eng stream.Client) {
		q, err := job.Open(ctx, eng, job.Config{Name: "webhooks", Workers: 16, Queue: stream.QueueConfig{PerKey: 4}})
		check(err)
		Webhook.Handle(q, func(context.Context, *job.Job[Call]) error {
			time.Sleep(time.Second)
			return nil
		})
		for tenant := range 8 {
			enqueueCalls(r, q, fmt.Sprint(tenant), 40)
		}
		r.startQueue(q)
		kit.Advance(1500 * time.Millisecond)

		// Ahead of it are the 4 jobs of each busy tenant, and not their backlogs of 20 s.
		start := time.Now()
		check(enqueueCalls(r, q, "small", 1).Wait(ctx))
		if waited := time.Since(start); waited > 4*time.Second {
			r.Errorf("the small tenant has waited for %v", waited)
		}
	})
}

func TestGuideRateForEachTenant(t *testing.T) {
	withClient(t, func(ctx context.Context, r *rig, eng stream.Client) {
		q := kit.Must(job.Open(ctx, eng, job.Config{Name: "webhooks", Queue: stream.QueueConfig{PerKey: 1}}))(r)
		start := time.Now()
		deliver := func(_ context.Context, c Call) error {
			r.record(fmt.Sprint(c.Tenant, time.Since(start).Round(100*time.Millisecond)))
			return nil
		}
		var nextStart sync.Map // by tenant; with a PerKey of 1, only one job of a tenant gets here at a time
		Webhook.Handle(q, func(ctx context.Context, j *job.Job[Call]) error {
			if next, ok := nextStart.Load(j.Args.Tenant); ok && time.Now().Before(next.(time.Time)) {
				return stream.Snooze(time.Until(next.(time.Time)))
			}
			nextStart.Store(j.Args.Tenant, time.Now().Add(time.Second/5)) // 5 a second
			return deliver(ctx, j.Args)
		})
		r.startQueue(q)
		last := enqueueCalls(r, q, "a:", 4)
		kit.Advance(300 * time.Millisecond)
		enqueueCalls(r, q, "b:", 2)
		check(last.Wait(ctx))
		r.wantEvents("a:0s a:200ms b:300ms a:400ms b:500ms a:600ms")
	})
}

func TestGuideUrgentFirst(t *testing.T) {
	withClient(t, func(ctx context.Context, r *rig, eng stream.Client) {
		var Alert = job.Kind[Letter]{Name: "alert", Topic: "urgent"}

		q, err := job.Open(ctx, eng, job.Config{
			Name: "jobs", Queue: stream.QueueConfig{Topics: []string{"urgent", "jobs"}, Prioritize: true},
		})
		check(err)
		last := kit.Must(Mail.Enqueue(ctx, q, Letter{To: "ann"}))(r)
		kit.Must(Alert.Enqueue(ctx, q, Letter{To: "bob"}))(r)
		Alert.Handle(q, func(ctx context.Context, j *job.Job[Letter]) error { return r.send(ctx, j.Args) })
		r.runMail(q)
		check(last.Wait(ctx))
		r.wantEvents("00:00:00 bob 00:00:00 ann")
	})
}

func TestGuideDeadJobs(t *testing.T) {
	withGuide(t, func(ctx context.Context, r *rig, q *job.Queue) {
		eng := r.client
		Mail.Handle(q, func(context.Context, *job.Job[Letter]) error { return errors.New("timeout") })
		r.start()
		kit.Says(r, kit.Must(Mail.Enqueue(ctx, q, Letter{}))(r).Wait(ctx), job.ErrDead, "timeout")

		m := eng.Metrics().Queues["jobs"]
		fmt.Println(m.Ready, m.InWork, m.Waiting, m.Held, m.Scheduled, m.Dead) // Waiting: mostly for the end of a backoff
		fmt.Println(m.Oldest)                                                  // counts from the job's due time

		why, err := eng.Admin().Explain(ctx, "jobs") // for each partition, such as "no worker is free; 2 ready, ..."
		check(err)
		fmt.Println(why)
		kit.Eq(r, "dead", m.Dead, 1)

		dead := stream.JobFilter{States: []stream.JobState{stream.JobDead}, Error: "timeout"}
		for j, err := range q.Jobs().List(ctx, dead) {
			check(err)
			fmt.Printf("%s failed %d times: %s\n", j.Value, j.Attempts, j.LastError)
		}
		revived, err := q.Jobs().RunNow(ctx, dead)
		check(err)
		kit.Eq(r, "revived", revived, 1)
	})
}

func TestGuideManyJobs(t *testing.T) {
	withClient(t, func(ctx context.Context, r *rig, eng stream.Client) {
		q, err := job.Open(ctx, eng, job.Config{Name: "jobs"})
		check(err)
		var sent atomic.Int32
		Mail.Handle(q, func(context.Context, *job.Job[Letter]) error {
			sent.Add(1)
			return nil
		})
		streamtest.Go(r, q.Run)

		record, err := Mail.Record(q, Letter{To: "ann"})
		check(err)
		_, err = q.Producer().ProduceAll(ctx, []stream.Record{record, record}, nil)
		check(err)
		streamtest.WaitCaughtUp(r, eng, "jobs")
		kit.Eq(r, "sent", sent.Load(), 2)
	})
}

type Order struct{ ID string }

type Payment struct {
	Receipt    string
	IsDeclined bool
}

// guideShop stands for the services of the guide's checkout. An order's id says what goes wrong with it.
type guideShop struct {
	*rig
	tokens sync.Map // from a token to its call
}

func (s *guideShop) call(what, token string) {
	s.record(time.Now().UTC().Format("15:04 ") + what)
	if earlier, _ := s.tokens.LoadOrStore(token, what); earlier != what {
		s.Errorf("%q has the token of %q", what, earlier)
	}
}

func (s *guideShop) charge(_ context.Context, o Order, token string) (Payment, error) {
	s.call("charge "+o.ID, token)
	return Payment{Receipt: "r-" + o.ID, IsDeclined: o.ID == "poor"}, nil
}

func (s *guideShop) ship(_ context.Context, o Order, token string) (string, error) {
	s.call("ship "+o.ID, token)
	switch o.ID {
	case "heavy":
		return "", errBroken
	case "slow":
		return "", context.DeadlineExceeded
	}
	return "parcel-" + o.ID, nil
}

func (s *guideShop) refund(_ context.Context, p Payment, token string) (string, error) {
	s.call("refund "+p.Receipt, token)
	return "refunded", nil
}

var Checkout = job.Kind[Order]{Name: "checkout"}

func (s *guideShop) handleCheckout(q *job.Queue) {
	charge, shipOrRefund := s.charge, s.shipOrRefund
	Checkout.Handle(q, func(ctx context.Context, j *job.Job[Order]) error {
		payment, err := job.Try(ctx, "charge", job.Retry{}, func(ctx context.Context) (Payment, error) {
			return charge(ctx, j.Args, job.Token(ctx, "charge"))
		})
		if err != nil {
			return err
		}
		if payment.IsDeclined { // a value, since an error would be retried
			return j.Finish(ctx, "declined")
		}
		if err := job.Sleep(ctx, "grace", 2*time.Hour); err != nil {
			return err
		}
		return shipOrRefund(ctx, j, payment)
	})
}

func (s *guideShop) shipOrRefund(ctx context.Context, j *job.Job[Order], payment Payment) error {
	ship, refund := s.ship, s.refund
	result, err := job.Try(ctx, "ship", job.Retry{MaxAttempts: 3}, func(ctx context.Context) (string, error) {
		return ship(ctx, j.Args, job.Token(ctx, "ship"))
	})
	if failure, ok := errors.AsType[*job.StepError](err); ok && !failure.InDoubt {
		result, err = job.Try(ctx, "refund", job.Retry{}, func(ctx context.Context) (string, error) {
			return refund(ctx, payment, job.Token(ctx, "refund"))
		})
	}
	if err != nil {
		return err
	}
	return j.Finish(ctx, result)
}

func TestGuideSteps(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		(&guideShop{rig: r}).handleCheckout(r.q)
		r.start()
		for _, id := range []string{"poor", "fine", "heavy", "slow"} {
			kit.Must(Checkout.Enqueue(r.Context(), r.q, Order{ID: id}, stream.JobID(id)))(r)
			kit.Advance(10 * time.Minute)
		}
		r.wantResult("poor", "declined")
		r.wantResult("fine", "parcel-fine")
		r.wantResult("heavy", "refunded")
		_, err := job.ResultOf[string](r.Context(), r.q, "slow")
		kit.Says(r, err, job.ErrDead, "it may have had its effect")
		r.wantEvents("00:00 charge poor 00:10 charge fine 00:20 charge heavy 00:30 charge slow 02:10 ship fine " +
			"02:20 ship heavy 02:21 ship heavy 02:22 ship heavy 02:22 refund r-heavy 02:30 ship slow 02:31 ship slow 02:32 ship slow")
	})
}

func TestGuideApproval(t *testing.T) {
	withDaysRig(t, job.Config{}, func(r *rig) {
		ctx, q := r.Context(), r.q
		type Answer struct{ By string }
		Refund := job.Kind[Order]{Name: "refund"}
		Refund.Handle(q, func(ctx context.Context, j *job.Job[Order]) error {
			answer, err := job.Await[Answer](ctx, "approval", 72*time.Hour)
			if errors.Is(err, job.ErrNoSignal) {
				return j.Finish(ctx, "not approved")
			} else if err != nil {
				return err
			}
			return j.Finish(ctx, "approved by "+answer.By)
		})
		r.start()
		kit.Must(Refund.Enqueue(ctx, q, Order{}, stream.JobID("refund-8")))(r)
		kit.Must(Refund.Enqueue(ctx, q, Order{ID: "7"}, stream.JobID("refund-7")))(r)

		check(job.Signal(ctx, q, "refund-7", "approval", Answer{By: "ann"})) // at any time, from any goroutine
		r.wantResult("refund-7", "approved by ann")
		r.wantResult("refund-8", "not approved")
	})
}

func TestGuideChildren(t *testing.T) {
	withGuide(t, func(ctx context.Context, r *rig, q *job.Queue) {
		Album, Resize := job.Kind[[]string]{Name: "album"}, job.Kind[string]{Name: "resize"}
		var canReadPNG atomic.Bool
		Resize.Handle(q, func(ctx context.Context, j *textJob) error {
			if strings.HasSuffix(j.Args, ".png") && !canReadPNG.Load() {
				return stream.Reject(errBroken)
			}
			return j.Finish(ctx, "small-"+j.Args)
		})
		Album.Handle(q, func(ctx context.Context, j *job.Job[[]string]) error {
			var children []stream.Record
			for _, photo := range j.Args {
				child, err := Resize.Record(q, photo)
				if err != nil {
					return err
				}
				children = append(children, child)
			}
			outcomes, err := job.All[string](ctx, "resize", children...)
			if err != nil {
				return err
			}
			var thumbnails []string
			for i, outcome := range outcomes { // in the order of the records
				if outcome.Err != nil {
					return stream.Reject(fmt.Errorf("photo %s: %w", j.Args[i], outcome.Err))
				}
				thumbnails = append(thumbnails, outcome.Result)
			}
			return j.Finish(ctx, thumbnails)
		})
		r.start()
		ticket := kit.Must(Album.Enqueue(ctx, q, []string{"a.jpg", "b.png"}))(r)
		kit.Says(r, ticket.Wait(ctx), job.ErrDead, "photo b.png")

		canReadPNG.Store(true)
		kit.Eq(r, "revived", kit.Must(q.Jobs().RunNow(ctx, stream.JobFilter{States: []stream.JobState{stream.JobDead}}))(r), 2)
		kit.Eq(r, "result", kit.Must(job.Result[[]string](ctx, ticket))(r), []string{"small-a.jpg", "small-b.png"})
	})
}

func TestGuideProgress(t *testing.T) {
	withGuide(t, func(ctx context.Context, r *rig, q *job.Queue) {
		r.run(func(ctx context.Context, _ *textJob) error {
			_ = job.Progress(ctx, 40) // in the handler; any JSON value. An error does not fail the job
			return stream.Snooze(time.Hour)
		})
		r.enqueue("export-7")
		kit.Advance(time.Second)
		percent, ok, err := job.ProgressOf[int](ctx, q, "export-7")
		check(err)
		kit.Eq(r, "progress", []any{percent, ok}, []any{40, true})
	})
}
