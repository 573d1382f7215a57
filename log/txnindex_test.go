package log

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

const manyTxns = 10_000

// manyAborted builds a log with many concurrent transactions, one for each producer. They end in order: every tenth
// commits and the others abort.
func manyAborted(t *testing.T) (*env, *Log) {
	e := memEnv(t)
	l := e.open()
	for id := range int64(manyTxns) {
		mustAppend(t, l, txnBatch(id, 0, 0, kv("k", fmt.Sprint(id))))
	}
	for id := range int64(manyTxns) {
		mustMark(t, l, ending(id, 0, id%10 == 0))
		if stable, want := l.LastStableOffset(), id+1; stable != want && want < manyTxns {
			t.Fatalf("the last stable offset is %d, want %d", stable, want)
		}
	}
	if l.Segments() < 10 || l.LastStableOffset() != 2*manyTxns {
		t.Fatalf("%d segments, the last stable offset is %d", l.Segments(), l.LastStableOffset())
	}
	return e, l
}

// With very many interleaved aborted transactions, a reader asks for them once, gets each once, and reads each batch
// once. (B2)
func TestManyAbortedTransactionsAreReadOnce(t *testing.T) {
	_, l := manyAborted(t)
	defer l.Abandon()
	c := l.NewCursor(0)
	defer c.Close()
	var d AbortFilter
	limit := l.LastStableOffset()
	batches, asked, entries, seen := 0, 0, 0, 0
	for {
		b := kit.Must(c.Next(limit))(t)
		if b == nil {
			break
		}
		batches++
		from, to := d.from, d.to
		gone := kit.Must(d.Aborted(c, b, limit))(t)
		if d.from != from || d.to != to {
			asked++
			entries += len(d.all)
		}
		if b.Control() {
			continue
		}
		if gone == (b.ProducerID()%10 == 0) {
			t.Fatalf("the batch of producer %d is aborted: %t", b.ProducerID(), gone)
		}
		if !gone {
			seen++
		}
	}
	if batches != 2*manyTxns || asked != 1 || entries != manyTxns*9/10 || seen != manyTxns/10 {
		t.Fatalf("%d batches were read, transactions asked for %d times, %d entries, %d seen", batches, asked, entries, seen)
	}
}

// A lookup for a range before most markers returns only the transactions that begin in it, and stops at the first
// segment that shows there are no more. (B2)
func TestAbortedStopsWhereNoMoreCanCome(t *testing.T) {
	e, l := manyAborted(t)
	e.close(l)
	read := 0
	e.fs = &countTxnIndexes{FS: e.fs, n: &read}
	l = e.open()
	defer l.Abandon()
	for _, upTo := range []int64{2, 100, 1000} {
		ts, err := l.Aborted(nil, 0, upTo)
		if err != nil || len(ts) != int(upTo-upTo/10) && upTo > 2 {
			t.Fatalf("up to %d there are %d, %v", upTo, len(ts), err)
		}
	}
	if got := len(e.list(suffixTxnIndex)); read*2 > got {
		t.Fatalf("%d of %d indexes were read", read, got)
	}
	before := read
	for range 100 {
		if ts, err := l.Aborted(nil, 2*manyTxns-10, 2*manyTxns); err != nil || len(ts) != 9 {
			t.Fatalf("at the end there are %d, %v", len(ts), err)
		}
	}
	if read != before {
		t.Fatalf("%d indexes were read for what the last segment says", read-before)
	}
}

// countTxnIndexes counts how often a transaction index is opened.
type countTxnIndexes struct {
	vfs.FS
	n *int
}

func (c *countTxnIndexes) OpenRead(name string) (vfs.File, error) {
	if _, suffix, ok := parseName(name[len(name)-len(suffixTxnIndex)-digits:]); ok && suffix == suffixTxnIndex {
		*c.n++
	}
	return c.FS.OpenRead(name)
}

// Results do not change when transaction indexes and producer snapshots of a closed log are damaged, or unsynced
// metadata is lost. A changed index is rebuilt once, and that is reported. (A14, C3)
func TestTxnIndexesAreHints(t *testing.T) {
	n := kit.Size(20, 400)
	s := kit.Seed(t)
	r := rand.New(rand.NewPCG(s, 0))
	for i := range n {
		h := newTxnRun(t, rand.New(rand.NewPCG(r.Uint64(), 9)))
		if err := h.hints(); err != nil {
			t.Fatalf("log %d from seed %d: %s: %v", i, s, h.step, err)
		}
	}
}

