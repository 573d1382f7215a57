package log

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// refused checks that an append fails with want and leaves the log unchanged.
func refused(t testing.TB, l *Log, want error, try func() (Appended, error)) {
	t.Helper()
	end, stable, known := l.EndOffset(), l.LastStableOffset(), fmt.Sprint(l.Producers(), l.OpenTxns())
	a, err := try()
	if !errors.Is(err, want) || errors.Is(err, kafka.ErrOutcomeUnknown) {
		t.Fatalf("%+v, %v, want %v", a, err, want)
	}
	if l.EndOffset() != end || l.LastStableOffset() != stable || fmt.Sprint(l.Producers(), l.OpenTxns()) != known {
		t.Fatalf("what was refused changed the log: %d to %d, %v", end, l.EndOffset(), l.Producers())
	}
}

// acrossRestarts runs fn on the log as set up, after a clean restart, and after a kill.
func acrossRestarts(t *testing.T, setup, fn func(t *testing.T, l *Log)) {
	for what, stop := range map[string]func(e *env, l *Log) *Log{
		"at once": func(_ *env, l *Log) *Log { return l },
		"closed":  func(e *env, l *Log) *Log { e.close(l); return e.open() },
		"killed":  func(e *env, l *Log) *Log { l.Abandon(); e.epoch++; return e.open() },
	} {
		t.Run(what, func(t *testing.T) {
			e := memEnv(t)
			e.opts = func(o *Options) { o.Now = func() int64 { return 7000 } }
			l := e.open()
			setup(t, l)
			l = stop(e, l)
			defer func() { l.Abandon() }()
			fn(t, l)
		})
	}
}

// While a producer has an open transaction, its batches outside that transaction are refused. (D1)
func TestBatchBesideAnOpenTransaction(t *testing.T) {
	acrossRestarts(t, func(t *testing.T, l *Log) {
		mustAppend(t, l, txnBatch(1, 0, 0, kv("k", "in")))
	}, func(t *testing.T, l *Log) {
		beside := func(seq int32) batch.Batch {
			return makeBatch([]record{kv("k", "beside")}, batch.Stamp{ProducerID: 1, BaseSequence: seq})
		}
		for _, seq := range []int32{0, 1, 7} {
			refused(t, l, kafka.ErrInvalidTxnState, func() (Appended, error) { return l.Append(beside(seq)) })
		}
		mustAppend(t, l, makeBatch([]record{kv("k", "other")}, batch.Stamp{ProducerID: 2}))
		mustMark(t, l, TxnEnd{ProducerID: 1, Commit: true})
		mustAppend(t, l, beside(1))
		wantValues(t, l, "in", "other", "beside")
	})
}

// A late batch of a finished transaction is refused, and so is a retry of its last batch. (D4, C2)
func TestLateBatchOfAnEndedTransaction(t *testing.T) {
	for _, commit := range []bool{true, false} {
		acrossRestarts(t, func(t *testing.T, l *Log) {
			mustAppend(t, l, txnBatch(1, 3, 0, kv("k", "a")))
			mustMark(t, l, ending(1, 3, commit))
		}, func(t *testing.T, l *Log) {
			for _, seq := range []int32{0, 1} {
				refused(t, l, kafka.ErrFenced, func() (Appended, error) { return l.Append(txnBatch(1, 3, seq, kv("k", "late"))) })
			}
			mustAppend(t, l, txnBatch(1, 4, 0, kv("k", "b")))
			mustMark(t, l, ending(1, 4, true))
			want := []string{"a", "b"}
			if commit {
				wantValues(t, l, want...)
			} else {
				wantValues(t, l, want[1:]...)
			}
		})
	}
}

// Ending a transaction twice has no effect, even while the producer's next one is open. The second call returns an
// offset at or after the marker. (D3)
func TestMarkTwice(t *testing.T) {
	acrossRestarts(t, func(t *testing.T, l *Log) {
		mustAppend(t, l, txnBatch(1, 0, 0, kv("k", "a")))
		mustMark(t, l, ending(1, 0, true))
	}, func(t *testing.T, l *Log) {
		again := func() {
			t.Helper()
			for _, commit := range []bool{true, false} {
				end, open := l.EndOffset(), fmt.Sprint(l.OpenTxns())
				if a := mustMark(t, l, ending(1, 0, commit)); !a.Duplicate || a.Last < 1 || a.Last >= end ||
					l.EndOffset() != end || fmt.Sprint(l.OpenTxns()) != open {
					t.Errorf("%+v, the log ends at %d, then %d, open are %s, then %v", a, end, l.EndOffset(), open, l.OpenTxns())
				}
			}
		}
		again()
		mustAppend(t, l, txnBatch(1, 1, 0, kv("k", "b")))
		again()
		mustMark(t, l, ending(1, 1, true))
		wantValues(t, l, "a", "b")
	})
}

