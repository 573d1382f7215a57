package txn

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/testkit"
)

// eachKind runs fn with a producer of each kind.
func eachKind(t *testing.T, fn func(b *fixture, p *producer)) {
	t.Helper()
	for name, make := range map[string]func(b *fixture) *producer{
		"local":               func(b *fixture) *producer { return b.local("x") },
		"remote":              func(b *fixture) *producer { return b.remote("x") },
		"remote, keeps epoch": func(b *fixture) *producer { return b.remote("x").keepingEpoch() },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(b *fixture) { fn(b, make(b)) })
		})
	}
}

// next is the producer after the end of a transaction of p.
func (p *producer) next() Producer {
	if p.keep {
		return p.now
	}
	return p.now.later(1)
}

// D4: every Init has an epoch of its own. It aborts what the instance before it has left open, with a marker that
// fences that one in the log, and refuses all that it still says.
func TestInit(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		first := p.now
		b.wantState("x", Empty, first)
		p.mustInit()
		if p.now != first.later(1) {
			b.Fatalf("%v", p.now)
		}
		p.wrote("a", p0, p1)
		p.offsets("g", p2, 7)
		old := *p
		p.mustInit()
		if p.now != old.now.later(2) { // one is the marker's
			b.Fatalf("%v after %v", p.now, old.now)
		}
		b.wantState("x", Empty, p.now)
		b.wantOutcome("a", aborted, p0, p1)
		b.wantMarkers(p0, old.now.later(1).String()+" commit=false")
		b.wantOffset("g", p2, -1)
		b.wantPending("g", p2, "")
		is(b, b.logs.append(p0, old.now, "late"), kafka.ErrFenced)
		is(b, old.add(p0), kafka.ErrFenced)
		is(b, old.offset("g", p2, 8), kafka.ErrFenced)
		is(b, old.end(true), kafka.ErrFenced)
		is(b, old.end(false), kafka.ErrFenced)
		is(b, old.leave(), kafka.ErrFenced)
		b.wantState("x", Empty, p.now)
		p.wrote("b", p0)
		p.commit()
		b.wantOutcome("b", committed, p0)
	})
}

// D4: an instance that goes on (KIP-360) says what it has. If that is current it gets the next epoch, and the same
// answer if it asks once more, having heard none; if it has been fenced it gets nothing.
func TestInitOfWhoGoesOn(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		first := p.now
		testkit.Check(b, p.initAs(&first))
		second := p.now
		if second != first.later(1) {
			b.Fatalf("%v", second)
		}
		testkit.Check(b, p.initAs(&first))
		if p.now != second {
			b.Fatalf("%v, the answer was %v", p.now, second)
		}
		testkit.Check(b, p.initAs(&second))
		if p.now != first.later(2) {
			b.Fatalf("%v", p.now)
		}
		is(b, p.initAs(&first), kafka.ErrFenced)
		is(b, p.initAs(&Producer{first.ID + 1, first.Epoch}), kafka.ErrFenced)
		is(b, p.initAs(&Producer{first.ID, first.Epoch + 9}), kafka.ErrFenced)
	})
}

// D4: one that has lost the answer to an End, and goes on, has the epoch that the answer would have told.
func TestInitOfWhoMissedTheEnd(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		if p.keep {
			return // its epoch is current
		}
		p.mustInit()
		p.wrote("a", p0)
		old := p.now
		p.commit()
		told := p.now
		testkit.Check(b, p.initAs(&old))
		if p.now != told {
			b.Fatalf("%v, want %v", p.now, told)
		}
		b.wantOutcome("a", committed, p0)
		p.wrote("b", p0)
		p.commit()
		b.wantOutcome("b", committed, p0)
		is(b, p.initAs(&old), kafka.ErrFenced)
	})
}

// D4: one that goes on with a transaction open has it aborted.
func TestInitOfWhoGoesOnWithATransaction(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		p.wrote("a", p0)
		was := p.now
		testkit.Check(b, p.initAs(&was))
		if p.now != was.later(2) {
			b.Fatalf("%v after %v", p.now, was)
		}
		b.wantOutcome("a", aborted, p0)
		b.wantState("x", Empty, p.now)
	})
}

// Timeouts have Kafka's limits.
func TestInitTimeouts(t *testing.T) {
	bubble(t, func(b *fixture) {
		for d, want := range map[time.Duration]error{
			time.Millisecond: nil, MaxTimeout: nil, time.Microsecond: kafka.ErrTxnTimeout, -time.Second: kafka.ErrTxnTimeout,
			MaxTimeout + 1: kafka.ErrTxnTimeout,
		} {
			p := b.local(d.String())
			p.timeout = d
			is(b, p.init(), want)
			if _, err := b.c.Describe(p.id); want != nil {
				is(b, err, kafka.ErrUnknownTxnID)
			}
		}
		p := b.local("default")
		p.timeout = 0
		p.mustInit()
		if d, err := b.c.Describe("default"); err != nil || d.Timeout != DefaultTimeout {
			b.Fatal(d, err)
		}
		is(b, b.local("").init(), kafka.ErrUnknownTxnID)
	})
}

