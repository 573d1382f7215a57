package stream_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"reflect"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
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
	plain := newProducer(t, eng, stream.ProducerConfig{})
	packed := newProducer(t, eng, stream.ProducerConfig{Compression: stream.CompressionSnappy})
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
		for i, res := range testkit.Must(p.ProduceAll(t.Context(), rs, nil))(t) {
			rec := res.Receipt
			rs[i].Offset, rs[i].LeaderEpoch, rs[i].Timestamp = rec.Offset, rec.LeaderEpoch, rec.Timestamp
		}
		all = append(all, rs...)
	}
	return all
}

// Owned, reused and borrowed records are the ones written, from any offset and within any limits. Owned ones stay so.
func TestEveryModeReadsTheSameRecords(t *testing.T) {
	onFileSystems(t, func(t *testing.T, g *testDir) {
		r, eng := testkit.Rand(t), g.open()
		create(t, eng, "a", 1)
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
			c := newConsumer(t, eng, config)
			testkit.Check(t, c.Assign(tp("a", 0)))
			var kept []stream.Record
			buf, next := make([]stream.Record, 100), len(want)
			for range 100 {
				if next == len(want) || r.IntN(5) == 0 {
					next = r.IntN(len(want))
					testkit.Check(t, c.Seek(tp("a", 0), int64(next)))
				}
				rs, size := buf[:testkit.Must(c.PollInto(t.Context(), buf[:1+r.IntN(100)]))(t)], 0
				testkit.Eq(t, "the poll has records", len(rs) > 0, true)
				for _, got := range rs {
					testkit.Eq(t, "offset", got.Offset, int64(next))
					testkit.Eq(t, "below MaxBytes before this record", size < config.MaxBytes, true)
					next, size = next+1, size+len(got.Key)+len(got.Value)
				}
				if check(rs); !config.Reuse && !config.Borrow {
					kept = append(kept, rs...)
				}
			}
			check(kept)
		}
	})
}

// A run of small batches ends where the consumer's view of the log ends.
func TestSmallBatchesStopAtTheDurableEnd(t *testing.T) {
	onSim(t, func(t *testing.T, g *testDir) {
		eng := g.open(func(o *stream.Options) { o.SyncInterval = time.Hour })
		create(t, eng, "a", 1)
		p := newProducer(t, eng, stream.ProducerConfig{})
		for _, v := range numbers(0, 5) {
			testkit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: []byte(v)}))(t)
		}
		fill(t, eng, tp("a", 0), 5, 7)
		c := newConsumer(t, eng, stream.ConsumerConfig{
			Topics: []string{"a"}, Reset: stream.ResetEarliest, Visibility: stream.Durable,
		})
		testkit.Eq(t, "records", poll(t, c, 100), numbers(0, 5))
	})
}

// With Reuse, each poll puts its records into the memory of the one before.
func TestReuseKeepsItsMemory(t *testing.T) {
	onSim(t, func(t *testing.T, g *testDir) {
		eng := g.open()
		create(t, eng, "a", 1)
		fill(t, eng, tp("a", 0), 10, 40)
		config := stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest, Reuse: true}
		c := newConsumer(t, eng, config)
		first := testkit.Must(c.Poll(t.Context(), 10))(t)[0].Value
		testkit.Eq(t, "second poll", poll(t, c, 10), numbers(20, 30))
		testkit.Eq(t, "the first value after it", string(first), "20")
		config.Borrow = true
		testkit.Eq(t, "Borrow is refused", errors.Is(config.Validate(), stream.ErrInvalidConfig), true)
	})
}

