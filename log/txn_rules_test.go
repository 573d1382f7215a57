package log

import (
	"errors"
	"fmt"
	"testing"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/kafka"
)

// refused says that an append was, and left nothing behind.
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

// lives runs fn with a log that is as set up, and again when it has been closed and opened, and when it has been killed
// and opened.
func lives(t *testing.T, setup, fn func(t *testing.T, l *Log)) {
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

// D1: a batch that is not part of the transaction that its producer has open is refused.
func TestBatchBesideAnOpenTransaction(t *testing.T) {
	lives(t, func(t *testing.T, l *Log) {
		mustAppend(t, l, txnBatch(1, 0, 0, kv("k", "in")))
	}, func(t *testing.T, l *Log) {
		beside := func(seq int32) batch.Batch {
			return makeBatch([]record{kv("k", "beside")}, batch.Stamp{ProducerID: 1, BaseSequence: seq})
		}
		for _, seq := range []int32{0, 1, 7} {
			refused(t, l, kafka.ErrInvalidTxnState, func() (Appended, error) { return l.Append(beside(seq)) })
		}
		mustAppend(t, l, makeBatch([]record{kv("k", "other")}, batch.Stamp{ProducerID: 2}))
		mustMark(t, l, TxnEnd{ProducerID: 1, Marker: batch.Marker{Commit: true}})
		mustAppend(t, l, beside(1))
		wantValues(t, l, "in", "other", "beside")
	})
}

// D4, C2: what a producer sent within a transaction that has ended, and comes late, is refused; so is the last batch of
// it sent again.
func TestLateBatchOfAnEndedTransaction(t *testing.T) {
	for _, commit := range []bool{true, false} {
		lives(t, func(t *testing.T, l *Log) {
			mustAppend(t, l, txnBatch(1, 3, 0, kv("k", "a")))
			mustMark(t, l, ending(1, 3, commit))
		}, func(t *testing.T, l *Log) {
			for _, seq := range []int32{0, 1} {
				refused(t, l, kafka.ErrFenced, func() (Appended, error) { return l.Append(txnBatch(1, 3, seq, kv("k", "late"))) })
			}
			mustAppend(t, l, txnBatch(1, 4, 0, kv("k", "b")))
			mustMark(t, l, ending(1, 4, true))
			if want := []string{"a", "b"}; commit {
				wantValues(t, l, want...)
			} else {
				wantValues(t, l, want[1:]...)
			}
		})
	}
}

// D3: a transaction that is ended a second time stays as it is, also while the next one of the producer is open; the
// second answer is not before the marker.
func TestMarkTwice(t *testing.T) {
	lives(t, func(t *testing.T, l *Log) {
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

// D4: neither a coordinator nor a producer that has been replaced ends a transaction.
func TestMarkOfAnOldEpoch(t *testing.T) {
	lives(t, func(t *testing.T, l *Log) {
		mustAppend(t, l, txnBatch(1, 5, 0, kv("k", "a")))
		e := ending(1, 5, true)
		e.CoordinatorEpoch = 4
		mustMark(t, l, e)
		mustAppend(t, l, txnBatch(1, 6, 0, kv("k", "b")))
	}, func(t *testing.T, l *Log) {
		e := ending(1, 6, false)
		e.CoordinatorEpoch = 3
		refused(t, l, kafka.ErrFenced, func() (Appended, error) { return l.AppendMarker(e) })
		e = TxnEnd{ProducerID: 1, Epoch: 4, MarkerEpoch: 4, Marker: batch.Marker{CoordinatorEpoch: 4}}
		refused(t, l, kafka.ErrFenced, func() (Appended, error) { return l.AppendMarker(e) })
		e = ending(1, 6, true)
		e.CoordinatorEpoch = 4
		mustMark(t, l, e)
		wantValues(t, l, "a", "b")
	})
}

// C2: in a partition that has seen nothing of several transactions of a producer, its next one begins with sequence 0
// too; and so does the one that follows a marker that has raised the epoch: else the batches that come before would be
// missing, and nobody would know.
func TestSequenceOfANewEpoch(t *testing.T) {
	for what, last := range map[string]int16{"next": 1, "idle": 4} {
		t.Run(what, func(t *testing.T) {
			lives(t, func(t *testing.T, l *Log) {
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

// D4: a batch of the producer's next epoch has to wait for the marker of the transaction that is open: it would become
// part of it, and the marker would be taken for one that came twice.
func TestNextEpochBeforeTheMarker(t *testing.T) {
	lives(t, func(t *testing.T, l *Log) {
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

// D3, D4: a marker is appended also where the producer has written nothing: it ends nothing, and what comes late is
// refused.
func TestMarkOfAnUnknownProducer(t *testing.T) {
	for _, bump := range []int16{0, 1} {
		lives(t, func(t *testing.T, l *Log) {
			mustAppend(t, l, plain(kv("k", "x")))
			e := TxnEnd{ProducerID: 9, Epoch: 2, MarkerEpoch: 2 + bump, Marker: batch.Marker{CoordinatorEpoch: 6}}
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
				ProducerID: 9, Epoch: 2 + bump, MarkerEpoch: 3 + bump, Marker: batch.Marker{Commit: true, CoordinatorEpoch: 6},
			})
			wantValues(t, l, "x", "y")
		})
	}
}

// C3: what is known of producers after the log has been opened again is what was known before.
func TestProducersAfterReopen(t *testing.T) {
	var before string
	lives(t, func(t *testing.T, l *Log) {
		mustAppend(t, l, txnBatch(1, 0, 0, kv("k", "a")))
		mustMark(t, l, ending(1, 0, true))
		mustAppend(t, l, txnBatch(2, 4, 0, kv("k", "b"), kv("k", "c")))
		mustMark(t, l, TxnEnd{ProducerID: 2, Epoch: 4, MarkerEpoch: 4, Marker: batch.Marker{CoordinatorEpoch: 2}})
		mustAppend(t, l, txnBatch(3, 0, 0, kv("k", "d")))
		before = fmt.Sprint(l.Producers(), l.OpenTxns())
	}, func(t *testing.T, l *Log) {
		if after := fmt.Sprint(l.Producers(), l.OpenTxns()); after != before {
			t.Fatalf("%s, before %s", after, before)
		}
	})
}

// F2: on a disk that appends have filled, transactions can be ended, so that readers go on; below a quarter of what is
// left free, no more.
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
	for i := 0; err == nil && i < 1000; i++ { // what is reserved is there
		_, err = l.Append(plain(kv("fill", "x")))
	}
	if !errors.Is(err, kafka.ErrDiskFull) {
		t.Fatal(err)
	}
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
	if id--; !errors.Is(err, kafka.ErrDiskFull) || !kafka.IsRetriable(err) || l.Err() != nil {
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
