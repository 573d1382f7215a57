package stream

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/kafka"
)

// ErrNotErased means that EraseKeys has written its tombstones, but the topic still has values of the keys.
var ErrNotErased = errors.New("values of the keys are still there")

// EraseInfo is the result of EraseKeys.
type EraseInfo struct {
	// Found is the number of values that the keys had, including replaced and aborted ones. Left is how many are still there.
	Found, Left int64
	// Tombstones is the number of tombstones that were written: one for each key and partition with a value.
	Tombstones int
}

// EraseKeys removes all values of some keys from a compacted topic. It reads the whole topic, and writes a tombstone to each partition
// that has a value, whichever client or partitioner has put it there. On an engine it then calls Engine.Compact, and reads the topic
// again. It returns nil only if no value is left. The tombstones, with their keys, stay for DeleteRetention.
//
// A cluster compacts when its settings say so. There the call returns ErrNotErased until that has happened, so call it again later. On
// an engine, the causes of that error are min.compaction.lag.ms and a producer that still writes the key.
//
// Other errors: ErrUnknownTopic; ErrInvalidConfig for a topic that is not compacted; ErrInvalidRecord for a nil key; those of
// producing, polling and Engine.Compact. After any error, another call does the rest.
func EraseKeys(ctx context.Context, c Client, topic string, keys ...[]byte) (info EraseInfo, err error) {
	ctx = usercode.OrBackground(ctx)
	wanted := map[string]bool{}
	for _, key := range keys {
		if key == nil {
			return info, fmt.Errorf("%w: a key to erase is nil", kafka.ErrInvalidRecord)
		}
		wanted[string(key)] = true
	}
	producer, err := c.NewProducer(ctx, ProducerConfig{Partitioner: ManualPartitioner()})
	if err != nil {
		return info, err
	}
	defer func() { err = errors.Join(err, producer.Close(ctx)) }()

	values, err := findValues(ctx, c, topic, wanted)
	if err != nil {
		return info, err
	}
	info.Found = values.count
	info.Left = values.count
	if _, err := producer.ProduceAll(ctx, values.tombstones, nil); err != nil {
		return info, err
	}
	info.Tombstones = len(values.tombstones)

	cause := "the cluster removes them when it next compacts the partitions, which MaxCompactionLag hastens"
	if local, ok := c.Admin().(interface{ Engine() *Engine }); ok { // also a wrapped one
		// Also without a value, since DeleteRecords or the journal may hide one.
		compacted, err := local.Engine().Compact(ctx, topic)
		if err != nil {
			return info, err
		}
		if values, err = findValues(ctx, c, topic, wanted); err != nil {
			return info, err
		}
		info.Left = values.count
		cause = "a producer has written them meanwhile"
		if compacted.TooYoung > 0 {
			cause = "min.compaction.lag.ms keeps them for now"
		}
	}
	if info.Left > 0 {
		return info, fmt.Errorf("%w: %d in %s; %s", ErrNotErased, info.Left, topic, cause)
	}
	return info, nil
}

// keyValues describes the values of some keys.
type keyValues struct {
	count      int64
	tombstones []Record // that would delete them
}

// findValues reads a compacted topic up to its present end.
func findValues(ctx context.Context, c Client, topic string, keys map[string]bool) (found keyValues, _ error) {
	ends, err := endsOfCompacted(ctx, c.Admin(), topic)
	if err != nil {
		return found, err
	}
	type place struct {
		key       string
		partition int32
	}
	seen := map[place]bool{}
	err = readUpTo(ctx, c, ends, func(r *Record) {
		if r.Key == nil || r.Value == nil || !keys[string(r.Key)] {
			return
		}
		found.count++
		if at := (place{string(r.Key), r.Partition}); !seen[at] {
			seen[at] = true
			found.tombstones = append(found.tombstones, Record{Topic: topic, Partition: r.Partition, Key: []byte(at.key)})
		}
	})
	return found, err
}

// endsOfCompacted returns the end offsets of a compacted topic's partitions that have had records.
func endsOfCompacted(ctx context.Context, a Admin, topic string) (Offsets, error) {
	infos, err := a.Topics(ctx, topic)
	if err != nil {
		return nil, err
	}
	if !strings.Contains(infos[0].Config["cleanup.policy"], "compact") {
		return nil, fmt.Errorf("%w: topic %s lacks cleanup.policy=compact, so a tombstone removes nothing", kafka.ErrInvalidConfig, topic)
	}
	tps := make([]TopicPartition, infos[0].Partitions)
	for n := range tps {
		tps[n] = TopicPartition{Topic: topic, Partition: int32(n)}
	}
	ends, err := a.EndOffsets(ctx, tps...)
	maps.DeleteFunc(ends, func(_ TopicPartition, end OffsetMetadata) bool { return end.Offset == 0 })
	return ends, err
}

// readUpTo visits the records of some partitions, from their starts up to at least ends, from which it deletes those that are done.
func readUpTo(ctx context.Context, c Client, ends Offsets, visit func(*Record)) (err error) {
	if len(ends) == 0 {
		return nil
	}
	consumer, err := c.NewConsumer(ctx, ConsumerConfig{Reset: ResetEarliest, Reuse: true, MaxWait: readUpToWait})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, consumer.Close(ctx)) }()
	if err := consumer.Assign(slices.Collect(maps.Keys(ends))...); err != nil {
		return err
	}
	finishAt := func(tp TopicPartition, position int64) {
		if end, isOpen := ends[tp]; isOpen && position >= end.Offset {
			delete(ends, tp)
			consumer.Pause(tp)
		}
	}

	for len(ends) > 0 {
		records, err := consumer.Poll(ctx, 0)
		if err != nil {
			return err
		}
		for i := range records {
			r := &records[i]
			visit(r)
			finishAt(TopicPartition{Topic: r.Topic, Partition: r.Partition}, r.Offset+1)
		}
		if len(records) > 0 {
			continue
		}
		for tp := range ends { // a partition may end in offsets without a record
			position, err := consumer.Position(tp)
			if err != nil {
				return err
			}
			finishAt(tp, position)
		}
	}
	return nil
}

// readUpToWait is how long a poll of readUpTo waits before the positions are looked at.
const readUpToWait = 50 * time.Millisecond
