package log

import (
	"fmt"
	"testing"

	"github.com/runnelmq/runnel/internal/vfs"
)

const manyTxns = 10_000

// manyAborted is a log in which so many transactions are open at once, each of another producer, and are aborted then,
// the first first; every tenth is committed.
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

// B2: a reader of a partition with very many interleaved aborted transactions asks for them once, and gets each once;
// he reads each batch once.
func TestManyAbortedTransactionsAreReadOnce(t *testing.T) {
	_, l := manyAborted(t)
	defer l.Abandon()
	c := l.NewCursor(0)
	defer c.Close()
	var d AbortFilter
	limit := l.LastStableOffset()
	batches, asked, entries, seen := 0, 0, 0, 0
	for {
		b, err := c.Next(limit)
		if err != nil {
			t.Fatal(err)
		}
		if b == nil {
			break
		}
		batches++
		from, to := d.from, d.to
		gone, err := d.Aborted(c, b, limit)
		if err != nil {
			t.Fatal(err)
		}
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

// B2: a range before most markers needs the entries of the transactions that begin in it, and no others; the segments
// behind the first that says so are not looked at.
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
