package producer_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"math"
	"reflect"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// sizeOf is the size of a batch with this record alone.
func sizeOf(r *stream.Record) int {
	var b batch.Builder
	b.Reset(nil)
	b.Append(1, r.Key, r.Value, r.Headers)
	return b.Len()
}

// ofSize returns a record that takes size bytes in a batch of its own.
func ofSize(t testing.TB, topic string, size int) *stream.Record {
	t.Helper()
	for _, key := range [][]byte{nil, {1}, {1, 2}} { // some sizes need another key: the length's varint jumps
		for n := max(size-batch.HeaderSize-20, 0); n <= size-batch.HeaderSize; n++ {
			if r := (&stream.Record{Topic: topic, Key: key, Value: make([]byte, n)}); sizeOf(r) == size {
				return r
			}
		}
	}
	t.Fatalf("no record of %d bytes", size)
	return nil
}

var shapes = []stream.Record{
	{},
	{Key: []byte{}},
	{Value: []byte{}},
	{Key: []byte{}, Value: []byte{}},
	{Key: []byte("k")},
	{Value: []byte("v")},
	{Key: []byte("k"), Value: []byte("v")},
	{Key: []byte{0}, Value: bytes.Repeat([]byte{0xff}, 70_000)},
	{Value: []byte("v"), Headers: []stream.Header{{}}},
	{
		Value: []byte("v"), Headers: []stream.Header{
			{Key: "a"}, {Key: "a", Value: []byte{}}, {Key: "a", Value: []byte("x")}, {Key: "ä\x00", Value: []byte{0, 1}},
		},
	},
	{
		Key: bytes.Repeat([]byte("k"), 20_000), Headers: []stream.Header{
			{Key: string(bytes.Repeat([]byte("h"), 300)), Value: bytes.Repeat([]byte("v"), 20_000)},
		},
	},
}

// Records round-trip exactly and nil stays distinct from empty: alone and in a batch, copied and borrowed, before and
// after a reopen.
func TestRecordsComeBackAsTheyWere(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.Create(t, eng, "a", 1)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{})
		at := time.UnixMilli(1_700_000_000_000)
		var rs []stream.Record
		for i, r := range shapes {
			r.Topic, r.Timestamp = "a", at.Add(time.Duration(i)*time.Second)
			rs = append(rs, r)
			kit.Must(p.ProduceSync(t.Context(), &r))(t)
		}
		kit.Must(p.ProduceAll(t.Context(), rs, nil))(t)
		for range 2 {
			for _, borrow := range []bool{false, true} {
				c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Reset: stream.ResetEarliest, Borrow: borrow})
				kit.Check(t, c.Assign(rig.TP("a", 0)))
				var got []stream.Record
				for len(got) < 2*len(rs) {
					polled := kit.Must(c.Poll(t.Context(), 3))(t)
					if len(polled) == 0 {
						t.Fatalf("%d records", len(got))
					}
					for _, r := range polled {
						want := rs[r.Offset%int64(len(rs))]
						want.Offset = r.Offset
						if !reflect.DeepEqual(r, want) {
							t.Fatalf("borrow %v: got %#v, want %#v", borrow, r, want)
						}
					}
					got = append(got, polled...)
				}
				kit.Check(t, c.Close(t.Context()))
			}
			eng = g.Reopen()
		}
	})
}

