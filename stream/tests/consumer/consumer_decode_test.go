package consumer_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// writeMixed appends records of many shapes to a-0, in batches of one and of many, and returns them as they are read.
func writeMixed(t *testing.T, r *rand.Rand, eng *stream.Engine) (all []stream.Record) {
	field := func() []byte {
		if r.IntN(6) == 0 {
			return nil
		}
		return bytes.Repeat([]byte{byte(r.Uint32())}, r.IntN([]int{2, 70, 70, 70, 200, 200, 200, 9000}[r.IntN(8)]))
	}
	plain := rig.NewProducer(t, eng, stream.ProducerConfig{})
	packed := rig.NewProducer(t, eng, stream.ProducerConfig{Compression: stream.CompressionSnappy})
	for range 100 {
		p, rs := plain, make([]stream.Record, []int{1, 1, 1, 1, 2, 30}[r.IntN(6)])
		if r.IntN(8) == 0 {
			p = packed
		}
		for i := range rs {
			at := time.Now().Add(-time.Duration(r.IntN(2)) * time.Minute)
			rs[i] = stream.Record{Topic: "a", Key: field(), Value: field(), Timestamp: at}
			if r.IntN(4) == 0 {
				rs[i].Headers = []stream.Header{{Key: "h", Value: field()}}
			}
		}
		for i, res := range kit.Must(p.ProduceAll(t.Context(), rs, nil))(t) {
			rec := res.Receipt
			rs[i].Offset, rs[i].LeaderEpoch, rs[i].Timestamp = rec.Offset, rec.LeaderEpoch, rec.Timestamp
		}
		all = append(all, rs...)
	}
	return all
}

// Owned, reused and borrowed records are the ones written, from any offset and within any limits. Owned ones stay so.
func TestEveryModeReadsTheSameRecords(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		r, eng := kit.Rand(t), g.Open()
		rig.Create(t, eng, "a", 1)
		want := writeMixed(t, r, eng)
		check := func(rs []stream.Record) {
			for _, got := range rs {
				if !reflect.DeepEqual(got, want[got.Offset]) || cap(got.Key) > len(got.Key) || cap(got.Value) > len(got.Value) {
					t.Fatalf("got %.20v, want %.20v", got, want[got.Offset])
				}
			}
		}
		for _, config := range []stream.ConsumerConfig{
			{MaxBytes: 1 << 20}, {MaxBytes: 500}, {Reuse: true, MaxBytes: 1 << 20}, {Borrow: true, MaxBytes: 3000},
		} {
			c := rig.NewConsumer(t, eng, config)
			kit.Check(t, c.Assign(rig.TP("a", 0)))
			var kept []stream.Record
			buf, next := make([]stream.Record, 100), len(want)
			for range 100 {
				if next == len(want) || r.IntN(5) == 0 {
					next = r.IntN(len(want))
					kit.Check(t, c.Seek(rig.TP("a", 0), int64(next)))
				}
				rs, size := buf[:kit.Must(c.PollInto(t.Context(), buf[:1+r.IntN(100)]))(t)], 0
				kit.Eq(t, "the poll has records", len(rs) > 0, true)
				for _, got := range rs {
					kit.Eq(t, "offset", got.Offset, int64(next))
					kit.Eq(t, "below MaxBytes before this record", size < config.MaxBytes, true)
					next, size = next+1, size+len(got.Key)+len(got.Value)
				}
				check(rs)
				if !config.Reuse && !config.Borrow {
					kept = append(kept, rs...)
				}
			}
			check(kept)
		}
	})
}

// A run of small batches ends where the consumer's view of the log ends.
func TestSmallBatchesStopAtTheDurableEnd(t *testing.T) {
	rig.OnSim(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open(func(o *stream.Options) { o.SyncInterval = time.Hour })
		rig.Create(t, eng, "a", 1)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{})
		for _, v := range rig.Numbers(0, 5) {
			kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: []byte(v)}))(t)
		}
		rig.Fill(t, eng, rig.TP("a", 0), 5, 7)
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
			Topics: []string{"a"}, Reset: stream.ResetEarliest, Visibility: stream.Durable,
		})
		kit.Eq(t, "records", rig.Poll(t, c, 100), rig.Numbers(0, 5))
	})
}

// With Reuse, each poll puts its records into the memory of the one before.
func TestReuseKeepsItsMemory(t *testing.T) {
	rig.OnSim(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 10, 40)
		config := stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest, Reuse: true}
		c := rig.NewConsumer(t, eng, config)
		first := kit.Must(c.Poll(t.Context(), 10))(t)[0].Value
		kit.Eq(t, "second poll", rig.Poll(t, c, 10), rig.Numbers(20, 30))
		kit.Eq(t, "the first value after it", string(first), "20")
		config.Borrow = true
		kit.Eq(t, "Borrow is refused", errors.Is(config.Validate(), stream.ErrInvalidConfig), true)
	})
}

