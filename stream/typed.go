package stream

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Codec turns values into bytes and back. It is used by several goroutines.
//
// For an error that will pass, such as that of a schema registry that is away, return RetryAfter. TypedHandler and package job then try
// the job again, which uses one of its attempts; Snooze uses none. A processor of package state waits.
// TypedProducer and TypedConsumer pass the error to their caller.
type Codec[T any] interface {
	// Append appends the encoded v to dst.
	Append(dst []byte, v T) ([]byte, error)
	// Decode decodes src. src belongs to the record, so the codec must copy any bytes that it keeps.
	Decode(src []byte) (T, error)
}

// TypedRecord is a Record whose key and value have types.
type TypedRecord[K, V any] struct {
	Topic       string
	Partition   int32
	Key         K
	Value       V
	Tombstone   bool // the record has no value: a producer does not encode Value, and a consumer leaves it zero
	Headers     []Header
	Timestamp   time.Time
	Acks        Acks
	Sequence    int64
	Offset      int64
	LeaderEpoch int32
}

// TypedProducer sends typed records through a Sender. It is as safe for concurrent use as the Sender and the codecs
// are.
type TypedProducer[K, V any] struct {
	s Sender
	k Codec[K]
	v Codec[V]
}

// NewTypedProducer wraps a producer or a transaction. The caller remains responsible for closing it.
func NewTypedProducer[K, V any](s Sender, k Codec[K], v Codec[V]) *TypedProducer[K, V] {
	return &TypedProducer[K, V]{s, k, v}
}

// encode builds the Record. A key or value that encodes to no bytes is empty, not nil, because nil means absent.
func (p *TypedProducer[K, V]) encode(r *TypedRecord[K, V]) (Record, error) {
	out := Record{
		Topic: r.Topic, Partition: r.Partition, Headers: r.Headers, Timestamp: r.Timestamp,
		Acks: r.Acks, Sequence: r.Sequence,
	}
	b, err := appendKey(p.k, []byte{}, r.Key)
	if err != nil {
		return Record{}, fmt.Errorf("encode key: %w", err)
	}
	out.Key = notNil(b)
	if r.Tombstone {
		return out, nil
	}
	if b, err = appendOutput(p.v, []byte{}, r.Value); err != nil {
		return Record{}, fmt.Errorf("encode value: %w", err)
	}
	out.Value = notNil(b)
	return out, nil
}

func notNil(b []byte) []byte {
	if b == nil {
		return []byte{}
	}
	return b
}

// Produce encodes r and calls Sender.Produce. An encoding error is reported like any other failure of the record.
func (p *TypedProducer[K, V]) Produce(ctx context.Context, r *TypedRecord[K, V], callback func(Receipt, error)) {
	ctx = usercode.OrBackground(ctx)
	rec, err := p.encode(r)
	if err == nil {
		p.s.Produce(ctx, &rec, callback)
		return
	}
	report := callback
	if callback != nil { // a user's own Sender sees only a cancelled context
		report = func(Receipt, error) { callback(Receipt{}, err) }
	}
	p.s.Produce(client.WithRefusal(ctx, err), &Record{Topic: r.Topic, Partition: r.Partition, Acks: r.Acks}, report)
}

// ProduceSync encodes r and calls Sender.ProduceSync.
func (p *TypedProducer[K, V]) ProduceSync(ctx context.Context, r *TypedRecord[K, V]) (Receipt, error) {
	rec, err := p.encode(r)
	if err != nil {
		return Receipt{}, err
	}
	return p.s.ProduceSync(ctx, &rec)
}

// ProduceAll encodes rs and calls Sender.ProduceAll. If a record cannot be encoded, none is sent.
func (p *TypedProducer[K, V]) ProduceAll(ctx context.Context, rs []TypedRecord[K, V], out []Result) ([]Result, error) {
	recs := make([]Record, len(rs))
	for i := range rs {
		var err error
		if recs[i], err = p.encode(&rs[i]); err != nil {
			out = append(out[:0], make([]Result, len(rs))...)
			for k := range out {
				out[k].Err = fmt.Errorf("record %d: %w", i, err)
			}
			return out, out[i].Err
		}
	}
	return p.s.ProduceAll(ctx, recs, out)
}

// Tombstone deletes a key of a compacted topic: it sends a record without a value and waits for it.
func (p *TypedProducer[K, V]) Tombstone(ctx context.Context, topic string, key K) (Receipt, error) {
	return p.ProduceSync(ctx, &TypedRecord[K, V]{Topic: topic, Key: key, Tombstone: true})
}

// TypedConsumer reads typed records through a Consumer.
type TypedConsumer[K, V any] struct {
	// Consumer provides the methods that do not handle records, such as Subscribe, Seek, Commit and Close.
	Consumer
	k Codec[K]
	v Codec[V]
}

// NewTypedConsumer wraps c. The caller remains responsible for closing it.
func NewTypedConsumer[K, V any](c Consumer, k Codec[K], v Codec[V]) *TypedConsumer[K, V] {
	return &TypedConsumer[K, V]{c, k, v}
}

// DecodeError reports a record that a codec could not decode. The consumer's position is after that record. If DelayOf finds a
// delay in the error, the codec asks for another try: wait that long, and Seek to the record.
type DecodeError struct {
	Record Record
	Err    error
}

func (e *DecodeError) Error() string {
	return fmt.Sprintf("%s-%d offset %d: decode: %v", e.Record.Topic, e.Record.Partition, e.Record.Offset, e.Err)
}

