// First is the first program of docs/tutorial.md.
package main

import (
	"context"
	"fmt"
	"log"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

type Letter struct{ To, Subject string }

var Mail = job.Kind[Letter]{Name: "mail"}

func main() {
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	eng, err := stream.Open("data", nil)
	if err != nil {
		return err
	}
	defer eng.Close()

	q, err := job.Open(ctx, eng, job.Config{Name: "mailer"})
	if err != nil {
		return err
	}
	ticket, err := Mail.Enqueue(ctx, q, Letter{To: "ann@example.com", Subject: "hello"})
	if err != nil {
		return err
	}
	fmt.Println("stored at offset", ticket.Offset)
	return nil
}