// The caller's timestamps are kept, even if they go backwards, repeat or are in the far future.
func TestTimestampsComeBackInMilliseconds(t *testing.T) {
	clock := time.UnixMilli(1_700_000_000_000)
	stamps := []time.Time{
		time.UnixMilli(5000), time.UnixMilli(1000), time.UnixMilli(1000), {}, time.UnixMilli(0), time.Unix(0, 999_999),
		time.UnixMilli(math.MaxInt64), time.UnixMilli(1), {}, time.Date(9999, 12, 31, 23, 59, 59, 999_999_999, time.UTC),
		time.UnixMilli(math.MaxInt64), time.UnixMilli(0), time.Unix(12, 345_678_901),
	}
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open(func(o *stream.Options) { o.WallClock = func() time.Time { return clock } })
		rig.Create(t, eng, "a", 1)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Acks: stream.AcksWritten})
		var rs []stream.Record
		var want []int64
		for _, at := range stamps {
			rs = append(rs, stream.Record{Topic: "a", Timestamp: at})
			if at.IsZero() {
				at = clock
			}
			want = append(want, at.UnixMilli())
		}
		var receipts []int64
		for i := range rs {
			receipts = append(receipts, kit.Must(p.ProduceSync(t.Context(), &rs[i]))(t).Timestamp.UnixMilli())
		}
		for _, res := range kit.Must(p.ProduceAll(t.Context(), rs, nil))(t) {
			receipts = append(receipts, res.Receipt.Timestamp.UnixMilli())
		}
		want = append(want, want...)
		kit.Eq(t, "receipts", receipts, want)
		for range 2 {
			var got []int64
			for _, r := range rig.ReadAll(t, eng, rig.TP("a", 0)) {
				got = append(got, r.Timestamp.UnixMilli())
			}
			kit.Eq(t, "records", got, want)
			eng = g.Reopen()
		}
	})
}

// A record of the maximum size is accepted. One byte more is refused and uses no offset or sequence (F9).
func TestGreatestRecordPassesAndOneByteMoreDoesNot(t *testing.T) {
	kit.Slow(t)
	const usual = 1<<20 + 12
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		for i, tc := range []struct {
			producer int
			topic    string
			limit    int
		}{
			{0, "", usual},
			{500, "", 500},
			{0, "700", 700},
			{500, "700", 500},
			{900, "700", 700},
			{3 << 20, "2000000", 2_000_000},
			{3 << 20, "", usual},
		} {
			name := fmt.Sprintf("t%d", i)
			var c stream.TopicConfig
			if tc.topic != "" {
				c.Config = map[string]string{"max.message.bytes": tc.topic}
			}
			kit.Check(t, eng.Admin().CreateTopic(t.Context(), name, c))
			p := rig.NewProducer(t, eng, stream.ProducerConfig{MaxMessageBytes: tc.producer})
			next := int64(0)
			for _, produce := range rig.Verbs {
				_, err := produce(p, t.Context(), ofSize(t, name, tc.limit+1))
				kit.Is(t, err, stream.ErrRecordTooLarge)
				rec := kit.Must(produce(p, t.Context(), ofSize(t, name, tc.limit)))(t)
				kit.Eq(t, "offset", rec.Offset, next)
				next++
			}
			got := rig.ReadAll(t, eng, rig.TP(name, 0))
			kit.Eq(t, "records", len(got), 3)
			kit.Eq(t, "size", sizeOf(&got[2]), tc.limit)
		}
	})
}

// The limit applies to each record of a ProduceAll as if it were alone in a batch. No batch exceeds the topic's limit.
func TestGreatestRecordPassesAmongOthers(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		kit.Check(t, eng.Admin().CreateTopic(t.Context(), "a",
			stream.TopicConfig{Config: map[string]string{"max.message.bytes": "1000"}}))
		for _, batchSize := range []int{0, 1, 100_000} {
			p := rig.NewProducer(t, eng, stream.ProducerConfig{BatchSize: batchSize})
			var rs []stream.Record
			for range 200 {
				rs = append(rs, stream.Record{Topic: "a", Value: []byte("x"), Timestamp: time.UnixMilli(math.MaxInt64)})
			}
			largest := ofSize(t, "a", 1000)
			largest.Timestamp = time.UnixMilli(1)
			rs = append(rs, *largest)
			if _, err := p.ProduceAll(t.Context(), rs, nil); err != nil {
				t.Errorf("BatchSize %d: %v", batchSize, err)
			}
		}
		part := kit.Must(internals.Broker(eng).Catalog.Partition(rig.TP("a", 0)))(t)
		c := kit.Must(part.Log())(t).NewCursor(0)
		defer c.Close()
		for {
			b := kit.Must(c.Next(math.MaxInt64))(t)
			if b == nil {
				break
			}
			if len(b) > 1000 {
				t.Fatalf("a batch of %d bytes", len(b))
			}
		}
	})
}

