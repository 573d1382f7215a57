package stream_test

// These are the examples of docs/guides/consuming.md.

import (
	"context"
	"errors"
	"fmt"
	"log"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// consumeOrders calls handle for each order, until ctx ends or handle fails.
func consumeOrders(ctx context.Context, eng *stream.Engine, handle func(stream.Record) error) error {
	c, err := eng.NewConsumer(ctx, stream.ConsumerConfig{Group: "billing", Topics: []string{"orders"}})
	if err != nil {
		return err
	}
	defer c.Close(ctx) // commits, and leaves the group

	for r, err := range c.Records(ctx) { // until ctx ends
		if err != nil {
			log.Print(err)
			continue
		}
		if err := handle(r); err != nil {
			return err // r is not committed, so the next run starts with it
		}
	}
	return ctx.Err()
}

// A group's next run starts with the record on which the last run failed.
func ExampleConsumer_restart() {
	ctx := context.Background()
	eng := memory()
	defer eng.Close()
	produce(eng, "tea", "rice")

	for run := range 2 {
		err := consumeOrders(ctx, eng, func(r stream.Record) error {
			fmt.Printf("run %d: %s\n", run, r.Value)
			if string(r.Value) == "rice" {
				return errors.New("sold out")
			}
			return nil
		})
		fmt.Println(err)
	}
	// Output:
	// run 0: tea
	// run 0: rice
	// sold out
	// run 1: rice
	// sold out
}

// Handle records in slices, and commit after each slice.
func ExampleConsumer_batches() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	eng := memory()
	defer eng.Close()
	produce(eng, "tea", "rice", "milk")
	insert := func(records []stream.Record) error {
		fmt.Println("inserting", len(records), "rows")
		stop() // a service would keep running
		return nil
	}

	c, err := eng.NewConsumer(ctx, stream.ConsumerConfig{Group: "search", Topics: []string{"orders"}, ManualCommit: true})
	check(err)
	defer c.Close(ctx)

	for records, err := range c.Batches(ctx, 500, 10*time.Millisecond) { // up to 500 records, gathered for up to 10 ms
		if err != nil {
			log.Print(err)
			continue
		}
		check(insert(records))
		if err := c.Commit(context.WithoutCancel(ctx)); err != nil {
			log.Print(err) // the records may be delivered again
		}
	}

	committed, err := c.Committed(context.Background())
	check(err)
	fmt.Println("committed", committed[stream.TopicPartition{Topic: "orders"}].Offset)
	// Output:
	// inserting 3 rows
	// committed 3
}

// Copy a record that can never be handled to a dead-letter topic, and continue.
func ExampleConsumer_deadLetter() {
	ctx := context.Background()
	eng := memory()
	defer eng.Close()
	_, err := eng.Admin().EnsureTopic(ctx, "orders.dead", stream.TopicConfig{})
	check(err)
	p, err := eng.NewProducer(ctx, stream.ProducerConfig{})
	check(err)
	produce(eng, "twelve", "12")
	errDone := errors.New("done")
	charge := func(amount int) error {
		fmt.Println("charging", amount)
		return errDone // ends the example's loop
	}

	handle := func(r stream.Record) error {
		amount, err := strconv.Atoi(string(r.Value))
		if err != nil { // no retry can help
			_, err = p.ProduceSync(ctx, &stream.Record{Topic: "orders.dead", Key: r.Key, Value: r.Value})
			return err // nil once the copy is stored
		}
		return charge(amount)
	}

	if err := consumeOrders(ctx, eng, handle); !errors.Is(err, errDone) {
		log.Fatal(err)
	}
	printCommitted(eng, "orders.dead")
	// Output:
	// charging 12
	// twelve
}

// Read one partition without a group, from an offset and then from a time.
func ExampleConsumer_seek() {
	ctx := context.Background()
	eng := memory()
	defer eng.Close()
	produce(eng, "tea", "rice", "milk")

	c, err := eng.NewConsumer(ctx, stream.ConsumerConfig{Reset: stream.ResetEarliest})
	check(err)
	defer c.Close(ctx)
	tp := stream.TopicPartition{Topic: "orders", Partition: 0}
	check(c.Assign(tp))

	check(c.Seek(tp, 2)) // the next record has offset 2
	records, err := c.Poll(ctx, 100)
	check(err)
	fmt.Println(len(records), "from offset", records[0].Offset)

	check(c.SeekToTime(ctx, time.Now().Add(-time.Hour))) // in all assigned partitions
	records, err = c.Poll(ctx, 100)
	check(err)
	fmt.Println(len(records), "from offset", records[0].Offset)
	// Output:
	// 1 from offset 2
	// 3 from offset 0
}

// Make a stopped group read the last day again, and look at its lag.
func ExampleAdmin_resetOffsets() {
	ctx := context.Background()
	eng := memory()
	defer eng.Close()
	produce(eng, "tea", "rice", "milk")
	check(eng.Admin().SetOffsets(ctx, "billing", stream.Offsets{{Topic: "orders"}: {Offset: 3}}))

	_, err := eng.Admin().ResetOffsets(ctx, "billing", stream.ToTime(time.Now().Add(-24*time.Hour)))
	check(err)

	groups, err := eng.Admin().Groups(ctx, "billing")
	check(err)
	for tp, lag := range groups[0].Lag {
		fmt.Println(tp, "is", lag.Records, "records behind")
	}
	// Output: orders-0 is 3 records behind
}

// A paused partition returns no records, and keeps its position.
func ExampleConsumer_pause() {
	ctx := context.Background()
	eng := memory()
	defer eng.Close()
	produce(eng, "tea", "rice")
	c, err := eng.NewConsumer(ctx, stream.ConsumerConfig{Topics: []string{"orders"}, Reset: stream.ResetEarliest, MaxWait: -1})
	check(err)

	c.Pause(c.Assignment()...)
	records, err := c.Poll(ctx, 100) // returns no records
	check(err)
	c.Resume(c.Paused()...)

	fmt.Println(len(records))
	records, err = c.Poll(ctx, 100)
	check(err)
	fmt.Println(len(records))
	// Output:
	// 0
	// 2
}

// partitionCounts counts the records of each partition that a member owns.
type partitionCounts map[stream.TopicPartition]int

func (m partitionCounts) Assigned(tps []stream.TopicPartition) {
	for _, tp := range tps {
		m[tp] = 0
	}
}

func (m partitionCounts) Revoked(tps []stream.TopicPartition) { m.Lost(tps) } // the last chance to commit

func (m partitionCounts) Lost(tps []stream.TopicPartition) {
	for _, tp := range tps {
		delete(m, tp)
	}
}

// A listener keeps state for the partitions that its member owns.
func ExampleRebalanceListener() {
	ctx := context.Background()
	eng := memory()
	defer eng.Close()
	produce(eng, "tea", "rice")

	counts := partitionCounts{}
	c, err := eng.NewConsumer(ctx, stream.ConsumerConfig{
		Group: "billing", Topics: []string{"orders"}, Listener: counts,
	})
	check(err)
	records, err := c.Poll(ctx, 100)
	check(err)
	for _, r := range records {
		counts[stream.TopicPartition{Topic: r.Topic, Partition: r.Partition}]++
	}
	fmt.Println(counts)
	check(c.Close(ctx))
	fmt.Println(counts)
	// Output:
	// map[orders-0:2]
	// map[]
}