// A fenced coordinator or producer cannot end a transaction. (D4)
func TestMarkOfAnOldEpoch(t *testing.T) {
	acrossRestarts(t, func(t *testing.T, l *Log) {
		mustAppend(t, l, txnBatch(1, 5, 0, kv("k", "a")))
		e := ending(1, 5, true)
		e.CoordinatorEpoch = 4
		mustMark(t, l, e)
		mustAppend(t, l, txnBatch(1, 6, 0, kv("k", "b")))
	}, func(t *testing.T, l *Log) {
		e := ending(1, 6, false)
		e.CoordinatorEpoch = 3
		refused(t, l, kafka.ErrFenced, func() (Appended, error) { return l.AppendMarker(e) })
		e = TxnEnd{ProducerID: 1, Epoch: 4, MarkerEpoch: 4, CoordinatorEpoch: 4}
		refused(t, l, kafka.ErrFenced, func() (Appended, error) { return l.AppendMarker(e) })
		e = ending(1, 6, true)
		e.CoordinatorEpoch = 4
		mustMark(t, l, e)
		wantValues(t, l, "a", "b")
	})
}

// A new epoch begins with sequence 0, also in a partition that has missed several transactions, and after a marker that
// raised the epoch. Otherwise earlier batches could be missing unnoticed. (C2)
func TestSequenceOfANewEpoch(t *testing.T) {
	for what, last := range map[string]int16{"next": 1, "idle": 4} {
		t.Run(what, func(t *testing.T) {
			acrossRestarts(t, func(t *testing.T, l *Log) {
				mustAppend(t, l, txnBatch(1, 0, 0, kv("k", "a"), kv("k", "b")))
				mustMark(t, l, ending(1, 0, true))
			}, func(t *testing.T, l *Log) {
				for _, seq := range []int32{1, 2, 3} {
					refused(t, l, kafka.ErrOutOfOrderSequence, func() (Appended, error) {
						return l.Append(txnBatch(1, last, seq, kv("k", "gap")))
					})
				}
				mustAppend(t, l, txnBatch(1, last, 0, kv("k", "c")))
				mustAppend(t, l, txnBatch(1, last, 1, kv("k", "d")))
				mustMark(t, l, ending(1, last, true))
				wantValues(t, l, "a", "b", "c", "d")
			})
		})
	}
}

// A batch of the producer's next epoch must wait for the open transaction's marker. Otherwise it would join that
// transaction, and the marker would look like a duplicate. (D4)
func TestNextEpochBeforeTheMarker(t *testing.T) {
	acrossRestarts(t, func(t *testing.T, l *Log) {
		mustAppend(t, l, txnBatch(1, 0, 0, kv("k", "aborted")))
	}, func(t *testing.T, l *Log) {
		refused(t, l, kafka.ErrConcurrentTxns, func() (Appended, error) {
			return l.Append(txnBatch(1, 1, 0, kv("k", "early")))
		})
		if a := mustMark(t, l, ending(1, 0, false)); a.Duplicate {
			t.Fatalf("%+v", a)
		}
		mustAppend(t, l, txnBatch(1, 1, 0, kv("k", "next")))
		mustMark(t, l, ending(1, 1, true))
		wantValues(t, l, "next")
	})
}

