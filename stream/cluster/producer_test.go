package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// Key, value, headers, timestamp, partition and offset round-trip, in order within each partition.
func TestRoundTrip(t *testing.T) { everywhere(t, scenarioRoundTrip) }

func scenarioRoundTrip(t *testing.T, c stream.Client, _ func() stream.Client) {
	rnd := kit.Rand(t)
	create(t, c, "t", 3)
	p := newProducer(t, c, stream.ProducerConfig{})
	var sent []stream.Record
	for i := range 300 {
		sent = append(sent, stream.Record{
			Topic: "t", Key: []byte(strconv.Itoa(rnd.IntN(20))), Value: []byte(strconv.Itoa(i)),
			Timestamp: time.UnixMilli(1_700_000_000_000 + rnd.Int64N(1e6)),
			Headers: []stream.Header{
				{Key: "h", Value: []byte{byte(i)}}, {Key: "null"}, {Key: "empty", Value: []byte{}},
				{Key: "h", Value: []byte("again")},
			},
		})
	}
	out := kit.Must(p.ProduceAll(t.Context(), sent, nil))(t)
	for i, r := range out {
		sent[i].Partition, sent[i].Offset = r.Receipt.Partition, r.Receipt.Offset
		kit.Eq(t, "timestamp of a receipt", r.Receipt.Timestamp.UnixMilli(), sent[i].Timestamp.UnixMilli())
	}
	co := newConsumer(t, c, stream.ConsumerConfig{Group: "g", Topics: []string{"t"}, Reset: stream.ResetEarliest})
	got := gather(t, co, len(sent))
	by := func(a, b stream.Record) int {
		return int(a.Partition-b.Partition)*len(sent) + int(a.Offset-b.Offset)
	}
	if !slices.IsSortedFunc(slices.DeleteFunc(slices.Clone(got), func(r stream.Record) bool { return r.Partition != 1 }),
		by) {
		t.Fatal("partition 1 is out of order")
	}
	slices.SortFunc(got, by)
	slices.SortFunc(sent, by)
	for i := range got {
		kit.Eq(t, "record", describe(&got[i]), describe(&sent[i]))
	}
	kit.Check(t, co.Close(t.Context()))
	kit.Check(t, p.Close(t.Context()))
}

// describe distinguishes nil from empty.
func describe(r *stream.Record) string {
	s := fmt.Sprintf("%s-%d@%d %d key %#v value %#v", r.Topic, r.Partition, r.Offset, r.Timestamp.UnixMilli(), r.Key, r.Value)
	for _, h := range r.Headers {
		s += fmt.Sprintf(" %s=%#v", h.Key, h.Value)
	}
	return s
}

// A nil value is a tombstone. Nil keys and values stay distinct from empty ones.
func TestTombstones(t *testing.T) { everywhere(t, scenarioTombstones) }

func scenarioTombstones(t *testing.T, c stream.Client, _ func() stream.Client) {
	create(t, c, "t", 1)
	p := newProducer(t, c, stream.ProducerConfig{})
	var want []string
	for _, key := range [][]byte{nil, {}, []byte("k")} {
		for _, value := range [][]byte{nil, {}, []byte("v")} {
			r := stream.Record{Topic: "t", Key: key, Value: value, Timestamp: time.UnixMilli(1000)}
			r.Offset = kit.Must(p.ProduceSync(t.Context(), &r))(t).Offset
			want = append(want, describe(&r))
		}
	}
	var got []string
	for _, r := range drain(t, c, stream.ReadUncommitted, tp("t", 0)) {
		got = append(got, describe(&r))
	}
	kit.Eq(t, "records", got, want)
	kit.Check(t, p.Close(t.Context()))
}

// A receipt reports at least the requested acks level. AcksNone does not wait, but the record still arrives.
func TestAcks(t *testing.T) { everywhere(t, scenarioAcks) }

