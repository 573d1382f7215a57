// Package farclient measures Kafka clients with their default settings, behind a link with a delay and a bandwidth.
//
//	go run -C bench/peers . -kafka HOST:PORT -run ^link/
//
// Besides the rows of the manual, that has rows with larger batches, and with one partition. Runnel's producer starts later than
// franz-go's, because it first reads the topic's limits, confirms the topic and measures the link.
package farclient

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/internal/test/slowlink"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

// A Client is one side of the comparison. Its functions connect, and work until they are done or ctx ends.
type Client struct {
	produce func(ctx context.Context, to route, b *backlog, acknowledge func(error)) error
	consume func(ctx context.Context, from route, c *checker) error
}

// route is the way to a topic.
type route struct {
	address, topic string
	dial           slowlink.DialFunc // nil: without the link
}

// Measure does a row of catalog.Link. The time includes connecting. After limit, only what has arrived by then counts.
func (c Client) Measure(ctx context.Context, r catalog.Row, config store.Config, limit time.Duration) (harness.Sample, error) {
	near := route{address: config.Address, topic: config.Name()}
	b := newBacklog(r.Records, r.Size)
	if err := prepare(ctx, near, r, b); err != nil {
		return nil, err
	}
	link := slowlink.New(nil, slowlink.Config{Rate: r.Link.Rate, RoundTrip: r.Link.RoundTrip})
	defer link.Close()
	far := near
	far.dial = link.Dial

	work := c.timeProducer
	if r.Link.Consumes() {
		work = c.timeConsumer
	}
	records, took, err := work(ctx, far, b, limit)
	if err != nil {
		return nil, err
	}
	rate := float64(records) / took.Seconds()
	sample := harness.Sample{harness.Rate: rate, harness.Seconds: took.Seconds(), harness.Verified: float64(records)}
	size := store.KeySize + r.Size
	if r.Link.Rate > 0 {
		sample[harness.LinkShare] = 8 * float64(size) * rate / float64(r.Link.Rate)
	}
	up, down := link.Traffic()
	sample.SetRatio(harness.SentPerByte, up+down, int64(records*size))
	return sample, ctx.Err()
}

// prepare creates the topic. For a consumer it stores the backlog, a batch in each partition in turn.
func prepare(ctx context.Context, near route, r catalog.Row, b *backlog) error {
	client, err := cluster.Connect(ctx, []string{near.address}, nil)
	if err != nil {
		return err
	}
	defer client.Close()
	err = client.Admin().CreateTopic(ctx, near.topic, stream.TopicConfig{Partitions: r.Partitions})
	if err != nil || !r.Link.Consumes() {
		return err
	}
	return storeInBatches(ctx, near, b, r.Partitions, r.Link.StoredBatch)
}

func (c Client) timeConsumer(ctx context.Context, far route, b *backlog, limit time.Duration) (records int, took time.Duration, _ error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	check := newChecker(b, b.records)
	start := time.Now()
	err := c.consume(ctx, far, check)
	if errors.Is(err, context.DeadlineExceeded) && ctx.Err() != nil {
		return check.count, limit, nil
	}
	return check.count, check.doneAt.Sub(start), err
}

// readBackLimit is how long the verifier waits for acknowledged records.
const readBackLimit = time.Minute

func (c Client) timeProducer(ctx context.Context, far route, b *backlog, limit time.Duration) (records int, took time.Duration, _ error) {
	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var acknowledged, elapsed atomic.Int64
	elapsed.Store(int64(limit))
	start := time.Now()
	err := c.produce(limited, far, b, func(err error) {
		if err != nil || limited.Err() != nil {
			return
		}
		if acknowledged.Add(1) == int64(b.records) {
			elapsed.Store(int64(time.Since(start)))
		}
	})
	records = int(acknowledged.Load())
	if limited.Err() == nil && records < b.records {
		return 0, 0, errors.Join(fmt.Errorf("%d of %d records have failed", b.records-records, b.records), err)
	}

	ctx, cancel = context.WithTimeout(ctx, readBackLimit)
	defer cancel()
	near := route{address: far.address, topic: far.topic}
	if err := consumeWithFranz(ctx, near, newChecker(b, records)); err != nil {
		return 0, 0, fmt.Errorf("read back %d records: %w", records, err)
	}
	return records, time.Duration(elapsed.Load()), nil
}
