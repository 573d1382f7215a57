package log

import (
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// The high watermark is at the first awaited record that is not durable, whichever batches a sync has covered. (B5)
func TestHighWatermarkAsAModel(t *testing.T) {
	r := kit.Rand(t)
	e := memEnv(t)
	l := e.open()
	defer e.close(l)
	var awaited []int64
	for i := range 2000 {
		if r.IntN(4) > 0 {
			o := AppendOptions{Awaited: r.IntN(2) == 0}
			a := kit.Must(l.AppendWith(plain(val(i, 10)), o))(t)
			if o.Awaited {
				awaited = append(awaited, a.Base)
			}
		} else { // as the journal does, for a sync that began before the last appends
			l.advance(l.DurableEnd() + r.Int64N(l.EndOffset()-l.DurableEnd()+1))
		}
		for len(awaited) > 0 && awaited[0] < l.DurableEnd() {
			awaited = awaited[1:]
		}
		want := l.EndOffset()
		if len(awaited) > 0 {
			want = awaited[0]
		}
		kit.Eq(t, "high watermark", l.HighWatermark(), want)
	}
}