func scenarioAcks(t *testing.T, c stream.Client, _ func() stream.Client) {
	create(t, c, "t", 1)
	levels := []stream.Acks{stream.AcksDefault, stream.AcksNone, stream.AcksWritten, stream.AcksSynced}
	n := 0
	for _, of := range levels {
		p := newProducer(t, c, stream.ProducerConfig{Acks: of})
		for _, r := range levels {
			asked := r
			if r == stream.AcksDefault {
				asked = of
			}
			if asked == stream.AcksDefault {
				asked = stream.AcksSynced
			}
			rec := kit.Must(p.ProduceSync(t.Context(),
				&stream.Record{Topic: "t", Value: []byte(strconv.Itoa(n)), Acks: r}))(t)
			switch {
			case asked == stream.AcksNone:
				kit.Eq(t, "receipt for AcksNone", [2]int64{rec.Offset, int64(rec.Acks)}, [2]int64{-1, int64(stream.AcksNone)})
			case rec.Acks < asked || rec.Offset != int64(n):
				t.Fatalf("asked for %v, got %v at offset %d, want %d", asked, rec.Acks, rec.Offset, n)
			}
			n++
		}
		kit.Check(t, p.Close(t.Context()))
	}
	kit.Eq(t, "the log", values(drain(t, c, stream.ReadUncommitted, tp("t", 0))), numbers(0, n))
}

// Callbacks run once each, one at a time, in offset order. A callback may produce, and a panic in one does not affect
// the others. Flush waits for them. Produce does not retain the record.
func TestCallbacks(t *testing.T) { everywhere(t, scenarioCallbacks) }

func scenarioCallbacks(t *testing.T, c stream.Client, _ func() stream.Client) {
	create(t, c, "t", 1)
	p := newProducer(t, c, stream.ProducerConfig{})
	const n = 500
	var running, ran atomic.Int32
	next := int64(-1)
	// block the first callback until all outcomes are known, to give others a chance to overlap with it
	first, gate := make(chan struct{}), make(chan struct{})
	callback := func(rec stream.Receipt, err error) {
		if running.Add(1) != 1 {
			t.Error("two callbacks at a time")
		}
		defer running.Add(-1)
		if ran.Add(1) == 1 {
			close(first)
		}
		<-gate
		if err != nil || rec.Offset <= next {
			t.Errorf("offset %d after %d (%v)", rec.Offset, next, err)
		}
		next = rec.Offset
	}
	r := stream.Record{Topic: "t", Value: make([]byte, 3)}
	for i := range n {
		copy(r.Value, fmt.Sprintf("%03d", i))
		switch i {
		case 10:
			p.Produce(t.Context(), &r, func(rec stream.Receipt, err error) {
				callback(rec, err)
				p.Produce(t.Context(), &stream.Record{Topic: "t", Value: []byte("more")}, callback)
			})
		case 20:
			p.Produce(t.Context(), &r, func(rec stream.Receipt, err error) {
				callback(rec, err)
				panic("in a callback")
			})
		default:
			p.Produce(t.Context(), &r, callback)
		}
		if i == 0 {
			<-first
		}
	}
	kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "t", Value: []byte("more")}))(t)
	for range 1000 {
		runtime.Gosched()
	}
	close(gate)
	kit.Check(t, p.Flush(t.Context()))
	if ran.Load() < n {
		t.Fatalf("Flush came after %d of %d callbacks", ran.Load(), n)
	}
	kit.Check(t, p.Flush(t.Context()))
	kit.Eq(t, "callbacks", ran.Load(), n+1)
	got := slices.DeleteFunc(values(drain(t, c, stream.ReadUncommitted, tp("t", 0))), func(v string) bool {
		return v == "more"
	})
	for i, v := range got {
		kit.Eq(t, "value", v, fmt.Sprintf("%03d", i))
	}
	kit.Eq(t, "records", len(got), n)
	kit.Check(t, p.Close(t.Context()))
}

// A program's keys go to the same partitions on the engine and on a cluster, where the Java client would send them.
func TestSamePartitions(t *testing.T) {
	var placed [][]int32
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		create(t, c, "t", 7)
		p := newProducer(t, c, stream.ProducerConfig{})
		var rs []stream.Record
		for i := range 100 {
			rs = append(rs, stream.Record{Topic: "t", Key: []byte("key " + strconv.Itoa(i))})
		}
		var at []int32
		for _, r := range kit.Must(p.ProduceAll(t.Context(), rs, nil))(t) {
			at = append(at, r.Receipt.Partition)
		}
		placed = append(placed, at)
		kit.Check(t, p.Close(t.Context()))
	})
	for _, at := range placed {
		kit.Eq(t, "partitions", at, placed[0])
	}
}

