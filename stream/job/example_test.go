package job_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// openQueue returns a queue in memory. stream.Open gives an engine that lasts.
func openQueue(ctx context.Context) (*stream.Engine, *job.Queue) {
	eng, err := stream.OpenMemory(nil)
	check(err)
	q, err := job.Open(ctx, eng, job.Config{Name: "jobs", Workers: 8})
	check(err)
	return eng, q
}

// work runs the jobs until the engine is closed.
func work(ctx context.Context, q *job.Queue) {
	if err := q.Run(ctx); !errors.Is(err, stream.ErrClosed) {
		check(err)
	}
}

func Example() {
	type Letter struct{ To string }
	mail := job.Kind[Letter]{Name: "mail", MaxAttempts: 5, Timeout: time.Minute}

	ctx := context.Background()
	eng, err := stream.OpenMemory(nil)
	check(err)
	defer eng.Close()
	q, err := job.Open(ctx, eng, job.Config{Name: "jobs", Workers: 8})
	check(err)

	mail.Handle(q, func(ctx context.Context, j *job.Job[Letter]) error {
		fmt.Println("mail to", j.Args.To)
		return nil
	})
	go work(ctx, q)

	ticket, err := mail.Enqueue(ctx, q, Letter{To: "ann"})
	check(err)
	check(ticket.Wait(ctx))
	// Output: mail to ann
}

// The ticket of a duplicate leads to the job that has the id.
func ExampleResult() {
	ctx := context.Background()
	eng, q := openQueue(ctx)
	defer eng.Close()

	report := job.Kind[string]{Name: "report"}
	_, err := report.Enqueue(ctx, q, "first", stream.JobID("report-may"))
	check(err)
	ticket, err := report.Enqueue(ctx, q, "second", stream.JobID("report-may"))
	check(err)

	report.Handle(q, func(ctx context.Context, j *job.Job[string]) error { return j.Finish(ctx, j.Args+".pdf") })
	go work(ctx, q)
	file, err := job.Result[string](ctx, ticket)
	fmt.Println(ticket.Duplicate, file, err)
	// Output: true first.pdf <nil>
}

func ExampleJob_Finish() {
	ctx := context.Background()
	eng, q := openQueue(ctx)
	defer eng.Close()

	invoice, mail := job.Kind[int]{Name: "invoice"}, job.Kind[string]{Name: "mail"}
	invoice.Handle(q, func(ctx context.Context, j *job.Job[int]) error {
		next, err := mail.Record(q, fmt.Sprintf("invoice-%d.pdf", j.Args), stream.JobID("mail-7"))
		if err != nil {
			return err
		}
		return j.Finish(ctx, nil, next) // both, or neither
	})
	mail.Handle(q, func(ctx context.Context, j *job.Job[string]) error { return j.Finish(ctx, "sent "+j.Args) })
	go work(ctx, q)

	ticket, err := invoice.Enqueue(ctx, q, 7)
	check(err)
	check(ticket.Wait(ctx))
	fmt.Println(job.ResultOf[string](ctx, q, "mail-7"))
	// Output: sent invoice-7.pdf <nil>
}

// The first step runs once, although the handler runs again for the retry of the second. That one fails for good.
func ExampleTry() {
	ctx := context.Background()
	eng, q := openQueue(ctx)
	defer eng.Close()

	order := job.Kind[int]{Name: "order", Backoff: func(int) time.Duration { return 0 }}
	order.Handle(q, func(ctx context.Context, j *job.Job[int]) error {
		receipt, err := job.Try(ctx, "charge", job.Retry{}, func(context.Context) (string, error) {
			fmt.Println("charging", j.Args)
			return "r-1", nil
		})
		if err != nil {
			return err
		}
		parcel, err := job.Try(ctx, "ship", job.Retry{MaxAttempts: 2}, func(context.Context) (string, error) {
			fmt.Println("shipping")
			return "", errors.New("no van")
		})
		if failure, ok := errors.AsType[*job.StepError](err); ok && !failure.InDoubt {
			return j.Finish(ctx, "refund "+receipt+": "+failure.Message)
		} else if err != nil {
			return err
		}
		return j.Finish(ctx, parcel)
	})
	go work(ctx, q)

	ticket, err := order.Enqueue(ctx, q, 500)
	check(err)
	fmt.Println(job.Result[string](ctx, ticket))
	// Output:
	// charging 500
	// shipping
	// shipping
	// refund r-1: no van <nil>
}

func ExampleAwait() {
	ctx := context.Background()
	eng, q := openQueue(ctx)
	defer eng.Close()

	refund := job.Kind[int]{Name: "refund"}
	refund.Handle(q, func(ctx context.Context, j *job.Job[int]) error {
		approved, err := job.Await[bool](ctx, "approval", 72*time.Hour)
		if err != nil && !errors.Is(err, job.ErrNoSignal) {
			return err
		}
		return j.Finish(ctx, approved)
	})
	go work(ctx, q)

	ticket, err := refund.Enqueue(ctx, q, 500, stream.JobID("refund-7"))
	check(err)
	check(job.Signal(ctx, q, "refund-7", "approval", true))
	fmt.Println(job.Result[bool](ctx, ticket))
	// Output: true <nil>
}

func ExampleAll() {
	ctx := context.Background()
	eng, q := openQueue(ctx)
	defer eng.Close()

	album, resize := job.Kind[[]string]{Name: "album"}, job.Kind[string]{Name: "resize", MaxAttempts: 1}
	resize.Handle(q, func(ctx context.Context, j *job.Job[string]) error {
		if j.Args == "notes.txt" {
			return errors.New("not a picture")
		}
		return j.Finish(ctx, "small-"+j.Args)
	})
	album.Handle(q, func(ctx context.Context, j *job.Job[[]string]) error {
		var children []stream.Record
		for _, file := range j.Args {
			child, err := resize.Record(q, file)
			if err != nil {
				return err
			}
			children = append(children, child)
		}
		outcomes, err := job.All[string](ctx, "resize", children...)
		for _, outcome := range outcomes {
			fmt.Printf("%q %v\n", outcome.Result, outcome.Err)
		}
		return err
	})
	go work(ctx, q)

	ticket, err := album.Enqueue(ctx, q, []string{"cat.jpg", "notes.txt"})
	check(err)
	check(ticket.Wait(ctx))
	// Output:
	// "small-cat.jpg" <nil>
	// "" child "resize/00001": the job is dead: not a picture
}