// A marker is appended even where the producer has written nothing. It ends no transaction, but fences late batches.
// (D3, D4)
func TestMarkOfAnUnknownProducer(t *testing.T) {
	for _, bump := range []int16{0, 1} {
		acrossRestarts(t, func(t *testing.T, l *Log) {
			mustAppend(t, l, plain(kv("k", "x")))
			e := TxnEnd{ProducerID: 9, Epoch: 2, MarkerEpoch: 2 + bump, CoordinatorEpoch: 6}
			if a := mustMark(t, l, e); a.Duplicate || a.Base != 1 || a.Last != 1 {
				t.Fatalf("%+v", a)
			}
		}, func(t *testing.T, l *Log) {
			want := ProducerState{
				ProducerID: 9, Epoch: 2 + bump, LastSequence: kafka.NoSequence, LastTimestamp: 7000, CoordinatorEpoch: 6,
				TxnStart: -1,
			}
			if ps := l.Producers(); len(ps) != 1 || ps[0] != want {
				t.Fatalf("%+v, want %+v", ps, want)
			}
			if ts, err := l.Aborted(nil, 0, 2); len(ts) > 0 || err != nil || l.LastStableOffset() != 2 {
				t.Fatalf("aborted are %+v, %v, the last stable offset is %d", ts, err, l.LastStableOffset())
			}
			if bump > 0 {
				refused(t, l, kafka.ErrFenced, func() (Appended, error) { return l.Append(txnBatch(9, 2, 0, kv("k", "late"))) })
			}
			mustAppend(t, l, txnBatch(9, 2+bump, 0, kv("k", "y")))
			mustMark(t, l, TxnEnd{
				ProducerID: 9, Epoch: 2 + bump, MarkerEpoch: 3 + bump, Commit: true, CoordinatorEpoch: 6,
			})
			wantValues(t, l, "x", "y")
		})
	}
}

// Producer state survives reopening the log. (C3)
func TestProducersAfterReopen(t *testing.T) {
	var before string
	acrossRestarts(t, func(t *testing.T, l *Log) {
		mustAppend(t, l, txnBatch(1, 0, 0, kv("k", "a")))
		mustMark(t, l, ending(1, 0, true))
		mustAppend(t, l, txnBatch(2, 4, 0, kv("k", "b"), kv("k", "c")))
		mustMark(t, l, TxnEnd{ProducerID: 2, Epoch: 4, MarkerEpoch: 4, CoordinatorEpoch: 2})
		mustAppend(t, l, txnBatch(3, 0, 0, kv("k", "d")))
		before = fmt.Sprint(l.Producers(), l.OpenTxns())
	}, func(t *testing.T, l *Log) {
		if after := fmt.Sprint(l.Producers(), l.OpenTxns()); after != before {
			t.Fatalf("%s, before %s", after, before)
		}
	})
}

// Markers can be appended to a disk that is full for records, to unblock readers, until only a quarter of MinFree is
// left. (F2)
func TestMarkOnAFullDisk(t *testing.T) {
	e, sim := simEnv(t)
	e.opts = func(o *Options) { o.SegmentBytes, o.MinFree = 4<<10, 1<<20 }
	l := e.open()
	defer l.Abandon()
	const n = 300
	for id := range int64(n) {
		mustAppend(t, l, txnBatch(id, 0, 0, kv("k", "v")))
	}
	sim.SetFree(900 << 10)
	var err error
	for i := 0; err == nil && i < 1000; i++ { // reserved space is still usable
		_, err = l.Append(plain(kv("fill", "x")))
	}
	kit.Is(t, err, kafka.ErrDiskFull)
	segments := l.Segments()
	for id := range int64(n) {
		if id == n-100 {
			sim.SetFree(200 << 10)
			break
		}
		mustMark(t, l, ending(id, 0, true))
	}
	if l.Segments() < segments+3 || l.LastStableOffset() != n-100 {
		t.Fatalf("%d segments, then %d; the last stable offset is %d", segments, l.Segments(), l.LastStableOffset())
	}
	id := int64(n - 100)
	for err = nil; err == nil && id < n; id++ {
		_, err = l.AppendMarker(ending(id, 0, true))
	}
	id--
	if !errors.Is(err, kafka.ErrDiskFull) || !kafka.IsRetriable(err) || l.Err() != nil {
		t.Fatal(err, l.Err())
	}
	sim.SetFree(2 << 20)
	for ; id < n; id++ {
		mustMark(t, l, ending(id, 0, true))
	}
	if l.LastStableOffset() != l.EndOffset() {
		t.Fatalf("the last stable offset is %d of %d", l.LastStableOffset(), l.EndOffset())
	}
}

// An aborted batch is not mistaken for a committed one if the only segment that records the abort is removed between
// the read and the check. (B2)
func TestAbortedBesideTrim(t *testing.T) {
	for _, known := range []bool{false, true} {
		e := memEnv(t)
		e.opts = func(o *Options) { o.SegmentBytes = 1000 }
		l := e.open()
		defer l.Abandon()
		mustAppend(t, l, plain(kv("k", "x")))
		mustAppend(t, l, txnBatch(2, 0, 0, kv("k", "first")))
		mustAppend(t, l, txnBatch(1, 0, 0, kv("k", "aborted")))
		mustMark(t, l, ending(2, 0, true))
		mustMark(t, l, ending(1, 0, false))
		fill(t, l)
		c := l.NewCursor(0)
		defer c.Close()
		var d AbortFilter
		for read := range 3 {
			limit := l.LastStableOffset()
			b := kit.Must(c.Next(limit))(t)
			if read == 2 {
				kit.Check(t, l.TrimTo(t.Context(), l.segments.Load().active.base))
			} else if !known {
				continue
			}
			gone, err := d.Aborted(c, b, limit)
			switch {
			case read < 2 && (gone || err != nil):
				t.Fatalf("batch %d: %t, %v", read, gone, err)
			case read == 2 && !gone && !errors.Is(err, kafka.ErrOffsetOutOfRange):
				t.Fatalf("it is taken for committed: %v", err)
			}
		}
	}
}

