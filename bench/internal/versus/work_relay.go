package versus

import (
	"cmp"
	"context"
	"fmt"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/bench/systems/runnel"
	"github.com/runnelmq/runnel/stream"
)

const (
	inputTopic = "input" // has a partition for each worker
	relayGroup = "relay"
)

// A relayWorker copies its partition of the input to the partitions that the keys choose, and commits its offsets.
type relayWorker struct {
	trial    *trial
	input    stream.TopicPartition
	source   stream.Producer // of the input
	producer stream.Producer
	consumer stream.Consumer
	records  []stream.Record // of the current step
	copied   int
	failure  error // the first that a callback was given
}

// relay measures Runnel's steps of reading, producing and committing. A new engine then verifies the copies and the
// offsets.
func (t *trial) relay(ctx context.Context) error {
	var copied []int
	err := t.withEngine(ctx, func(ctx context.Context, e *stream.Engine) (err error) {
		copied, err = t.runRelay(ctx, e)
		return err
	})
	if err != nil {
		return err
	}
	if err := t.verifyOffsets(ctx, copied); err != nil {
		return err
	}
	return t.verifyCommitted(ctx, copied)
}

// runRelay returns how many records each worker has copied.
func (t *trial) runRelay(ctx context.Context, e *stream.Engine) (copied []int, _ error) {
	// The first steps create the files.
	warm := (t.toReachAllPartitions() + t.PerStep - 1) / t.PerStep
	most := max(t.maxPerClient()/t.PerStep, 1)
	workers, err := t.newRelayWorkers(ctx, e)
	if err != nil {
		return nil, err
	}
	err = harness.Parallel(t.Clients, func(shard int) error { return workers[shard].prepare(ctx, warm, most) })
	if err != nil {
		return nil, err
	}
	c := t.start()
	steps, err := t.repeat(c, most, func(shard int) error { return workers[shard].step(ctx) })
	if err != nil {
		return nil, err
	}
	t.stop(c, steps)
	for _, w := range workers {
		copied = append(copied, w.copied)
	}
	return copied, nil
}

// newRelayWorkers returns workers that share their producers. The engine closes them.
func (t *trial) newRelayWorkers(ctx context.Context, e *stream.Engine) (workers []*relayWorker, _ error) {
	if err := e.Admin().CreateTopic(ctx, inputTopic, stream.TopicConfig{Partitions: t.Clients}); err != nil {
		return nil, err
	}
	source, err := e.NewProducer(ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
	if err != nil {
		return nil, err
	}
	var config stream.ProducerConfig
	if t.Step == catalog.InTxn {
		config.TransactionalID = relayGroup
	}
	producer, err := e.NewProducer(ctx, config)
	if err != nil {
		return nil, err
	}
	for shard := range t.Clients {
		w := &relayWorker{
			trial: t, input: inputOf(shard), source: source, producer: producer, records: make([]stream.Record, t.PerStep),
		}
		w.consumer, err = e.NewConsumer(ctx, stream.ConsumerConfig{
			Group: relayGroup, Reset: stream.ResetEarliest, ManualCommit: true,
		})
		if err != nil {
			return nil, err
		}
		if err := w.consumer.Assign(w.input); err != nil {
			return nil, err
		}
		workers = append(workers, w)
	}
	return workers, nil
}

func inputOf(shard int) stream.TopicPartition {
	return stream.TopicPartition{Topic: inputTopic, Partition: int32(shard)}
}

// prepare stores the input of all steps, unless each writes its own, and takes the warm ones.
func (w *relayWorker) prepare(ctx context.Context, warm, timed int) error {
	if w.trial.Step != catalog.AfterWritten {
		if err := w.feed(ctx, (warm+timed)*len(w.records), stream.AcksSynced); err != nil {
			return err
		}
	}
	for range warm {
		if err := w.step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// feed adds the next n records to the input.
func (w *relayWorker) feed(ctx context.Context, n int, acks stream.Acks) error {
	var key [store.KeySize]byte
	r := stream.Record{Topic: inputTopic, Partition: w.input.Partition, Key: key[:], Acks: acks}
	shard := int(w.input.Partition)
	done := w.noteFailure
	for i := w.copied; i < w.copied+n; i++ {
		w.trial.gen.Key(&key, shard, i)
		r.Value = w.trial.gen.Value(shard, i)
		w.source.Produce(ctx, &r, done)
	}
	return w.flush(ctx, w.source)
}

func (w *relayWorker) noteFailure(_ stream.Receipt, err error) { w.failure = cmp.Or(w.failure, err) }

func (w *relayWorker) flush(ctx context.Context, p stream.Producer) error {
	if err := p.Flush(ctx); err != nil {
		return err
	}
	return w.failure
}

// step copies the next records. When it returns, the copies and the offset are durable.
func (w *relayWorker) step(ctx context.Context) error {
	if w.trial.Step == catalog.AfterWritten {
		if err := w.feed(ctx, len(w.records), stream.AcksWritten); err != nil {
			return err
		}
	}
	if err := w.read(ctx); err != nil {
		return err
	}
	switch w.trial.Step {
	case catalog.InTxn:
		return w.transact(ctx)
	case catalog.InTurn:
		if _, err := w.producer.ProduceSync(ctx, &w.records[0]); err != nil {
			return err
		}
		return w.consumer.Commit(ctx)
	}
	w.producer.Produce(ctx, &w.records[0], w.noteFailure)
	if err := w.consumer.Commit(ctx); err != nil {
		return err
	}
	return w.flush(ctx, w.producer)
}

// read fills records with the next ones of the input, addressed to the output.
func (w *relayWorker) read(ctx context.Context) error {
	for have := 0; have < len(w.records); {
		n, err := w.consumer.PollInto(ctx, w.records[have:])
		if err != nil {
			return err
		}
		if n == 0 {
			return fmt.Errorf("%v ends after %d records", w.input, w.copied+have)
		}
		have += n
	}
	for i, r := range w.records {
		w.records[i] = stream.Record{Topic: runnel.Topic, Key: r.Key, Value: r.Value}
	}
	w.copied += len(w.records)
	return nil
}

func (w *relayWorker) transact(ctx context.Context) error {
	tx, err := w.producer.Begin(ctx)
	if err != nil {
		return err
	}
	for i := range w.records {
		tx.Produce(ctx, &w.records[i], nil) // a record that fails also fails the commit
	}
	offsets := stream.Offsets{w.input: {Offset: int64(w.copied)}}
	if err := tx.SendOffsets(ctx, w.consumer.Group(), offsets); err != nil {
		return err
	}
	return tx.Commit(ctx)
}

// verifyOffsets opens the engine again, and checks the committed offset of each partition of the input.
func (t *trial) verifyOffsets(ctx context.Context, offsets []int) error {
	return t.withEngine(ctx, func(ctx context.Context, e *stream.Engine) error {
		for shard, want := range offsets {
			groups, err := e.Admin().Groups(ctx, t.groupOf(shard))
			if err != nil {
				return err
			}
			input := inputOf(shard)
			if got := groups[0].Offsets[input].Offset; got != int64(want) {
				return fmt.Errorf("verify: the offset of %v is %d after %d records", input, got, want)
			}
		}
		return nil
	})
}

// verifyCommitted opens the engine again, and compares the committed records. counts are those of each client.
func (t *trial) verifyCommitted(ctx context.Context, counts []int) (err error) {
	if t.log, err = runnel.OpenCommitted(ctx, t.config()); err != nil {
		return err
	}
	return t.verifyKeyed(counts)
}
