package log

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// txnWritten is a batch or a marker as it was appended.
type txnWritten struct {
	base, last  int64
	id          int64 // -1: no producer
	epoch       int16
	seq         int32 // of the first record; -1: none
	time        int64 // the greatest
	txn         bool
	control     bool
	commit      bool
	coordinator int32
	recs        []record // by offset
}

// txnModel lists everything appended to a log, from offset 0 on. It derives transaction state by scanning that list.
type txnModel struct{ all []txnWritten }

func (m *txnModel) end() int64 {
	if len(m.all) == 0 {
		return 0
	}
	return m.all[len(m.all)-1].last + 1
}

// cut drops what a power cut lost, and reports whether the new end is a batch boundary.
func (m *txnModel) cut(end int64) bool {
	for len(m.all) > 0 && m.all[len(m.all)-1].base >= end {
		m.all = m.all[:len(m.all)-1]
	}
	return m.end() == end
}

// txnKnown is the state derived from the model.
type txnKnown struct {
	producers map[int64]ProducerState
	open      []OpenTxn          // by first offset
	aborted   []index.AbortedTxn // by marker
	ended     []txnEnded         // all, also committed ones
}

type txnEnded struct {
	index.AbortedTxn
	commit bool
}

func (m *txnModel) known() *txnKnown {
	k := &txnKnown{producers: map[int64]ProducerState{}}
	for i := range m.all {
		k.take(&m.all[i])
	}
	for _, p := range k.producers {
		if p.TxnStart >= 0 {
			k.open = append(k.open, OpenTxn{p.ProducerID, p.Epoch, p.TxnStart, p.LastTimestamp})
		}
	}
	slices.SortFunc(k.open, func(a, b OpenTxn) int { return cmp.Compare(a.First, b.First) })
	return k
}

func (k *txnKnown) take(w *txnWritten) {
	if w.id < 0 {
		return
	}
	p, ok := k.producers[w.id]
	if !ok {
		p = ProducerState{ProducerID: w.id, Epoch: w.epoch, LastSequence: kafka.NoSequence, CoordinatorEpoch: -1, TxnStart: -1}
	}
	if p.Epoch != w.epoch {
		p.Epoch, p.LastSequence = w.epoch, kafka.NoSequence
	}
	p.LastTimestamp = w.time
	if w.seq >= 0 {
		p.LastSequence = w.seq + int32(w.last-w.base)
	}
	switch {
	case w.control:
		p.CoordinatorEpoch = max(p.CoordinatorEpoch, w.coordinator)
		began := p.TxnStart
		p.TxnStart = -1
		k.producers[w.id] = p
		if began >= 0 {
			e := txnEnded{
				index.AbortedTxn{
					ProducerID: w.id, FirstOffset: began, LastOffset: w.last, LastStableOffset: k.firstOpen(w.last + 1),
				}, w.commit,
			}
			k.ended = append(k.ended, e)
			if !w.commit {
				k.aborted = append(k.aborted, e.AbortedTxn)
			}
		}
	case w.txn && p.TxnStart < 0:
		p.TxnStart = w.base
	}
	k.producers[w.id] = p
}

// firstOpen is the first offset of the oldest open transaction, or end.
func (k *txnKnown) firstOpen(end int64) int64 {
	for p := range maps.Values(k.producers) {
		if p.TxnStart >= 0 {
			end = min(end, p.TxnStart)
		}
	}
	return end
}

// abortedIn are the aborted transactions that have records from offset from up to upTo.
func (k *txnKnown) abortedIn(from, upTo int64) (ts []index.AbortedTxn) {
	for _, t := range k.aborted {
		if t.LastOffset >= from && t.FirstOffset < upTo {
			ts = append(ts, t)
		}
	}
	return ts
}

