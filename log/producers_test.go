package log

import (
	"bytes"
	"errors"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// producerModel applies Kafka's sequence rules to three producers.
type producerModel struct{ byID map[int64]*modelProducer }

type modelProducer struct {
	epoch   int16
	next    int32
	batches []modelBatch // all of the epoch
}

type modelBatch struct {
	first, count int32
	base         int64
}

func newProducerModel() *producerModel { return &producerModel{map[int64]*modelProducer{}} }

// batchOf makes a batch of count records.
func batchOf(id int64, epoch int16, first, count int32) batch.Batch {
	recs := make([]record, count)
	for i := range recs {
		recs[i] = record{[]byte("k"), []byte("v"), 5}
	}
	return makeBatch(recs, batch.Stamp{ProducerID: id, ProducerEpoch: epoch, BaseSequence: first})
}

func (m *producerModel) step(t *testing.T, l *Log, rng *rand.Rand) {
	t.Helper()
	id := int64(rng.IntN(3))
	p := m.byID[id]
	if p == nil {
		p = &modelProducer{next: int32(rng.IntN(2)) * (math.MaxInt32 - 10)} // some wrap soon
		m.byID[id] = p
	}
	count := 1 + int32(rng.IntN(4))
	switch rng.IntN(8) {
	case 0: // repeat one of the last five
		if n := len(p.batches); n > 0 {
			k := n - 1 - rng.IntN(min(n, 5))
			b := p.batches[k]
			a, err := l.Append(batchOf(id, p.epoch, b.first, b.count))
			if err != nil || !a.Duplicate || a.Base != b.base || a.Last != b.base+int64(b.count)-1 {
				t.Fatalf("repeated batch %+v: %+v %v", b, a, err)
			}
		}
	case 1: // a gap, or a sequence that has left the window
		if len(p.batches) == 0 {
			return
		}
		first := (p.next + 1 + int32(rng.IntN(5))) & math.MaxInt32
		if n := len(p.batches); n > 5 && rng.IntN(2) == 0 {
			first, count = p.batches[n-6].first, p.batches[n-6].count
		}
		end := l.EndOffset()
		if _, err := l.Append(batchOf(id, p.epoch, first, count)); !errors.Is(err, kafka.ErrOutOfOrderSequence) {
			t.Fatalf("gap: %v", err)
		}
		if l.EndOffset() != end {
			t.Fatal("a refused batch was appended")
		}
	case 2: // an old epoch
		if p.epoch > 0 {
			if _, err := l.Append(batchOf(id, p.epoch-1, p.next, count)); !errors.Is(err, kafka.ErrFenced) {
				t.Fatalf("old epoch: %v", err)
			}
		}
	case 3: // a new epoch begins with 0
		if len(p.batches) == 0 {
			return
		}
		if _, err := l.Append(batchOf(id, p.epoch+1, 3, count)); !errors.Is(err, kafka.ErrOutOfOrderSequence) {
			t.Fatalf("new epoch: %v", err)
		}
		p.epoch++
		p.next, p.batches = 0, nil
		m.send(t, l, id, p, count)
	default:
		m.send(t, l, id, p, count)
	}
}

func (m *producerModel) send(t *testing.T, l *Log, id int64, p *modelProducer, count int32) {
	t.Helper()
	a, err := l.Append(batchOf(id, p.epoch, p.next, count))
	if err != nil || a.Duplicate {
		t.Fatalf("producer %d epoch %d sequence %d: %+v %v", id, p.epoch, p.next, a, err)
	}
	p.batches = append(p.batches, modelBatch{p.next, count, a.Base})
	p.next = int32((int64(p.next) + int64(count)) & math.MaxInt32)
}

// A producer snapshot decodes to the state that was encoded.
func TestSnapshotRoundTrip(t *testing.T) {
	ps := producers{}
	for i := range int32(20) {
		b := batchOf(int64(i%4), 0, i/4*2, 2)
		b.SetOffset(int64(i*2), 0)
		note(ps, b)
	}
	enc := ps.encode(markers{}, nil)
	got, ms, _, err := decodeProducers(enc)
	kit.Check(t, err)
	if !bytes.Equal(got.encode(ms, nil), enc) {
		t.Fatal("another snapshot")
	}
	if n := got[1].n; n != retainedBatches {
		t.Fatalf("%d batches remembered", n)
	}
}

func FuzzDecodeProducers(f *testing.F) {
	ps := producers{}
	note(ps, batchOf(1, 0, 0, 2))
	note(ps, batchOf(1, 0, 2, 1))
	note(ps, batchOf(9, 3, 7, 1))
	f.Add(ps.encode(markers{}, nil))
	f.Add(producers{}.encode(markers{}, nil))
	for _, n := range []int64{0, 1, 3} {
		ps, ms := txnState(n)
		f.Add(ps.encode(ms, testOwner))
		ms.any, ms.maxTime = n > 0, 1000
		f.Add(ps.encode(ms, testOwner))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		decodeAgain(t, b)
		if len(b) >= snapshotHeader {
			decodeAgain(t, resealed(bytes.Clone(b))) // as if the checksum were right
		}
	})
}

func decodeAgain(t *testing.T, b []byte) {
	got, ms, owner, err := decodeProducers(b)
	if err != nil {
		return
	}
	again, msAgain, _, err := decodeProducers(got.encode(ms, owner))
	if err != nil || len(again) != len(got) || lenOf(msAgain.aborted) != lenOf(ms.aborted) || msAgain.any != ms.any {
		t.Fatalf("%d producers, then %d; %d aborted transactions, then %d, %v",
			len(got), len(again), lenOf(ms.aborted), lenOf(msAgain.aborted), err)
	}
}

