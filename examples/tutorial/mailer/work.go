package main

import (
	"context"
	"errors"
	"log"
	"strings"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

type Letter struct{ To, Subject string }

var (
	Mail   = job.Kind[Letter]{Name: "mail", MaxAttempts: 3, Key: func(l Letter) string { return l.To }}
	Signup = job.Kind[string]{Name: "signup"}
)

// openQueue returns the queue with its handlers.
func openQueue(ctx context.Context, client stream.Client, send func(Letter, string) (string, error)) (*job.Queue, error) {
	q, err := job.Open(ctx, client, job.Config{Name: "mailer", Workers: 4, Queue: stream.QueueConfig{
		PerKey:      1,              // the jobs of one key run in order
		DedupWindow: 24 * time.Hour, // an id stays taken for so long after its job is done
	}})
	if err != nil {
		return nil, err
	}

	Mail.Handle(q, func(ctx context.Context, j *job.Job[Letter]) error {
		if !strings.Contains(j.Args.To, "@") {
			return stream.Reject(errors.New("not an address")) // no retry can help
		}
		log.Printf("sending to %q, attempt %d", j.Args.To, j.Attempt)
		receipt, err := send(j.Args, j.Token())
		if err != nil {
			return err // try again later
		}
		return j.Finish(ctx, receipt) // done; a job without a result just returns nil
	})

	Signup.Handle(q, func(ctx context.Context, j *job.Job[string]) error {
		_, err := job.Try(ctx, "ask", job.Retry{}, func(ctx context.Context) (string, error) {
			return send(Letter{To: j.Args, Subject: "please confirm"}, job.Token(ctx, "ask"))
		})
		if err != nil {
			return err
		}
		name, err := job.Await[string](ctx, "confirmed", 72*time.Hour)
		if errors.Is(err, job.ErrNoSignal) {
			return j.Finish(ctx, "expired")
		} else if err != nil {
			return err
		}
		welcome, err := Mail.Record(q, Letter{To: j.Args, Subject: "welcome, " + name})
		if err != nil {
			return err
		}
		return j.Finish(ctx, "confirmed", welcome)
	})
	return q, nil
}

// send stands for a slow mail server. A real one would drop a mail whose token it has seen.
func send(l Letter, token string) (receipt string, err error) {
	time.Sleep(2 * time.Second)
	if strings.HasSuffix(l.To, ".invalid") {
		return "", errors.New("no such host")
	}
	log.Printf("sent %q to %q, token %s", l.Subject, l.To, token)
	return "delivered to " + l.To, nil
}