// A poll inside a borrowed batch survives that another program has truncated the file.
func TestBorrowingPollAfterForeignTruncate(t *testing.T) {
	w, a := rig.NewDamagedDir(t), rig.TP("a", 0)
	rig.Create(t, w.Open(), "a", 1)
	rig.Fill(t, w.Eng, a, 0, 10)
	c := rig.NewConsumer(t, w.Reopen(), stream.ConsumerConfig{Reset: stream.ResetEarliest, Borrow: true})
	kit.Check(t, c.Assign(a))
	kit.Eq(t, "first poll", rig.Poll(t, c, 1), rig.Numbers(0, 1))
	if err := os.Truncate(w.Files(a, ".log")[0], 0); err != nil {
		t.Skipf("this system protects the file: %v", err)
	}
	if rs, err := c.Poll(t.Context(), 1); err == nil { // the file is not mapped
		kit.Eq(t, "second poll", rig.Values(rs), rig.Numbers(1, 2))
	}
}

// A batch that cannot be loaded is reported by the next poll if this one has records already. It is never skipped.
func TestUnreadableBatchAfterRecordsIsReported(t *testing.T) {
	w, a := rig.NewDamagedDir(t), rig.TP("a", 0)
	rig.Create(t, w.Open(), "a", 1)
	w.Write(a, 0, 4)
	w.Close()
	at := w.Batch(a, 2)
	w.Change(at.File, func(file []byte) []byte {
		const crc, attributes, gzip = 17, 21, 1
		b := file[at.Pos:][:at.Size]
		binary.BigEndian.PutUint16(b[attributes:], gzip)
		binary.BigEndian.PutUint32(b[crc:], crc32.Checksum(b[attributes:], crc32.MakeTable(crc32.Castagnoli)))
		return file
	})
	w.Open()
	got := w.Read(a)
	kit.Eq(t, "records", got.Values, []string{"0", "1", "3"})
	kit.Eq(t, "errors", len(got.Errs), 1)
}

// With Reuse, large polls of one size soon stop allocating, even if their last record is what outgrew the memory.
func TestReuseKeepsItsMemoryForLargePolls(t *testing.T) {
	rig.OnSim(t, func(t *testing.T, g *rig.Dir) {
		const records = 16 // one more than 1+2+4+8
		eng := g.Open()
		rig.Create(t, eng, "a", 1)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Acks: stream.AcksWritten})
		for range records {
			kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, 20<<10)}))(t)
		}
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Reuse: true})
		kit.Check(t, c.Assign(rig.TP("a", 0)))
		var first [3]*byte
		for i := range first {
			kit.Check(t, c.Seek(rig.TP("a", 0), 0))
			first[i] = &kit.Must(c.Poll(t.Context(), records))(t)[0].Value[0]
		}
		kit.Eq(t, "the third poll has the memory of the second", first[2] == first[1], true)
	})
}

// A run of small batches ends before damage, also in the fields that no checksum covers, and before a transaction.
func TestSmallBatchesStopAtDamageAndTransactions(t *testing.T) {
	w, a := rig.NewDamagedDir(t), rig.TP("a", 0)
	rig.Create(t, w.Open(), "a", 1)
	w.Write(a, 0, 12)
	p := rig.NewProducer(t, w.Eng, stream.ProducerConfig{TransactionalID: "x"})
	tx := kit.Must(p.Begin(t.Context()))(t)
	kit.Must(tx.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: []byte("aborted")}))(t)
	kit.Check(t, tx.Abort(t.Context()))
	c := rig.NewConsumer(t, w.Eng, stream.ConsumerConfig{Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted})
	kit.Check(t, c.Assign(a))
	kit.Eq(t, "committed records", rig.Poll(t, c, 100), rig.Numbers(0, 12))
	w.Close()
	bs := w.Batches(a)
	w.Change(bs[0].File, func(file []byte) []byte {
		file[bs[2].Pos+13]++ // leader epoch
		file[bs[5].Pos+7]++  // base offset
		file[bs[7].Pos+13]++ // keeps the bad checksum out of the runs before
		file[bs[11].Pos-2]++ // the value of record 10
		return file
	})
	w.Open()
	got := w.Read(a)
	kit.Eq(t, "records", got.Values, []string{"0", "1", "3", "4", "6", "8", "9", "11", "aborted"})
	kit.Eq(t, "errors", len(got.Errs), 4)
}

