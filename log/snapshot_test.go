package log

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"testing"

	"github.com/runnelmq/runnel/index"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// txnState returns producers with open and finished transactions, and the markers of a segment with n aborted ones.
func txnState(n int64) (producers, markers) {
	ps, at := producers{}, int64(0)
	note := func(b batch.Batch) {
		b.SetOffset(at, 0)
		at = b.LastOffset() + 1
		note(ps, b)
	}
	for i := range int32(12) {
		id := int64(i % 4)
		note(txnBatch(id, int16(id), i/4, kv("k", "v")))
	}
	note(batch.Marker{Commit: true, CoordinatorEpoch: 7}.Seal(nil, 0, 1, 5000)) // the epoch has risen
	note(batch.Marker{CoordinatorEpoch: 8}.Seal(nil, 1, 1, 5000))               // it has not
	// of a producer that wrote nothing
	note(batch.Marker{CoordinatorEpoch: 9}.Seal(nil, 9, 3, 5000))
	note(makeBatch([]record{kv("k", "v")}, batch.Stamp{ProducerID: 10, BaseSequence: 1<<31 - 1})) // without a transaction
	ms := markers{any: true}
	if n > 0 {
		ms.aborted = index.NewAborted(0)
		for i := range n {
			ms.aborted.Append(index.AbortedTxn{ProducerID: i % 3, FirstOffset: i, LastOffset: 100 + i, LastStableOffset: i + 1})
		}
	}
	return ps, ms
}

var testOwner = bytes.Repeat([]byte("o"), snapshotOwner)

// known is the state that a snapshot preserves.
func known(ps producers, ms markers) (all []string) {
	for _, p := range ps.sorted() {
		all = append(all, fmt.Sprint(p.id, p.epoch, p.n, p.coordinator, p.first))
		for _, q := range p.batches[retainedBatches-p.n:] {
			all = append(all, fmt.Sprint(q.lastSequence, q.lastOffset, q.offsetDelta))
		}
	}
	return append(all, fmt.Sprint(ms.any, ms.appendTo(nil)))
}

// Open transactions, coordinator epochs and aborted transactions round-trip through a snapshot. A truncated or modified
// snapshot is rejected. (C3)
func TestSnapshotOfTransactions(t *testing.T) {
	for _, n := range []int64{0, 1, 40} {
		ps, ms := txnState(n)
		enc := ps.encode(ms, testOwner)
		got, gotMarkers, owner, err := decodeProducers(enc)
		if err != nil || !bytes.Equal(owner, testOwner) {
			t.Fatalf("%d: owner %q, %v", n, owner, err)
		}
		if a, b := fmt.Sprint(known(got, gotMarkers)), fmt.Sprint(known(ps, ms)); a != b {
			t.Fatalf("%d: %s, want %s", n, a, b)
		}
		if got[2].first != 2 || got[3].first != 3 || got[0].first != -1 || got[0].epoch != 1 || got[0].coordinator != 7 ||
			got[9].epoch != 3 || got[10].coordinator != -1 {
			t.Fatalf("%d: %v", n, known(got, gotMarkers))
		}
		if !bytes.Equal(got.encode(gotMarkers, owner), enc) {
			t.Fatalf("%d: another snapshot", n)
		}
		for i := range enc {
			if _, _, _, err := decodeProducers(enc[:i]); err == nil {
				t.Fatalf("%d: %d bytes of %d are believed", n, i, len(enc))
			}
		}
	}
}

// resealed returns the snapshot with a valid checksum.
func resealed(b []byte) []byte {
	binary.BigEndian.PutUint32(b[2:], crc32.Checksum(b[6:], castagnoli))
	return b
}

