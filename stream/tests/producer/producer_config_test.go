package producer_test

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Each setting either works or is refused when the producer is created. The test tries 0, 1 and the extremes.
func TestProducerSettingsWorkOrAreRefused(t *testing.T) {
	type setting struct {
		name    string
		c       stream.ProducerConfig
		refused bool
		record  error // the expected error for a 10-byte record, if any
	}
	var settings []setting
	add := func(refused bool, record error, name string, c stream.ProducerConfig) {
		settings = append(settings, setting{name, c, refused, record})
	}
	add(false, nil, "BatchSize 1", stream.ProducerConfig{BatchSize: 1})
	add(true, nil, "BatchSize -1", stream.ProducerConfig{BatchSize: -1})
	add(false, nil, "BatchSize greatest", stream.ProducerConfig{BatchSize: math.MaxInt32})
	tooLarge := uint32(math.MaxInt32) + 1 // negative where int has 32 bits
	add(true, nil, "BatchSize too great", stream.ProducerConfig{BatchSize: int(tooLarge)})
	add(true, nil, "BufferMemory 1", stream.ProducerConfig{BufferMemory: 1})
	add(false, stream.ErrBufferFull, "BufferMemory 1, BatchSize 1", stream.ProducerConfig{BufferMemory: 1, BatchSize: 1})
	add(true, nil, "BufferMemory -1", stream.ProducerConfig{BufferMemory: -1})
	add(false, nil, "BufferMemory greatest", stream.ProducerConfig{BufferMemory: math.MaxInt64})
	add(true, nil, "BufferMemory below BatchSize", stream.ProducerConfig{BufferMemory: 999, BatchSize: 1000})
	add(false, nil, "BufferMemory as BatchSize", stream.ProducerConfig{BufferMemory: 1000, BatchSize: 1000})
	add(false, nil, "MaxInFlight 1", stream.ProducerConfig{MaxInFlight: 1})
	add(true, nil, "MaxInFlight -1", stream.ProducerConfig{MaxInFlight: -1})
	add(false, nil, "MaxInFlight greatest", stream.ProducerConfig{MaxInFlight: math.MaxInt})
	add(false, stream.ErrRecordTooLarge, "MaxMessageBytes 1", stream.ProducerConfig{MaxMessageBytes: 1})
	add(true, nil, "MaxMessageBytes -1", stream.ProducerConfig{MaxMessageBytes: -1})
	add(false, nil, "Linger 1 ns", stream.ProducerConfig{Linger: 1})
	add(true, nil, "Linger -1", stream.ProducerConfig{Linger: -1})
	add(false, nil, "MaxBlock 1 ns", stream.ProducerConfig{MaxBlock: 1})
	add(false, nil, "MaxBlock -1", stream.ProducerConfig{MaxBlock: -1})
	add(false, nil, "MaxBlock greatest", stream.ProducerConfig{MaxBlock: math.MaxInt64})
	add(false, nil, "MaxBlock least", stream.ProducerConfig{MaxBlock: math.MinInt64})
	add(true, nil, "DeliveryTimeout -1", stream.ProducerConfig{DeliveryTimeout: -1})
	add(true, nil, "DeliveryTimeout below Linger", stream.ProducerConfig{DeliveryTimeout: 1, Linger: 2})
	add(false, nil, "DeliveryTimeout greatest", stream.ProducerConfig{DeliveryTimeout: math.MaxInt64})
	add(false, nil, "Retries 1", stream.ProducerConfig{Retries: 1})
	add(false, nil, "Retries -1", stream.ProducerConfig{Retries: -1})
	add(false, nil, "Retries greatest", stream.ProducerConfig{Retries: math.MaxInt})
	for name, codec := range rig.Codecs {
		for _, level := range []int{1, 9} {
			add(false, nil, fmt.Sprint(name, " level ", level),
				stream.ProducerConfig{Compression: codec, CompressionLevel: level})
		}
	}
	for _, s := range settings {
		t.Run(s.name, func(t *testing.T) {
			eng := streamtest.New(t)
			rig.Create(t, eng, "a", 1)
			p, err := eng.NewProducer(t.Context(), s.c)
			if s.refused {
				kit.Is(t, err, stream.ErrInvalidConfig)
				return
			}
			kit.Check(t, err)
			for name, produce := range rig.Verbs {
				for range 3 {
					_, err := produce(p, t.Context(), &stream.Record{Topic: "a", Value: make([]byte, 10)})
					if s.record == nil || name == "ProduceSync" && err == nil {
						// a call bypasses the buffer if nothing is buffered
						kit.Check(t, err)
					} else if !errors.Is(err, s.record) && !errors.Is(err, stream.ErrRecordTooLarge) {
						t.Fatalf("%s: %v", name, err)
					}
				}
			}
			kit.Check(t, p.Close(t.Context()))
		})
	}
}

