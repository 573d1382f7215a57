package txn

import (
	"errors"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// writeOutcome is what becomes of a failed write.
type writeOutcome struct {
	name   string
	rule   func(vfs.Op) error
	landed bool
}

var hows = []writeOutcome{{"lost", failing, false}, {"kept", failSync, true}}

// failNextWrite makes the next store write fail. The write may still be there after the repair.
func (b *fixture) failNextWrite(h writeOutcome, write func() error) {
	b.Helper()
	kit.Advance(0) // keep the failure away from the store's background work
	b.disk.Inject(h.rule)
	if err := write(); !errors.Is(err, kafka.ErrOutcomeUnknown) || !errors.Is(err, kafka.ErrMetaFailed) {
		b.Fatal(err)
	}
}

// eachDoubt runs fn for both write outcomes and all kinds of producers.
func eachDoubt(t *testing.T, fn func(b *fixture, p *producer, h writeOutcome)) {
	t.Helper()
	for _, h := range hows {
		t.Run(h.name, func(t *testing.T) {
			eachKind(t, func(b *fixture, p *producer) { fn(b, p, h) })
		})
	}
}

// A commit with unknown outcome writes no marker and keeps its offsets pending until the next call or a timer resolves
// it. Both partitions and the offset get the same outcome. In particular, Close must not overwrite a commit that took
// effect with an abort (D1, D2, D5).
func TestCommitInDoubt(t *testing.T) {
	for _, again := range []string{"commit", "abort", "nothing", "begin", "init", "close"} {
		t.Run(again, func(t *testing.T) {
			eachDoubt(t, func(b *fixture, p *producer, h writeOutcome) {
				p.mustInit()
				p.wrote("a", p0, p1)
				p.offsets("g", p2, 7)
				old := p.now
				b.failNextWrite(h, func() error { return p.end(true) })
				kit.Advance(time.Second)
				b.wantOutcome("a", open, p0, p1)
				b.wantPending("g", p2, "x")
				kit.Is(b, p.end(true), kafka.ErrMetaFailed)
				kit.Is(b, p.end(false), kafka.ErrMetaFailed)
				kit.Is(b, p.add(p2), kafka.ErrMetaFailed)
				b.wantMarkers(p0)
				b.repairStore()
				want := aborted
				if h.landed {
					want = committed
				}
				switch again {
				case "commit":
					p.commit()
					want = committed
				case "abort":
					err := p.end(false)
					if h.landed {
						kit.Is(b, err, kafka.ErrInvalidTxnState)
					} else {
						kit.Check(b, err)
					}
				case "nothing":
					kit.Advance(timeout) // it is resolved or aborted
				case "begin":
					err := p.add(p2)
					switch {
					case !h.landed || p.keep:
						kit.Check(b, err)
					default:
						kit.Is(b, err, kafka.ErrFenced)
					}
					if !h.landed {
						p.abort()
					}
				case "init":
					p.mustInit()
				case "close":
					b.c.Close(bg)
					b.crash()
					b.start()
					if !h.landed { // an external producer's records may be lost, since there is no clean mark
						b.wantOutcome("a", aborted, p0, p1)
					}
				}
				kit.Advance(2 * finishAfter)
				b.wantOutcome("a", want, p0, p1)
				b.wantPending("g", p2, "")
				b.wantOffset("g", p2, map[outcome]int64{committed: 7, aborted: -1}[want])
				if n := len(b.markers(p0)); n != 1 {
					b.Fatalf("%d markers", n)
				}
				if p.now == old && !p.keep {
					p.mustInit()
				}
			})
		})
	}
}

// Retrying an End with unknown outcome returns the response that the first call would have had.
func TestAnswerOfCommitInDoubt(t *testing.T) {
	eachDoubt(t, func(b *fixture, p *producer, h writeOutcome) {
		for _, commit := range []bool{true, false} {
			p.mustInit()
			p.wrote("a", p0)
			want := p.next()
			b.failNextWrite(h, func() error { return p.end(commit) })
			b.repairStore()
			kit.Check(b, p.end(commit))
			if p.now != want {
				b.Fatalf("%v, want %v", p.now, want)
			}
			b.wantOutcome("a", map[bool]outcome{true: committed, false: aborted}[commit], p0)
		}
	})
}

// A failed first Init issues no producer: the id is unknown, or stored with an epoch that no caller got. The next Init
// issues the first one (D4).
func TestFirstInitInDoubt(t *testing.T) {
	eachDoubt(t, func(b *fixture, p *producer, h writeOutcome) {
		other := b.local("other").mustInit() // the first of all producer ids
		b.failNextWrite(h, p.init)
		ghost := *p
		kit.Is(b, ghost.add(p0), kafka.ErrMetaFailed)
		b.repairStore()
		for _, prod := range []Producer{{}, other.now, {-1, -1}} {
			ghost.now = prod
			err := ghost.add(p0)
			if !h.landed {
				kit.Is(b, err, kafka.ErrUnknownTxnID)
				kit.Is(b, ghost.end(true), kafka.ErrUnknownTxnID)
				_, err := b.c.Describe("x")
				kit.Is(b, err, kafka.ErrUnknownTxnID)
			} else {
				kit.Is(b, err, kafka.ErrFenced)
			}
		}
		other.wrote("o", p1)
		other.commit()
		p.mustInit()
		if p.now.ID == other.now.ID {
			b.Fatalf("%v is %v too", p.now, other.now)
		}
		p.wrote("a", p0)
		p.commit()
		b.wantOutcome("a", committed, p0)
		b.wantOutcome("o", committed, p1)
	})
}

// A failed Init of an existing id may or may not bump the epoch. An instance that retries does not fence itself.
func TestInitInDoubt(t *testing.T) {
	eachDoubt(t, func(b *fixture, p *producer, h writeOutcome) {
		p.mustInit()
		first := p.now
		b.failNextWrite(h, p.init)
		b.repairStore()
		kit.Check(b, p.init())
		want := first.later(1)
		if h.landed {
			want = first.later(2)
		}
		if p.now != want {
			b.Fatalf("%v after %v", p.now, first)
		}
		first = p.now
		b.failNextWrite(h, func() error { return p.initAs(&first) })
		b.repairStore()
		kit.Check(b, p.initAs(&first))
		if p.now != first.later(1) {
			b.Fatalf("%v after %v", p.now, first)
		}
	})
}

// Partitions that cannot be stored do not join an external producer's transaction. Once the call succeeds, the transaction
// ends in them even after a restart (D1).
func TestPartitionsInDoubt(t *testing.T) {
	eachDoubt(t, func(b *fixture, p *producer, h writeOutcome) {
		if p.local {
			return // it goes with its process
		}
		p.mustInit()
		p.wrote("a", p0)
		b.failNextWrite(h, func() error { return p.add(p1) })
		kit.Is(b, p.add(p1), kafka.ErrMetaFailed)
		b.repairStore()
		p.wrote("a", p1)
		b.restart(inOrder)
		b.wantOutcome("a", open, p0, p1)
		p.commit()
		kit.Advance(2 * finishAfter)
		b.wantOutcome("a", committed, p0, p1)
	})
}

// An offsets-only commit that keeps the epoch is not mistaken for the previous commit when the store falls back to that
// one's record (D5).
func TestCommitInDoubtIsNotTheOneBefore(t *testing.T) {
	bubble(t, func(b *fixture) {
		p := b.external("x").keepingEpoch().mustInit()
		p.wrote("a", p0)
		p.commit()
		before, _, err := b.store.Txn("x")
		kit.Check(b, err)
		kit.Advance(2 * finishAfter)
		b.wantState("x", CompleteCommit, p.now)
		p.offsets("g", p2, 7)
		b.failNextWrite(hows[0], func() error { return p.end(true) })
		b.repairStore()
		batch := b.store.NewBatch() // the end of the first was not synced
		kit.Check(b, batch.SetTxn("x", before))
		kit.Check(b, batch.Commit(true))
		kit.Check(b, p.end(true))
		b.wantOffset("g", p2, 7)
	})
}

// A commit stays atomic when any of its storage operations fails, once or until repair. Every marker matches the
// decision, and a commit that was acknowledged holds (D2).
func TestEachOperationFails(t *testing.T) {
	for _, always := range []bool{false, true} {
		for _, soft := range []bool{false, true} {
			eachKind(t, func(b *fixture, p *producer) {
				for n := int64(1); ; n++ {
					p.mustInit()
					value := "v" + time.Duration(n).String()
					var seen atomic.Int64
					b.disk.Inject(func(op vfs.Op) error {
						if failing(op) == nil || soft && op.Kind != vfs.OpSync {
							return nil
						}
						if i := seen.Add(1); i < n || i > n && !always {
							return nil
						}
						return syscall.EIO
					})
					err := p.write(value, p0, p1)
					if err == nil {
						err = p.offset("g", p2, n)
					}
					told := false
					if err == nil {
						err = p.end(true)
						told = err == nil
					}
					if !told && b.markersOf(value) != "" {
						b.Fatalf("operation %d: %s: %v", n, b.markersOf(value), err)
					}
					kit.Advance(5 * time.Second)
					b.disk.Inject(nil)
					if b.store.Err() != nil {
						b.repairStore()
					}
					if err := p.end(true); err == nil {
						told = true
					}
					kit.Advance(timeout + 2*finishAfter)
					outcomes := b.agrees()
					got := outcomes[value]
					if got == open || told && got == aborted {
						b.Fatalf("operation %d: told %v, is %s", n, told, got)
					}
					if moved := b.offsetOf("g", p2) == n; moved != (got == committed) {
						b.Fatalf("operation %d: offset moved %v, records %s", n, moved, got)
					}
					b.wantPending("g", p2, "")
					if seen.Load() < n {
						if n < 2 {
							b.Fatal("nothing failed")
						}
						return
					}
				}
			})
		}
	}
}

// markersOf says how a value has ended, "" if it has not.
func (b *fixture) markersOf(value string) string {
	for _, p := range []int32{0, 1} {
		if o := b.logs.outcomes(part(p))[value]; o == committed || o == aborted {
			return string(o)
		}
	}
	return ""
}
