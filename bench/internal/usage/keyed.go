package usage

import (
	"context"
	"errors"
	"sync"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/stream"
)

// Compute takes steps of a xorshift generator. Each needs the one before, and only a start of 0 leads to 0.
func Compute(x uint64, steps int) uint64 {
	for range steps {
		x ^= x << 13
		x ^= x >> 7
		x ^= x << 17
	}
	return x
}

// Keyed returns the event as a record whose key is its customer.
func (e Event) Keyed(topic string) *stream.Record {
	return &stream.Record{Topic: topic, Key: []byte(e.Customer), Value: e.JSON()}
}

// Release produces a row's events by their keys, in one transaction. So a system that runs already gets all at once, and does not
// share the cores with their producer. Release calls beforeCommit, and returns the last receipt of each partition.
func Release(
	ctx context.Context, c stream.Client, topic string, r catalog.Row, beforeCommit func(),
) (_ map[int32]stream.Receipt, err error) {
	producer, err := c.NewProducer(ctx, stream.ProducerConfig{TransactionalID: topic + "-input"})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, producer.Close(ctx)) }()
	txn, err := producer.Begin(ctx)
	if err != nil {
		return nil, err
	}

	var mu sync.Mutex
	last := map[int32]stream.Receipt{}
	note := func(receipt stream.Receipt, _ error) { // a record that fails also fails the commit
		mu.Lock()
		defer mu.Unlock()
		last[receipt.Partition] = receipt
	}
	for i := 0; i < r.Records && ctx.Err() == nil; i++ {
		txn.Produce(ctx, EventOf(r, i).Keyed(topic), note)
	}
	if err := producer.Flush(ctx); err != nil {
		return nil, err
	}
	beforeCommit()
	return last, txn.Commit(ctx)
}
