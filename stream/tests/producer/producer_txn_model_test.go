package producer_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// txnHistories is the number of random histories of TestTxnsAsAModel.
func txnHistories() int { return kit.Rounds(20, 300) }

// Plain and transactional producers, some sharing an id, act and end transactions in random order. Read-committed
// consumers see exactly the committed records, in offset order, up to the first open transaction. Other consumers see
// the whole log. Positions, lags and end offsets are correct, even after markers. Committed offsets move if and only if
// their transaction commits. Every record gets one correct result (B2, D1, D4, D5).
func TestTxnsAsAModel(t *testing.T) {
	first := kit.Rand(t).Uint64() >> 1
	if kit.SeedOr(0) != 0 {
		first = kit.SeedOr(0)
	}
	n := txnHistories()
	for i := range n {
		seed := first + uint64(i)
		synctest.Test(t, func(t *testing.T) {
			defer func() {
				if t.Failed() {
					t.Logf("history %d of %d; repeat with -args -scale=0 -seed=%d", i, n, seed)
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

// A txnHistory is one history. A single goroutine runs it and waits for the engine to be idle after each step.
type txnHistory struct {
	answering sync.Mutex // callbacks run concurrently with the test
	t         *testing.T
	r         *rand.Rand
	sim       *vfs.Sim
	eng       *stream.Engine
	tps       []stream.TopicPartition
	logs      map[stream.TopicPartition]*txnLog
	offsets   map[string]map[stream.TopicPartition]int64 // committed, by group
	items     map[string]*txnItem
	makers    []*txnIDModel
	plain     stream.Producer
	groups    map[string]stream.Consumer // for reading committed offsets
	spy       stream.Consumer            // reads all records
	readers   []*txnReader
	mu        sync.Mutex // guards the trace, which callbacks also write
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
			h.tps = append(h.tps, rig.TP(topic, n))
			h.logs[rig.TP(topic, n)] = &txnLog{}
		}
	}
	for i := range 2 + h.r.IntN(3) {
		h.makers = append(h.makers, &txnIDModel{h: h, id: string(rune('x' + i))})
	}
	for range 4 {
		h.readers = append(h.readers, &txnReader{h: h, pos: map[stream.TopicPartition]int64{},
			paused: map[stream.TopicPartition]bool{}, c: stream.ConsumerConfig{
				Reset: stream.ResetEarliest, MaxWait: -1, Isolation: []stream.Isolation{stream.ReadUncommitted, stream.ReadCommitted}[h.r.IntN(2)],
				Visibility: stream.Visibility(h.r.IntN(3)), Borrow: h.r.IntN(2) == 0,
			}})
	}
	h.live()
	for range 30 + h.r.IntN(60) {
		h.step()
		h.checkAll()
	}
	h.restart()
	h.checkAll()
	for _, r := range h.readers {
		r.pause(nil)
		r.drain()
	}
	for _, it := range h.items {
		if it.answers != 1 {
			h.fatal("%s has %d answers", it.value, it.answers)
		}
		unheard := it.acks == stream.AcksNone && it.tx != nil && !it.tx.commit // records whose result is ignored may be gone
		if (it.err == nil) != (it.offset >= 0) && !unheard {
			h.fatal("%s in %v: error %v, receipt %+v, found at %d", it.value, it.tp, it.err, it.rec, it.offset)
		}
		if it.err == nil && it.acks != stream.AcksNone && it.rec.Offset != it.offset {
			h.fatal("%s is at %d, its receipt says %d", it.value, it.offset, it.rec.Offset)
		}
	}
}

func (h *txnHistory) open() {
	every := []time.Duration{100 * time.Millisecond, rig.Forever}[h.r.IntN(2)]
	h.eng = kit.Must(stream.Open("/data", internals.OnFS(h.sim, stream.Options{MinFree: -1, SyncInterval: every})))(h.t)
}

// live sets up an engine run, except for the transactional producers.
func (h *txnHistory) live() {
	h.plain = rig.NewProducer(h.t, h.eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner(), Linger: h.linger()})
	h.spy = rig.NewConsumer(h.t, h.eng, stream.ConsumerConfig{Isolation: stream.ReadUncommitted, Visibility: stream.Published})
	h.check(h.spy.Assign(h.tps...))
	h.groups = map[string]stream.Consumer{}
	for g := range h.offsets {
		h.groups[g] = rig.NewConsumer(h.t, h.eng, stream.ConsumerConfig{Group: g})
	}
	for _, p := range h.tps {
		h.check(h.spy.Seek(p, int64(len(h.logs[p].entries))))
	}
	for _, r := range h.readers {
		r.open()
	}
}

// restart closes and reopens the engine, which aborts open transactions.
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

// step takes one random action.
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
		h.check(h.eng.Admin().SetOffsets(h.t.Context(), g, rig.OffsetAt(p, o)))
		h.offsets[g][p] = o
	case n < 75:
		h.sleep()
	case n < 76:
		h.restart()
	default:
		h.readers[h.r.IntN(len(h.readers))].step()
	}
}

// sleep advances time, so lingering batches are sent and expired transactions are aborted.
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
		if near { // timeouts are not exact to the millisecond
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

// produce sends records by one of the methods; tx is nil for a plain producer.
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

// A txnIDModel is a transactional id with its current and former producers.
type txnIDModel struct {
	h   *txnHistory
	id  string
	all []*txnInstance // of this run of the engine; the last one has the id
	n   int            // transactions
}

// A txnInstance is a producer.
type txnInstance struct {
	p       stream.Producer
	timeout time.Duration
	fenced  bool
	tx      stream.Txn
	st      *txnState // the model of tx
}

// running is the transaction that the engine has open for the id.
func (m *txnIDModel) running() *txnState {
	if len(m.all) == 0 {
		return nil
	}
	if st := m.all[len(m.all)-1].st; st != nil && st.open && !st.began.IsZero() {
		return st
	}
	return nil
}

// gone records that the engine has closed.
func (m *txnIDModel) gone() {
	for _, i := range m.all {
		if i.st != nil {
			m.h.end(i.st, false)
		}
	}
	m.all = nil
}

// step takes one random action with one of the id's producers.
func (m *txnIDModel) step() {
	h := m.h
	if len(m.all) == 0 || h.r.IntN(25) == 0 {
		m.newInstance()
		return
	}
	i := m.all[len(m.all)-1]
	if h.r.IntN(10) == 0 {
		i = m.all[h.r.IntN(len(m.all))]
	}
	if i.tx == nil {
		if h.r.IntN(20) == 0 {
			h.tell("%s closes", m.id)
			h.check(i.p.Close(h.t.Context()))
			for k, o := range m.all {
				if o == i {
					m.all = append(m.all[:k:k], m.all[k+1:]...)
				}
			}
			return
		}
		m.n++
		h.tell("%s begins %d (fenced %t)", m.id, m.n, i.fenced)
		i.tx = kit.Must(i.p.Begin(h.t.Context()))(h.t)
		i.st = &txnState{
			maker: m, n: m.n, open: true, timeout: i.timeout, parts: map[stream.TopicPartition]bool{},
			offsets: map[string]map[stream.TopicPartition]int64{},
		}
		if i.fenced {
			i.st.open, i.st.fenced = false, true
		}
	}
	switch n := h.r.IntN(100); {
	case n < 55:
		h.tell("%s", i.st)
		h.produce(i.st, i.tx)
	case n < 65:
		i.sendOffsets(h)
	case n < 67:
		_, err := i.p.Begin(h.t.Context())
		kit.Is(h.t, err, stream.ErrInvalidTxnState)
	case n < 69:
		h.check(i.p.Flush(h.t.Context()))
	case n < 72:
		m.operator(i)
	case n < 74 && !i.fenced:
		h.tell("%s closes", i.st)
		h.check(i.p.Close(h.t.Context()))
		h.end(i.st, false)
		m.all = m.all[:len(m.all)-1]
	case n < 88:
		i.end(h, true)
	default:
		i.end(h, false)
	}
}

// newInstance creates a new producer, which fences those before.
func (m *txnIDModel) newInstance() {
	h := m.h
	h.tell("%s is taken over", m.id)
	timeout := time.Duration(1+h.r.IntN(20)) * time.Second
	p := kit.Must(h.eng.NewProducer(h.t.Context(), stream.ProducerConfig{
		TransactionalID: m.id, TransactionTimeout: timeout, Partitioner: stream.ManualPartitioner(), Linger: h.linger(),
		BatchSize: []int{1, 100, 0}[h.r.IntN(3)], Compression: stream.Compression(h.r.IntN(5)),
	}))(h.t)
	for _, i := range m.all {
		i.fenced = true
		if i.st != nil {
			h.end(i.st, false)
			i.st.fenced = true
		}
	}
	m.all = append(m.all, &txnInstance{p: p, timeout: timeout})
}

// operator aborts the transaction through Admin, if it has written a record.
func (m *txnIDModel) operator(i *txnInstance) {
	h := m.h
	for _, info := range kit.Must(h.eng.Admin().Transactions(h.t.Context()))(h.t) {
		if info.TransactionalID != m.id || i.fenced || !i.st.open {
			continue
		}
		for _, it := range i.st.items() {
			if it.offset < 0 {
				continue
			}
			h.tell("%s is aborted by the operator", i.st)
			h.check(h.eng.Admin().AbortTransaction(h.t.Context(), it.tp, info.ProducerID))
			h.end(i.st, false)
			return
		}
	}
}

func (i *txnInstance) sendOffsets(h *txnHistory) {
	g, p := []string{"g", "h"}[h.r.IntN(2)], h.anyPartition()
	o := h.r.Int64N(int64(len(h.logs[p].entries)) + 1)
	h.tell("%s sends offset %d of %s in %s", i.st, o, g, p)
	err := i.tx.SendOffsets(h.t.Context(), stream.GroupMetadata{Group: g, Generation: -1}, rig.OffsetAt(p, o))
	switch {
	case i.st.fenced:
		if !errors.Is(err, stream.ErrFenced) {
			h.fatal("of a fenced one: %v", err)
		}
		i.st.began = time.Now()
	case !i.st.open:
		if !errors.Is(err, stream.ErrTxnAborted) {
			h.fatal("of an aborted one: %v", err)
		}
	default:
		h.check(err)
		i.st.use()
		if i.st.offsets[g] == nil {
			i.st.offsets[g] = map[stream.TopicPartition]int64{}
		}
		i.st.offsets[g][p] = o
	}
}

// end commits or aborts.
func (i *txnInstance) end(h *txnHistory, commit bool) {
	st, what := i.st, i.tx.Abort
	if commit {
		what = i.tx.Commit
	}
	err := what(context.Background())
	synctest.Wait()
	h.tell("%s ends, commit %t: %v", st, commit, err)
	bad := st.failed()
	switch {
	case st.fenced && !st.began.IsZero():
		if !errors.Is(err, stream.ErrFenced) && (!commit || !errors.Is(err, stream.ErrTxnAborted)) {
			h.fatal("%s: a fenced one, commit %t: %v", st, commit, err)
		}
		return
	case commit && (bad || !st.open && !st.fenced):
		rig.WantAbort(h.t, err)
		return
	}
	h.check(err)
	if h.r.IntN(5) == 0 {
		kit.Is(h.t, what(context.Background()), stream.ErrTxnDone)
	}
	if commit && bad {
		h.fatal("%s is committed without all of its records", st)
	}
	if st.open {
		h.end(st, commit)
	}
	i.tx, i.st = nil, nil
}

// A txnItem is a record.
type txnItem struct {
	h       *txnHistory
	value   string
	tp      stream.TopicPartition
	tx      *txnState // nil for a plain producer
	acks    stream.Acks
	offset  int64 // -1 if not found
	answers int
	rec     stream.Receipt
	err     error
}

func (it *txnItem) answer(rec stream.Receipt, err error) {
	it.h.answering.Lock()
	defer it.h.answering.Unlock()
	it.answers++
	it.rec, it.err = rec, err
	it.h.tell("\t%q is answered: offset %d, %v", it.value, rec.Offset, err)
	if err == nil && it.acks == stream.AcksSynced {
		l := it.h.logs[it.tp]
		l.durable = max(l.durable, rec.Offset+1)
	}
}

// A txnState is a transaction.
type txnState struct {
	maker   *txnIDModel
	n       int
	open    bool
	commit  bool // it has been committed
	fenced  bool // another producer has the id
	broken  bool // a record is not going to be written
	began   time.Time
	timeout time.Duration
	parts   map[stream.TopicPartition]bool // partitions that records were sent to
	offsets map[string]map[stream.TopicPartition]int64
}

func (st *txnState) String() string {
	if st == nil {
		return "plain"
	}
	return fmt.Sprintf("%s.%d", st.maker.id, st.n)
}

func (st *txnState) use() {
	if st.began.IsZero() {
		st.began = time.Now()
	}
}

// touch records a record that is about to be sent.
func (st *txnState) touch(p stream.TopicPartition) {
	if st.broken {
		return
	}
	st.use()
	if st.open {
		st.parts[p] = true
	}
}

func (st *txnState) items() (its []*txnItem) {
	for _, it := range st.maker.h.items {
		if it.tx == st {
			its = append(its, it)
		}
	}
	return its
}

// failed reports whether a record was not written.
func (st *txnState) failed() bool {
	for _, it := range st.items() {
		if it.answers > 0 && it.err != nil {
			return true
		}
	}
	return false
}

// A txnLog is what a partition holds.
type txnLog struct {
	entries []*txnItem // by offset; nil: a marker
	durable int64      // a lower bound
	must    int        // required markers
	may     int        // optional markers
}

// end records the end of a transaction that is open.
func (h *txnHistory) end(st *txnState, commit bool) {
	if !st.open {
		return
	}
	h.find() // find the records that the transaction includes
	st.open, st.commit = false, commit
	for p := range st.parts {
		h.logs[p].may++
	}
	written := map[stream.TopicPartition]bool{}
	for _, it := range st.items() {
		if it.offset < 0 {
			continue
		}
		written[it.tp] = true
		l := h.logs[it.tp]
		if commit {
			l.durable = max(l.durable, it.offset+1)
		}
	}
	for p := range written {
		h.logs[p].must++
	}
	if commit {
		for g, o := range st.offsets {
			maps.Copy(h.offsets[g], o)
		}
	}
	h.find()
}

// find adds new log entries to the model.
func (h *txnHistory) find() {
	synctest.Wait()
	if h.eng == nil {
		return
	}
	for {
		rs, err := h.spy.Poll(h.t.Context(), 0)
		if err != nil { // the engine is closed; live checks again
			return
		}
		for _, r := range rs {
			p := rig.TP(r.Topic, r.Partition)
			h.fillUp(p, r.Offset)
			it := h.items[string(r.Value)]
			if it == nil || it.offset >= 0 || it.tp != p {
				h.fatal("%v offset %d: %q, which is %+v", p, r.Offset, r.Value, it)
			}
			it.offset = r.Offset
			h.logs[p].entries = append(h.logs[p].entries, it)
		}
		if len(rs) == 0 {
			return
		}
	}
}

// fillUp treats the unknown entries before an offset as markers.
func (h *txnHistory) fillUp(p stream.TopicPartition, offset int64) {
	l := h.logs[p]
	if offset < int64(len(l.entries)) {
		h.fatal("%v: offset %d after %d", p, offset, len(l.entries)-1)
	}
	for offset > int64(len(l.entries)) {
		l.entries = append(l.entries, nil)
		l.must, l.may = l.must-1, l.may-1
	}
}

// checkAll compares all observable state with the model.
func (h *txnHistory) checkAll() {
	h.t.Helper()
	h.find()
	ends := kit.Must(h.eng.Admin().EndOffsets(h.t.Context(), h.tps...))(h.t)
	for _, p := range h.tps {
		l := h.logs[p]
		h.fillUp(p, ends[p].Offset)
		if l.must > 0 || l.may < 0 {
			h.fatal("%v: %d markers are missing, %d more are unexpected", p, max(0, l.must), max(0, -l.may))
		}
		l.must, l.may = 0, 0
		for offset, it := range l.entries {
			if it != nil && it.tx != nil && it.tx.fenced && it.tx.open {
				h.fatal("%v offset %d is of a fenced producer", p, offset)
			}
		}
	}
	for g, c := range h.groups {
		o := kit.Must(c.Committed(h.t.Context(), h.tps...))(h.t)
		for _, p := range h.tps {
			want, ok := h.offsets[g][p]
			if got, has := o[p]; has != ok || got.Offset != want {
				h.fatal("group %s, %v: committed %v %d, want %v %d", g, p, has, got.Offset, ok, want)
			}
		}
	}
}

// limit returns the offset at which read-committed consumers stop.
func (l *txnLog) limit(i stream.Isolation) int64 {
	for offset, it := range l.entries {
		if i == stream.ReadCommitted && it != nil && it.tx != nil && it.tx.open {
			return int64(offset)
		}
	}
	return int64(len(l.entries))
}

// view returns the records that a reader at an offset has yet to read.
func (l *txnLog) view(i stream.Isolation, from int64) (its []*txnItem) {
	for offset := from; offset < l.limit(i); offset++ {
		if it := l.entries[offset]; it != nil && (i == stream.ReadUncommitted || it.tx == nil || it.tx.commit) {
			its = append(its, it)
		}
	}
	return its
}
