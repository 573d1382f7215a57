package batch_test

import (
	"testing"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Malformed bytes at the end of a batch are an error, unless the visitor has stopped before them.
func TestEachRecord(t *testing.T) {
	const records = 150 // more than are located at a time
	var builder batch.Builder
	builder.Reset(nil)
	for range records {
		builder.Append(0, nil, []byte("value"), nil)
	}
	whole := builder.Seal(batch.NoProducer())
	cut := whole[:len(whole)-1]

	var decompressor batch.Decompressor
	count := func(b batch.Batch, limit int64) (n int64, err error) {
		_, err = decompressor.EachRecord(b, nil, 0, func(r *batch.Record) bool {
			kit.Eq(t, "offset", r.Offset, n)
			n++
			return n < limit
		})
		return n, err
	}
	kit.Eq(t, "all", kit.Must(count(whole, records+1))(t), records)
	kit.Eq(t, "stopped", kit.Must(count(cut, records-1))(t), records-1)

	if _, err := count(cut, records+1); err == nil {
		t.Error("a visit accepts a cut batch")
	}
	if _, err := decompressor.EachRecord(cut, nil, 0, nil); err == nil {
		t.Error("a check accepts a cut batch")
	}
}