// A record that ends at segment.bytes or one byte below fits in the segment. One byte more starts a new segment. A
// record larger than a segment gets its own.
func TestSegmentsRollAtTheirSize(t *testing.T) {
	const limit = 4096
	for _, tc := range []struct {
		name  string
		sizes []int
		want  []int64
	}{
		{"exactly at the limit", []int{2048, 2048, 100}, []int64{0, 2}},
		{"one below", []int{2048, 2047, 100}, []int64{0, 2}},
		{"one above", []int{2048, 2049, 100}, []int64{0, 1}},
		{"room for the smallest", []int{2048, 2048 - 68, 68, 68}, []int64{0, 3}},
		{"alone exactly at the limit", []int{4096, 100, 4096}, []int64{0, 1, 2}},
		{"larger than a segment", []int{100, 4097, 100, 9000}, []int64{0, 1, 2, 3}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
				eng := g.Open()
				kit.Check(t, eng.Admin().CreateTopic(t.Context(), "a", stream.TopicConfig{SegmentBytes: limit}))
				p := rig.NewProducer(t, eng, stream.ProducerConfig{Acks: stream.AcksWritten})
				for _, size := range tc.sizes {
					kit.Must(p.ProduceSync(t.Context(), ofSize(t, "a", size)))(t)
				}
				kit.Eq(t, "segments", g.Segments(rig.TP("a", 0)), tc.want)
				for range 2 {
					var got []int
					for _, r := range rig.ReadAll(t, eng, rig.TP("a", 0)) {
						got = append(got, sizeOf(&r))
					}
					kit.Eq(t, "sizes", got, tc.sizes)
					eng = g.Reopen()
				}
			})
		})
	}
}

// runnel.seq carries a named producer's sequence to consumers, after the record's own headers.
func TestSequenceTravelsAsAHeader(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.Create(t, eng, "a", 1)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Name: "n"})
		sequences := []int64{1, 2, 1000, math.MaxInt64}
		for _, s := range sequences {
			kit.Must(p.ProduceSync(t.Context(), &stream.Record{
				Topic: "a", Sequence: s, Headers: []stream.Header{{Key: "own", Value: []byte("x")}},
			}))(t)
		}
		kit.Must(rig.NewProducer(t, eng, stream.ProducerConfig{}).ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
		got := rig.ReadAll(t, eng, rig.TP("a", 0))
		for i, s := range sequences {
			h := got[i].Headers
			if len(h) != 2 || h[0].Key != "own" || h[1].Key != "runnel.seq" || len(h[1].Value) != 8 ||
				int64(binary.BigEndian.Uint64(h[1].Value)) != s {
				t.Fatalf("sequence %d: %v", s, h)
			}
			kit.Eq(t, "Sequence is for producing only", got[i].Sequence, 0)
		}
		kit.Eq(t, "headers without a name", len(got[len(sequences)].Headers), 0)
	})
}