// hints repeatedly damages a log's hint files.
func (h *txnRun) hints() error {
	h.keep = true
	if err := h.open(); err != nil {
		return err
	}
	defer func() { h.abandon() }()
	for range 4 {
		for range 10 + h.r.IntN(60) {
			if err := h.write(); err != nil {
				return err
			}
		}
		if err := h.restart(); err != nil {
			return err
		}
		what, hit, err := h.damage()
		if err != nil {
			return err
		}
		for again := range 2 {
			h.step = fmt.Sprintf("after %s (%d)", what, again)
			if err := h.sameAnswers(hit); err != nil {
				return err
			}
			if err := h.restart(); err != nil {
				return err
			}
			clear(hit) // the index is right again
		}
		if err := h.sameAnswers(hit); err != nil {
			return err
		}
	}
	return nil
}

// restart shuts the log down, cleanly or not.
func (h *txnRun) restart() error {
	if h.r.IntN(2) == 0 {
		h.abandon()
		h.e.epoch++
		h.marks = h.marks.left(h.r)
		return nil
	}
	h.reader.c.Close()
	end, err := h.l.Close()
	if err != nil {
		return err
	}
	return h.marks.write(true, func(c *checkpoints) error { c.dirty, c.recoveryPoint = false, end; return nil })
}

// damage corrupts files, and returns the bases of the sealed segments whose transaction index changed.
func (h *txnRun) damage() (what string, hit map[int64]bool, err error) {
	e, hit := h.e, map[int64]bool{}
	indexes := e.list(suffixTxnIndex)
	names := append(e.list(suffixSnapshot), indexes...)
	was := map[string][]byte{}
	for _, name := range indexes {
		was[name] = e.read(name)
	}
	for range h.r.IntN(4) {
		if len(names) == 0 {
			break
		}
		name := names[h.r.IntN(len(names))]
		what += name + " "
		switch k := h.r.IntN(9); {
		case k == 0 && e.has(name):
			e.edit(name, func(b []byte) []byte { return append(b, b[:min(index.AbortedEntrySize, len(b))]...) })
			what += "appended to; "
		case k == 1 && e.has(name):
			e.edit(name, func(b []byte) []byte { return b[:len(b)/index.AbortedEntrySize/2*index.AbortedEntrySize] })
			what += "stale; "
		case k == 2 && e.has(name) && e.has(names[0]):
			last := e.read(names[len(names)-1])
			e.edit(name, func(b []byte) []byte { return last })
			what += "replaced; "
		default:
			what += mutate(h.e.t, e, h.r, name, names) + "; "
		}
	}
	sealed := h.marks.now().txns
	for name, b := range was {
		base, _, _ := parseName(name)
		if sealed[base].Entries > 0 && base < e.bases()[len(e.bases())-1] && !bytes.Equal(b, e.read(name)) {
			hit[base] = true
		}
	}
	return what, hit, nil
}

// sameAnswers opens the log and runs all lookups. Exactly the segments in hit must have an index rebuilt.
func (h *txnRun) sameAnswers(hit map[int64]bool) error {
	built := map[int64]int{}
	o := h.e.options()
	o.Events.IndexRebuilt = func(_ kafka.TopicPartition, base int64, reason error) {
		built[base]++
		if reason != nil && !errors.Is(reason, errRefuted) && !errors.Is(reason, index.ErrBroken) {
			h.e.t.Errorf("index of %d made anew: %v", base, reason)
		}
	}
	l, err := Open(o)
	if err != nil {
		return err
	}
	h.opened(l)
	if err := h.check(); err != nil {
		return err
	}
	stable := h.l.LastStableOffset()
	k := h.m.known()
	for _, s := range h.l.segments.Load().sealed() {
		x, err := h.l.abortedOf(s)
		if err != nil {
			return err
		}
		if s.base < stable {
			if err := h.checkRange(k, s.base, stable); err != nil {
				return err
			}
		}
		for i := range lenOf(x) {
			if !slices.Contains(k.aborted, x.At(i)) {
				return fmt.Errorf("A14: segment %d says %+v was aborted", s.base, x.At(i))
			}
		}
	}
	for base, n := range built {
		if n > 1 || !hit[base] {
			return fmt.Errorf("A14: indexes made anew are %v, want those of %v", built, slices.Sorted(maps.Keys(hit)))
		}
	}
	if len(built) != len(hit) {
		return fmt.Errorf("A14: indexes made anew are %v, want those of %v", built, slices.Sorted(maps.Keys(hit)))
	}
	return nil
}