// decided reports whether a batch is committed, or of no transaction.
func (k *txnKnown) decided(w *txnWritten) bool {
	if w.control {
		return false
	}
	if !w.txn {
		return true
	}
	for _, t := range k.ended {
		if t.ProducerID == w.id && t.FirstOffset <= w.base && w.last <= t.LastOffset {
			return t.commit
		}
	}
	return false
}

// committed are the records that a reader of committed records gets from an offset up to another.
func (m *txnModel) committed(k *txnKnown, from, upTo int64) (recs []committed) {
	for i := range m.all {
		w := &m.all[i]
		if w.last < from || w.base >= upTo || !k.decided(w) {
			continue
		}
		for j, r := range w.recs {
			if o := w.base + int64(j); o >= from && o < upTo {
				recs = append(recs, committed{o, r})
			}
		}
	}
	return recs
}

func sameCommitted(a, b []committed) bool {
	return slices.EqualFunc(a, b, func(x, y committed) bool { return x.offset == y.offset && x.equal(y.record) })
}

func markerOf(w *txnWritten) batch.Marker {
	return batch.Marker{Commit: w.commit, CoordinatorEpoch: w.coordinator}
}

// check compares the log with the model.
func (h *txnRun) check() error {
	k := h.m.known()
	if err := h.checkState(k); err != nil {
		return err
	}
	start, stable := h.l.StartOffset(), h.stable
	if stable <= start {
		return nil
	}
	if h.r.IntN(3) == 0 {
		if err := h.readOn(k); err != nil {
			return err
		}
	}
	for range 3 {
		from := start + h.r.Int64N(stable-start)
		upTo := from + 1 + h.r.Int64N(stable-from)
		if h.r.IntN(3) == 0 {
			upTo = stable
		}
		if err := h.checkRange(k, from, upTo); err != nil {
			return err
		}
	}
	return nil
}

// checkState compares the log's reported state with the model, without reading records.
func (h *txnRun) checkState(k *txnKnown) error {
	stable := h.l.LastStableOffset()
	if want := k.firstOpen(h.m.end()); stable != want || stable < h.stable {
		return fmt.Errorf("B2: the last stable offset is %d, want %d, it was %d", stable, want, h.stable)
	}
	h.stable = stable
	if open := h.l.OpenTxns(); !slices.Equal(open, k.open) {
		return fmt.Errorf("B2: open are %+v, want %+v", open, k.open)
	}
	return h.checkProducers(k)
}

// readOn advances the reader.
func (h *txnRun) readOn(k *txnKnown) error {
	r := &h.reader
	if start := h.l.StartOffset(); r.c.Offset() < start || h.r.IntN(20) == 0 {
		r.c.MoveTo(start)
	}
	from, upTo := r.c.Offset(), h.stable
	if from >= upTo {
		return nil
	}
	upTo = from + 1 + h.r.Int64N(upTo-from)
	if h.r.IntN(2) == 0 {
		upTo = h.stable
	}
	got, err := readBy(r.c, &r.d, upTo)
	if err != nil {
		return err
	}
	if want := h.m.committed(k, from, r.c.Offset()); !sameCommitted(got, want) {
		return fmt.Errorf("B2: a reader that went on from %d to %d got %v, want %v", from, upTo, got, want)
	}
	return nil
}

func (h *txnRun) checkRange(k *txnKnown, from, upTo int64) error {
	aborted, err := h.l.Aborted([]index.AbortedTxn{{ProducerID: 99}}, from, upTo)
	if err != nil {
		return err
	}
	if want := k.abortedIn(from, upTo); aborted[0].ProducerID != 99 || !slices.Equal(aborted[1:], want) {
		return fmt.Errorf("B2: aborted from %d to %d are %+v, want %+v", from, upTo, aborted[1:], want)
	}
	got, err := readCommitted(h.l, from, upTo)
	if err != nil {
		return err
	}
	if want := h.m.committed(k, from, upTo); !sameCommitted(got, want) {
		return fmt.Errorf("B2: committed from %d to %d are %v, want %v", from, upTo, got, want)
	}
	return nil
}

