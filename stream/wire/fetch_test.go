package wire

import (
	"io"
	"os"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// Each version of the Fetch response is what kmsg reads, with inlined, copied and borrowed records.
func TestFetchVersions(t *testing.T) {
	for _, c := range []rigConfig{{}, {tcp: true, dir: t.TempDir()}} {
		r := newRig(t, c)
		r.put(sizedBatch(40_000), 0, 2)
		r.put(sizedBatch(500), 0, 1, 2)
		for v := int16(4); v <= 18; v++ {
			req := r.fetchRequest(0, 0, 1, 2, 3)
			req.Version = v
			ps := r.another().fetched(req)
			kit.Eq(t, "batches", [][]int64{r.bases(ps[0]), r.bases(ps[1]), r.bases(ps[2])},
				[][]int64{{0, 1}, {0}, {0, 1}})
			kit.Eq(t, "ends", []int64{ps[1].HighWatermark, ps[2].LastStableOffset}, []int64{1, 2})
			kit.Eq(t, "code", ps[3].ErrorCode, kerr.UnknownTopicOrPartition.Code)
		}
	}
}

// A fetch from any offset begins with that offset's batch, has no gap, and exceeds its limit only by a first batch.
func TestFetchFromAnyOffset(t *testing.T) {
	r, rng := newRig(t, rigConfig{}), kit.Rand(t)
	kit.Check(t, r.s.b.Catalog.AlterTopic("t", map[string]string{"segment.bytes": "20000"}, nil))
	for range 100 {
		r.put(stampedBatch(batch.NoProducer(), rng.IntN(1000), 1, 1), 0)
	}
	for range 500 {
		from := rng.Int64N(200)
		req := r.fetchRequest(from, 0)
		req.MaxBytes = rng.Int32N(8000) - 100
		p := r.fetched(req)[0]
		got := r.bases(p)
		if len(got) == 0 || len(got) > 1 && len(p.RecordBatches) > int(req.MaxBytes) {
			t.Fatalf("%d batches of %d bytes for a limit of %d", len(got), len(p.RecordBatches), req.MaxBytes)
		}
		for i, base := range got {
			kit.Eq(t, "base offset", base, from&^1+2*int64(i))
		}
	}
	for _, from := range []int64{-1, 201} {
		kit.Eq(t, "code", r.fetched(r.fetchRequest(from, 0))[0].ErrorCode, kerr.OffsetOutOfRange.Code)
	}
}

// A long poll ends exactly at its time, with enough bytes, or with its topic. A request behind it is not lost.
func TestLongPoll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, rigConfig{})
		writer := r.another()
		waits := func(offset int64, minBytes int32, want time.Duration, eachSecond ...func()) {
			t.Helper()
			req, next := r.fetchRequest(offset, 0, 1), &kmsg.MetadataRequest{}
			req.MinBytes, req.MaxWaitMillis = minBytes, 60_000
			start := time.Now()
			r.send(req)
			time.Sleep(time.Second / 2)
			r.send(next)
			for i, fn := range eachSecond {
				time.AfterFunc(time.Duration(i)*time.Second+time.Second/2, fn)
			}
			r.receive(req)
			r.receive(next)
			kit.Eq(t, "wait", time.Since(start), want)
			synctest.Wait()
		}
		put := func() { writer.another().put(sizedBatch(1000), 0, 1) }
		waits(0, 1, time.Minute)
		waits(0, 1, time.Second, put)
		waits(1, 5000, 3*time.Second, put, put, put)
		waits(4, 1, time.Second, func() { kit.Check(t, r.s.b.Catalog.DeleteTopic("t")) })
	})
}

// A client that repeats a failing fetch lets virtual time pass. The first failure comes at once.
func TestRepeatedFailureTakesTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, rigConfig{})
		req, start := r.fetchRequest(7, 0), time.Now()
		req.MaxWaitMillis = 500
		for i := range time.Duration(3) {
			kit.Eq(t, "code", r.fetched(req)[0].ErrorCode, kerr.OffsetOutOfRange.Code)
			kit.Eq(t, "time", time.Since(start), i*failurePause)
		}
	})
}

