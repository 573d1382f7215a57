package state

import (
	"context"
	"fmt"
	"iter"
	"reflect"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/processor/fastjson"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/owner"
	"github.com/runnelmq/runnel/stream"
)

// Input is a topic whose committed records a processor handles, from the oldest on. Run creates it if it is missing.
type Input[V any] struct {
	Topic string
	// Time returns when the event in a value has happened (Kafka's TimestampExtractor); nil: the record's Timestamp. A zero result
	// stands for the Timestamp too, but moves the clock only until the partition has had a record with a time; see also Config.Strict.
	// A record whose time is over an hour after the wall clock, or after its Timestamp if it has one, is a dead letter.
	Time func(value V) time.Time
	// Codec decodes the values; nil: JSON. A record for which it or Time fails or panics is a dead letter. But if this or any other
	// codec of a processor returns an error of stream.RetryAfter, all input waits for that delay, at least 100 ms, and no attempt is used.
	Codec stream.Codec[V]
	// MaxDelay is how long after its time a record may reach the topic, for a source that can lag, such as a relay or another processor;
	// 0: nothing waits for the input. What is due at a time T waits until each partition of the input has had a record of T or later, or
	// until the wall clock reaches T plus MaxDelay. For the latter, Config.Idle must also have passed since a start, or a minute if that
	// is negative. The records after T wait too, in all inputs.
	//
	// So a quiet partition delays results by MaxDelay. Do not set it for answers to the processor's own output.
	MaxDelay time.Duration
	// Misplaced says what a shard does with a record whose key belongs to another shard; the default is WaitIfMisplaced.
	Misplaced Misplaced
	// Keyless lets any shard handle a record with no key or an empty one. Otherwise such a record is misplaced.
	Keyless bool
}

// Record is a record of an Input. Its Value is the handler's own, and its Headers must not be changed.
type Record[V any] struct {
	Key   string // "" if the record has none
	Value V
	// IsTombstone says that the record has no value, so Value is zero, and Time is only its Timestamp.
	IsTombstone bool
	// Time is the result of Input.Time, or else Timestamp. Pass it to Window.Add.
	Time time.Time

	Topic     string
	Partition int32
	Offset    int64
	Timestamp time.Time
	Headers   []stream.Header
}

// Handle says what to do with each record. Call it before Run, once for a topic. The context of fn ends when the instance stops, or is no
// longer the owner. If fn then fails, even with a stream.Reject, the record is handled again later.
func (in Input[V]) Handle(p *Processor, fn func(ctx context.Context, tx *Tx, r Record[V]) error) {
	if fn == nil {
		p.inner.Refuse(fault.Invalid("the handler of input %q is nil", in.Topic))
		return
	}
	input := owner.Input{HasTime: in.Time != nil, MaxDelay: in.MaxDelay, Misplaced: owner.Misplaced(in.Misplaced), Keyless: in.Keyless}
	if isJSON(in.Codec) && fastjson.IsPlain(reflect.TypeFor[V]()) {
		input.Prepare = func(raw *stream.Record) owner.Decoded {
			d := new(decoded[V])
			if !fastjson.Unmarshal(raw.Value, &d.value) {
				return nil
			}
			return d
		}
	}
	input.Decode = func(raw *stream.Record, prepared owner.Decoded) (owner.Decoded, time.Time, error) {
		d, err := in.decode(raw, prepared)
		d.raw = raw
		d.handle = fn
		return d, d.at, err
	}
	p.inner.HandleInput(in.Topic, input)
}

// decode returns a record's value and time.
func (in Input[V]) decode(raw *stream.Record, prepared owner.Decoded) (_ *decoded[V], err error) {
	if raw.Value == nil {
		return new(decoded[V]), nil
	}
	d, isPrepared := prepared.(*decoded[V])
	if !isPrepared {
		d = new(decoded[V])
		err = unmarshal(in.Codec, raw.Value, &d.value)
	}
	if err == nil && in.Time != nil {
		d.at = in.Time(d.value)
	}
	return d, err
}

// decoded is a record that waits for its handler.
type decoded[V any] struct {
	raw    *stream.Record
	value  V
	at     time.Time // the result of Input.Time, or zero
	tx     Tx
	handle func(context.Context, *Tx, Record[V]) error
}