// D4: whoever is not the one that may go on changes nothing: not of an id that was never there, nor one of another
// producer id, nor of an epoch that is to come.
func TestStrangers(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		other := b.remote("y").mustInit()
		ghost := b.local("nobody")
		ghost.now = other.now
		for range 2 { // the first call leaves nothing
			is(b, ghost.add(p0), kafka.ErrUnknownTxnID)
			is(b, ghost.add(p0), kafka.ErrProducerIDMapping)
			is(b, ghost.offset("g", p2, 1), kafka.ErrUnknownTxnID)
			is(b, ghost.end(true), kafka.ErrUnknownTxnID)
			is(b, ghost.leave(), kafka.ErrUnknownTxnID)
		}
		p.mustInit()
		p.wrote("a", p0)
		for _, who := range []Producer{other.now, p.now.later(1), p.now.later(-1), {p.now.ID + 5, p.now.Epoch}, {-1, -1}} {
			q := *p
			q.now = who
			is(b, q.add(p1), kafka.ErrFenced)
			is(b, q.offset("g", p2, 1), kafka.ErrFenced)
			is(b, q.end(true), kafka.ErrFenced)
			is(b, q.end(false), kafka.ErrFenced)
			is(b, q.leave(), kafka.ErrFenced)
		}
		b.wantState("x", Ongoing, p.now)
		b.wantPending("g", p2, "")
		b.wantMarkers(p1)
		p.commit()
		b.wantOutcome("a", committed, p0)
	})
}

// A commit needs a transaction; so does an abort of the older protocols, and else to abort what nothing has come to be
// part of only takes an epoch. The same End again has the same answer, one of the other kind is refused, and neither
// changes anything.
func TestEnd(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		for _, commit := range []bool{true, false} {
			p.endsNothing(commit)
		}
		for i, commit := range []bool{true, false, false, true} {
			value := string(rune('a' + i))
			p.wrote(value, p0, p1)
			old, want := p.now, p.next()
			testkit.Check(b, p.end(commit))
			if p.now != want {
				b.Fatalf("%v after %v", p.now, old)
			}
			for _, wait := range []time.Duration{0, time.Hour} { // also when it is finished
				b.advance(wait)
				for range 2 {
					next, err := p.endAs(old, commit)
					if testkit.Check(b, err); next != want {
						b.Fatalf("%v, the answer was %v", next, want)
					}
					_, err = p.endAs(old, !commit)
					if kind := kafka.ErrInvalidTxnState; commit || p.keep {
						is(b, err, kind)
					} else {
						is(b, err, kafka.ErrTxnAborted) // what a commit is told of a transaction that was aborted
					}
				}
			}
			if !p.keep { // there is none of this epoch yet
				p.endsNothing(commit)
				p.endsNothing(!commit)
			}
			b.wantOutcome(value, map[bool]outcome{true: committed, false: aborted}[commit], p0, p1)
			if n := len(b.markers(p0)); n != i+1 {
				b.Fatalf("%d markers of %d transactions", n, i+1)
			}
		}
	})
}

// endsNothing has the producer end a transaction that it has not begun.
func (p *producer) endsNothing(commit bool) {
	p.b.Helper()
	next, err := p.endAs(p.now, commit)
	if commit || p.keep {
		is(p.b, err, kafka.ErrInvalidTxnState)
		return
	}
	if testkit.Check(p.b, err); next != p.now.later(1) {
		p.b.Fatalf("%v after %v", next, p.now)
	}
	p.now = next
}

// A transaction without partitions ends like any other.
func TestEndOfNothing(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		testkit.Check(b, p.add())
		b.wantState("x", Ongoing, p.now)
		p.commit()
		p.offsets("g", p2, 3)
		p.commit()
		b.wantOffset("g", p2, 3)
		p.offsets("g", p2, 4)
		p.abort()
		b.wantOffset("g", p2, 3)
		b.wantMarkers(p0)
		b.wantMarkers(p2)
	})
}

// D4: an End that comes when the next transaction has begun leaves that one alone. Kafka's older protocols, whose epoch
// stays, cannot tell: there it ends the next one.
func TestEndComesLate(t *testing.T) {
	for _, first := range []bool{true, false} {
		for _, late := range []bool{true, false} {
			eachKind(t, func(b *fixture, p *producer) {
				p.mustInit()
				p.wrote("a", p0)
				old := p.now
				testkit.Check(b, p.end(first))
				p.wrote("b", p0, p1)
				p.offsets("g", p2, 1)
				next, err := p.endAs(old, late)
				if p.keep {
					testkit.Check(b, err)
					b.wantOutcome("b", map[bool]outcome{true: committed, false: aborted}[late], p0, p1)
					return
				}
				switch { // it is the answer that it had, or a refusal
				case first == late && (err != nil || next != p.now):
					b.Fatal(next, err)
				case first && !late:
					is(b, err, kafka.ErrInvalidTxnState)
				case !first && late:
					is(b, err, kafka.ErrTxnAborted)
				}
				is(b, b.logs.append(p0, old, "late"), kafka.ErrFenced)
				q := *p
				q.now = old
				if q.add(p2) == nil || q.offset("g", p2, 9) == nil {
					b.Fatal("a call of the transaction before became part of this one")
				}
				b.wantState("x", Ongoing, p.now)
				b.wantOutcome("b", open, p0, p1)
				p.commit()
				b.wantOutcome("b", committed, p0, p1)
				b.wantOffset("g", p2, 1)
				b.wantOutcome("a", map[bool]outcome{true: committed, false: aborted}[first], p0)
			})
		}
	}
}

// D4: so does an abort of nothing, which was sent before the next transaction began.
func TestEndOfNothingComesLate(t *testing.T) {
	bubble(t, func(b *fixture) {
		p := b.remote("x").mustInit()
		first := p.now
		p.abort() // sent twice
		p.wrote("a", p0, p1)
		_, _ = p.endAs(first, false) // the other
		p.commit()
		b.wantOutcome("a", committed, p0, p1)
	})
}