// A segment's transaction state is kept durably when its lost end is skipped and the log continues in a new segment.
// (B2, A8)
func TestAbortedBeforeWhatIsGivenUp(t *testing.T) {
	for _, stop := range []func(e *env, l *Log){(*env).close, func(_ *env, l *Log) { l.Abandon() }} {
		e := memEnv(t)
		l := e.open()
		mustAppend(t, l, txnBatch(1, 0, 0, kv("k", "aborted")))
		mustMark(t, l, ending(1, 0, false))
		mustAppend(t, l, plain(kv("k", "x")))
		mustAppend(t, l, plain(kv("k", "lost")))
		e.close(l)
		e.edit(e.list(suffixLog)[0], func(b []byte) []byte { return b[:len(b)-5] })
		e.opts = func(o *Options) { o.Skips = []Range{{3, 4}} }
		l = e.open()
		mustAppend(t, l, plain(kv("k", "y")))
		wait(t, l)
		stop(e, l)
		e.epoch++
		l = e.open()
		wantValues(t, l, "x", "y")
		l.Abandon()
	}
}

// A lost snapshot only costs time, even if the segments that it was rebuilt from are deleted afterwards. (C3, C1)
func TestProducersOutliveALostSnapshot(t *testing.T) {
	e := memEnv(t)
	e.opts = func(o *Options) { o.SegmentBytes = 1000 }
	l := e.open()
	mustAppend(t, l, txnBatch(1, 0, 0, kv("k", "open")))
	mustAppend(t, l, makeBatch([]record{kv("k", "x")}, batch.Stamp{ProducerID: 2}))
	fill(t, l)
	before := fmt.Sprint(l.Producers(), l.OpenTxns())
	for _, name := range e.list(suffixSnapshot) {
		kit.Check(t, e.fs.Remove(e.options().Dir+"/"+name))
	}
	for trims := range 2 {
		l.Abandon()
		e.epoch++
		l = e.open()
		if after := fmt.Sprint(l.Producers(), l.OpenTxns()); after != before {
			t.Fatalf("opened with %d segments: %s, before %s", l.Segments(), after, before)
		}
		if trims == 0 {
			kit.Check(t, l.TrimTo(t.Context(), l.segments.Load().active.base))
		}
	}
	l.Abandon()
}

// Compaction acts on a marker only once it is durable. Otherwise a power cut would reopen the transaction after records
// were removed. (A12, A2)
func TestCompactWaitsForMarkers(t *testing.T) {
	e, sim := simEnv(t)
	e.opts = func(o *Options) { o.SegmentBytes = 1000 }
	l := e.open()
	mustAppend(t, l, plain(kv("a", "old")))
	mustAppend(t, l, txnBatch(1, 0, 0, kv("a", "new")))
	fill(t, l)
	wait(t, l)
	mustMark(t, l, ending(1, 0, true))
	if done := mustCompact(t, l, 5000); done.To == 0 {
		t.Fatalf("%+v", done)
	}
	cut := sim.Cut(vfs.Cut{Seed: 1})
	l.Abandon()
	e.fs = cut
	e.epoch++
	l = e.open()
	defer l.Abandon()
	recs := kit.Must(readAll(l, 0))(t)
	if has := func(v string) bool {
		return slices.ContainsFunc(recs, func(r record) bool { return string(r.value) == v })
	}; !has("old") && l.LastStableOffset() < l.EndOffset() {
		t.Fatalf("the transaction is undecided at %d of %d, and what it would replace is gone",
			l.LastStableOffset(), l.EndOffset())
	}
}

