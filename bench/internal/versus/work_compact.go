package versus

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/bench/systems/runnel"
	"github.com/runnelmq/runnel/stream"
)

// recordsPerKey is the mean in a compacted topic, whose keys come in random order.
const recordsPerKey = 10

// compact times producing to a compacted topic, and compacting it. Only the last record of each key may be left.
func (t *trial) compact(ctx context.Context) error {
	e, err := stream.Open(t.Dir, &stream.Options{CleanRate: -1}) // the default limit would decide the rate
	if err != nil {
		return err
	}
	ends := make([]int64, max(t.Count/recordsPerKey, 1)) // for each key, the offset after its last record; 0: it has none
	if err := errors.Join(t.produceAndCompact(ctx, e, ends), e.Close()); err != nil {
		return err
	}
	if t.log, err = runnel.Open(ctx, t.config()); err != nil {
		return err
	}
	err = t.log.Scan(0, func(key, value []byte, offset int64) error {
		_, k, ok := dataset.Origin(key)
		if !ok || k >= len(ends) || ends[k] != offset+1 || !bytes.Equal(value, t.gen.Value(0, int(offset))) {
			return fmt.Errorf("the record at offset %d is not the last one of its key", offset)
		}
		ends[k] = 0
		t.sample[harness.Verified]++
		return nil
	})
	if err != nil {
		return err
	}
	for k, end := range ends {
		if end != 0 {
			return fmt.Errorf("key %d has lost its last record", k)
		}
	}
	return nil
}

func (t *trial) produceAndCompact(ctx context.Context, e *stream.Engine, ends []int64) error {
	if err := e.Admin().CreateTopic(ctx, runnel.Topic, stream.TopicConfig{Cleanup: stream.CleanupCompact}); err != nil {
		return err
	}
	producer, err := e.NewProducer(ctx, stream.ProducerConfig{})
	if err != nil {
		return err
	}
	var key [store.KeySize]byte
	record := stream.Record{Topic: runnel.Topic, Key: key[:]}
	random := rand.New(rand.NewPCG(20, 26))
	c := t.start()
	for i := range t.Count {
		k := random.IntN(len(ends))
		ends[k] = int64(i) + 1
		t.gen.Key(&key, 0, k)
		record.Value = t.gen.Value(0, i)
		producer.Produce(ctx, &record, nil) // a record that fails shifts the offsets, which the verifier sees
	}
	if err := producer.Flush(ctx); err != nil {
		return err
	}
	_, err = e.Compact(ctx, runnel.Topic)
	t.stop(c, t.Count)
	return err
}
