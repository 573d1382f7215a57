package stream_test

import (
	"context"
	"fmt"

	"github.com/runnelmq/runnel/stream"
)

// A producer stores a record, and a consumer group reads it.
func Example_stream() {
	ctx := context.Background()
	eng := memory()
	defer eng.Close()

	p, err := eng.NewProducer(ctx, stream.ProducerConfig{})
	check(err)
	_, err = p.ProduceSync(ctx, &stream.Record{Topic: "orders", Key: []byte("ann"), Value: []byte("2 apples")})
	check(err)

	c, err := eng.NewConsumer(ctx, stream.ConsumerConfig{Group: "billing", Topics: []string{"orders"}})
	check(err)
	records, err := c.Poll(ctx, 100)
	check(err)
	fmt.Printf("%s orders %s\n", records[0].Key, records[0].Value)
	check(c.Commit(ctx)) // the group's next reader starts after these records
	// Output: ann orders 2 apples
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