// read_committed stops at an open transaction, and lists it once it is aborted.
func TestFetchCommitted(t *testing.T) {
	r := newRig(t, rigConfig{})
	r.put(stampedBatch(batch.NoProducer(), 1, time.Now().UnixMilli()), 0) // so that the marker rolls no segment
	id := call[*kmsg.InitProducerIDResponse](r.rawClient,
		&kmsg.InitProducerIDRequest{TransactionalID: new("x"), TransactionTimeoutMillis: 600_000})
	stamp := batch.Stamp{ProducerID: id.ProducerID, ProducerEpoch: id.ProducerEpoch, Attributes: batch.AttrTransactional}
	write := r.produceRequest(stampedBatch(stamp, 1, 1), 0)
	write.TransactionID = new("x")
	kit.Eq(t, "offset", r.produced(write).BaseOffset, 1)

	req := r.fetchRequest(0, 0)
	kit.Eq(t, "uncommitted", r.bases(r.fetched(req)[0]), []int64{0, 1})
	req.IsolationLevel = readCommitted
	kit.Eq(t, "committed", r.bases(r.fetched(req)[0]), []int64{0})
	kit.Eq(t, "latest", r.listed(listLatest, readCommitted).Offset, 1)
	call[*kmsg.EndTxnResponse](r.rawClient,
		&kmsg.EndTxnRequest{Version: 5, TransactionalID: "x", ProducerID: id.ProducerID, ProducerEpoch: id.ProducerEpoch})
	p := r.fetched(req)[0]
	kit.Eq(t, "after the abort", r.bases(p), []int64{0, 1, 2})
	kit.Eq(t, "aborted", p.AbortedTransactions,
		[]kmsg.FetchResponseTopicPartitionAbortedTransaction{{ProducerID: id.ProducerID, FirstOffset: 1}})
}

// A session answers with changes only, serves its partitions in turn, forgets on request, and checks id and epoch.
func TestFetchSession(t *testing.T) {
	r := newRig(t, rigConfig{})
	req := r.fetchRequest(0, 0, 1, 2)
	req.SessionEpoch, req.MaxBytes = newSession, 1
	req.SessionID, req.Topics = call[*kmsg.FetchResponse](r.rawClient, req).SessionID, nil
	next := func(want ...int32) {
		t.Helper()
		req.SessionEpoch++
		var got []int32
		for _, p := range r.fetched(req) {
			got = append(got, p.Partition)
		}
		kit.Eq(t, "partitions", got, want)
	}
	next()
	r.put(sizedBatch(1), 0, 2)
	next(0, 2) // records of one, and the other's new end
	next(2)
	next(0)
	req.ForgottenTopics = []kmsg.FetchRequestForgottenTopic{{Topic: "t", Partitions: []int32{0}}}
	next(2)
	req.Topics = r.fetchRequest(1, 2).Topics
	next()
	code := func(r *rig) int16 { return call[*kmsg.FetchResponse](r.rawClient, req).ErrorCode }
	kit.Eq(t, "old epoch", code(r), kerr.InvalidFetchSessionEpoch.Code)
	kit.Eq(t, "other connection", code(r.another()), kerr.FetchSessionIDNotFound.Code)
}

// Damage is never sent, even in a batch that was read before. A truncated file does not fault the host (B1).
func TestFetchOfDamage(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("a mapped file cannot be truncated")
	}
	for _, tcp := range []bool{false, true} {
		dir, b := t.TempDir(), sizedBatch(100_000)
		r := newRig(t, rigConfig{dir: dir, tcp: tcp})
		for range 4 {
			r.put(b, 0)
		}
		from := func(offset int64) kmsg.FetchResponseTopicPartition { return r.fetched(r.fetchRequest(offset, 0))[0] }
		kit.Eq(t, "whole", r.bases(from(0)), []int64{0, 1, 2, 3})
		f := kit.Must(os.OpenFile(dir+"/topics/t-0/00000000000000000000.log", os.O_RDWR, 0))(t)
		defer f.Close()
		for _, i := range []int{1, 3} {
			kit.Must(f.WriteAt([]byte{0}, int64(i*len(b)+500)))(t)
		}
		kit.Eq(t, "before the damage", r.bases(from(0)), []int64{0})
		kit.Eq(t, "at the damage", from(1).ErrorCode, kerr.CorruptMessage.Code)
		kit.Check(t, r.s.eng.SkipCorrupt(t.Context(), stream.TopicPartition{Topic: "t"}, 1, 4))
		kit.Eq(t, "skipped", r.bases(from(1)), []int64{2})
		kit.Eq(t, "skipped at the end", batch.Batch(from(3).RecordBatches).Empty(), true)

		kit.Check(t, f.Truncate(int64(len(b)+100)))
		kit.Eq(t, "before the cut", r.bases(from(0)), []int64{0})
		kit.Eq(t, "after the cut", from(2).ErrorCode, kerr.KafkaStorageError.Code)

		req := r.fetchRequest(0, 0) // the file goes while the response is on its way
		r.send(req)
		kit.Must(r.Read(make([]byte, 1)))(t)
		kit.Check(t, f.Truncate(0))
		_, _ = io.CopyN(io.Discard, r, int64(len(b)))
		r.another().put(b, 1)
	}
}