// Unwrap returns the codec's error.
func (e *DecodeError) Unwrap() error { return e.Err }

// decode builds the typed record. A record without a key gets the zero key.
func (c *TypedConsumer[K, V]) decode(r Record) (TypedRecord[K, V], error) {
	out := TypedRecord[K, V]{
		Topic: r.Topic, Partition: r.Partition, Headers: r.Headers, Timestamp: r.Timestamp,
		Offset: r.Offset, LeaderEpoch: r.LeaderEpoch, Tombstone: r.Value == nil,
	}
	var err error
	if r.Key != nil {
		if out.Key, err = decodeWith(c.k, r.Key); err != nil {
			return out, &DecodeError{r, fmt.Errorf("key: %w", err)}
		}
	}
	if !out.Tombstone {
		if out.Value, err = decodeWith(c.v, r.Value); err != nil {
			return out, &DecodeError{r, fmt.Errorf("value: %w", err)}
		}
	}
	return out, nil
}

// decodeWith keeps what a codec's error quotes out of the log, which a handler may return that error to. JSONCodec quotes nothing.
func decodeWith[T any](codec Codec[T], src []byte) (T, error) {
	value, err := codec.Decode(src)
	if _, isJSON := codec.(jsonCodec[T]); err == nil || isJSON {
		return value, err
	}
	return value, kafka.PrivateError(usercode.SafeError(err))
}

// Poll calls Consumer.Poll and decodes the records. If a record cannot be decoded, Poll returns the records before it and a
// *DecodeError. The next poll continues after the bad record.
func (c *TypedConsumer[K, V]) Poll(ctx context.Context, max int) ([]TypedRecord[K, V], error) {
	rs, err := c.Consumer.Poll(ctx, max)
	if err != nil {
		return nil, err
	}
	out := make([]TypedRecord[K, V], 0, len(rs))
	for i, r := range rs {
		t, err := c.decode(r)
		if err != nil {
			return out, errors.Join(err, c.putBack(rs[i+1:]))
		}
		out = append(out, t)
	}
	return out, nil
}

// putBack moves the positions back to the first of these records in each partition.
func (c *TypedConsumer[K, V]) putBack(rs []Record) error {
	seen := map[TopicPartition]bool{}
	for _, r := range rs {
		tp := TopicPartition{Topic: r.Topic, Partition: r.Partition}
		if seen[tp] {
			continue
		}
		seen[tp] = true
		if err := c.Consumer.Seek(tp, r.Offset); err != nil {
			return err
		}
	}
	return nil
}

// PollInto is like Poll, but stores up to len(dst) records in dst and returns their number.
func (c *TypedConsumer[K, V]) PollInto(ctx context.Context, dst []TypedRecord[K, V]) (int, error) {
	if len(dst) == 0 {
		return c.Consumer.PollInto(ctx, nil)
	}
	rs, err := c.Poll(ctx, len(dst))
	return copy(dst, rs), err
}

// CommitRecords commits, for each partition, the offset after the highest of these records; see Consumer.CommitRecords.
func (c *TypedConsumer[K, V]) CommitRecords(ctx context.Context, rs ...TypedRecord[K, V]) error {
	raw := make([]Record, len(rs))
	for i := range rs {
		raw[i] = Record{Topic: rs[i].Topic, Partition: rs[i].Partition, Offset: rs[i].Offset, LeaderEpoch: rs[i].LeaderEpoch}
	}
	return c.Consumer.CommitRecords(ctx, raw...)
}

// Bookmark returns the position after a record; see Consumer.Bookmark.
func (c *TypedConsumer[K, V]) Bookmark(r TypedRecord[K, V]) string {
	return c.Consumer.Bookmark(Record{
		Topic: r.Topic, Partition: r.Partition, Offset: r.Offset, LeaderEpoch: r.LeaderEpoch, Timestamp: r.Timestamp,
	})
}

// Batches is like Consumer.Batches, but decodes the records. Records that cannot be decoded are left out of their slice and
// yielded after it, each as a *DecodeError.
func (c *TypedConsumer[K, V]) Batches(
	ctx context.Context, max int, wait time.Duration,
) iter.Seq2[[]TypedRecord[K, V], error] {
	return func(yield func([]TypedRecord[K, V], error) bool) {
		for rs, err := range c.Consumer.Batches(ctx, max, wait) {
			if err != nil {
				if !yield(nil, err) {
					return
				}
				continue
			}
			ts := make([]TypedRecord[K, V], 0, len(rs))
			var bad []error
			for _, r := range rs {
				t, err := c.decode(r)
				if err != nil {
					bad = append(bad, err)
					continue
				}
				ts = append(ts, t)
			}
			if len(ts) > 0 && !yield(ts, nil) {
				return
			}
			for _, err := range bad {
				if !yield(nil, err) {
					return
				}
			}
		}
	}
}

// Records is like Consumer.Records, but decodes the records. For a record that cannot be decoded it yields a *DecodeError, and
// the loop continues.
func (c *TypedConsumer[K, V]) Records(ctx context.Context) iter.Seq2[TypedRecord[K, V], error] {
	return func(yield func(TypedRecord[K, V], error) bool) {
		for r, err := range c.Consumer.Records(ctx) {
			var t TypedRecord[K, V]
			if err == nil {
				t, err = c.decode(r)
			}
			if !yield(t, err) {
				return
			}
		}
	}
}
