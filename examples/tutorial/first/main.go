// First is the first program of docs/tutorial.md.
package main

import (
	"context"
	"fmt"
	"log"

	"github.com/runnelmq/runnel/stream"
)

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

	if _, err := eng.Admin().EnsureTopic(ctx, "mails", stream.TopicConfig{}); err != nil {
		return err
	}
	producer, err := eng.NewProducer(ctx, stream.ProducerConfig{})
	if err != nil {
		return err
	}
	receipt, err := producer.ProduceSync(ctx, &stream.Record{Topic: "mails", Value: []byte("ann@example.com")})
	if err != nil {
		return err
	}
	fmt.Println("stored at offset", receipt.Offset)
	return nil
}