// A producer that appends just as it expires stays known, so its retry is not written twice. (C1)
func TestExpireProducersBesideAppends(t *testing.T) {
	const id = 1
	for _, tc := range []struct {
		name   string
		last   bool // the producer's batch is the log's last one when it is looked for
		during bool // it appends during ExpireProducers, or right after
	}{
		{"it appends while Forget works", false, true},
		{"it was the last one to append, and appends again", true, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e := memEnv(t)
				l := e.open()
				defer l.Abandon()
				others := func() { mustAppend(t, l, makeBatch([]record{val(0, 10)}, batch.NoProducer())) }
				appended := false
				goOn := func() error {
					appended = true
					mustAppend(t, l, batchOf(id, 0, 1, 1))
					others()
					return nil
				}
				settle := func() error { return nil }
				if tc.during {
					settle = goOn
				}
				mustAppend(t, l, batchOf(id, 0, 0, 1))
				if !tc.last {
					others()
				}
				forgotten(t, l) // its idle time starts now
				time.Sleep(ProducerExpiry + time.Second)
				kit.Check(t, l.ExpireProducers(time.Now().UnixMilli(), settle))
				if !tc.during {
					_ = goOn()
				}
				if !appended {
					t.Fatal("Forget has found no producer that is long gone")
				}
				if a := mustAppend(t, l, batchOf(id, 0, 1, 1)); !a.Duplicate {
					t.Fatalf("C1: the retry of a batch is written a second time, at offset %d", a.Base)
				}
			})
		})
	}
}

// forgotten returns the producers that the log still knows after idle ones have expired.
func forgotten(t *testing.T, l *Log) (ids []int64) {
	t.Helper()
	kit.Check(t, l.ExpireProducers(time.Now().UnixMilli(), func() error { return nil }))
	for _, p := range l.Producers() {
		ids = append(ids, p.ProducerID)
	}
	return ids
}

// A producer with an open transaction never expires. Others expire after a day, even those with only a marker. (D1, C1)
func TestExpireProducersWithoutTransaction(t *testing.T) {
	const open, ended, marked, plain, recent = 1, 2, 3, 4, 5
	for what, reopen := range map[string]func(e *env, l *Log) *Log{
		"at once": func(_ *env, l *Log) *Log { return l },
		"closed":  func(e *env, l *Log) *Log { e.close(l); return e.open() },
		"killed":  func(e *env, l *Log) *Log { l.Abandon(); e.epoch++; return e.open() },
	} {
		t.Run(what, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e := memEnv(t)
				e.opts = func(o *Options) { o.Now = func() int64 { return time.Now().UnixMilli() } }
				l := e.open()
				defer func() { l.Abandon() }()
				r := record{[]byte("k"), []byte("v"), time.Now().UnixMilli()}
				mustAppend(t, l, txnBatch(open, 0, 0, r))
				mustAppend(t, l, txnBatch(ended, 0, 0, r))
				mustMark(t, l, ending(ended, 0, true))
				mustMark(t, l, ending(marked, 0, false))
				mustAppend(t, l, makeBatch([]record{r}, batch.Stamp{ProducerID: plain}))
				l = reopen(e, l)
				know := func(want ...int64) {
					t.Helper()
					if got := forgotten(t, l); !slices.Equal(got, want) {
						t.Fatalf("known are %v, want %v", got, want)
					}
				}
				know(open, ended, marked, plain)
				time.Sleep(ProducerExpiry)
				know(open, ended, marked, plain)
				r.ts = time.Now().UnixMilli()
				mustAppend(t, l, makeBatch([]record{r}, batch.Stamp{ProducerID: recent}))
				time.Sleep(time.Second)
				know(open, recent)
				time.Sleep(100 * ProducerExpiry)
				mustAppend(t, l, makeBatch([]record{r}, batch.NoProducer()))
				know(open) // the last one was kept, since it might append again at once
				if ts := l.OpenTxns(); len(ts) != 1 || ts[0].ProducerID != open || l.LastStableOffset() != 0 {
					t.Fatalf("open are %+v", ts)
				}
				mustMark(t, l, ending(open, 0, true))
				mustMark(t, l, ending(marked, 0, true)) // known again
				know(open, marked)
				mustAppend(t, l, makeBatch([]record{r}, batch.NoProducer()))
				time.Sleep(ProducerExpiry + time.Second)
				know()
			})
		})
	}
}

// ForgetProducer does not wait for a writer, and keeps a producer with an open transaction.
func TestForgetProducerBesideAWriter(t *testing.T) {
	e := memEnv(t)
	l := e.open()
	mustAppend(t, l, txnBatch(1, 0, 0, kv("k", "v")))
	mustAppend(t, l, makeBatch([]record{kv("k", "v")}, batch.Stamp{ProducerID: 2}))
	l.mu.Lock()
	for id := range int64(3 + keptForgotten) {
		l.ForgetProducer(id)
	}
	l.mu.Unlock()
	e.close(l)
	l = e.open()
	defer l.Abandon()
	kit.Eq(t, "last offsets", []int64{l.LastOffset(1), l.LastOffset(2)}, []int64{0, -1})
}
