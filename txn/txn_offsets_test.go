package txn

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// All offsets become visible with the commit, and none before. They are pending until the decision, which wakes waiting
// readers (D5).
func TestOffsets(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		p.wrote("a", p0)
		p.offsets("g", p1, 1)
		p.offsets("g", p1, 2) // the last one counts
		p.offsets("g", p2, 3)
		p.offsets("h", p1, 4)
		for _, g := range []string{"g", "h"} {
			b.wantPending(g, p1, "x")
			b.wantOffset(g, p1, -1)
		}
		b.wantPending("h", p2, "")
		b.wantPending("g", p0, "")
		if d, err := b.c.Describe("x"); err != nil || len(d.Offsets) != 3 || !slices.Contains(d.Offsets, Offset{"h", p1}) {
			b.Fatal(d, err)
		}
		p.commit()
		b.wantOffset("g", p1, 2)
		b.wantOffset("g", p2, 3)
		b.wantOffset("h", p1, 4)
		b.wantPending("g", p1, "")
		b.wantPending("g", p2, "")
		b.wantPending("h", p1, "")
		p.wrote("b", p0)
		p.commit()
		b.wantOffset("g", p1, 2)
		if n := b.decided.Load(); n != 1 {
			b.Fatalf("told %d times", n)
		}
	})
}

// Every ending other than a commit discards and releases the transaction's offsets (D5).
func TestOffsetsAreReleased(t *testing.T) {
	for name, end := range map[string]func(p *producer){
		"abort":   func(p *producer) { p.abort() },
		"timeout": func(p *producer) { kit.Advance(timeout + moment) },
		"leave":   func(p *producer) { kit.Check(p.b, p.leave()) },
		"init":    func(p *producer) { p.mustInit() },
		"operator": func(p *producer) {
			known := kit.Must(p.b.c.Abort(bg, p.now))(p.b)
			if !known {
				p.b.Fatal("unknown")
			}
		},
		"commit that cannot be": func(p *producer) {
			p.b.logs.fail(p0, 1)
			p.b.logs.reopen(p.b.c, p0, p.b.epoch)
			kit.Is(p.b, p.end(true), kafka.ErrTxnAborted)
			p.b.wantPending("g", p2, "x")
			p.abort()
		},
	} {
		t.Run(name, func(t *testing.T) {
			eachKind(t, func(b *fixture, p *producer) {
				p.mustInit()
				p.wrote("a", p0)
				p.offsets("g", p2, 7)
				end(p)
				kit.Advance(0)
				b.wantPending("g", p2, "")
				b.wantOffset("g", p2, -1)
				b.wantOutcome("a", aborted, p0)
				if n := b.decided.Load(); n != 1 {
					b.Fatalf("told %d times", n)
				}
				p.mustInit()
				p.offsets("g", p2, 8)
				p.commit()
				b.wantOffset("g", p2, 8)
			})
		})
	}
}

// The fence is checked when offsets are added. Refused offsets do not join the transaction (D5).
func TestOffsetsAreFenced(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		refused := errors.New("another generation")
		err := b.c.CommitOffsets(bg, "x", p.now, "g", map[meta.PartitionID]meta.Offset{p2: {Offset: 1}},
			func(_ bool, hold func() error) error {
				b.wantPending("g", p2, "")
				return refused
			})
		kit.Is(b, err, refused)
		b.wantPending("g", p2, "")
		kit.Check(b, b.c.CommitOffsets(bg, "x", p.now, "g", map[meta.PartitionID]meta.Offset{p1: {Offset: 2}},
			func(_ bool, hold func() error) error {
				err := hold()
				b.wantPending("g", p1, "x")
				return err
			}))
		p.commit()
		b.wantOffset("g", p2, -1)
		b.wantOffset("g", p1, 2)
	})
}

// Two transactions may hold one offset: it is pending until both are decided, and has what was committed last (D5).
func TestOffsetOfTwo(t *testing.T) {
	for _, first := range []bool{true, false} {
		bubble(t, func(b *fixture) {
			x, y := b.local("x").mustInit(), b.external("y").mustInit()
			x.offsets("g", p2, 1)
			y.offsets("g", p2, 2)
			b.wantPending("g", p2, "x")
			kit.Check(b, x.end(first))
			b.wantPending("g", p2, "y")
			b.wantOffset("g", p2, map[bool]int64{true: 1, false: -1}[first])
			y.commit()
			b.wantPending("g", p2, "")
			b.wantOffset("g", p2, 2)
			if n := b.decided.Load(); n != 2 {
				b.Fatalf("told %d times", n)
			}
		})
	}
}

// An offset in a topic that has been deleted is not kept, and the others are (D5).
func TestOffsetOfDeletedTopic(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		p.offsets("g", p1, 1)
		p.offsets("g", p2, 2)
		b.logs.remove(p1)
		p.commit()
		b.wantOffset("g", p1, -1)
		b.wantOffset("g", p2, 2)
		b.wantPending("g", p1, "")
	})
}

// An offset in an offline partition is committed, since that does not involve the log (D5).
func TestOffsetOfPartitionThatFailed(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		p.wrote("a", p0)
		p.offsets("g", p1, 1)
		b.logs.fail(p1, 0)
		p.commit()
		b.wantOffset("g", p1, 1)
		b.wantOutcome("a", committed, p0)
	})
}

// A restart discards a local producer's pending offsets. An external producer's stay pending if it can continue (D5).
func TestOffsetsAfterRestart(t *testing.T) {
	for _, how := range losses {
		eachKind(t, func(b *fixture, p *producer) {
			p.mustInit()
			p.wrote("a", p0)
			p.offsets("g", p2, 7)
			b.restart(how)
			b.wantPending("g", p2, map[bool]string{true: "x", false: ""}[!p.local && how.clean])
			b.wantOffset("g", p2, -1)
			p.mustInit()
			b.wantPending("g", p2, "")
			kit.Advance(time.Minute)
			b.wantOffset("g", p2, -1)
		})
	}
}

// An external transaction that survives a restart keeps its offsets or cannot commit. It never commits without them (D5).
func TestOffsetsOutliveTheProcess(t *testing.T) {
	for _, how := range losses {
		for _, records := range []bool{false, true} {
			bubble(t, func(b *fixture) {
				p := b.external("x").mustInit()
				if records {
					p.wrote("a", p0)
				}
				p.offsets("g", p2, 7)
				b.restart(how)
				if err := p.end(true); err == nil {
					b.wantOffset("g", p2, 7)
				} else {
					kit.Is(b, err, kafka.ErrTxnAborted)
					p.abort()
					b.wantOffset("g", p2, -1)
				}
			})
		}
	}
}
