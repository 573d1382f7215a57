package log

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
)

var txnHistories = testkit.SizeFlag("txnhistories", 100, 10_000,
	"random histories of transactions that TestTransactionsAsAModel plays")

// B2, C3, A2: up to eight producers with transactions and others without interleave batches, commits and aborts, while
// the log rolls, is flushed, trimmed, closed, killed, cut off from power and opened again. At every moment the last
// stable offset, the aborted and the open transactions, the producers, and what a reader of committed records gets, are
// what a list of all that was appended says.
func TestTransactionsAsAModel(t *testing.T) {
	n := *txnHistories
	s := testkit.Seed(t)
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
	stable  int64 // the last stable offset when it was last looked at, since the log was opened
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
	if err := disk.Mkdir("/d"); err != nil {
		t.Fatal(err)
	}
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

// txnKeys also has those of markers, which are no keys of records.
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
		Marker: batch.Marker{Commit: h.r.IntN(2) == 0, CoordinatorEpoch: int32(len(h.m.all) / 10)},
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
	if c.epoch, c.seq = e.MarkerEpoch, 0; h.r.IntN(4) == 0 {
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
	if h.step = "trim"; h.keep {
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

// abandon ends the process.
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
		if c.epoch, c.seq = 0, 0; ok {
			c.epoch, c.seq = p.Epoch, p.LastSequence+1
		}
	}
	return nil
}

// cutWithin loses power at some operation of the disk, within whatever is being done.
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
