package versus

import (
	"bytes"
	"cmp"
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/bench/systems/runnel"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A fault delivers a record in its own way.
type fault func(deliver func(value []byte) error, value []byte) error

var faults = map[string]fault{
	"missing": func(func([]byte) error, []byte) error { return nil },
	"doubled": func(deliver func([]byte) error, value []byte) error { return cmp.Or(deliver(value), deliver(value)) },
	"wrong": func(deliver func([]byte) error, value []byte) error {
		value = bytes.Clone(value)
		value[len(value)/2] ^= 1
		return deliver(value)
	},
}

// faultyLog applies a fault to the record at one offset, and to every random read.
type faultyLog struct {
	store.Log
	fault fault
	at    int64
}

func (l faultyLog) spoil(at int64, visit store.Visit) store.Visit {
	return func(key, value []byte, offset int64) error {
		if offset != at {
			return visit(key, value, offset)
		}
		return l.fault(func(value []byte) error { return visit(key, value, offset) }, value)
	}
}

func (l faultyLog) Scan(p int, visit store.Visit) error { return l.Log.Scan(p, l.spoil(l.at, visit)) }

func (faultyLog) Requests() int64       { return 0 }
func (faultyLog) FirstFetch() time.Time { return time.Time{} }

func (l faultyLog) Getter() (store.Get, error) {
	get, err := l.Log.Getter()
	return func(offset int64, visit store.Visit) error { return get(offset, l.spoil(offset, visit)) }, err
}

// A wrong, missing or doubled record fails each workload, as the first and as the last record of a log.
func TestVerifierCatchesFaults(t *testing.T) {
	for name := range strings.FieldsSeq(kit.Size("P1 P10", "P1 P4 P7 P9 P10 P11 clients/pipe/consume/100B")) {
		for what, fault := range faults {
			for at := range int64(2) {
				tr := tinyTrial(name, t.TempDir())
				tr.MaxBytes = 0
				tr.Records = min(tr.Records, 2)
				tr.Have = 2
				if tr.Kind != catalog.Transit {
					tr.Time = time.Hour // it ends after two records
				}
				var err error
				synctest.Test(t, func(t *testing.T) {
					err = tr.runHere(t.Context(), System{Open: func(ctx context.Context, c store.Config) (store.Log, error) {
						return faultyLog{kit.Must(runnel.Open(ctx, c))(t), fault, at}, nil
					}})
				})
				if err == nil {
					t.Errorf("%s: a %s record at offset %d passed", name, what, at)
				}
			}
		}
	}
}

// stallingLog stalls for 300 ms at the end of its second burst.
type stallingLog struct {
	store.Log
	appends int
}

func (l *stallingLog) Append(key, value []byte) error {
	if l.appends++; l.appends == 2*burst {
		time.Sleep(300 * time.Millisecond)
	}
	return l.Log.Append(key, value)
}

// A stall of the sender shows in the delay from when the records were due.
func TestTransitShowsAStall(t *testing.T) {
	tr := tinyTrial("P9", t.TempDir())
	tr.Time = 400 * time.Millisecond
	synctest.Test(t, func(t *testing.T) {
		kit.Check(t, tr.runHere(t.Context(), System{Open: func(ctx context.Context, c store.Config) (store.Log, error) {
			return &stallingLog{Log: kit.Must(runnel.Open(ctx, c))(t)}, nil
		}}))
	})
	if p99, fromDue := time.Duration(tr.sample[harness.P99]), time.Duration(tr.sample[harness.DueP99]); p99 > time.Millisecond ||
		fromDue < 290*time.Millisecond || fromDue > 300*time.Millisecond {
		t.Errorf("p99 %v, and %v from when due", p99, fromDue)
	}
}