// A record that cannot be written gets its own error. The other records of the call are written.
func TestProduceErrors(t *testing.T) { everywhere(t, scenarioProduceErrors) }

func scenarioProduceErrors(t *testing.T, c stream.Client, _ func() stream.Client) {
	kit.Check(t, c.Admin().CreateTopic(t.Context(), "small",
		stream.TopicConfig{Config: map[string]string{"max.message.bytes": "2000"}}))
	create(t, c, "t", 2)
	p := newProducer(t, c, stream.ProducerConfig{Partitioner: stream.ManualPartitioner(), MaxMessageBytes: 5000})
	out, err := p.ProduceAll(t.Context(), []stream.Record{
		{Topic: "small", Value: []byte("a")},
		{Topic: "small", Value: make([]byte, 3000)},
		{Topic: "small", Value: []byte("b")},
		{Topic: "t", Value: make([]byte, 3000)},
		{Topic: "t", Value: make([]byte, 6000)},
		{Topic: "t", Partition: 2},
		{Topic: "missing"},
		{Topic: "no/name"},
		{Topic: "t", Timestamp: time.UnixMilli(-5)},
	}, nil)
	kit.ErrorOf(t, "the first error", err, stream.ErrRecordTooLarge)
	want := []error{
		nil, stream.ErrRecordTooLarge, nil, nil, stream.ErrRecordTooLarge, stream.ErrUnknownTopic, stream.ErrUnknownTopic,
		stream.ErrUnknownTopic, stream.ErrInvalidRecord,
	}
	for i := range want {
		kit.ErrorOf(t, fmt.Sprintf("record %d", i), out[i].Err, want[i])
		if errors.Is(out[i].Err, stream.ErrOutcomeUnknown) {
			t.Errorf("record %d: outcome unknown: %v", i, out[i].Err)
		}
	}
	kit.Eq(t, "small", values(drain(t, c, stream.ReadUncommitted, tp("small", 0))), []string{"a", "b"})

	ended, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = p.ProduceSync(ended, &stream.Record{Topic: "t"})
	kit.ErrorOf(t, "ended context", err, context.Canceled)
	_, err = p.LastSequence(t.Context(), tp("t", 0))
	kit.ErrorOf(t, "LastSequence without a name", err, stream.ErrUnsupported)
	kit.Check(t, p.Close(t.Context()))
	kit.Check(t, p.Close(t.Context()))
	_, err = p.ProduceSync(t.Context(), &stream.Record{Topic: "t"})
	kit.ErrorOf(t, "closed", err, stream.ErrClosed)
	kit.Eq(t, "fatal", stream.IsFatal(err), true)
}

// Timestamps that do not fit into 64 bits of nanoseconds come back unchanged, beside ordinary ones.
func TestLateTimestamps(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		create(t, c, "t", 1)
		want := []int64{1, time.Date(2263, 1, 1, 0, 0, 0, 0, time.UTC).UnixMilli(), 1 << 62}
		var rs []stream.Record
		for _, ms := range want {
			rs = append(rs, stream.Record{Topic: "t", Timestamp: time.UnixMilli(ms), Value: make([]byte, 100)})
		}
		for _, codec := range []stream.Compression{stream.CompressionNone, stream.CompressionSnappy} {
			p := newProducer(t, c, stream.ProducerConfig{Compression: codec, Linger: time.Hour})
			kit.Must(p.ProduceAll(t.Context(), rs, nil))(t)
		}
		co := newConsumer(t, c, stream.ConsumerConfig{Topics: []string{"t"}})
		kit.Check(t, co.Seek(tp("t", 0), 1))
		for _, r := range gather(t, co, 5) {
			kit.Eq(t, "timestamp", r.Timestamp.UnixMilli(), want[r.Offset%3])
		}
	})
}
