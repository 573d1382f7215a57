package job_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/backendtest"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// This file runs the code of docs/guides/queue.md.

type Letter struct{ To, Text string }

var Mail = job.Kind[Letter]{Name: "mail", MaxAttempts: 5, Timeout: time.Minute}

// withGuide runs fn in virtual time. r.q is the queue "jobs", with the defaults.
func withGuide(t *testing.T, fn func(ctx context.Context, r *rig, q *job.Queue)) {
	withRig(t, job.Config{}, func(r *rig) { fn(r.Context(), r, r.q) })
}

// withClient is withGuide for code that opens its own queue.
func withClient(t *testing.T, fn func(ctx context.Context, r *rig, eng stream.Client)) {
	backendtest.Each(t, func(t *testing.T, kind backendtest.Kind) {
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
		q, err := job.Open(ctx, eng, job.Config{Name: "webhooks", Workers: 16, Queue: stream.QueueConfig{RatePerKey: 5}})
		check(err)
		start := time.Now()
		Webhook.Handle(q, func(_ context.Context, j *job.Job[Call]) error {
			r.record(fmt.Sprint(j.Args.Tenant, time.Since(start).Round(100*time.Millisecond)))
			time.Sleep(2 * time.Second) // a slow call does not lower the rate
			return nil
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

// The default attempts last about 1.9 hours, and 80 last about three days.
func TestGuideAttempts(t *testing.T) {
	for attempts, want := range map[int]time.Duration{0: 114 * time.Minute, 80: 3 * day} {
		withDaysRig(t, job.Config{}, func(r *rig) {
			r.config.Queue = stream.QueueConfig{MaxAttempts: attempts}
			r.open()
			began := time.Now()
			r.run(func(context.Context, *textJob) error { return errBroken })
			kit.Is(r, r.enqueue("a").Wait(r.Context()), job.ErrDead)
			if share := float64(time.Since(began)) / float64(want); share < 0.8 || share > 1.21 {
				r.Errorf("%d attempts have lasted %v", attempts, time.Since(began))
			}
		})
	}
}