// A poll inside a borrowed batch survives that another program has truncated the file.
func TestBorrowingPollAfterForeignTruncate(t *testing.T) {
	w, a := newDamagedDir(t), tp("a", 0)
	create(t, w.open(), "a", 1)
	fill(t, w.eng, a, 0, 10)
	c := newConsumer(t, w.reopen(), stream.ConsumerConfig{Reset: stream.ResetEarliest, Borrow: true})
	testkit.Check(t, c.Assign(a))
	testkit.Eq(t, "first poll", poll(t, c, 1), numbers(0, 1))
	if err := os.Truncate(w.files(a, ".log")[0], 0); err != nil {
		t.Skipf("this system protects the file: %v", err)
	}
	if rs, err := c.Poll(t.Context(), 1); err == nil { // the file is not mapped
		testkit.Eq(t, "second poll", values(rs), numbers(1, 2))
	}
}

// A batch that cannot be loaded is reported by the next poll if this one has records already. It is never skipped.
func TestUnreadableBatchAfterRecordsIsReported(t *testing.T) {
	w, a := newDamagedDir(t), tp("a", 0)
	create(t, w.open(), "a", 1)
	w.write(a, 0, 4)
	w.close()
	at := w.batch(a, 2)
	w.change(at.file, func(file []byte) []byte {
		const crc, attributes, gzip = 17, 21, 1
		b := file[at.pos:][:at.size]
		binary.BigEndian.PutUint16(b[attributes:], gzip)
		binary.BigEndian.PutUint32(b[crc:], crc32.Checksum(b[attributes:], crc32.MakeTable(crc32.Castagnoli)))
		return file
	})
	w.open()
	got := w.read(a)
	testkit.Eq(t, "records", got.values, []string{"0", "1", "3"})
	testkit.Eq(t, "errors", len(got.errs), 1)
}

// With Reuse, large polls of one size soon stop allocating, even if their last record is what outgrew the memory.
func TestReuseKeepsItsMemoryForLargePolls(t *testing.T) {
	onSim(t, func(t *testing.T, g *testDir) {
		const records = 16 // one more than 1+2+4+8
		eng := g.open()
		create(t, eng, "a", 1)
		p := newProducer(t, eng, stream.ProducerConfig{Acks: stream.AcksWritten})
		for range records {
			testkit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, 20<<10)}))(t)
		}
		c := newConsumer(t, eng, stream.ConsumerConfig{Reuse: true})
		testkit.Check(t, c.Assign(tp("a", 0)))
		var first [3]*byte
		for i := range first {
			testkit.Check(t, c.Seek(tp("a", 0), 0))
			first[i] = &testkit.Must(c.Poll(t.Context(), records))(t)[0].Value[0]
		}
		testkit.Eq(t, "the third poll has the memory of the second", first[2] == first[1], true)
	})
}

// A run of small batches ends before damage, also in the fields that no checksum covers, and before a transaction.
func TestSmallBatchesStopAtDamageAndTransactions(t *testing.T) {
	w, a := newDamagedDir(t), tp("a", 0)
	create(t, w.open(), "a", 1)
	w.write(a, 0, 12)
	p := newProducer(t, w.eng, stream.ProducerConfig{TransactionalID: "x"})
	tx := testkit.Must(p.Begin(t.Context()))(t)
	testkit.Must(tx.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: []byte("aborted")}))(t)
	testkit.Check(t, tx.Abort(t.Context()))
	c := newConsumer(t, w.eng, stream.ConsumerConfig{Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted})
	testkit.Check(t, c.Assign(a))
	testkit.Eq(t, "committed records", poll(t, c, 100), numbers(0, 12))
	w.close()
	bs := w.batches(a)
	w.change(bs[0].file, func(file []byte) []byte {
		file[bs[2].pos+13]++ // leader epoch
		file[bs[5].pos+7]++  // base offset
		file[bs[7].pos+13]++ // keeps the bad checksum out of the runs before
		file[bs[11].pos-2]++ // the value of record 10
		return file
	})
	w.open()
	got := w.read(a)
	testkit.Eq(t, "records", got.values, []string{"0", "1", "3", "4", "6", "8", "9", "11", "aborted"})
	testkit.Eq(t, "errors", len(got.errs), 4)
}
