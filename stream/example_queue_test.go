package stream_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/runnelmq/runnel/stream"
)

func ExampleEngine_NewQueue() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	eng := memory() // has the topic "orders"
	defer eng.Close()
	order(eng, "tea")

	q, err := eng.NewQueue(ctx, stream.QueueConfig{
		Group: "shipping", Topics: []string{"orders"}, Workers: 8,
		Backoff: func(attempt int) time.Duration { return time.Duration(attempt) * time.Millisecond },
	})
	if err != nil {
		log.Fatal(err)
	}
	err = q.Run(ctx, func(_ context.Context, d *stream.Delivery) error {
		fmt.Printf("shipping %s, attempt %d\n", d.Value, d.Attempt)
		if d.Attempt == 1 {
			return errors.New("the van is full") // the job comes again after the backoff
		}
		stop() // a service would keep running
		return nil
	})
	fmt.Println(err)
	// Output:
	// shipping tea, attempt 1
	// shipping tea, attempt 2
	// context canceled
}

func ExampleJobs() {
	check := func(err error) {
		if err != nil {
			log.Fatal(err)
		}
	}
	ctx := context.Background()
	eng, err := stream.OpenMemory(&stream.Options{AutoCreate: &stream.TopicConfig{}})
	check(err)
	defer eng.Close()
	p, err := eng.NewProducer(ctx, stream.ProducerConfig{})
	check(err)
	_, err = eng.NewQueue(ctx, stream.QueueConfig{Group: "pool", Topics: []string{"jobs"}})
	check(err)

	_, err = p.ProduceSync(ctx, &stream.Record{
		Topic: "jobs", Value: []byte("remind ann"),
		Headers: []stream.Header{stream.JobID("reminder-17"), stream.NotBefore(time.Now().Add(2 * time.Hour))},
	})
	check(err)

	jobs := eng.Jobs("pool")
	job, err := jobs.Get(ctx, "reminder-17") // or ErrUnknownJob
	check(err)
	fmt.Println(job.State, job.Attempts) // also Due, LastError and the record

	n, err := jobs.Cancel(ctx, stream.JobFilter{ID: "reminder-17"})
	check(err)
	fmt.Println(n, "cancelled")
	// Output:
	// scheduled 0
	// 1 cancelled
}

func ExampleSnooze() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	eng := memory() // has the topic "orders"
	defer eng.Close()
	order(eng, "tea")
	q, err := eng.NewQueue(ctx, stream.QueueConfig{Group: "shipping", Topics: []string{"orders"}})
	if err != nil {
		log.Fatal(err)
	}

	answers := []error{stream.Snooze(time.Millisecond), stream.RetryAfter(time.Millisecond, errors.New("no van")), nil}
	fmt.Println(q.Run(ctx, func(_ context.Context, d *stream.Delivery) error {
		fmt.Println("attempt", d.Attempt)
		answer := answers[0]
		answers = answers[1:]
		if answer == nil {
			stop() // ends the example
		}
		return answer
	}))
	// Output:
	// attempt 1
	// attempt 1
	// attempt 2
	// context canceled
}

func ExampleTypedHandler() {
	check := func(err error) {
		if err != nil {
			log.Fatal(err)
		}
	}
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	eng, err := stream.OpenMemory(&stream.Options{AutoCreate: &stream.TopicConfig{}})
	check(err)
	defer eng.Close()
	p, err := eng.NewProducer(ctx, stream.ProducerConfig{})
	check(err)
	q, err := eng.NewQueue(ctx, stream.QueueConfig{Group: "mailer", Topics: []string{"mails"}})
	check(err)
	_, err = p.ProduceSync(ctx, &stream.Record{Topic: "mails", Value: []byte("not JSON")})
	check(err)
	send := func(_ context.Context, to string) error {
		fmt.Println("mail to", to)
		stop() // ends the example
		return nil
	}

	type Mail struct{ To string }
	type Job = stream.TypedRecord[[]byte, Mail]
	keys, values := stream.BytesCodec(), stream.JSONCodec[Mail]()

	_, err = stream.NewTypedProducer(p, keys, values).ProduceSync(ctx, &Job{Topic: "mails", Value: Mail{To: "ann"}})
	check(err)
	err = q.Run(ctx, stream.TypedHandler(keys, values, func(ctx context.Context, _ *stream.Delivery, j Job) error {
		return send(ctx, j.Value.To)
	}))

	fmt.Println(err)
	dead := stream.JobFilter{States: []stream.JobState{stream.JobDead}}
	for d, err := range eng.Jobs("mailer").List(context.Background(), dead) {
		check(err)
		fmt.Printf("dead after %d attempt: %s\n", d.Attempts, d.Value)
	}
	// Output:
	// mail to ann
	// context canceled
	// dead after 1 attempt: not JSON
}

type traceKey struct{}
type tracing struct{}

func (tracing) OnConsume([]stream.Record) {}
func (tracing) OnCommit(stream.Offsets)   {}

func (tracing) OnHandle(ctx context.Context, d *stream.Delivery) (context.Context, func(error)) {
	for _, h := range d.Headers {
		if h.Key == "traceparent" {
			ctx = context.WithValue(ctx, traceKey{}, string(h.Value)) // start the span here
		}
	}
	return ctx, func(err error) { fmt.Println(ctx.Value(traceKey{}), "attempt", d.Attempt, "ended:", err) }
}

func ExampleHandlerInterceptor() {
	check := func(err error) {
		if err != nil {
			log.Fatal(err)
		}
	}
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	eng, err := stream.OpenMemory(&stream.Options{AutoCreate: &stream.TopicConfig{}})
	check(err)
	defer eng.Close()
	p, err := eng.NewProducer(ctx, stream.ProducerConfig{})
	check(err)
	config := stream.QueueConfig{Group: "mailer", Topics: []string{"mails"}}
	config.Backoff = func(int) time.Duration { return 0 }

	trace := stream.Header{Key: "traceparent", Value: []byte("trace-1")} // from the request's span
	_, err = p.ProduceSync(ctx, &stream.Record{Topic: "mails", Headers: []stream.Header{trace}})
	check(err)
	config.Interceptors = []stream.ConsumerInterceptor{tracing{}}
	q, err := eng.NewQueue(ctx, config)
	check(err)

	fmt.Println(q.Run(ctx, func(ctx context.Context, d *stream.Delivery) error {
		if d.Attempt == 1 {
			return errors.New("mail server is down")
		}
		fmt.Println("sending in", ctx.Value(traceKey{}))
		stop() // ends the example
		return nil
	}))
	// Output:
	// trace-1 attempt 1 ended: mail server is down
	// sending in trace-1
	// trace-1 attempt 2 ended: <nil>
	// context canceled
}
