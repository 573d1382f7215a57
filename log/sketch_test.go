package log

import (
	"math"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// sketchModel feeds a sketch, and keeps the timestamp of each offset; kafka.NoTimestamp if it is no record.
type sketchModel struct {
	sketch sketch
	times  []int64
	open   map[int64][]int // offsets by producer
}

func (m *sketchModel) add(b batch.Batch) {
	b.SetOffset(int64(len(m.times)), 0)
	m.sketch.add(b, kafka.NoTimestamp)
}

func (m *sketchModel) write(records int, now, producer int64) {
	var builder batch.Builder
	builder.Reset(nil)
	for range records {
		builder.Append(now, nil, nil, nil)
	}
	stamp := batch.NoProducer()
	if producer != noTxn {
		stamp = batch.Stamp{ProducerID: producer, Attributes: batch.AttrTransactional}
	}
	m.add(builder.Seal(stamp))
	for range records {
		if producer != noTxn {
			m.open[producer] = append(m.open[producer], len(m.times))
		}
		m.times = append(m.times, now)
	}
}

func (m *sketchModel) end(producer, now int64, commit bool) {
	m.add(batch.Marker{Commit: commit}.Seal(nil, producer, 0, now))
	m.times = append(m.times, kafka.NoTimestamp)
	for _, offset := range m.open[producer] {
		if !commit {
			m.times[offset] = kafka.NoTimestamp
		}
	}
	delete(m.open, producer)
}

// Among plain, committed and aborted batches, an estimate is never below the truth, and never younger. It is exact until
// spans are merged, and the same after it has been stored.
func TestSketchIsAnUpperBound(t *testing.T) {
	r := kit.Rand(t)
	for range kit.Rounds(20, 2000) {
		m := &sketchModel{open: map[int64][]int{}}
		var now int64
		batches := 1 + r.IntN(6*maxSpans)
		for range batches {
			now += r.Int64N(3) * r.Int64N(2*spanMillis)
			if producer := r.Int64N(4) - 1; producer != noTxn && r.IntN(3) == 0 {
				m.end(producer, now, r.IntN(2) == 0)
			} else {
				m.write(1+r.IntN(3), now, producer)
			}
		}

		var loaded sketch
		bytes, ok := loaded.decode(m.sketch.encode(0, 77))
		kit.Eq(t, "decoded", ok && bytes == 77 && slices.Equal(loaded.spans, m.sketch.spans), true)
		var want, wantTime int64
		for from, time := range slices.Backward(m.times) {
			if time != kafka.NoTimestamp {
				want++
				wantTime = time
			}
			got, gotTime := loaded.estimate(int64(from), math.MaxInt64)
			isBound := got >= want && (want == 0 || gotTime <= wantTime)
			isExact := got == want && (want == 0 || wantTime-gotTime < spanMillis)
			if !isBound || batches <= maxSpans && !isExact {
				t.Fatalf("from %d after %d batches: %d records since %d, want %d since %d",
					from, batches, got, gotTime, want, wantTime)
			}
		}
	}
}

// After a day of steady writes, each age is too high by about half at most. That of a reader that has been stuck under
// watch for the whole day is off by less than the time between two looks.
func TestSketchKeepsAgesClose(t *testing.T) {
	const (
		step, watched, day = 1000, 15_000, 86_400_000 // ms
		stuck              = 5000
	)
	m := &sketchModel{}
	for now := int64(0); now <= day; now += step {
		m.write(1, now, noTxn)
		if now%watched == 0 {
			m.sketch.estimate(stuck, math.MaxInt64)
		}
	}
	kit.Eq(t, "spans", len(m.sketch.spans), maxSpans)
	_, oldest := m.sketch.estimate(stuck, math.MaxInt64)
	if early := m.times[stuck] - oldest; early < 0 || early > watched {
		t.Errorf("the stuck reader's record looks %d ms older than it is", early)
	}
	var worst float64
	for from, time := range m.times {
		_, oldest := m.sketch.estimate(int64(from), math.MaxInt64)
		worst = max(worst, float64(time-oldest)/float64(day-time+youngMillis))
	}
	if worst > 0.5 {
		t.Errorf("an age is too high by %.0f %%", 100*worst)
	}
}

// Whatever the store returns, estimates stay within the log.
func FuzzSketch(f *testing.F) {
	m := &sketchModel{open: map[int64][]int{}}
	m.write(3, 1000, noTxn)
	m.write(2, 5000, 7)
	f.Add(m.sketch.encode(0, 100), uint32(4))
	f.Fuzz(func(t *testing.T, stored []byte, end uint32) {
		var d sketch
		d.decode(stored)
		d.moveEnd(int64(end), 0)
		if records, _ := d.estimate(0, math.MaxInt64); records < 0 || records > int64(end) || len(d.spans) > maxSpans {
			t.Fatalf("%d records in %d spans below %d", records, len(d.spans), end)
		}
	})
}