// An aborted transaction over many segments is never visible and is removed in the end, whether its segments are
// compacted before or after the abort. (A12, B2)
func TestCompactTransactionOverManySegments(t *testing.T) {
	e := memEnv(t)
	e.opts = func(o *Options) { o.SegmentBytes = 1000 }
	l := e.open()
	defer func() { l.Abandon() }()
	mustAppend(t, l, plain(kv("a", "a0")))
	fill(t, l)
	var seq int32
	part := func(key, value string) {
		mustAppend(t, l, txnBatch(1, 0, seq, kv(key, value)))
		seq++
	}
	part("a", "a1")
	fill(t, l)
	if done := mustCompact(t, l, 5000); done.To != l.segments.Load().at(0).next || done.To > l.LastStableOffset() {
		t.Fatalf("compacted to %d, the last stable offset is %d", done.To, l.LastStableOffset())
	}
	part("b", "b1")
	fill(t, l)
	mustAppend(t, l, txnBatch(2, 0, 0, kv("c", "c2")))
	part("c", "c1")
	mustMark(t, l, ending(2, 0, true))
	fill(t, l)
	seen := func(when string) {
		t.Helper()
		for _, v := range values(t, l) {
			if v == "a1" || v == "b1" || v == "c1" {
				t.Fatalf("%s: %s is seen", when, v)
			}
		}
	}
	seen("open")
	mustMark(t, l, ending(1, 0, false))
	seen("aborted")
	marker := l.EndOffset() - 1
	mustCompact(t, l, 6000) // the marker is in the active segment
	seen("compacted")
	for _, again := range []string{"closed", "without its indexes"} {
		e.close(l)
		if again != "closed" {
			for _, name := range e.list(suffixTxnIndex) {
				kit.Check(t, e.fs.Remove(e.options().Dir+"/"+name))
			}
		}
		l = e.open()
		seen(again)
		fill(t, l)
		mustCompact(t, l, 7000)
		seen(again + " and compacted")
	}
	c := l.NewCursor(0)
	defer c.Close()
	markers := 0
	for {
		b, err := c.Next(l.EndOffset())
		kit.Check(t, err)
		if b == nil {
			break
		}
		if b.Control() {
			markers++
		} else if b.ProducerID() == 1 && b.Count() > 0 {
			t.Fatalf("the batch at %d still has records", b.BaseOffset())
		}
		if m, err := b.Marker(); b.BaseOffset() == marker && (err != nil || m.Commit || b.ProducerID() != 1) {
			t.Fatalf("the marker is %+v of %d, %v", m, b.ProducerID(), err)
		}
	}
	if got := values(t, l); markers != 2 || !slices.Contains(got, "a0") || !slices.Contains(got, "c2") {
		t.Fatalf("%d markers, committed are %v", markers, got)
	}
}

// An aborted tombstone deletes nothing. A committed one deletes its key, and then expires. (A12)
func TestCompactTombstonesOfTransactions(t *testing.T) {
	e := memEnv(t)
	e.opts = func(o *Options) { o.SegmentBytes = 1000 }
	l := e.open()
	defer l.Abandon()
	mustAppend(t, l, plain(kv("a", "a0")))
	mustAppend(t, l, plain(kv("b", "b0")))
	gone := func(key string) record { return record{key: []byte(key), ts: 1000} }
	mustAppend(t, l, txnBatch(1, 0, 0, gone("a")))
	mustAppend(t, l, txnBatch(2, 0, 0, gone("b")))
	mustMark(t, l, ending(1, 0, false))
	mustMark(t, l, ending(2, 0, true))
	mustAppend(t, l, txnBatch(1, 1, 0, kv("c", "c0"))) // the batches above can no longer be retried
	mustAppend(t, l, txnBatch(2, 1, 0, kv("c", "c1")))
	mustMark(t, l, ending(1, 1, true))
	mustMark(t, l, ending(2, 1, true))
	fill(t, l)
	for _, now := range []time.Duration{0, 2 * time.Hour} {
		done, err := l.Compact(context.Background(), Compaction{
			Now: now.Milliseconds() + 1, DeleteRetention: time.Hour, MapBytes: 1 << 20,
		})
		if err != nil {
			t.Fatal(done, err)
		}
		fill(t, l)
	}
	recs := kit.Must(readCommitted(l, 0, l.LastStableOffset()))(t)
	have := map[string]string{}
	for _, r := range recs {
		if r.value == nil {
			t.Fatalf("a tombstone of %s at %d", r.key, r.offset)
		}
		have[string(r.key)] = string(r.value)
	}
	if _, deleted := have["b"]; have["a"] != "a0" || deleted || have["c"] != "c1" {
		t.Fatalf("%v", have)
	}
}