// With a minimal delivery timeout, each record's result still matches whether it is in the log.
func TestDeliveryTimeoutOfANanosecond(t *testing.T) {
	eng := streamtest.New(t)
	rig.Create(t, eng, "a", 1)
	p := rig.NewProducer(t, eng, stream.ProducerConfig{DeliveryTimeout: 1})
	acked, open := 0, 0
	for range 100 {
		for _, produce := range rig.Verbs {
			switch _, err := produce(p, t.Context(), &stream.Record{Topic: "a"}); {
			case err == nil:
				acked++
			case !errors.Is(err, stream.ErrTimeout):
				t.Fatal(err)
			case errors.Is(err, stream.ErrOutcomeUnknown):
				open++
			}
		}
	}
	if n := len(rig.ReadAll(t, eng, rig.TP("a", 0))); n < acked || n > acked+open {
		t.Fatalf("%d records, %d acknowledged, %d unknown", n, acked, open)
	}
}

// Records round-trip with every valid codec and level.
func TestCompressionLevelsWorkOrAreRefused(t *testing.T) {
	for name, codec := range rig.Codecs {
		for _, level := range []int{math.MinInt, -200_000, -7, -1, 0, 1, 3, 6, 9, 10, 12, 17, 22, 23, 100, math.MaxInt} {
			t.Run(fmt.Sprint(name, level), func(t *testing.T) {
				eng := streamtest.New(t)
				rig.Create(t, eng, "a", 1)
				p, err := eng.NewProducer(t.Context(), stream.ProducerConfig{Compression: codec, CompressionLevel: level})
				if err != nil {
					kit.Is(t, err, stream.ErrInvalidConfig)
					return
				}
				value := strings.Repeat("what is said twice is compressed. ", 200)
				out := kit.Must(p.ProduceAll(t.Context(), []stream.Record{
					{Topic: "a", Value: []byte(value)}, {Topic: "a", Value: []byte(value)},
				}, nil))(t)
				kit.Eq(t, "results", len(out), 2)
				kit.Eq(t, "values", rig.Values(rig.ReadAll(t, eng, rig.TP("a", 0))), []string{value, value})
			})
		}
	}
}

// A record of exactly MaxMessageBytes is accepted and one byte more is refused, with every method and codec. The same
// holds for the topic's limit (F9).
func TestRecordOfExactlyTheGreatestSize(t *testing.T) {
	const value = 1000
	const greatest = 61 + 2 + 7 + value // the batch's header, the record's length, its fields, its value
	for name, codec := range rig.Codecs {
		for verb, produce := range rig.Verbs {
			for _, whose := range []string{"producer", "topic"} {
				t.Run(name+" "+verb+" "+whose, func(t *testing.T) {
					eng := streamtest.New(t)
					c, topic := stream.ProducerConfig{Compression: codec}, stream.TopicConfig{}
					if whose == "topic" {
						topic.Config = map[string]string{"max.message.bytes": fmt.Sprint(greatest)}
					} else {
						c.MaxMessageBytes = greatest
					}
					kit.Check(t, eng.Admin().CreateTopic(t.Context(), "a", topic))
					p := rig.NewProducer(t, eng, c)
					random := make([]byte, value+1) // compresses badly; the topic's limit applies to the stored size
					for i := range random {
						random[i] = byte(i * i * 40503 >> 7)
					}
					kit.Must(produce(p, t.Context(), &stream.Record{Topic: "a", Value: random[:value]}))(t)
					if whose == "producer" || codec == stream.CompressionNone {
						_, err := produce(p, t.Context(), &stream.Record{Topic: "a", Value: random})
						kit.Is(t, err, stream.ErrRecordTooLarge)
						kit.Eq(t, "unknown", errors.Is(err, stream.ErrOutcomeUnknown), false)
					}
					kit.Eq(t, "end", rig.EndOf(t, eng, rig.TP("a", 0)), 1)
				})
			}
		}
	}
}