// Aborted records stay aborted when damaged metadata has lost the checksums of the transaction indexes. (B2, F7)
func TestAbortedThoughTheMetadataForgets(t *testing.T) {
	for _, snapshots := range []bool{true, false} {
		e := memEnv(t)
		e.opts = func(o *Options) { o.SegmentBytes = 1000 }
		l := e.open()
		mustAppend(t, l, txnBatch(1, 0, 0, kv("k", "aborted")))
		mustAppend(t, l, txnBatch(2, 0, 0, kv("k", "committed")))
		mustMark(t, l, ending(1, 0, false))
		mustMark(t, l, ending(2, 0, true))
		fill(t, l)
		fill(t, l)
		want := values(t, l)
		e.close(l)
		e.cp.txns = nil
		if !snapshots {
			for _, name := range e.list(suffixSnapshot) {
				kit.Check(t, e.fs.Remove(path.Join(e.options().Dir, name)))
			}
		}
		for range 2 {
			l = e.open()
			wantValues(t, l, want...)
			e.close(l)
		}
		if e.built > 1 {
			t.Errorf("%d indexes were made anew, want one, once", e.built)
		}
	}
}

// withSealedAbort returns a closed log whose first segment is sealed, and has an aborted and a committed record.
func withSealedAbort(t *testing.T) (*env, *vfs.Sim) {
	sim := vfs.NewSim(1)
	kit.Check(t, sim.Mkdir("/d"))
	e := newEnv(t, sim, "/d")
	l := e.open()
	for id, value := range []string{"aborted", "committed"} {
		mustAppend(t, l, txnBatch(int64(id), 0, 0, kv("k", value)))
		mustMark(t, l, ending(int64(id), 0, value == "committed"))
	}
	_, _, err := l.Roll()
	kit.Check(t, err)
	e.close(l)
	return e, sim
}

// An earlier version that crashed in a GC run has left the checksum of a segment that never replaced the old one. That
// must not show the old segment's aborted records. (B2, F15)
func TestChecksumOfADiscardedSegmentIsDropped(t *testing.T) {
	e, sim := withSealedAbort(t)
	right := e.cp.txns[0]
	e.cp.txns[0] = TxnIndex{}
	kit.Check(t, writeFile(sim, firstSegment+".cleaned", nil, false))
	l := e.open()
	defer l.Abandon()
	wantValues(t, l, "committed")
	kit.Eq(t, "the checksum", e.cp.txns[0], right)
}

// An index that was derived and could not be written gets no checksum, since its file may be an older one. (F7)
func TestUnwrittenTxnIndexHasNoChecksum(t *testing.T) {
	e, sim := withSealedAbort(t)
	e.cp.txns[0] = unknownTxnIndex
	failOps(sim, vfs.OpSync, suffixTxnIndex)
	l := e.open()
	defer l.Abandon()
	wantValues(t, l, "committed")
	kit.Eq(t, "the checksum is known", e.cp.txns[0].Known(), false)
}

// A pass that is given up before its swap leaves no checksum of the segment that it has discarded. (F7)
func TestCancelledSwapLeavesNoWrongChecksum(t *testing.T) {
	e, _ := withSealedAbort(t)
	right := e.cp.txns[0]
	l := e.open()
	mustAppend(t, l, txnBatch(2, 0, 0, kv("k", "aborted too")))
	mustMark(t, l, ending(2, 0, false))
	_, _, err := l.Roll()
	kit.Check(t, err)
	cancelled := errors.New("cancelled")
	_, err = l.Compact(t.Context(), Compaction{MapBytes: 1 << 10, Ready: func() error { return cancelled }})
	kit.Eq(t, "the pass is given up", errors.Is(err, cancelled), true)
	e.close(l)

	e.close(e.open())
	kit.Eq(t, "the checksum", e.cp.txns[0], right)
}