// writeBulk appends n records without headers to a-0 in full batches, and returns them as they are read. Now and then
// the timestamp changes, or a key or value is null.
func writeBulk(t *testing.T, r *rand.Rand, eng *stream.Engine, n int) []stream.Record {
	rs := make([]stream.Record, n)
	at := time.UnixMilli(1_700_000_000_000)
	for i := range rs {
		if r.IntN(40) == 0 {
			at = at.Add(time.Duration(r.IntN(200)) * time.Millisecond)
		}
		value := fmt.Appendf(nil, "<%d>%s", i, bytes.Repeat([]byte{'v'}, r.IntN(120)))
		rs[i] = stream.Record{Topic: "a", Key: fmt.Append(nil, i), Value: value, Timestamp: at}
		switch r.IntN(60) {
		case 0:
			rs[i].Key = nil
		case 1:
			rs[i].Value = nil
		}
	}
	p := rig.NewProducer(t, eng, stream.ProducerConfig{})
	for i, res := range kit.Must(p.ProduceAll(t.Context(), rs, nil))(t) {
		rs[i].Offset, rs[i].LeaderEpoch = res.Receipt.Offset, res.Receipt.LeaderEpoch
	}
	return rs
}

// After a seek, polls of a few records get those from the offset on, also past the end of a partial read or a batch.
// Nothing stays of what the caller's slice held.
func TestShortPollsAfterSeeks(t *testing.T) {
	rig.OnSim(t, func(t *testing.T, g *rig.Dir) {
		r, eng := kit.Rand(t), g.Open()
		rig.Create(t, eng, "a", 1)
		want := writeBulk(t, r, eng, 700)
		for _, config := range []stream.ConsumerConfig{{}, {MaxBytes: 300}, {Reuse: true}, {Borrow: true}} {
			c := rig.NewConsumer(t, eng, config)
			kit.Check(t, c.Assign(rig.TP("a", 0)))
			var kept []stream.Record
			next := len(want)
			for range kit.Rounds(100, 3000) {
				if next == len(want) || r.IntN(3) == 0 {
					next = r.IntN(len(want))
					kit.Check(t, c.Seek(rig.TP("a", 0), int64(next)))
				}
				used := stream.Record{Partition: 1, Headers: []stream.Header{{}}, Acks: stream.AcksNone, Sequence: 1}
				rs := slices.Repeat([]stream.Record{used}, 1+r.IntN(20))
				rs = rs[:kit.Must(c.PollInto(t.Context(), rs))(t)]
				kit.Eq(t, "the poll has records", len(rs) > 0, true)
				kit.Eq(t, "records", rs, want[next:next+len(rs)])
				size := 0
				for _, got := range rs[:len(rs)-1] {
					size += len(got.Key) + len(got.Value)
				}
				kit.Eq(t, "below MaxBytes before the last record", config.MaxBytes == 0 || size < config.MaxBytes, true)
				next += len(rs)
				if !config.Reuse && !config.Borrow {
					kept = append(kept, rs...)
				}
			}
			for _, got := range kept {
				kit.Eq(t, "a record that was kept", got, want[got.Offset])
			}
		}
	})
}

// A random read checks what it returns each time, but of a batch that it knows no more than that. Damage anywhere is
// reported to the first reader of the batch, and to a reader of all of it (A8, B1).
func TestRandomReadsOfABatchThatIsDamagedMeanwhile(t *testing.T) {
	w, a := rig.NewDamagedDir(t), rig.TP("a", 0)
	rig.Create(t, w.Open(), "a", 1)
	want := writeBulk(t, rand.New(rand.NewPCG(1, 1)), w.Eng, 500)
	read := func(offset int64, records int) ([]stream.Record, error) {
		c := rig.NewConsumer(t, w.Eng, stream.ConsumerConfig{})
		kit.Check(t, c.Assign(a))
		kit.Check(t, c.Seek(a, offset))
		return c.Poll(t.Context(), records)
	}
	refused := func(what string, offset int64, records int) {
		t.Helper()
		rs, err := read(offset, records)
		kit.Eq(t, what+": records", len(rs), 0)
		kit.Eq(t, what+": start of the damage", w.Corrupt(err).From, w.Batch(a, offset).Base)
	}
	first, second := w.Batches(a)[0], w.Batches(a)[1]
	file := kit.Must(os.OpenFile(first.File, os.O_RDWR, 0))(t)
	defer file.Close()
	flip := func(pos int64) {
		var b [1]byte
		kit.Must(file.ReadAt(b[:], pos))(t)
		kit.Must(file.WriteAt([]byte{b[0] ^ 1}, pos))(t)
	}
	kit.Must(read(1, 1))(t)

	flip(first.Pos + first.Size - 2)
	kit.Eq(t, "far from the damage", kit.Must(read(1, 1))(t), want[1:2])
	refused("the damaged record", first.Next-1, 1)
	refused("the whole batch", 1, 500)
	flip(first.Pos + first.Size - 2)

	const baseTimestamp = 34
	flip(first.Pos + baseTimestamp)
	refused("a damaged header", 1, 1)
	flip(first.Pos + baseTimestamp)

	flip(second.Pos + second.Size - 2)
	refused("a batch that was never read", second.Base, 1)
	refused("the same again", second.Base, 1)
}