// Batching never causes individually valid records to be refused (F9).
func TestSmallRecordsOfATopicWithASmallLimit(t *testing.T) {
	eng := streamtest.New(t)
	kit.Check(t, eng.Admin().CreateTopic(t.Context(), "a",
		stream.TopicConfig{Config: map[string]string{"max.message.bytes": "300"}}))
	p := rig.NewProducer(t, eng, stream.ProducerConfig{Linger: 20 * time.Millisecond})
	for range 200 {
		p.Produce(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, 50)}, func(_ stream.Receipt, err error) {
			rig.Report(t, err)
		})
	}
	kit.Must(p.ProduceAll(t.Context(), make200(), nil))(t)
	kit.Check(t, p.Flush(t.Context()))
	kit.Eq(t, "end", rig.EndOf(t, eng, rig.TP("a", 0)), 400)
}

func make200() (rs []stream.Record) {
	for range 200 {
		rs = append(rs, stream.Record{Topic: "a", Value: make([]byte, 50)})
	}
	return rs
}

// Nil and empty fields, headers and timestamps round-trip with every codec, alone and in a batch.
func TestRecordsRoundTripThroughEveryCodec(t *testing.T) {
	rs := []stream.Record{
		{}, {Key: []byte{}}, {Value: []byte{}}, {Key: []byte{}, Value: []byte{}}, {Key: []byte("k")}, {Value: []byte("v")},
		{Headers: []stream.Header{{}}},
		{Headers: []stream.Header{{Key: "h", Value: []byte{}}, {Key: "h"}, {Key: "h", Value: []byte("x")}}},
		{Timestamp: time.UnixMilli(0)}, {Timestamp: time.UnixMilli(1)},
		{Timestamp: time.Date(9999, 1, 1, 0, 0, 0, 123e6, time.UTC)}, {Timestamp: time.UnixMilli(5)},
		{
			Key: bytes.Repeat([]byte("k"), 100_000), Value: bytes.Repeat([]byte{0}, 300_000),
			Headers: []stream.Header{{Key: strings.Repeat("h", 70_000), Value: make([]byte, 70_000)}},
		},
	}
	for i := range rs {
		rs[i].Topic = "a"
	}
	for name, codec := range rig.Codecs {
		t.Run(name, func(t *testing.T) {
			rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
				eng := g.Open()
				rig.Create(t, eng, "a", 1)
				p := rig.NewProducer(t, eng, stream.ProducerConfig{
					Compression: codec, Linger: time.Millisecond, Partitioner: stream.ManualPartitioner(),
				})
				for i := range rs {
					p.Produce(t.Context(), &rs[i], nil)
				}
				kit.Must(p.ProduceAll(t.Context(), rs, nil))(t)
				for i := range rs {
					kit.Must(p.ProduceSync(t.Context(), &rs[i]))(t)
				}
				got := rig.ReadAll(t, eng, rig.TP("a", 0))
				kit.Eq(t, "records", len(got), 3*len(rs))
				for i, r := range got {
					want := rs[i%len(rs)]
					if !bytes.Equal(r.Key, want.Key) || (r.Key == nil) != (want.Key == nil) ||
						!bytes.Equal(r.Value, want.Value) || (r.Value == nil) != (want.Value == nil) ||
						len(r.Headers) != len(want.Headers) || !want.Timestamp.IsZero() && !r.Timestamp.Equal(want.Timestamp) ||
						r.Timestamp.IsZero() {
						t.Fatalf("record %d is another", i)
					}
					for k, h := range r.Headers {
						if w := want.Headers[k]; h.Key != w.Key || !bytes.Equal(h.Value, w.Value) ||
							(h.Value == nil) != (w.Value == nil) {
							t.Fatalf("record %d, header %d is another", i, k)
						}
					}
				}
			})
		})
	}
}
