package log

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Compaction keeps the last committed record of each key, even before aborted or open ones. It removes aborted records,
// keeps markers and open transactions, and acts only on durable markers. Committed records read as before. The logs
// have interleaved transactions that span segments, and crash at every disk and metadata operation. (A12, B2, D1)
func TestCompactTransactionsAsAModel(t *testing.T) {
	kit.Slow(t)
	n := max(txnHistories()/25, 8)
	s := kit.Seed(t)
	r := rand.New(rand.NewPCG(s, 0))
	for i := range n {
		h := newTxnRun(t, rand.New(rand.NewPCG(r.Uint64(), 10)))
		if err := h.compactions(); err != nil {
			t.Fatalf("log %d from seed %d: %s: %v", i, s, h.step, err)
		}
	}
}

func (h *txnRun) compactions() error {
	if err := h.open(); err != nil {
		return err
	}
	defer func() { h.abandon() }()
	to := int64(0)
	for range 2 + h.r.IntN(3) {
		for range 5 + h.r.IntN(40) {
			if err := h.write(); err != nil {
				return err
			}
		}
		if h.r.IntN(4) == 0 {
			if err := h.trim(); err != nil {
				return err
			}
		}
		images, done, err := h.compact(true)
		if err != nil {
			return err
		}
		to = max(to, done.To)
		if err := h.checkCompacted(to, !done.More); err != nil {
			return err
		}
		for i, image := range images {
			h.step = fmt.Sprintf("open as it was left at step %d of %d of a pass", i, len(images))
			if err := h.afterwards(image, to); err != nil {
				return err
			}
		}
		if err := h.reopen(); err != nil {
			return err
		}
		if err := h.checkCompacted(to, false); err != nil {
			return err
		}
	}
	return nil
}

// compact runs a pass. If watch is set, it takes a process crash or power cut image at every step.
func (h *txnRun) compact(watch bool) (images []*txnImage, done Compacted, err error) {
	h.step = "compact"
	take := func() {
		i := &txnImage{marks: h.marks.left(h.r), durable: h.l.DurableEnd()}
		if h.r.IntN(3) == 0 {
			i.disk = h.disk.Crash()
		} else {
			i.disk = h.disk.Cut(vfs.Cut{Seed: h.r.Uint64(), Keep: []float64{0, 1, -1}[h.r.IntN(3)]})
		}
		images = append(images, i)
	}
	if watch {
		h.disk.OnOp(func(vfs.Op) { take() })
		h.marks.written = take
	}
	stable := h.l.LastStableOffset()
	done, err = h.l.Compact(context.Background(), Compaction{Now: h.now, DeleteRetention: time.Hour, MapBytes: 1 << 16})
	h.disk.OnOp(nil)
	h.marks.written = nil
	if err == nil && (done.To > max(stable, done.From) || len(done.Damaged) > 0) {
		err = fmt.Errorf("A12: %+v, the last stable offset is %d", done, stable)
	}
	return images, done, err
}

// afterwards opens an image while the original log keeps running.
func (h *txnRun) afterwards(i *txnImage, to int64) error {
	c := *h
	e := *h.e
	c.e, c.disk, c.marks, c.stable = &e, i.disk, i.marks, 0
	e.fs, e.epoch = i.disk, h.e.epoch+1
	c.clients = slices.Clone(h.clients)
	c.m.all = slices.Clone(h.m.all)
	opts := e.opts
	e.opts = func(o *Options) {
		opts(o)
		m := c.marks.now()
		o.Checkpoints, o.Dirty, o.RecoveryPoint, o.LogStart, o.TxnIndexes, o.Cleaned = c.marks, m.dirty, m.recoveryPoint, m.logStart, m.txns, m.cleaned
	}
	if err := c.open(); err != nil {
		return err
	}
	defer c.abandon()
	if end := c.l.EndOffset(); !c.m.cut(end) || end < i.durable {
		return fmt.Errorf("A2, A3: the log ends at %d, behind the last batch is %d, durable was %d", end, c.m.end(), i.durable)
	}
	return c.checkCompacted(to, false)
}

// checkCompacted reads a log in which records below to may be removed. If all is set, every removable one must be.
func (h *txnRun) checkCompacted(to int64, all bool) error {
	k := h.m.known()
	if err := h.checkState(k); err != nil {
		return err
	}
	start := h.l.StartOffset()
	have, markers, err := h.contents(start)
	if err != nil {
		return err
	}
	last := h.lastCommitted(k, to)
	var want []committed
	for i := range h.m.all {
		w := &h.m.all[i]
		if w.control && w.base >= start &&
			markers[w.base] != (TxnEnd{ProducerID: w.id, MarkerEpoch: w.epoch, Marker: markerOf(w)}) {
			return fmt.Errorf("A12: instead of marker %+v there is %+v", *w, markers[w.base])
		}
		for j, rec := range w.recs {
			o := w.base + int64(j)
			got, there := have[o]
			if o < start || there && !got.equal(rec) {
				if there {
					return fmt.Errorf("A12: record %d is %v, want %v", o, got, rec)
				}
				continue
			}
			aborted := w.base < h.stable && !k.decided(w)
			superseded := k.decided(w) && last[string(rec.key)] > o
			switch {
			case !there && (o >= to || !aborted && !superseded):
				return fmt.Errorf("A12: record %d, %v, is gone, though there is nothing behind it up to %d, and it is not aborted", o, rec, to)
			case there && all && o < to && (aborted || superseded):
				return fmt.Errorf("A12: record %d, %v, is still there (aborted: %t)", o, rec, aborted)
			case there && k.decided(w) && o < h.stable:
				want = append(want, committed{o, rec})
			}
		}
	}
	if h.stable < start {
		return nil
	}
	got, err := readCommitted(h.l, start, h.stable)
	if err != nil || !sameCommitted(got, want) {
		return fmt.Errorf("B2: committed from %d to %d are %v, want %v, %w", start, h.stable, got, want, err)
	}
	return nil
}

// lastCommitted are the last offsets of the keys of committed records below to.
func (h *txnRun) lastCommitted(k *txnKnown, to int64) map[string]int64 {
	last := map[string]int64{}
	for i := range h.m.all {
		if w := &h.m.all[i]; k.decided(w) {
			for j, rec := range w.recs {
				if o := w.base + int64(j); o < to {
					last[string(rec.key)] = o
				}
			}
		}
	}
	return last
}

// contents returns a log's markers and records, committed or not.
func (h *txnRun) contents(from int64) (map[int64]record, map[int64]TxnEnd, error) {
	have, markers := map[int64]record{}, map[int64]TxnEnd{}
	c := h.l.NewCursor(from)
	defer c.Close()
	for {
		b, err := c.Next(h.l.EndOffset())
		if b == nil || err != nil {
			return have, markers, err
		}
		if b.Control() {
			m, err := b.Marker()
			if err != nil {
				return nil, nil, err
			}
			markers[b.BaseOffset()] = TxnEnd{ProducerID: b.ProducerID(), MarkerEpoch: b.ProducerEpoch(), Marker: m}
			continue
		}
		recs, err := committedIn(c, b, from, nil)
		if err != nil {
			return nil, nil, err
		}
		for _, r := range recs {
			have[r.offset] = r.record
		}
	}
}