// A snapshot with a malformed trailer is rejected, even if its checksum is valid. (C3)
func TestSnapshotWithATrailerThatDoesNotFit(t *testing.T) {
	ps, ms := txnState(3)
	whole := ps.encode(ms, testOwner)
	at := len(ps.encode(markers{}, nil)) // of the trailer
	for what, change := range map[string]func(b []byte) []byte{
		"more entries than there are":  func(b []byte) []byte { b[at+3]++; return b },
		"fewer entries than there are": func(b []byte) []byte { b[at+3]--; return b },
		"very many entries":            func(b []byte) []byte { b[at] = 0xff; return b },
		"another version of an entry":  func(b []byte) []byte { b[at+5] = 1; return b },
		"entries that do not rise": func(b []byte) []byte {
			copy(b[at+4:], b[at+4+index.AbortedEntrySize:at+4+2*index.AbortedEntrySize])
			return b
		},
		"a byte too many": func(b []byte) []byte { return append(b, 0) },
		"a byte too few":  func(b []byte) []byte { return b[:len(b)-1] },
		"no owner":        func(b []byte) []byte { return b[:len(b)-snapshotOwner] },
	} {
		if got, ms, _, err := decodeProducers(resealed(change(bytes.Clone(whole)))); err == nil {
			t.Errorf("%s: %v", what, known(got, ms))
		}
	}
}

// A snapshot in the format without transactions is loaded. One written by Kafka is ignored, and the log is replayed.
// (C3)
func TestSnapshotOfEarlierVersions(t *testing.T) {
	e := memEnv(t)
	e.opts = func(o *Options) { o.SegmentBytes = 1000 }
	l := e.open()
	mustAppend(t, l, makeBatch([]record{kv("k", "a")}, batch.Stamp{ProducerID: 1}))
	mustAppend(t, l, makeBatch([]record{kv("k", "b")}, batch.Stamp{ProducerID: 1, BaseSequence: 1}))
	mustAppend(t, l, makeBatch([]record{kv("k", "c")}, batch.Stamp{ProducerID: 2, ProducerEpoch: 5}))
	fill(t, l)
	end := l.EndOffset()
	e.close(l)
	entry := func(id int64, epoch int16, seq int32, offset int64) (b []byte) {
		be := binary.BigEndian
		b = be.AppendUint64(b, uint64(id))
		b = be.AppendUint16(b, uint16(epoch))
		b = be.AppendUint32(b, uint32(seq))
		b = be.AppendUint64(b, uint64(offset))
		b = be.AppendUint32(b, 0)
		b = be.AppendUint64(b, 1000)
		b = be.AppendUint32(b, 1<<32-1)
		return be.AppendUint64(b, 1<<64-1)
	}
	kafkas := append([]byte{0, snapshotVersion, 0, 0, 0, 0, 0, 0, 0, 2}, append(entry(1, 0, 1, 1), entry(2, 5, 0, 2)...)...)
	// producer 1 had a batch before, producer 2 none
	older := append(bytes.Clone(kafkas), 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x03, 0xe8, 0)
	older = append(older, l.owner(end)...)
	name := fmt.Sprintf("%0*d%s", digits, end, suffixSnapshot)
	for i, b := range [][]byte{older, kafkas} {
		what := []string{"before transactions", "Kafka's"}[i]
		for _, file := range e.list(suffixSnapshot) {
			if file != name {
				kit.Check(t, e.fs.Remove(e.options().Dir+"/"+file))
			}
		}
		if i == 0 && !bytes.Equal(e.read(name), resealed(b)) {
			t.Fatalf("%s: a log without transactions writes another\n%x\n%x", what, e.read(name), b)
		}
		e.edit(name, func([]byte) []byte { return resealed(b) })
		l = e.open()
		if from := l.mu.lastSnapshot; (from == end) != (i == 0) {
			t.Fatalf("%s: replay began at %d", what, from)
		}
		want := []ProducerState{{1, 0, 1, 1000, -1, -1}, {2, 5, 0, 1000, -1, -1}}
		if got := l.Producers(); fmt.Sprint(got) != fmt.Sprint(want) || l.LastStableOffset() != end {
			t.Fatalf("%s: %+v, want %+v", what, got, want)
		}
		a, err := l.Append(makeBatch([]record{kv("k", "b")}, batch.Stamp{ProducerID: 1, BaseSequence: 1}))
		if err != nil || !a.Duplicate || a.Base != 1 {
			t.Fatalf("%s: %+v, %v", what, a, err)
		}
		if _, err := l.Append(txnBatch(2, 5, 7, kv("k", "gap"))); err == nil || l.EndOffset() != end {
			t.Fatalf("%s: %v", what, kafka.ErrOutOfOrderSequence)
		}
		e.close(l)
	}
}
