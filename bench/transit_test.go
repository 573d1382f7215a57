package main

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/harness"
)

// A linkRecord is a record in a link of the tests.
type linkRecord struct {
	key, value []byte
	offset     int64
	sent       time.Time
}

// testLink is a link that delivers every record after a fixed delay. change may modify what was sent.
func testLink(delay time.Duration, change func(p linkRecord) []linkRecord) link {
	ch := make(chan linkRecord, 1000)
	next := int64(0)
	return link{
		send: func(key, value []byte) (int64, error) {
			for _, p := range change(linkRecord{slices.Clone(key), slices.Clone(value), next, time.Now()}) {
				ch <- p
			}
			next++
			return next - 1, nil
		},
		close: func() { close(ch) },
		receive: func(_ context.Context, t *transit) error {
			for p := range ch {
				if d := time.Until(p.sent.Add(delay)); d > 0 {
					<-time.After(d)
				}
				if err := t.arrived(time.Now(), p.key, p.value, p.offset); err != nil {
					return err
				}
			}
			return nil
		},
	}
}

func unchanged(p linkRecord) []linkRecord { return []linkRecord{p} }

// Latency runs from a record's scheduled time to its arrival, and excludes the warm-up. Records are sent at the set
// rate.
func TestTransit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n, delay = 10 * 50, 7 * time.Millisecond
		tr := newTransit(dataset.NewGenerator(100), 0, 1, 20, n)
		taken, err := tr.run(t.Context(), testLink(delay, func(p linkRecord) []linkRecord {
			if p.offset < 20 {
				p.sent = p.sent.Add(time.Hour) // a slow start
			}
			return []linkRecord{p}
		}))
		if err != nil {
			t.Fatal(err)
		}
		p50, p99 := time.Duration(taken.Sample[harness.P50]), time.Duration(taken.Sample[harness.P99])
		if p50 != delay || p99 != delay {
			t.Errorf("p50 %v, p99 %v, want %v", p50, p99, delay)
		}
		if got, want := taken.Sample[harness.Seconds], (9*tick + delay).Seconds(); got != want {
			t.Errorf("%v seconds, want %v", got, want)
		}
	})
}

// A stalled sender catches up on the records that came due, and their latency includes the stall (no coordinated
// omission).
func TestTransitCatchesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := newTransit(dataset.NewGenerator(100), 0, 1, 1, 10*50)
		taken, err := tr.run(t.Context(), testLink(0, func(p linkRecord) []linkRecord {
			if p.offset == 120 {
				<-time.After(5 * tick)
			}
			return []linkRecord{p}
		}))
		if err != nil {
			t.Fatal(err)
		}
		if got, want := taken.Sample[harness.Seconds], (9 * tick).Seconds(); got != want {
			t.Errorf("%v seconds, want %v", got, want)
		}
		p50, p99 := time.Duration(taken.Sample[harness.P50]), time.Duration(taken.Sample[harness.P99])
		if p50 != 0 || p99 != 5*tick {
			t.Errorf("p50 %v, p99 %v, want 0 and %v", p50, p99, 5*tick)
		}
	})
}

// On any link, a lost, duplicated, modified or invented record is detected and ends the run.
func TestFaultyLinkIsNoticed(t *testing.T) {
	const n = 200
	var key [dataset.KeySize]byte
	g := dataset.NewGenerator(100)
	g.Key(&key, 0, n)
	extra := linkRecord{key[:], g.Value(0, n), n, time.Time{}}
	for name, change := range map[string]func(p linkRecord) []linkRecord{
		"lost":      func(p linkRecord) []linkRecord { return nil },
		"doubled":   func(p linkRecord) []linkRecord { return []linkRecord{p, p} },
		"changed":   func(p linkRecord) []linkRecord { p.value[3] ^= 1; return []linkRecord{p} },
		"renamed":   func(p linkRecord) []linkRecord { p.key[15] ^= 1; return []linkRecord{p} },
		"one more":  func(p linkRecord) []linkRecord { return []linkRecord{p, extra} },
		"misplaced": func(p linkRecord) []linkRecord { p.offset++; return []linkRecord{p} },
	} {
		for _, at := range []int64{0, 77, n - 1} {
			synctest.Test(t, func(t *testing.T) {
				tr := newTransit(dataset.NewGenerator(100), 0, 1, 10, n-10)
				_, err := tr.run(t.Context(), testLink(0, func(p linkRecord) []linkRecord {
					if p.offset == at {
						return change(p)
					}
					return unchanged(p)
				}))
				t.Logf("%s, %d: %v", name, at, err)
				if err == nil {
					t.Errorf("%s, %d: not noticed", name, at)
				}
			})
		}
	}
}

// A sender or a reader that fails ends the other.
func TestTransitFails(t *testing.T) {
	failed := errors.New("failed")
	for name, wrong := range map[string]func(l *link){
		"the sender": func(l *link) {
			l.send = func([]byte, []byte) (int64, error) { return 0, failed }
		},
		"the sender, later": func(l *link) {
			send := l.send
			l.send = func(key, value []byte) (int64, error) {
				if offset, err := send(key, value); offset < 90 || err != nil {
					return offset, err
				}
				return 0, failed
			}
		},
		"the sender, and only that ends the reader": func(l *link) {
			l.send = func([]byte, []byte) (int64, error) { return 0, failed }
			l.receive = func(ctx context.Context, _ *transit) error {
				<-ctx.Done()
				return nil
			}
		},
		"the reader": func(l *link) {
			l.receive = func(context.Context, *transit) error { return failed }
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			l := testLink(0, unchanged)
			wrong(&l)
			_, err := newTransit(dataset.NewGenerator(100), 0, 1, 10, 190).run(t.Context(), l)
			if !errors.Is(err, failed) {
				t.Errorf("%s: %v", name, err)
			}
		})
	}
}