func (h *txnRun) checkProducers(k *txnKnown) error {
	got := h.l.Producers()
	if len(got) != len(k.producers) {
		return fmt.Errorf("C3: producers are %+v, want %+v", got, k.producers)
	}
	for i, p := range got {
		want := k.producers[p.ProducerID]
		if p != want || i > 0 && got[i-1].ProducerID >= p.ProducerID {
			return fmt.Errorf("C3: producer %+v, want %+v", p, want)
		}
	}
	return nil
}

// txnHistories is the number of random histories of transactions that TestTransactionsAsAModel plays.
func txnHistories() int { return kit.Rounds(100, 10_000) }

// The last stable offset, aborted and open transactions, producer state and committed reads match a model at every
// step. Up to eight transactional producers and some plain ones interleave batches, commits and aborts, through rolls,
// flushes, trims, clean shutdowns, kills and power cuts. (B2, C3, A2)
func TestTransactionsAsAModel(t *testing.T) {
	n := txnHistories()
	s := kit.Seed(t)
	r := rand.New(rand.NewPCG(s, 0))
	for i := range n {
		h := newTxnRun(t, rand.New(rand.NewPCG(r.Uint64(), 7)))
		if err := h.run(); err != nil {
			t.Fatalf("history %d from seed %d: %s: %v", i, s, h.step, err)
		}
	}
}

// A txnRun is a history of one log and its model.
type txnRun struct {
	r       *rand.Rand
	e       *env
	disk    *vfs.Sim
	marks   *txnMarks
	l       *Log
	m       txnModel
	step    string
	clients []txnClient
	stable  int64 // the last stable offset at the previous check since Open
	now     int64
	keep    bool // nothing is trimmed
	reader  txnReader
}

// txnReader reads committed records, now and then, as long as the log is open.
type txnReader struct {
	c *Cursor
	d AbortFilter
}

// txnClient is a producer.
type txnClient struct {
	id    int64
	epoch int16
	seq   int32
	bumps bool // its epoch rises with every transaction
	txn   bool
}

func newTxnRun(t testing.TB, r *rand.Rand) *txnRun {
	disk := vfs.NewSim(r.Uint64())
	kit.Check(t, disk.Mkdir("/d"))
	h := &txnRun{r: r, disk: disk, e: newEnv(t, disk, "/d"), marks: &txnMarks{}, now: 5000}
	segment, interval := int64(150+r.IntN(1500)), int64(r.IntN(500))
	h.e.opts = func(o *Options) {
		m := h.marks.now()
		o.Checkpoints, o.Dirty, o.RecoveryPoint, o.LogStart, o.TxnIndexes, o.Cleaned = h.marks, m.dirty, m.recoveryPoint, m.logStart, m.txns, m.cleaned
		o.SegmentBytes, o.IndexInterval = segment, 1+interval
		o.Now = func() int64 { return h.now }
	}
	for i := range 1 + r.IntN(8) {
		h.clients = append(h.clients, txnClient{id: int64(i), bumps: r.IntN(3) > 0, txn: true})
	}
	for i := range r.IntN(2) {
		h.clients = append(h.clients, txnClient{id: int64(20 + i)})
	}
	return h
}

func (h *txnRun) run() error {
	if err := h.open(); err != nil {
		return err
	}
	defer func() { h.abandon() }()
	for range 8 + h.r.IntN(40) {
		if err := h.act(); err != nil {
			return err
		}
		if err := h.check(); err != nil {
			return err
		}
	}
	if err := h.reopen(); err != nil {
		return err
	}
	return h.check()
}

func (h *txnRun) act() error {
	switch k := h.r.IntN(100); {
	case k < 75:
		return h.write()
	case k < 82:
		return h.flush()
	case k < 87:
		return h.trim()
	case k < 96:
		return h.reopen()
	default:
		return h.cutWithin()
	}
}

