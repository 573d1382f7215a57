package log

import (
	"fmt"
	"testing"

	"github.com/runnelmq/runnel/internal/batch"
)

// A log that is read only finds the producers that its writer knows, from the newest snapshot that is whole and the
// batches behind it, and passes over a batch that is damaged.
func TestReadProducers(t *testing.T) {
	e := memEnv(t)
	e.opts = func(o *Options) { o.SegmentBytes = 1000 }
	l := e.open()
	defer l.Abandon()
	for i := range int32(30) {
		mustAppend(t, l, makeBatch([]record{val(int(i), 100)}, batch.Stamp{ProducerID: 1, BaseSequence: i}))
		if i%7 == 0 {
			mustAppend(t, l, txnBatch(int64(10+i), 0, 0, kv("k", "v")))
			mustMark(t, l, ending(int64(10+i), 0, i%2 == 0))
		}
	}
	mustAppend(t, l, txnBatch(5, 3, 0, kv("k", "open")))
	want := fmt.Sprintf("%+v", l.Producers())

	options := func() Options {
		o := e.options()
		o.ReadOnly, o.LogStart, o.RecoveryPoint, o.Dirty = true, UnknownStart, 0, false
		return o
	}
	look := func(what string) {
		t.Helper()
		r, err := Open(options())
		if err != nil {
			t.Fatal(err)
		}
		defer r.Abandon()
		if got, err := r.ReadProducers(); err != nil || fmt.Sprintf("%+v", got) != want {
			t.Fatalf("%s: %+v, %v\nwant %s", what, got, err, want)
		}
	}
	look("all is whole")
	snapshots := e.list(suffixSnapshot)
	newest := snapshots[len(snapshots)-1]
	e.edit(newest, func(b []byte) []byte { b[len(b)-1]++; return b })
	look("the newest snapshot is damaged")
	for _, name := range snapshots {
		e.edit(name, func([]byte) []byte { return nil })
	}
	look("no snapshot is whole")
	e.edit(e.list(suffixLog)[0], func(b []byte) []byte { b[70]++; return b }) // a record of producer 1, which has later ones
	look("a batch is damaged")
}