// A pass whose key map fills in the middle of a segment leaves aborted records, and the merged segment inherits their
// transaction index entries. (A12, B2, D1)
func TestCompactKeepsWhatTellsOfAbortedRecords(t *testing.T) {
	e := memEnv(t)
	e.opts = func(o *Options) { o.SegmentBytes = 1000 }
	l := e.open()
	key := 0
	keys := func(n int) {
		recs := make([]record, n)
		for i := range recs {
			recs[i] = kv(fmt.Sprint("key", key), "v")
			key++
		}
		mustAppend(t, l, plain(recs...))
	}
	for l.Segments() < 4 || key < 700 {
		keys(20)
	}
	wide := Settings{SegmentBytes: 64 << 10}
	l.Configure(wide)
	for key < 1200 {
		keys(20)
	}
	mustAppend(t, l, txnBatch(1, 0, 0, kv("k", "aborted")))
	mustMark(t, l, ending(1, 0, false))
	mustAppend(t, l, plain(kv("key0", "newer")))
	l.Configure(Settings{SegmentBytes: 1000})
	fill(t, l)
	l.Configure(wide)
	before := l.Segments()
	if done, err := l.Compact(t.Context(), Compaction{Now: 5000}); err != nil || !done.More || l.Segments() >= before {
		t.Fatalf("%+v, %v, %d segments, then %d", done, err, before, l.Segments())
	}
	for _, when := range []string{"at once", "killed", "killed without its index"} {
		if when != "at once" {
			l.Abandon()
			e.epoch++
			if when != "killed" {
				kit.Check(t, e.fs.Remove(fileName(e.options().Dir, 0, suffixTxnIndex)))
			}
			l = e.open()
		}
		if recs, err := readAll(l, 0); err != nil || !slices.ContainsFunc(recs, func(r record) bool {
			return string(r.value) == "aborted"
		}) {
			t.Fatalf("%s: the record that it is about is gone, %v", when, err)
		}
		if slices.Contains(values(t, l), "aborted") {
			t.Fatalf("%s: it is seen", when)
		}
		if made := e.built; (made == 0) == (when == "killed without its index") {
			t.Fatalf("%s: %d indexes were made anew", when, made)
		}
	}
	l.Abandon()
}

// If a segment is removed while a reader looks up its aborted transactions, the reader gets the result for the
// remaining log and no file error. (B2)
func TestAbortedWhileItsIndexIsTakenAway(t *testing.T) {
	e := diskEnv(t)
	e.opts = func(o *Options) { o.SegmentBytes = 512 }
	l := e.open()
	mustAppend(t, l, txnBatch(1, 0, 0, kv("a", "aborted")))
	mustMark(t, l, ending(1, 0, false))
	fill(t, l)
	fill(t, l)
	e.close(l)
	armed := false
	e.opts = func(o *Options) {
		o.SegmentBytes = 512
		o.FS = &pickyFS{o.FS, func(_, name string) error {
			if !armed || !strings.HasSuffix(name, suffixTxnIndex) {
				return nil
			}
			armed = false
			return l.TrimTo(t.Context(), l.segments.Load().active.base)
		}}
	}
	l = e.open()
	defer l.Abandon()
	armed = true
	if gone, err := l.Aborted(nil, 0, l.LastStableOffset()); armed || err != nil || len(gone) > 0 {
		t.Fatal(armed, gone, err)
	}
}

// A damaged header that is not checked yet does not hide the aborts at later offsets. (B2)
func TestDamageDecidesNothing(t *testing.T) {
	e := memEnv(t)
	l := e.open()
	defer l.Abandon()
	mustAppend(t, l, txnBatch(1, 0, 0, kv("k", "committed")))
	mustMark(t, l, ending(1, 0, true))
	c := l.NewCursor(0)
	defer c.Close()
	var d AbortFilter
	is := func(damage bool) bool {
		t.Helper()
		limit := l.LastStableOffset()
		b, err := c.Next(limit)
		if err != nil || b == nil {
			t.Fatal(b, err)
		}
		if damage {
			b = slices.Clone(b)
			b[23] = 0x40 // lastOffsetDelta
		}
		return kit.Must(d.Aborted(c, b, limit))(t)
	}
	if is(true) {
		t.Error("a committed one is aborted")
	}
	mustAppend(t, l, txnBatch(2, 0, 0, kv("k", "aborted")))
	mustMark(t, l, ending(2, 0, false))
	is(false) // the marker
	if !is(false) {
		t.Error("an aborted one is not")
	}
}