// write appends something.
func (h *txnRun) write() error {
	h.now += h.r.Int64N(10)
	c := &h.clients[h.r.IntN(len(h.clients))]
	switch k := h.r.IntN(10); {
	case k == 0:
		return h.append(&txnClient{id: kafka.NoProducer, epoch: kafka.NoEpoch, seq: kafka.NoSequence}, false)
	case k < 4 && c.txn:
		return h.mark(c)
	case k < 5 && c.txn && h.m.known().firstOf(c.id) < 0:
		return h.append(c, false)
	default:
		return h.append(c, c.txn)
	}
}

// txnKeys includes the keys of markers, which must not count as record keys.
var txnKeys = []string{"0", "1", "2", "3", "4", "5", "6", "\x00\x00\x00\x00", "\x00\x00\x00\x01"}

// firstOf is the first offset of a producer's open transaction, -1 if there is none.
func (k *txnKnown) firstOf(id int64) int64 {
	if p, ok := k.producers[id]; ok {
		return p.TxnStart
	}
	return -1
}

func (h *txnRun) append(c *txnClient, txn bool) error {
	h.step = fmt.Sprintf("append of producer %d", c.id)
	w := txnWritten{base: h.m.end(), id: c.id, epoch: c.epoch, seq: c.seq, txn: txn}
	for i := range 1 + h.r.IntN(3) {
		r := record{
			[]byte(txnKeys[h.r.IntN(len(txnKeys))]), []byte(fmt.Sprint(c.id, "/", w.base+int64(i))), h.now - h.r.Int64N(100),
		}
		w.recs = append(w.recs, r)
		w.time = max(w.time, r.ts)
	}
	w.last = w.base + int64(len(w.recs)) - 1
	stamp := batch.Stamp{ProducerID: c.id, ProducerEpoch: c.epoch, BaseSequence: c.seq}
	if txn {
		stamp.Attributes = batch.AttrTransactional
	}
	a, err := h.l.Append(makeBatch(w.recs, stamp))
	if err != nil || a.Duplicate || a.Base != w.base || a.Last != w.last {
		return fmt.Errorf("%+v, %w", a, err)
	}
	h.m.all = append(h.m.all, w)
	if c.id >= 0 {
		c.seq += int32(len(w.recs))
	}
	return nil
}

func (h *txnRun) mark(c *txnClient) error {
	e := TxnEnd{
		ProducerID: c.id, Epoch: c.epoch, MarkerEpoch: c.epoch,
		Commit: h.r.IntN(2) == 0, CoordinatorEpoch: int32(len(h.m.all) / 10),
	}
	if c.bumps {
		e.MarkerEpoch++
	}
	h.step = fmt.Sprintf("mark %+v", e)
	w := txnWritten{
		base: h.m.end(), last: h.m.end(), id: c.id, epoch: e.MarkerEpoch, seq: kafka.NoSequence, time: h.now, txn: true,
		control: true, commit: e.Commit, coordinator: e.CoordinatorEpoch,
	}
	a, err := h.l.AppendMarker(e)
	if err != nil || a.Duplicate || a.Base != w.base || a.Last != w.base {
		return fmt.Errorf("%+v, %w", a, err)
	}
	h.m.all = append(h.m.all, w)
	if !c.bumps {
		return nil
	}
	c.epoch, c.seq = e.MarkerEpoch, 0
	if h.r.IntN(4) == 0 {
		if a, err := h.l.AppendMarker(e); err != nil || !a.Duplicate || a.Last < w.last {
			return fmt.Errorf("a second time: %+v, %w", a, err)
		}
	}
	return nil
}

func (h *txnRun) flush() error {
	h.step = "flush"
	if s := h.l.segments.Load().active; h.r.IntN(2) == 0 && s != nil && s.written.Load() > 0 {
		h.step = "flush with a snapshot"
		h.l.mu.Lock()
		h.l.mu.snapshot = -snapshotEvery // as if so much had been written since
		h.l.mu.Unlock()
	}
	return h.l.Flush(context.Background())
}

