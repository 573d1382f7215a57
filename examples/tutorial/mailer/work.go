package main

import (
	"context"
	"errors"
	"log"
	"strings"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// work hands each job to send, until ctx ends.
func work(ctx context.Context, client stream.Client, send func(to string) error) error {
	queue, err := client.NewQueue(ctx, stream.QueueConfig{
		Group: "mailer", Topics: []string{"mails"}, Workers: 4, MaxAttempts: 3,
		PerKey:      1,              // the jobs of one key run in order
		DedupWindow: 24 * time.Hour, // an id is remembered for so long after its job is done
	})
	if err != nil {
		return err
	}
	return queue.Run(ctx, func(ctx context.Context, job *stream.Delivery) error {
		to := string(job.Value)
		if !strings.Contains(to, "@") {
			return stream.Reject(errors.New("not an address")) // no retry can help
		}
		log.Printf("sending to %q, attempt %d", to, job.Attempt)
		return send(to) // nil: done; an error: try again later
	})
}

// send stands for a slow mail server.
func send(to string) error {
	time.Sleep(2 * time.Second)
	if strings.HasSuffix(to, ".invalid") {
		return errors.New("no such host")
	}
	log.Printf("sent to %q", to)
	return nil
}
