package farclient

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

// The clients.
var (
	Runnel = Client{produce: produceWithRunnel, consume: consumeWithRunnel}
	Franz  = Client{produce: produceWithFranz, consume: consumeWithFranz}
)

// franzBufferBytes is what franz-go buffers of these records by default, which is 50,000 of them. No producer moves more than its buffer
// in a round trip.
const franzBufferBytes = 51_000_000

func produceWithRunnel(ctx context.Context, to route, b *backlog, acknowledge func(error)) error {
	client, err := cluster.Connect(ctx, []string{to.address}, &cluster.Options{Dial: to.dial, MaxRequestsInFlight: 5})
	if err != nil {
		return err
	}
	defer client.Close()
	p, err := client.NewProducer(ctx, stream.ProducerConfig{BufferMemory: franzBufferBytes})
	if err != nil {
		return err
	}
	done := func(_ stream.Receipt, err error) { acknowledge(err) }
	for i := range b.records {
		p.Produce(ctx, &stream.Record{Topic: to.topic, Key: b.key(i), Value: b.value(i)}, done)
	}
	return p.Close(ctx)
}

func consumeWithRunnel(ctx context.Context, from route, check *checker) error {
	client, err := cluster.Connect(ctx, []string{from.address}, &cluster.Options{Dial: from.dial})
	if err != nil {
		return err
	}
	defer client.Close()
	c, err := client.NewConsumer(ctx, stream.ConsumerConfig{Topics: []string{from.topic}, Reset: stream.ResetEarliest})
	if err != nil {
		return err
	}
	records := make([]stream.Record, 500)
	for !check.isDone() {
		n, err := c.PollInto(ctx, records)
		if err != nil {
			return err
		}
		for _, r := range records[:n] {
			if err := check.add(r.Partition, r.Key, r.Value); err != nil {
				return err
			}
		}
	}
	return nil
}

func produceWithFranz(ctx context.Context, to route, b *backlog, acknowledge func(error)) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(to.address), kgo.Dialer(to.dial))
	if err != nil {
		return err
	}
	defer client.Close()
	done := func(_ *kgo.Record, err error) { acknowledge(err) }
	for i := range b.records {
		client.Produce(ctx, &kgo.Record{Topic: to.topic, Key: b.key(i), Value: b.value(i)}, done)
	}
	return client.Flush(ctx)
}

func consumeWithFranz(ctx context.Context, from route, check *checker) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(from.address), kgo.Dialer(from.dial), kgo.ConsumeTopics(from.topic))
	if err != nil {
		return err
	}
	defer client.Close()
	for !check.isDone() {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return err
		}
		for r := range fetches.RecordsAll() {
			if err := check.add(r.Partition, r.Key, r.Value); err != nil {
				return err
			}
		}
	}
	return nil
}

// storeInBatches uses franz-go, which unlike Runnel's client never cuts a batch to suit the link.
func storeInBatches(ctx context.Context, to route, b *backlog, partitions, batchBytes int) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(to.address), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ManualFlushing(),
		kgo.MaxBufferedRecords(b.records), kgo.ProducerBatchCompression(kgo.NoCompression()))
	if err != nil {
		return err
	}
	defer client.Close()
	const overhead = 12 // of a record in a batch, at most
	perBatch := batchBytes / (b.size + overhead)
	first := kgo.AbortingFirstErrPromise(client)
	for i := range b.records {
		r := &kgo.Record{Topic: to.topic, Partition: int32(i / perBatch % partitions), Key: b.key(i), Value: b.value(i)}
		client.Produce(ctx, r, first.Promise())
		if count := i + 1; count%(perBatch*partitions) == 0 || count == b.records {
			if err := client.Flush(ctx); err != nil {
				return err
			}
		}
	}
	return first.Err()
}
