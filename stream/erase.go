package stream

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
)

// ErrNotErased means that Erase or Jobs.Erase has done what it could, but that some of the data remains. Its text says where.
var ErrNotErased = errors.New("some of the data is still there")

// EraseInfo counts what Erase has found and written.
type EraseInfo struct {
	// Found is the number of values that the keys had, including replaced and aborted ones. Left is how many are still there.
	Found, Left int64
	// Tombstones is the number of tombstones that were written: one for each key and partition with a value.
	Tombstones int
}

// EraseOptions configures Erase. The zero value is valid.
type EraseOptions struct {
	// DryRun only reads the topic, and reports what Erase would find and write. It works on a read-only engine too.
	DryRun bool

	//lint:ignore U1000 staticcheck does not see that hidden.Of uses it
	erasePart
}

// erasePart lets the runnel command see all keys of the topic, to find a key that the shell may have changed in its arguments.
type erasePart = hidden.Part[keyObserver]

type keyObserver struct {
	// See, if not nil, is called with the key of each record, which is valid during the call.
	See func(key []byte)
}

// EraseReport is the result of Erase.
type EraseReport struct {
	EraseInfo
	// Unknown and Deleted list the keys that had no value, each once and in the order of the call. For an Unknown key the topic
	// had no record at all. Such a key may be misspelt, in which case the values of the intended key are still there. A Deleted
	// key had only tombstones. Both lists alias the keys that were passed to Erase.
	Unknown, Deleted [][]byte
	// Copies describes, in text for people to read, where else an engine may keep the values: files that were set aside, what
	// queues have saved, their dead letters, and the remote copy. It is nil on a cluster. An engine does not know of its backups,
	// or of a cluster that it was moved to.
	Copies []string
}

// EraseKeys is like Erase, but takes no options and returns only the counts. For keys that people have typed, use Erase, which
// lists the keys that had no value.
func EraseKeys(ctx context.Context, c Client, topic string, keys ...[]byte) (info EraseInfo, err error) {
	report, err := Erase(ctx, c, topic, keys, EraseOptions{})
	return report.EraseInfo, err
}

// Erase removes all values of some keys from a compacted topic. It reads the whole topic, and writes a tombstone to each
// partition that has a value, whichever client or partitioner has put it there. On an engine it then calls Engine.Compact, and
// reads the topic again. It returns nil only if the topic has no value of the keys left. A key without a value is not an error,
// so check the report.
//
// The tombstones, with their keys, stay for DeleteRetention. A consumer or a queue may still deliver the batch that it has begun.
//
// A cluster compacts only when its settings say so, and Erase returns ErrNotErased until it has. Call Erase again later. On an
// engine, ErrNotErased is caused by min.compaction.lag.ms, or by a producer that still writes the key. The report is complete
// even with that error.
//
// Other errors: ErrUnknownTopic; ErrInvalidConfig for a topic that is not compacted; ErrInvalidRecord for a nil key;
// ErrInvalidTopic for the state topic of a processor; those of producing, polling and Engine.Compact. After any error, another call does
// the rest.
func Erase(ctx context.Context, c Client, topic string, keys [][]byte, o EraseOptions) (report EraseReport, err error) {
	ctx = usercode.OrBackground(ctx)
	if usercode.IsNil(c) {
		return report, errNilClient
	}
	if slices.ContainsFunc(keys, func(key []byte) bool { return key == nil }) {
		return report, fmt.Errorf("%w: a key to erase is nil", kafka.ErrInvalidRecord)
	}
	var producer Producer
	if !o.DryRun { // before the long read, since it may be refused
		if producer, err = c.NewProducer(bound.Exempt(ctx), ProducerConfig{Partitioner: ManualPartitioner()}); err != nil {
			return report, err
		}
		defer func() { err = errors.Join(err, producer.Close(client.WithoutGrace(ctx))) }()
	}

	values, err := findValues(ctx, c, topic, keys, hidden.Of(&o).See)
	if err != nil {
		return report, err
	}
	if values.isOfProcessor {
		return report, fmt.Errorf("%w: only its processor may write to %s; call state.Processor.Erase", kafka.ErrInvalidTopic, topic)
	}
	report.Found = values.count
	report.Left = values.count
	report.Unknown, report.Deleted = values.keysWithout(keys)
	if !o.DryRun {
		if _, err := producer.ProduceAll(ctx, values.tombstones, nil); err != nil {
			return report, err
		}
	}
	report.Tombstones = len(values.tombstones)

	cause := "the cluster removes them when it next compacts the partitions, for which MaxCompactionLag sets a deadline"
	if local, ok := c.Admin().(interface{ Engine() *Engine }); ok { // also a wrapped one
		if !o.DryRun {
			if cause, err = report.compact(ctx, local.Engine(), topic, keys); err != nil {
				return report, err
			}
		}
		if t, err := local.Engine().b.Catalog.Topic(topic); err == nil {
			report.Copies = t.Copies()
		}
	}
	if report.Left > 0 && !o.DryRun {
		return report, fmt.Errorf("%w: %d in %s; %s", ErrNotErased, report.Left, topic, cause)
	}
	return report, nil
}