func (d *decoded[V]) Handle(ctx context.Context, c *owner.Call) error {
	raw := d.raw
	r := Record[V]{
		Key: string(raw.Key), Value: d.value, IsTombstone: raw.Value == nil, Time: d.at,
		Topic: raw.Topic, Partition: raw.Partition, Offset: raw.Offset, Timestamp: raw.Timestamp, Headers: c.HeadersForHandler(raw.Headers),
	}
	if r.Time.IsZero() {
		r.Time = r.Timestamp
	}
	d.tx = Tx{c}
	return d.handle(ctx, &d.tx, r)
}

// Send produces a record to the input, and returns when it is as durable as Config.Producer asks. Pass the receipt to Processor.Wait to
// wait for the record's effect. Send works on any instance. An empty key means no key. In a program that runs no processor, use a
// stream.Producer instead, and in a handler use an Output.
//
// Errors: stream.ErrInvalidRecord if the value does not encode; ErrDrained; those of stream.Producer.ProduceSync.
func (in Input[V]) Send(ctx context.Context, p *Processor, key string, value V) (stream.Receipt, error) {
	encoded, err := marshal(in.Codec, nil, value, false)
	if err != nil {
		return stream.Receipt{}, fmt.Errorf("%w: a value of input %q does not encode: %w", stream.ErrInvalidRecord, in.Topic, err)
	}
	return p.inner.Send(usercode.OrBackground(ctx), &stream.Record{Topic: in.Topic, Key: keyOf(key), Value: encoded})
}

func keyOf(key string) []byte {
	if key == "" {
		return nil
	}
	return []byte(key)
}

// Output is a topic that a processor produces to. It is created with the first record if it is missing.
// If it becomes unknown later, the processor waits for 30 s before it takes the topic for deleted.
type Output[V any] struct {
	Topic string
	// Codec encodes the values; nil: JSON.
	Codec stream.Codec[V]
}

// Produce adds a record to the call's output, as Tx.Produce does. An empty key means no key.
func (o Output[V]) Produce(tx *Tx, key string, value V, headers ...stream.Header) {
	o.ProduceAt(tx, key, value, time.Time{}, headers...)
}

// ProduceAt is Produce for a record with the Timestamp at, by which the next processor of a chain counts it. For a window's result,
// pass its Start. A zero time means the time of the commit. On Kafka, the topic's retention counts from the Timestamp too.
func (o Output[V]) ProduceAt(tx *Tx, key string, value V, at time.Time, headers ...stream.Header) {
	if encoded, ok := topicStore("output", o.Topic, o.Codec).encode(tx.call, value); ok {
		tx.call.Produce(stream.Record{Topic: o.Topic, Key: keyOf(key), Value: encoded, Timestamp: at, Headers: headers}, true)
	}
}

// Tombstone is Produce for a record without a value, which deletes its key from a compacted topic and from a Lookup.
func (o Output[V]) Tombstone(tx *Tx, key string, headers ...stream.Header) {
	tx.call.Produce(stream.Record{Topic: o.Topic, Key: keyOf(key), Headers: headers}, true)
}

// Lookup is a compacted topic that others write, as a table of the last value of each key (Kafka's GlobalKTable). A tombstone deletes its
// key. Each instance reads the whole topic at each start, into Config.Dir or into memory. If a key is in several partitions, as after
// the topic has got more, the later Timestamp wins.
//
// A handler sees every change that was committed before its record was produced, and may see later ones. For the value as of the record's
// time, make the topic an Input whose handler writes to a Table.
type Lookup[V any] struct {
	// Topic must exist when Run is called.
	Topic string
	// Codec decodes the values; nil: JSON.
	Codec stream.Codec[V]
}

func (l Lookup[V]) store() store[V] { return topicStore("lookup", l.Topic, l.Codec) }

// Follow makes a processor load the topic before its first input, and keep it up to date. Call it before Run.
func (l Lookup[V]) Follow(p *Processor) { p.inner.Follow(l.Topic) }

// Get returns the value of a key, and whether it has one. The value is the caller's own.
func (l Lookup[V]) Get(r Reader, key string) (value V, ok bool) {
	encoded := r.reading().LookUp(l.Topic, key)
	if encoded == nil {
		return value, false
	}
	return l.store().decode(r.reading(), key, encoded)
}

// Scan yields the keys of a range with their values.
func (l Lookup[V]) Scan(r Reader, keys Range) iter.Seq2[string, V] {
	return func(yield func(string, V) bool) {
		r.reading().EachLookedUp(l.Topic, keys.span(), func(key string, encoded []byte) bool {
			value, ok := l.store().decode(r.reading(), key, encoded)
			return ok && yield(key, value)
		})
	}
}
