package batch

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// wantPartial fails unless the copy has a run of all, with every record in the n offsets from offset on, and ends
// before the next record.
func wantPartial(t testing.TB, partial Batch, all []got, offset int64, n int) {
	t.Helper()
	have := kit.Must(read(partial, nextWide))(t)
	kit.Eq(t, "the partial read reaches the offset", partial.LastOffset() >= offset, true)
	from := offset
	if len(have) > 0 {
		from = min(from, have[0].offset)
	}
	last := max(partial.LastOffset(), offset+int64(n)-1)
	want := slices.DeleteFunc(slices.Clone(all), func(g got) bool { return g.offset < from || g.offset > last })
	if !slices.EqualFunc(have, want, sameGot) {
		t.Fatalf("%d offsets from %d on: %d records, want %d", n, offset, len(have), len(want))
	}
}

// A partial read has the wanted records, also where compaction has left gaps, and wherever the batch is stored.
func TestPartialReadHasTheWantedRecords(t *testing.T) {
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
		var cache PartCache
		kit.Eq(t, "a partial read without part checksums", cache.ReadPartial(b, 0, 1, &buf), nil)
		cache.Add(b)
		b.SetOffset(1000, 1)
		all := kit.Must(read(b, nextWide))(t)
		for range 10 {
			offset, n := 999+r.Int64N(int64(len(recs)+1)), 1+r.IntN(5)
			wantPartial(t, cache.ReadPartial(b, offset, n, &buf), all, offset, n)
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

// Whatever byte is damaged, a partial read is refused or is as before. Only a small share of them is refused (B1).
func TestPartialReadOfADamagedBatch(t *testing.T) {
	b := evenBatch(128, 1)
	var cache PartCache
	cache.Add(b)
	var buf []byte
	want := bytes.Clone(cache.ReadPartial(b, 70, 1, &buf))
	kit.Eq(t, "the partial read is small", len(want) < len(b)/10, true)
	refused := 0
	for pos := range b {
		if pos < posLength || pos >= posLeaderEpoch && pos < posMagic {
			continue // no checksum covers them
		}
		b[pos] ^= 1
		partial := cache.ReadPartial(b, 70, 1, &buf)
		b[pos] ^= 1
		if partial == nil {
			refused++
		} else if !bytes.Equal(partial, want) {
			t.Fatalf("the damage at %d is in the partial read", pos)
		}
	}
	kit.Eq(t, "bytes whose damage is noticed", refused, len(want)-8-4)
}

// The entries are limited in number, and new ones still replace old ones (F7).
func TestPartCacheIsBounded(t *testing.T) {
	var cache PartCache
	cache.mu.byCRC = map[uint32]*partChecksums{}
	for crc := range uint32(maxCachedBatches) {
		cache.mu.byCRC[crc] = nil
	}
	b := evenBatch(128, 1)
	for range admitOneIn {
		kit.Eq(t, "it has part checksums", cache.find(b.CRC()) != nil, false)
		cache.Add(b)
	}
	kit.Eq(t, "it has part checksums", cache.find(b.CRC()) != nil, true)
	kit.Eq(t, "partCache", len(cache.mu.byCRC), maxCachedBatches)
}

// FuzzReadPartial adds any bytes with a good checksum. Only those that parse get part checksums.
func FuzzReadPartial(f *testing.F) {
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
		var cache PartCache
		cache.Add(b)
		all, err := read(b, nextWide)
		var buf []byte
		for _, offset := range []int64{b.BaseOffset(), b.LastOffset() - int64(b.LastOffsetDelta()/2), b.LastOffset()} {
			partial := cache.ReadPartial(b, offset, 2, &buf)
			kit.Eq(t, "there is a partial read", partial != nil, err == nil)
			if partial != nil {
				wantPartial(t, partial, all, offset, 2)
			}
		}
	})
}
