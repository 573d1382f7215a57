package ops

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/processor/placement"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/stream"
)

// Produce appends records, up to the first invalid one, and syncs them. It sends its result also before an error.
var Produce = defineOnBackend("produce", Write, produce)

// ProduceRequest holds records whose weights add up to about MaxProduceWeight at most.
type ProduceRequest struct {
	Topic       string             `json:"topic"`
	Compression stream.Compression `json:"compression,omitzero"`
	Records     []Record           `json:"records,omitzero"`
	// Partitioner places the records that have no partition; see placement.Named.
	Partitioner string `json:"partitioner,omitzero"`
	// HasJobs says that records have a due time or an id.
	HasJobs bool `json:"has_jobs,omitzero"`
	// Unsynced appends the records without a sync. It is for an engine with stream.Remote.Sync, where each sync waits for an upload.
	// The records are durable only after a later request with Confirms, which carries no records.
	Unsynced bool `json:"unsynced,omitzero"`
	Confirms bool `json:"confirms,omitzero"`
}

// MaxProduceWeight keeps a request within the socket's limits.
const MaxProduceWeight = 2 << 20

// Weight is roughly the record's memory in bytes.
func (r *Record) Weight() int {
	n := 128 + len(r.Key) + len(r.Value)
	for _, h := range r.Headers {
		n += 64 + len(h.Key) + len(h.Value)
	}
	return n
}

// Produced counts the records of a request that are durable.
type Produced struct {
	Records int `json:"records"`
	// Prefix counts the records before the first failure. It is less than Records if other partitions have stored later records.
	Prefix int `json:"prefix"`
	// Later has the indexes of those later records.
	Later []int `json:"later,omitempty"`
}

func produce(ctx context.Context, b backendClient, req ProduceRequest, out Out[Produced]) error {
	if req.Confirms && b.engine != nil {
		return b.engine.WaitRemote(ctx)
	}
	byKey, err := placement.Named(req.Partitioner)
	if err != nil {
		return err
	}
	if byKey == nil {
		byKey = stream.KeyPartitioner()
	}
	found, err := b.client.Admin().Topics(ctx, req.Topic)
	if err != nil || len(req.Records) == 0 {
		return err
	}
	if req.HasJobs && b.cluster != nil {
		b.noteIgnoredHeaders(ctx, req.Topic, out)
	}
	t := Topic{Topic: found[0].Name, Partitions: found[0].Partitions, Config: found[0].Config}
	rs, invalid := validRecords(t, req.Records)
	acks := stream.AcksSynced
	if req.Unsynced {
		acks = stream.AcksWritten
	}
	p, err := b.client.NewProducer(client.WithHalt(ctx), stream.ProducerConfig{
		Acks:        acks,
		Partitioner: givenOrKey{byKey}, Compression: req.Compression,
		MaxMessageBytes: t.MaxMessageBytes(), BufferMemory: 32<<20 + int64(t.MaxMessageBytes()),
		Linger: time.Second, // full batches; ProduceAll sends the rest at once
		// No reader may be running, and the error tells how to continue.
		FailWhenFull: true,
	})
	if err != nil {
		return err
	}
	results, err := p.ProduceAll(ctx, rs, nil)
	failed := func(r stream.Result) bool { return r.Err != nil }
	done := Produced{Records: len(rs), Prefix: len(rs)}
	if err == nil {
		err = invalid
	} else {
		done.Prefix = slices.IndexFunc(results, failed)
		for i := done.Prefix; i < len(results); i++ {
			if !failed(results[i]) {
				done.Later = append(done.Later, i)
			}
		}
		done.Records = done.Prefix + len(done.Later)
	}
	return errors.Join(err, p.Close(client.WithoutGrace(ctx)), out.Send(done))
}

// validRecords converts records until it meets one that the topic would refuse, and returns the error of that record. A producer alone
// would continue with the later records.
func validRecords(t Topic, records []Record) ([]stream.Record, error) {
	rs := make([]stream.Record, 0, len(records))
	for _, in := range records {
		r := in.ToStream(t.Topic)
		if err := checkSize(&r, t.MaxMessageBytes()); err != nil {
			return rs, err
		}
		switch {
		case r.Key == nil && strings.Contains(t.Config["cleanup.policy"], "compact"):
			return rs, fmt.Errorf("%w: a compacted topic requires a key; see --parse-key, --key-field or --key-column",
				stream.ErrInvalidRecord)
		case int(r.Partition) >= t.Partitions:
			return rs, fmt.Errorf("topic %s has no partition %d; --partition -1 lets the key decide", t.Topic, r.Partition)
		}
		rs = append(rs, r)
	}
	return rs, nil
}

// ToStream returns the record as a producer takes it. It aliases r.
func (r *Record) ToStream(topic string) stream.Record {
	out := stream.Record{Topic: topic, Partition: r.Partition, Key: r.Key, Value: r.Value}
	if r.Timestamp >= 0 {
		out.Timestamp = time.UnixMilli(r.Timestamp)
	}
	out.Headers = slices.Grow(out.Headers, len(r.Headers))
	for _, h := range r.Headers {
		out.Headers = append(out.Headers, stream.Header{Key: string(h.Key), Value: h.Value})
	}
	return out
}

// CheckSize returns stream.ErrRecordTooLarge if the record exceeds a topic's max.message.bytes.
func (r *Record) CheckSize(topic string, maxMessageBytes int) error {
	if r.Weight() <= maxMessageBytes { // the weight is never less than the size
		return nil
	}
	return checkSize(new(r.ToStream(topic)), maxMessageBytes)
}

func checkSize(r *stream.Record, maxMessageBytes int) error {
	size := batch.HeaderSize + new(batch.Builder).SizeOf(0, r.Key, r.Value, r.Headers)
	if size > maxMessageBytes {
		return fmt.Errorf("%w: %d bytes in a batch of its own; max.message.bytes of topic %s is %d",
			stream.ErrRecordTooLarge, size, r.Topic, maxMessageBytes)
	}
	return nil
}

// givenOrKey uses Record.Partition unless it is negative.
type givenOrKey struct{ byKey stream.Partitioner }

func (p givenOrKey) Partition(r *stream.Record, partitions int) int32 {
	if r.Partition >= 0 {
		return r.Partition
	}
	return p.byKey.Partition(r, partitions)
}
