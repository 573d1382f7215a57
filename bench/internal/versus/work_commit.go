package versus

import (
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/bench/systems/runnel"
	"github.com/runnelmq/runnel/stream"
)

// groupOf returns the group that commits the offsets of a partition of the input.
func (t *trial) groupOf(shard int) string {
	if t.Kind == catalog.Commit && !t.OneGroup {
		return fmt.Sprint(relayGroup, shard)
	}
	return relayGroup
}

// fillInput creates the input, with a number of durable records in each of the trial's partitions.
func (t *trial) fillInput(ctx context.Context, e *stream.Engine, perPartition int) error {
	if err := e.Admin().CreateTopic(ctx, inputTopic, stream.TopicConfig{Partitions: t.Partitions}); err != nil {
		return err
	}
	return t.fillTopic(ctx, e, inputTopic, perPartition)
}

// commits lets each client commit the offset after each record of its partition in turn.
func (t *trial) commits(ctx context.Context) error {
	offsets := make([]int, t.Clients)
	err := t.withEngine(ctx, func(ctx context.Context, e *stream.Engine) error {
		if err := t.fillInput(ctx, e, t.maxRecords()); err != nil {
			return err
		}
		members, err := t.newCommitters(ctx, e)
		if err != nil {
			return err
		}
		c := t.start()
		commits, err := t.repeat(c, t.maxRecords(), func(shard int) error {
			offsets[shard]++
			return members[shard].CommitOffsets(ctx, stream.Offsets{inputOf(shard): {Offset: int64(offsets[shard])}})
		})
		t.stop(c, commits)
		return err
	})
	if err != nil {
		return err
	}
	t.sample[harness.Verified] = float64(len(offsets))
	return t.verifyOffsets(ctx, offsets)
}

// newCommitters returns the consumer of each client. Each consumer is the only member of its group.
func (t *trial) newCommitters(ctx context.Context, e *stream.Engine) (members []stream.Consumer, _ error) {
	for shard := range t.Clients {
		if t.OneGroup && shard > 0 {
			members = append(members, members[0])
			continue
		}
		member, err := e.NewConsumer(ctx, stream.ConsumerConfig{
			Group: t.groupOf(shard), Topics: []string{inputTopic}, ManualCommit: true, MaxWait: -1,
		})
		if err != nil {
			return nil, err
		}
		if _, err := member.PollInto(ctx, make([]stream.Record, 1)); err != nil { // the first poll joins the group
			return nil, err
		}
		members = append(members, member)
	}
	return members, nil
}

// transactions lets one producer commit one transaction after the other. The keys choose the partitions.
func (t *trial) transactions(ctx context.Context) error {
	sent := 0
	err := t.withEngine(ctx, func(ctx context.Context, e *stream.Engine) error {
		producer, err := e.NewProducer(ctx, stream.ProducerConfig{TransactionalID: "bench"})
		if err != nil {
			return err
		}
		var key [store.KeySize]byte
		record := stream.Record{Topic: runnel.Topic, Key: key[:]}
		transact := func(records int) error {
			tx, err := producer.Begin(ctx)
			if err != nil {
				return err
			}
			for range records {
				t.gen.Key(&key, 0, sent)
				record.Value = t.gen.Value(0, sent)
				tx.Produce(ctx, &record, nil) // a record that fails also fails the commit
				sent++
			}
			return tx.Commit(ctx)
		}
		if err := transact(t.toReachAllPartitions()); err != nil { // creates the files
			return err
		}
		c := t.start()
		committed, err := t.repeat(c, t.maxPerClient()/t.PerStep, func(int) error { return transact(t.PerStep) })
		t.stop(c, committed)
		return err
	})
	if err != nil {
		return err
	}
	return t.verifyCommitted(ctx, []int{sent})
}

// errCopied ends Process.
var errCopied = errors.New("all records are copied")

// process times Process, which copies the input exactly once to the partitions that the keys choose.
func (t *trial) process(ctx context.Context) error {
	perPartition := t.maxRecords()
	err := t.withEngine(ctx, func(ctx context.Context, e *stream.Engine) error {
		if err := t.fillInput(ctx, e, perPartition); err != nil {
			return err
		}
		return t.copyExactlyOnce(ctx, e, perPartition*t.Partitions)
	})
	if err != nil {
		return err
	}
	counts := make([]int, t.Partitions)
	for p := range counts {
		counts[p] = perPartition
	}
	if err := t.verifyOffsets(ctx, counts); err != nil {
		return err
	}
	t.Clients = t.Partitions // for the verifier, each partition of the input is a sender
	return t.verifyCommitted(ctx, counts)
}

// copyExactlyOnce adds an empty record behind the last one. When Process delivers that, all copies are committed.
func (t *trial) copyExactlyOnce(ctx context.Context, e *stream.Engine, records int) error {
	producer, err := e.NewProducer(ctx, stream.ProducerConfig{Acks: stream.AcksWritten})
	if err != nil {
		return err
	}
	config := stream.ProcessConfig{
		Producer: stream.ProducerConfig{TransactionalID: relayGroup},
		Consumer: stream.ConsumerConfig{
			Group: relayGroup, Topics: []string{inputTopic}, Reset: stream.ResetEarliest, ManualCommit: true,
		},
		MaxRecords: pollRecords,
	}
	copied := 0
	c := t.start()
	err = e.Process(ctx, config, func(ctx context.Context, tx stream.Txn, batch []stream.Record) error {
		if copied >= records {
			t.stop(c, records)
			return errCopied
		}
		for i := range batch {
			tx.Produce(ctx, &stream.Record{Topic: runnel.Topic, Key: batch[i].Key, Value: batch[i].Value}, nil)
		}
		copied += len(batch)
		if copied < records {
			return nil
		}
		_, err := producer.ProduceSync(ctx, &stream.Record{Topic: inputTopic})
		return err
	})
	if !errors.Is(err, errCopied) {
		return fmt.Errorf("the copying ended after %d of %d records: %w", copied, records, err)
	}
	return nil
}
