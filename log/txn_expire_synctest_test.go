package log

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/batch"
)

// forgotten is whom the log knows when producers that have been away for too long have been forgotten.
func forgotten(t *testing.T, l *Log) (ids []int64) {
	t.Helper()
	if err := l.ExpireProducers(time.Now().UnixMilli(), func() error { return nil }); err != nil {
		t.Fatal(err)
	}
	for _, p := range l.Producers() {
		ids = append(ids, p.ProducerID)
	}
	return ids
}

// D1, C1: a producer with an open transaction is known until that has been ended, however long it takes; of the others,
// also of those that have left a marker and nothing else, nothing is known a day after.
func TestForgetProducersWithoutTransaction(t *testing.T) {
	const open, ended, marked, plain, recent = 1, 2, 3, 4, 5
	for what, reopen := range map[string]func(e *env, l *Log) *Log{
		"at once": func(_ *env, l *Log) *Log { return l },
		"closed":  func(e *env, l *Log) *Log { e.close(l); return e.open() },
		"killed":  func(e *env, l *Log) *Log { l.Abandon(); e.epoch++; return e.open() },
	} {
		t.Run(what, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e := memEnv(t)
				e.opts = func(o *Options) { o.Now = func() int64 { return time.Now().UnixMilli() } }
				l := e.open()
				defer func() { l.Abandon() }()
				r := record{[]byte("k"), []byte("v"), time.Now().UnixMilli()}
				mustAppend(t, l, txnBatch(open, 0, 0, r))
				mustAppend(t, l, txnBatch(ended, 0, 0, r))
				mustMark(t, l, ending(ended, 0, true))
				mustMark(t, l, ending(marked, 0, false))
				mustAppend(t, l, makeBatch([]record{r}, batch.Stamp{ProducerID: plain}))
				l = reopen(e, l)
				know := func(want ...int64) {
					t.Helper()
					if got := forgotten(t, l); !slices.Equal(got, want) {
						t.Fatalf("known are %v, want %v", got, want)
					}
				}
				know(open, ended, marked, plain)
				time.Sleep(ProducerExpiry)
				know(open, ended, marked, plain)
				r.ts = time.Now().UnixMilli()
				mustAppend(t, l, makeBatch([]record{r}, batch.Stamp{ProducerID: recent}))
				time.Sleep(time.Second)
				know(open, recent)
				time.Sleep(100 * ProducerExpiry)
				mustAppend(t, l, makeBatch([]record{r}, batch.NoProducer()))
				know(open) // the last one had been kept, since it might go on at once
				if ts := l.OpenTxns(); len(ts) != 1 || ts[0].ProducerID != open || l.LastStableOffset() != 0 {
					t.Fatalf("open are %+v", ts)
				}
				mustMark(t, l, ending(open, 0, true))
				mustMark(t, l, ending(marked, 0, true)) // known again
				know(open, marked)
				mustAppend(t, l, makeBatch([]record{r}, batch.NoProducer()))
				time.Sleep(ProducerExpiry + time.Second)
				know()
			})
		})
	}
}
