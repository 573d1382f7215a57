package log

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/batch"
)

// C1: a producer that goes on at the moment at which it would be forgotten stays known: its retry is answered, and not
// written twice.
func TestForgetBesideAppends(t *testing.T) {
	const id = 1
	for _, tc := range []struct {
		name   string
		last   bool // the producer's batch is the log's last one when it is looked for
		during bool // it goes on while Forget works, else right behind it
	}{
		{"it appends while Forget works", false, true},
		{"it was the last one to append, and appends again", true, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e := memEnv(t)
				l := e.open()
				defer l.Abandon()
				others := func() { mustAppend(t, l, makeBatch([]record{val(0, 10)}, batch.NoProducer())) }
				appended := false
				goOn := func() error {
					appended = true
					mustAppend(t, l, batchOf(id, 0, 1, 1))
					others()
					return nil
				}
				settle := func() error { return nil }
				if tc.during {
					settle = goOn
				}
				mustAppend(t, l, batchOf(id, 0, 0, 1))
				if !tc.last {
					others()
				}
				forgotten(t, l) // from now on its time counts
				time.Sleep(ProducerExpiry + time.Second)
				if err := l.ExpireProducers(time.Now().UnixMilli(), settle); err != nil {
					t.Fatal(err)
				}
				if !tc.during {
					_ = goOn()
				}
				if !appended {
					t.Fatal("Forget has found no producer that is long gone")
				}
				if a := mustAppend(t, l, batchOf(id, 0, 1, 1)); !a.Duplicate {
					t.Fatalf("C1: the retry of a batch is written a second time, at offset %d", a.Base)
				}
			})
		})
	}
}
