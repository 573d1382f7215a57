package stream_test

// These are the examples of docs/guides/transactions.md.

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"log"
	"net"
	"strconv"
	"testing"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// memoryWith returns an engine with the topic "orders" and these topics.
func memoryWith(topics ...string) *stream.Engine {
	eng := memory()
	for _, topic := range topics {
		_, err := eng.Admin().EnsureTopic(context.Background(), topic, stream.TopicConfig{})
		check(err)
	}
	return eng
}

// Write to two topics, all or nothing.
func ExampleTxn_transfer() {
	ctx := context.Background()
	eng := memoryWith("checking", "savings")
	defer eng.Close()

	p, err := eng.NewProducer(ctx, stream.ProducerConfig{TransactionalID: "transfers"})
	check(err)
	tx, err := p.Begin(ctx)
	check(err)
	// No callback is needed: if a record fails, Commit fails.
	tx.Produce(ctx, &stream.Record{Topic: "checking", Key: []byte("ann"), Value: []byte("-10")}, nil)
	tx.Produce(ctx, &stream.Record{Topic: "savings", Key: []byte("ann"), Value: []byte("+10")}, nil)
	err = tx.Commit(ctx)
	if stream.NeedsAbort(err) {
		check(tx.Abort(ctx))
	}
	check(err)

	printCommitted(eng, "checking")
	printCommitted(eng, "savings")
	// Output:
	// -10
	// +10
}

// makeBill turns an order, which is a number of cups, into a bill. It fails on other text, and panics on 0.
func makeBill(order []byte) ([]byte, error) {
	cups, err := strconv.Atoi(string(order))
	if err != nil {
		return nil, err
	}
	return fmt.Appendf(nil, "%d cups of %d ml", cups, 1000/cups), nil
}

// A record on which the function fails ends each run of Process, until the group's offset is moved past the record.
func ExampleEngine_Process_skip() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	eng := memoryWith("bills")
	defer eng.Close()
	produce(eng, "2", "many", "4")

	config := stream.ProcessConfig{
		Producer: stream.ProducerConfig{TransactionalID: "biller-1"},
		Consumer: stream.ConsumerConfig{Group: "billing", Topics: []string{"orders"}},
	}
	billOrders := func(ctx context.Context, tx stream.Txn, records []stream.Record) error {
		for _, r := range records {
			bill, err := makeBill(r.Value)
			if err != nil {
				return err // aborts the transaction, and ends Process
			}
			tx.Produce(ctx, &stream.Record{Topic: "bills", Key: r.Key, Value: bill}, nil)
		}
		return nil // commits the bills and the offsets
	}
	err := eng.Process(ctx, config, billOrders) // until ctx ends, or an error is permanent
	fmt.Println(err)

	config.MaxRecords = 1 // commits the records before the bad one
	fmt.Println(eng.Process(ctx, config, billOrders))

	bad := stream.TopicPartition{Topic: "orders", Partition: 0}
	check(eng.Admin().SetOffsets(ctx, "billing", stream.Offsets{bad: {Offset: 2}})) // skips offset 1

	config.OnTxnEnd = func(stream.TxnOutcome) { stop() } // a service would keep running
	fmt.Println(eng.Process(ctx, config, billOrders))
	printCommitted(eng, "bills")
	// Output:
	// strconv.Atoi: parsing "many": invalid syntax
	// strconv.Atoi: parsing "many": invalid syntax
	// context canceled
	// 2 cups of 500 ml
	// 4 cups of 250 ml
}