// compact compacts the topic, and counts the values that are left. It returns the reason why values would be left. The compaction
// is needed even if no value was found, since DeleteRecords or the journal may hide one.
func (r *EraseReport) compact(ctx context.Context, e *Engine, topic string, keys [][]byte) (cause string, _ error) {
	compacted, err := e.Compact(ctx, topic)
	if err != nil {
		return "", err
	}
	values, err := findValues(ctx, e, topic, keys, nil)
	if err != nil {
		return "", err
	}
	r.Left = values.count
	if compacted.TooYoung > 0 {
		return "min.compaction.lag.ms keeps them for now", nil
	}
	return "a producer has written them meanwhile", nil
}

// keyValues describes the values of some keys.
type keyValues struct {
	count      int64
	tombstones []Record        // the records that would delete the values
	hasValue   map[string]bool // has an entry for each key that has a record
	// isOfProcessor is set if the topic is a processor's state topic: it has such a name and contains a checkpoint. The name
	// alone proves nothing, since a program may use it for a topic of its own.
	isOfProcessor bool
}

// keysWithout returns the keys that have no record, and those that have only tombstones.
func (v keyValues) keysWithout(keys [][]byte) (unknown, deleted [][]byte) {
	named := map[string]bool{}
	for _, key := range keys {
		hasValue, hasRecord := v.hasValue[string(key)]
		if hasValue || named[string(key)] {
			continue
		}
		named[string(key)] = true
		if hasRecord {
			deleted = append(deleted, key)
		} else {
			unknown = append(unknown, key)
		}
	}
	return unknown, deleted
}

// findValues reads a compacted topic up to its present end. It calls see, unless that is nil, with each record's key.
func findValues(ctx context.Context, c Client, topic string, keys [][]byte, see func(key []byte)) (found keyValues, _ error) {
	ends, err := endsOfCompacted(ctx, c.Admin(), topic)
	if err != nil {
		return found, err
	}
	wanted := map[string]bool{}
	for _, key := range keys {
		wanted[string(key)] = true
	}
	type place struct {
		key       string
		partition int32
	}
	seen := map[place]bool{}
	found.hasValue = map[string]bool{}
	err = readUpTo(ctx, c, ends, func(r *Record) {
		if string(r.Key) == kafka.CheckpointKey && strings.HasPrefix(topic, kafka.StateTopicPrefix) {
			found.isOfProcessor = found.isOfProcessor || strings.HasPrefix(string(r.Value), `{"format":`)
		}
		if r.Key != nil && see != nil {
			see(r.Key)
		}
		if r.Key == nil || !wanted[string(r.Key)] {
			return
		}
		at := place{string(r.Key), r.Partition}
		found.hasValue[at.key] = found.hasValue[at.key] || r.Value != nil
		if r.Value == nil {
			return
		}
		found.count++
		if !seen[at] {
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

// readUpTo visits the records of the partitions in ends, from their log starts up to at least those offsets.
func readUpTo(ctx context.Context, c Client, ends Offsets, visit func(*Record)) (err error) {
	if len(ends) == 0 {
		return nil
	}
	// The values of aborted and open transactions are on the disk too.
	consumer, err := c.NewConsumer(ctx, ConsumerConfig{Reset: ResetEarliest, Isolation: ReadUncommitted, Reuse: true, MaxWait: readUpToWait})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, consumer.Close(ctx)) }()
	if err := consumer.Assign(slices.Collect(maps.Keys(ends))...); err != nil {
		return err
	}
	read := client.CatchUp[Record, Offsets, OffsetMetadata]{Admin: c.Admin(), Consumer: consumer}
	read.Visit = func(records []Record) error {
		for i := range records {
			visit(&records[i])
		}
		return nil
	}
	return read.To(ctx, ends)
}

// readUpToWait is how long a poll of readUpTo waits before the positions are looked at.
const readUpToWait = 50 * time.Millisecond
