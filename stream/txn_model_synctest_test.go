package stream_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
)

var txnHistories = testkit.SizeFlag("txnhistories", 20, 300, "random histories of TestTxnsAsAModel")

// B2, D1, D4, D5: whatever transactional producers, several of an id among them, and plain ones do in whatever order,
// with whatever ends: readers of committed records see exactly what has been committed, in the order of the offsets, up
// to the first record of a transaction that is open; others see all that is in the log. Positions, lags and ends are
// right, also behind markers. Committed offsets move if and only if their transaction commits. Every record has one
// answer, which is right.
func TestTxnsAsAModel(t *testing.T) {
	first := testkit.Rand(t).Uint64() >> 1
	if testkit.SeedOr(0) != 0 {
		first = testkit.SeedOr(0)
	}
	n := *txnHistories
	for i := range n {
		seed := first + uint64(i)
		synctest.Test(t, func(t *testing.T) {
			defer func() {
				if t.Failed() {
					t.Logf("history %d of %d; repeat with -args -txnhistories=1 -seed=%d", i, n, seed)
				}
			}()
			(&txnHistory{
				t: t, r: rand.New(rand.NewPCG(seed, 3)), logs: map[stream.TopicPartition]*txnLog{},
				offsets: map[string]map[stream.TopicPartition]int64{"g": {}, "h": {}},
			}).run()
		})
		if t.Failed() {
			return
		}
	}
}

// A txnHistory is one history. One goroutine does all of it, and waits after each step until nothing moves any more.
type txnHistory struct {
	answering sync.Mutex // promises run beside the test
	t         *testing.T
	r         *rand.Rand
	sim       *vfs.Sim
	eng       *stream.Engine
	tps       []stream.TopicPartition
	logs      map[stream.TopicPartition]*txnLog
	offsets   map[string]map[stream.TopicPartition]int64 // committed, by group
	items     map[string]*txnItem
	makers    []*txnMaker
	plain     stream.Producer
	groups    map[string]stream.Consumer // that say what is committed
	spy       stream.Consumer            // which reads everything
	readers   []*txnReader
	mu        sync.Mutex // of the story, which promises tell too
	story     []string
}

func (h *txnHistory) tell(format string, args ...any) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.story = append(h.story, time.Now().Format("4:05.000 ")+fmt.Sprintf(format, args...))
}

func (h *txnHistory) fatal(format string, args ...any) {
	h.t.Helper()
	for _, s := range h.story[max(0, len(h.story)-60):] {
		h.t.Log(s)
	}
	h.t.Fatalf(format, args...)
}

func (h *txnHistory) check(err error) {
	h.t.Helper()
	if err != nil {
		h.fatal("%v", err)
	}
}

func (h *txnHistory) run() {
	h.sim, h.items = vfs.NewSim(h.r.Uint64()), map[string]*txnItem{}
	h.open()
	defer func() { _ = h.eng.Close() }()
	for _, topic := range []string{"a", "b"} {
		c := stream.TopicConfig{Partitions: 1 + h.r.IntN(2)}
		if h.r.IntN(2) == 0 {
			c.SegmentBytes = 1024
		}
		h.check(h.eng.Admin().CreateTopic(h.t.Context(), topic, c))
		for n := range int32(c.Partitions) {
			h.tps = append(h.tps, tp(topic, n))
			h.logs[tp(topic, n)] = &txnLog{}
		}
	}
	for i := range 2 + h.r.IntN(3) {
		h.makers = append(h.makers, &txnMaker{h: h, id: string(rune('x' + i))})
	}
	for range 4 {
		h.readers = append(h.readers, &txnReader{h: h, pos: map[stream.TopicPartition]int64{},
			paused: map[stream.TopicPartition]bool{}, c: stream.ConsumerConfig{
				Reset: stream.ResetEarliest, MaxWait: -1, Isolation: stream.Isolation(h.r.IntN(2)),
				Visibility: stream.Visibility(h.r.IntN(2)), Borrow: h.r.IntN(2) == 0,
			}})
	}
	h.live()
	for range 30 + h.r.IntN(60) {
		h.step()
		h.settle()
	}
	h.restart()
	h.settle()
	for _, r := range h.readers {
		r.pause(nil)
		r.drain()
	}
	for _, it := range h.items {
		if it.answers != 1 {
			h.fatal("%s has %d answers", it.value, it.answers)
		}
		unheard := it.acks == stream.AcksNone && it.tx != nil && !it.tx.commit // what nobody wants to hear of may be gone
		if (it.err == nil) != (it.offset >= 0) && !unheard {
			h.fatal("%s in %v: error %v, receipt %+v, found at %d", it.value, it.tp, it.err, it.rec, it.offset)
		}
		if it.err == nil && it.acks != stream.AcksNone && it.rec.Offset != it.offset {
			h.fatal("%s is at %d, its receipt says %d", it.value, it.offset, it.rec.Offset)
		}
	}
}