func (h *txnRun) trim() error {
	h.step = "trim"
	if h.keep {
		return nil
	}
	at := h.l.StartOffset()
	at += h.r.Int64N(h.m.end() - at + 1)
	if h.r.IntN(2) == 0 {
		at = (h.l.StartOffset() + at) / 2
	}
	return h.l.TrimTo(context.Background(), at)
}

func (h *txnRun) open() error {
	l, err := Open(h.e.options())
	if err == nil {
		h.opened(l)
	}
	return err
}

func (h *txnRun) opened(l *Log) {
	h.l, h.stable = l, 0
	h.reader = txnReader{c: l.NewCursor(l.StartOffset())}
}

// abandon simulates a process crash.
func (h *txnRun) abandon() {
	h.reader.c.Close()
	h.l.Abandon()
}

func (h *txnRun) reopen() error {
	switch h.r.IntN(3) {
	case 0:
		h.step = "close and open"
		h.reader.c.Close()
		end, err := h.l.Close()
		if err != nil {
			return err
		}
		if err := h.marks.write(h.r.IntN(2) == 0, func(c *checkpoints) error {
			c.dirty, c.recoveryPoint = false, end
			return nil
		}); err != nil {
			return err
		}
	case 1:
		h.step = "kill and open"
		h.abandon()
		h.e.epoch++
		h.marks = h.marks.left(h.r)
	default:
		h.step = "cut and open"
		return h.openImage(h.image())
	}
	if err := h.open(); err != nil {
		return err
	}
	if end := h.l.EndOffset(); end != h.m.end() {
		return fmt.Errorf("A1: the log ends at %d, want %d", end, h.m.end())
	}
	return nil
}

// txnImage is what a loss of power leaves.
type txnImage struct {
	disk    *vfs.Sim
	marks   *txnMarks
	durable int64
}

func (h *txnRun) image() *txnImage {
	keep := []float64{0, 1, -1}[h.r.IntN(3)]
	return &txnImage{h.disk.Cut(vfs.Cut{Seed: h.r.Uint64(), Keep: keep}), h.marks.left(h.r), h.l.DurableEnd()}
}

func (h *txnRun) openImage(i *txnImage) error {
	h.abandon()
	h.e.epoch++
	h.disk, h.e.fs, h.marks = i.disk, i.disk, i.marks
	if err := h.open(); err != nil {
		return err
	}
	end := h.l.EndOffset()
	if !h.m.cut(end) || end < i.durable {
		return fmt.Errorf("A2, A3: the log ends at %d, behind the last batch is %d, durable was %d", end, h.m.end(), i.durable)
	}
	k := h.m.known()
	for j := range h.clients {
		c := &h.clients[j]
		p, ok := k.producers[c.id]
		c.epoch, c.seq = 0, 0
		if ok {
			c.epoch, c.seq = p.Epoch, p.LastSequence+1
		}
	}
	return nil
}

// cutWithin cuts the power at some disk operation in the middle of a step.
func (h *txnRun) cutWithin() error {
	var left *txnImage
	skip := h.r.IntN(30)
	seed := h.r.Uint64()
	h.disk.OnOp(func(vfs.Op) {
		if skip--; skip < 0 && left == nil {
			r := h.r
			h.r = rand.New(rand.NewPCG(seed, 8))
			left = h.image()
			h.r = r
		}
	})
	for range 20 {
		var err error
		switch h.r.IntN(10) {
		case 0:
			err = h.flush()
		case 1:
			err = h.trim()
		default:
			err = h.write()
		}
		if err != nil {
			return err
		}
		if left != nil {
			break
		}
	}
	h.disk.OnOp(nil)
	h.step += ", cut within"
	if left == nil {
		left = h.image()
	}
	return h.openImage(left)
}