// Send the records that fail or panic to a dead-letter topic, in the same transaction as the other output.
func ExampleEngine_Process_deadLetter() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	eng := memoryWith("bills", "orders.dead")
	defer eng.Close()
	produce(eng, "2", "many", "0", "4")
	config := stream.ProcessConfig{
		Producer: stream.ProducerConfig{TransactionalID: "biller-1"},
		Consumer: stream.ConsumerConfig{Group: "billing", Topics: []string{"orders"}},
		OnTxnEnd: func(stream.TxnOutcome) { stop() }, // a service would keep running
	}

	tryBill := func(order []byte) (bill []byte, err error) {
		defer func() {
			if v := recover(); v != nil {
				err = fmt.Errorf("panic: %v", v)
			}
		}()
		return makeBill(order)
	}
	err := eng.Process(ctx, config, func(ctx context.Context, tx stream.Txn, records []stream.Record) error {
		for _, r := range records {
			bill, err := tryBill(r.Value)
			if err != nil {
				reason := fmt.Appendf(nil, "%s-%d offset %d: %v", r.Topic, r.Partition, r.Offset, err)
				headers := append(r.Headers, stream.Header{Key: "error", Value: reason})
				tx.Produce(ctx, &stream.Record{Topic: "orders.dead", Key: r.Key, Value: r.Value, Headers: headers}, nil)
				continue
			}
			tx.Produce(ctx, &stream.Record{Topic: "bills", Key: r.Key, Value: bill}, nil)
		}
		return nil
	})

	if !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}
	printCommitted(eng, "bills")
	printCommitted(eng, "orders.dead")
	// Output:
	// 2 cups of 500 ml
	// 4 cups of 250 ml
	// many
	// 0
}

// storeThroughOutages wraps store as the guide advises.
func storeThroughOutages(store func(context.Context, []stream.Record) error) func(context.Context, []stream.Record) error {
	return func(ctx context.Context, records []stream.Record) error {
		if err := store(ctx, records); err != nil { // your database
			_, isNetwork := errors.AsType[net.Error](err) // includes the timeout of a request
			if isNetwork || errors.Is(err, driver.ErrBadConn) || ctx.Err() != nil {
				return stream.RetryAfter(time.Second, err)
			}
			return err
		}
		return nil
	}
}

func TestGuideCarriesProcessThroughAnOutage(t *testing.T) {
	for name, errOutage := range map[string]error{
		"connect":         &net.OpError{Op: "dial", Err: errors.New("connection timed out")},
		"own timeout":     context.DeadlineExceeded,
		"lost connection": driver.ErrBadConn,
	} {
		t.Run(name, func(t *testing.T) { testOutage(t, errOutage) })
	}
}

// For three hours, each request fails with errOutage after two minutes. Only a retriable error carries Process through that.
func testOutage(t *testing.T, errOutage error) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		backAt := time.Now().Add(3 * time.Hour)
		store := func(ctx context.Context, _ []stream.Record) error {
			if time.Now().After(backAt) {
				return nil
			}
			select {
			case <-ctx.Done():
				return ctx.Err()
			case <-time.After(2 * time.Minute):
				return errOutage
			}
		}
		config := stream.ProcessConfig{
			Producer: stream.ProducerConfig{TransactionalID: "biller"},
			Consumer: stream.ConsumerConfig{Group: "billing", Topics: []string{"orders"}},
		}
		process := func(ctx context.Context, store func(context.Context, []stream.Record) error) error {
			return eng.Process(ctx, config, func(ctx context.Context, tx stream.Txn, records []stream.Record) error {
				tx.Produce(ctx, &stream.Record{Topic: "bills", Value: records[0].Value}, nil) // starts TransactionTimeout
				return store(ctx, records)
			})
		}
		streamtest.Produce(t, eng, "orders", "tea")
		streamtest.Produce(t, eng, "bills", "earlier")

		if err := process(t.Context(), store); !errors.Is(err, errOutage) {
			t.Fatalf("with ctx.Err() alone, Process has returned %v", err)
		}

		streamtest.Go(t, func(ctx context.Context) error { return process(ctx, storeThroughOutages(store)) })
		time.Sleep(time.Until(backAt))
		streamtest.WaitCaughtUp(t, eng, "billing")
		streamtest.RequireValues(t, streamtest.ReadAll(t, eng, "bills"), "earlier", "tea")
	})
}