func (h *txnHistory) open() {
	every := []time.Duration{100 * time.Millisecond, forever}[h.r.IntN(2)]
	h.eng = testkit.Must(stream.Open("/data", &stream.Options{FS: h.sim, MinFree: -1, SyncInterval: every}))(h.t)
}

// live makes what a life of the engine has besides transactional producers.
func (h *txnHistory) live() {
	h.plain = newProducer(h.t, h.eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner(), Linger: h.linger()})
	h.spy = newConsumer(h.t, h.eng, stream.ConsumerConfig{})
	h.check(h.spy.Assign(h.tps...))
	h.groups = map[string]stream.Consumer{}
	for g := range h.offsets {
		h.groups[g] = newConsumer(h.t, h.eng, stream.ConsumerConfig{Group: g})
	}
	for _, p := range h.tps {
		h.check(h.spy.Seek(p, int64(len(h.logs[p].entries))))
	}
	for _, r := range h.readers {
		r.open()
	}
}

// restart closes the engine, which aborts what is open, and opens it again.
func (h *txnHistory) restart() {
	h.tell("restart")
	h.check(h.eng.Close())
	synctest.Wait()
	for _, m := range h.makers {
		m.gone()
	}
	h.open()
	h.live()
}

func (h *txnHistory) linger() time.Duration {
	return []time.Duration{0, 0, 5 * time.Millisecond, 300 * time.Millisecond}[h.r.IntN(4)]
}

func (h *txnHistory) anyPartition() stream.TopicPartition { return h.tps[h.r.IntN(len(h.tps))] }

// step does one thing.
func (h *txnHistory) step() {
	switch n := h.r.IntN(100); {
	case n < 60:
		h.makers[h.r.IntN(len(h.makers))].step()
	case n < 65:
		h.tell("plain")
		h.produce(nil, h.plain)
	case n < 67:
		g, p := []string{"g", "h"}[h.r.IntN(2)], h.anyPartition()
		o := h.r.Int64N(int64(len(h.logs[p].entries)) + 1)
		h.tell("set %s of %s to %d", p, g, o)
		h.check(h.eng.Admin().SetOffsets(h.t.Context(), g, offsetAt(p, o)))
		h.offsets[g][p] = o
	case n < 75:
		h.sleep()
	case n < 76:
		h.restart()
	default:
		h.readers[h.r.IntN(len(h.readers))].step()
	}
}

// sleep lets time pass: batches that linger go, and what is open for too long is aborted.
func (h *txnHistory) sleep() {
	d := time.Duration(1+h.r.IntN(4000)) * time.Millisecond
	if h.r.IntN(2) == 0 {
		d /= 200
	}
	h.tell("sleep %v", d)
	time.Sleep(d)
	for near := true; near; {
		near = false
		for _, m := range h.makers {
			if tx := m.running(); tx != nil && (time.Since(tx.began)-tx.timeout).Abs() < 20*time.Millisecond {
				near = true
			}
		}
		if near { // it is not said to the millisecond when a time has passed
			time.Sleep(50 * time.Millisecond)
		}
	}
	for _, m := range h.makers {
		if tx := m.running(); tx != nil && time.Since(tx.began) > tx.timeout {
			h.tell("%s has taken too long", m.id)
			h.end(tx, false)
		}
	}
}

// produce sends records by one of the verbs; tx is nil for a plain producer.
func (h *txnHistory) produce(tx *txnState, s stream.Sender) {
	send := func() (*txnItem, *stream.Record) {
		it := &txnItem{
			h: h, tx: tx, tp: h.anyPartition(), value: fmt.Sprintf("%d of %s", len(h.items), tx), offset: -1,
			acks: stream.Acks(h.r.IntN(4)),
		}
		h.items[it.value] = it
		r := &stream.Record{Topic: it.tp.Topic, Partition: it.tp.Partition, Value: []byte(it.value), Acks: it.acks}
		n := h.r.IntN(60)
		switch n {
		case 0:
			r.Value = make([]byte, 2<<20)
		case 1:
			r.Partition = 9
		}
		if tx != nil && r.Partition != 9 {
			tx.touch(it.tp)
		}
		if tx != nil && n < 2 {
			tx.broken = true
		}
		h.tell("\t%q to %v, acks %v, %d bytes", it.value, it.tp, it.acks, len(r.Value))
		return it, r
	}
	ctx := context.Background()
	switch h.r.IntN(3) {
	case 0:
		it, r := send()
		s.Produce(ctx, r, func(rec stream.Receipt, err error) { it.answer(rec, err) })
	case 1:
		it, r := send()
		it.answer(s.ProduceSync(ctx, r))
	default:
		var its []*txnItem
		var rs []stream.Record
		for range 1 + h.r.IntN(3) {
			it, r := send()
			its, rs = append(its, it), append(rs, *r)
		}
		out, _ := s.ProduceAll(ctx, rs, nil)
		for i, it := range its {
			it.answer(out[i].Receipt, out[i].Err)
		}
	}
}
