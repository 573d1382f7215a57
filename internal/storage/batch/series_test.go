package batch

import (
	"bytes"
	"fmt"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// wantSeriesAgree reads b in series where it can, and fails unless the general path gives the same records and error.
// It returns how many were in a series.
func wantSeriesAgree(t testing.TB, b Batch) (inSeries int) {
	t.Helper()
	var have []got
	var s Series
	var r Record
	it := b.Iter()
	for {
		fields := it.Series(&s, maxSeries, len(b))
		for i, f := range fields {
			p := b[f.Start():f.End()]
			have = append(have, got{s.Offset + int64(i), rec{s.Timestamp, f.Key(p, f.Start()), f.Value(p, f.Start()), nil}})
		}
		inSeries += len(fields)
		if len(fields) > 0 {
			continue
		}
		if !nextWide(&it, &r) {
			break
		}
		have = append(have, got{r.Offset, rec{r.Timestamp, r.Key, r.Value, r.AppendHeaders(nil)}})
	}
	want, err := read(b, nextWide)
	if !slices.EqualFunc(have, want, sameGot) || fmt.Sprint(it.Err()) != fmt.Sprint(err) {
		t.Fatalf("in series %d records, %v; on the general path %d, %v", len(have), it.Err(), len(want), err)
	}
	return inSeries
}

// bulkBatch returns n records whose fields take varints of both short widths. Every fifth key is null.
func bulkBatch(n int) Batch {
	recs := make([]rec, n)
	for i := range recs {
		recs[i] = rec{ts: int64(i / 5 * 40), value: bytes.Repeat([]byte{byte(i)}, 5+i*23%70)}
		if i%5 > 0 {
			recs[i].key = make([]byte, i%3)
		}
	}
	return build(NoProducer(), recs...)
}

// All records of a bulk producer are read in series, across the offsets at which their varints carry.
func TestSeriesTakesBulkRecords(t *testing.T) {
	b := bulkBatch(300)
	kit.Eq(t, "records in series", wantSeriesAgree(t, b), 300)
	b.SetAppendTime(77)
	kit.Eq(t, "with log append time", wantSeriesAgree(t, b), 300)
}

// A series ends at the caller's limits.
func TestSeriesKeepsItsLimits(t *testing.T) {
	b := evenBatch(100, 1)
	var s Series
	it := b.Iter()
	kit.Eq(t, "three records", len(it.Series(&s, 3, len(b))), 3)
	kit.Eq(t, "one byte", len(it.Series(&s, 100, 1)), 1)
	kit.Eq(t, "the bytes of a record and a half", len(it.Series(&s, 100, 70)), 2)
}

// Whatever bit is damaged, a series has no record that the general path would refuse or read otherwise (F16).
func TestSeriesOfADamagedBatch(t *testing.T) {
	b := bulkBatch(12)
	for bit := range 8 * len(b) {
		b[bit/8] ^= 1 << (bit % 8)
		wantSeriesAgree(t, b)
		b[bit/8] ^= 1 << (bit % 8)
	}
}

// The offset delta after 63 has two bytes. The second is not the length of a key, though the rest would then parse.
func TestSeriesEndsWhereTheOffsetCarries(t *testing.T) {
	b := append(evenBatch(64, 1), 9<<1, 0, 0, 0x80, 1, 3<<1, 'a', 'b', 'c', 0)
	b[posCount+3]++
	b[posLastOffsetDelta+3]++
	it := b.Iter()
	it.SkipCold(60)
	kit.Eq(t, "records", len(it.Series(new(Series), maxSeries, len(b))), 4)
}

// FuzzSeries reads unchecked bytes.
func FuzzSeries(f *testing.F) {
	addVectors(f)
	f.Add([]byte(bulkBatch(12)))
	f.Add([]byte(bulkBatch(70)))
	f.Fuzz(func(t *testing.T, p []byte) { wantSeriesAgree(t, p[:len(p):len(p)]) })
}