// Owned records are unaffected by later polls, by closing the consumer or the engine, and by later appends.
func TestOwnedRecordsAreTheCallersForEver(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		kit.Check(t, eng.Admin().CreateTopic(t.Context(), "a", stream.TopicConfig{SegmentBytes: 4096}))
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Acks: stream.AcksWritten})
		for i := range 300 {
			s := []byte(strconv.Itoa(i))
			kit.Must(p.ProduceSync(t.Context(), &stream.Record{
				Topic: "a", Key: s, Value: bytes.Repeat(s, i), Headers: []stream.Header{{Key: string(s), Value: s}},
			}))(t)
		}
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest})
		var all []stream.Record
		buf := make([]stream.Record, 7)
		for len(all) < 300 {
			n := kit.Must(c.PollInto(t.Context(), buf))(t)
			all = append(all, buf[:n]...)
		}
		// Records may share an allocation but never overlap. Appending to one does not overwrite the next.
		for i := range all {
			_ = append(all[i].Key, "overwritten"...)
			_ = append(all[i].Value, "overwritten"...)
		}
		kit.Check(t, c.Close(t.Context()))
		kit.Check(t, eng.Admin().DeleteTopic(t.Context(), "a"))
		g.Close()
		for i, r := range all {
			s := []byte(strconv.Itoa(i))
			if !bytes.Equal(r.Key, s) || !bytes.Equal(r.Value, bytes.Repeat(s, i)) || r.Headers[0].Key != string(s) ||
				!bytes.Equal(r.Headers[0].Value, s) {
				t.Fatalf("record %d: %v", i, r)
			}
		}
	})
}

// With message.timestamp.type=LogAppendTime, the append time replaces a record's timestamp. It never decreases when the
// clock goes back, even across a restart (F8).
func TestRecordsGetTheTimeOfTheirAppend(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		var now atomic.Int64
		now.Store(1_700_000_000_000)
		clock := func(o *stream.Options) { o.WallClock = func() time.Time { return time.UnixMilli(now.Load()) } }
		eng := g.Open(clock)
		kit.Check(t, eng.Admin().CreateTopic(t.Context(), "a", stream.TopicConfig{
			Config: map[string]string{"message.timestamp.type": "LogAppendTime"},
		}))
		var want []int64
		send := func(at int64, codec stream.Compression) {
			t.Helper()
			p := rig.NewProducer(t, eng, stream.ProducerConfig{Compression: codec})
			defer p.Close(context.Background())
			for name, produce := range rig.Verbs {
				own := time.UnixMilli(1_000_000_000_000) // long ago
				rec := kit.Must(produce(p, t.Context(), &stream.Record{
					Topic: "a", Key: []byte("k"), Value: make([]byte, 300), Timestamp: own,
				}))(t)
				kit.Eq(t, name, rec.Timestamp.UnixMilli(), at)
				want = append(want, at)
			}
		}
		send(1_700_000_000_000, stream.CompressionNone)
		now.Add(5000)
		send(1_700_000_005_000, stream.CompressionZstd)
		now.Add(-3_600_000)
		send(1_700_000_005_000, stream.CompressionNone)
		eng = g.Reopen(clock)
		send(1_700_000_005_000, stream.CompressionLZ4)
		now.Add(3_700_000)
		send(now.Load(), stream.CompressionNone)
		var got []int64
		for _, r := range rig.ReadAll(t, eng, rig.TP("a", 0)) {
			got = append(got, r.Timestamp.UnixMilli())
		}
		kit.Eq(t, "timestamps", got, want)
		o := kit.Must(eng.Admin().OffsetsForTime(t.Context(), time.UnixMilli(1_700_000_000_001), rig.TP("a", 0)))(t)
		kit.Eq(t, "offset for a time", o[rig.TP("a", 0)].Offset, int64(len(rig.Verbs)))
		// Switch back to the records' own timestamps.
		kit.Check(t, eng.Admin().AlterTopic(t.Context(), "a", map[string]string{"message.timestamp.type": "CreateTime"}))
		p := rig.NewProducer(t, eng, stream.ProducerConfig{})
		rec := kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Timestamp: time.UnixMilli(77)}))(t)
		kit.Eq(t, "its own time", rec.Timestamp.UnixMilli(), 77)
		kit.Is(t, eng.Admin().AlterTopic(t.Context(), "a", map[string]string{"message.timestamp.type": "now"}),
			stream.ErrInvalidConfig)
	})
}
