package batch

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// wantExcerpt fails unless the excerpt has a run of all, with every record in the n offsets from offset on, and ends
// before the next record.
func wantExcerpt(t testing.TB, excerpt Batch, all []got, offset int64, n int) {
	t.Helper()
	have, err := read(excerpt, nextWide)
	kit.Check(t, err)
	kit.Eq(t, "the excerpt reaches the offset", excerpt.LastOffset() >= offset, true)
	from := offset
	if len(have) > 0 {
		from = min(from, have[0].offset)
	}
	last := max(excerpt.LastOffset(), offset+int64(n)-1)
	want := slices.DeleteFunc(slices.Clone(all), func(g got) bool { return g.offset < from || g.offset > last })
	if !slices.EqualFunc(have, want, sameGot) {
		t.Fatalf("%d offsets from %d on: %d records, want %d", n, offset, len(have), len(want))
	}
}

// An excerpt has the wanted records, also where compaction has left gaps, and wherever the batch is stored.
func TestExcerptHasTheWantedRecords(t *testing.T) {
	r := kit.Rand(t)
	var buf []byte
	for round := range kit.Rounds(30, 1000) {
		recs := make([]rec, 1+r.IntN(100))
		for i := range recs {
			recs[i] = randomRec(r)
		}
		b := build(NoProducer(), recs...)
		if round%2 == 1 {
			var err error
			b, _, err = new(Filter).Apply(b, func(record *Record) bool { return record.Offset%7 > 3 }, -1)
			kit.Check(t, err)
		}
		if b == nil {
			continue
		}
		var o Outlines
		kit.Eq(t, "an excerpt without an outline", o.Excerpt(b, 0, 1, &buf), nil)
		o.Add(b)
		b.SetOffset(1000, 1)
		all := kit.Must(read(b, nextWide))(t)
		for range 10 {
			offset, n := 999+r.Int64N(int64(len(recs)+1)), 1+r.IntN(5)
			wantExcerpt(t, o.Excerpt(b, offset, n, &buf), all, offset, n)
		}
	}
}

// evenBatch returns a batch of n records with values of 40 bytes, which depend on seed.
func evenBatch(n int, seed uint64) Batch {
	r := rand.New(rand.NewPCG(seed, 0))
	recs := make([]rec, n)
	for i := range recs {
		recs[i].value = bytes.Repeat([]byte{byte(r.Uint32())}, 40)
	}
	return build(NoProducer(), recs...)
}

// Whatever byte is damaged, the excerpt is refused or is as before. It is refused for a small share of them (B1).
func TestExcerptOfADamagedBatch(t *testing.T) {
	b := evenBatch(128, 1)
	var o Outlines
	o.Add(b)
	var buf []byte
	want := bytes.Clone(o.Excerpt(b, 70, 1, &buf))
	kit.Eq(t, "the excerpt is small", len(want) < len(b)/10, true)
	refused := 0
	for pos := range b {
		if pos < posLength || pos >= posLeaderEpoch && pos < posMagic {
			continue // no checksum covers them
		}
		b[pos] ^= 1
		excerpt := o.Excerpt(b, 70, 1, &buf)
		b[pos] ^= 1
		if excerpt == nil {
			refused++
		} else if !bytes.Equal(excerpt, want) {
			t.Fatalf("the damage at %d is in the excerpt", pos)
		}
	}
	kit.Eq(t, "bytes whose damage is noticed", refused, len(want)-8-4)
}

// The outlines are limited in number, and new ones still replace old ones (F7).
func TestOutlinesAreBounded(t *testing.T) {
	var o Outlines
	o.mu.byCRC = map[uint32]*outline{}
	for crc := range uint32(maxOutlines) {
		o.mu.byCRC[crc] = nil
	}
	b := evenBatch(128, 1)
	for range admitOneIn {
		kit.Eq(t, "it has an outline", o.find(b.CRC()) != nil, false)
		o.Add(b)
	}
	kit.Eq(t, "it has an outline", o.find(b.CRC()) != nil, true)
	kit.Eq(t, "outlines", len(o.mu.byCRC), maxOutlines)
}

// FuzzExcerpt outlines any bytes with a good checksum. Only those that parse get an outline.
func FuzzExcerpt(f *testing.F) {
	addVectors(f)
	f.Add([]byte(evenBatch(40, 1)))
	f.Add(append([]byte(evenBatch(40, 1)), 0))
	tooFew := []byte(evenBatch(40, 1))
	tooFew[posCount+3]++
	f.Add(tooFew)
	f.Fuzz(func(t *testing.T, p []byte) {
		if len(p) < HeaderSize {
			return
		}
		b := Batch(reseal(bytes.Clone(p)))
		if Check(b) != nil || b.LastOffset() > 1<<62 {
			return
		}
		var o Outlines
		o.Add(b)
		all, err := read(b, nextWide)
		var buf []byte
		for _, offset := range []int64{b.BaseOffset(), b.LastOffset() - int64(b.LastOffsetDelta()/2), b.LastOffset()} {
			excerpt := o.Excerpt(b, offset, 2, &buf)
			kit.Eq(t, "there is an excerpt", excerpt != nil, err == nil)
			if excerpt != nil {
				wantExcerpt(t, excerpt, all, offset, 2)
			}
		}
	})
}
