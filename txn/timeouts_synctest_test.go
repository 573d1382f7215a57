package txn

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/testkit"
)

// D4: a transaction is aborted when its timeout has passed since it began, and not a tick before, whatever it has done
// meanwhile. The epoch rises: its batches that come late are refused, a commit of it is told that it was aborted, an
// abort is answered, with the epoch that goes on.
func TestTimeout(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		b.advance(time.Hour) // only what is open takes time
		p.wrote("a", p0)
		b.advance(timeout / 2)
		p.wrote("a", p0, p1)
		p.offsets("g", p2, 7)
		b.advance(timeout/2 - moment)
		b.wantState("x", Ongoing, p.now)
		b.wantOutcome("a", open, p0, p1)
		b.wantPending("g", p2, "x")
		b.advance(2 * moment)
		b.wantState("x", PrepareAbort, p.now.later(1))
		b.wantOutcome("a", aborted, p0, p1)
		b.wantPending("g", p2, "")
		b.wantOffset("g", p2, -1)
		if n := b.decided.Load(); n != 1 {
			b.Fatalf("those who wait for offsets were told %d times", n)
		}
		is(b, b.logs.append(p0, p.now, "late"), kafka.ErrFenced)
		old := p.now
		for _, wait := range []time.Duration{0, 2 * finishAfter} {
			b.advance(wait)
			is(b, p.add(p2), kafka.ErrTxnAborted)
			is(b, p.offset("g", p2, 7), kafka.ErrTxnAborted)
			is(b, p.end(true), kafka.ErrTxnAborted)
			b.wantMarkers(p2)
		}
		b.wantState("x", CompleteAbort, old.later(1))
		p.abort()
		if p.now != old.later(1) {
			b.Fatalf("%v after %v", p.now, old)
		}
		p.wrote("b", p0, p1)
		p.offsets("g", p2, 8)
		b.advance(timeout - moment)
		p.commit()
		b.wantOutcome("b", committed, p0, p1)
		b.wantOffset("g", p2, 8)
		b.advance(2 * timeout)
		b.wantState("x", CompleteCommit, p.now)
	})
}

// Each transaction has its own time: what is left of the last one's is not the next one's.
func TestTimeoutOfTheNext(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		for i := range 4 {
			p.wrote("a", p0)
			b.advance(timeout - moment)
			b.wantState("x", Ongoing, p.now)
			testkit.Check(b, p.end(i%2 == 0))
		}
		p.timeout = time.Second
		p.mustInit()
		p.wrote("b", p0)
		b.advance(time.Second - moment)
		b.wantState("x", Ongoing, p.now)
		b.advance(2 * moment)
		b.wantOutcome("b", aborted, p0)
	})
}

// D4: a commit that waits for the disk when the time is up is told so, and is no commit: the transaction is aborted.
// One that has waited for less is.
func TestTimeoutWhileACommitWaits(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		p.wrote("a", p0, p1)
		letGo := b.logs.hold(p1)
		done := make(chan error)
		go func() { done <- p.end(true) }()
		b.advance(timeout - moment)
		b.wantOutcome("a", open, p0, p1)
		letGo()
		testkit.Check(b, <-done)
		b.wantOutcome("a", committed, p0, p1)
		b.advance(2 * finishAfter)
		p.wrote("b", p0, p1)
		old := p.now
		letGo = b.logs.hold(p1)
		go func() { done <- p.end(true) }()
		b.advance(timeout + 2*moment)
		err := <-done
		is(b, err, kafka.ErrTimeout)
		if errors.Is(err, context.Canceled) {
			b.Fatal(err) // nobody has cancelled anything
		}
		b.wantOutcome("b", aborted, p0, p1)
		b.wantState("x", PrepareAbort, old.later(1))
		letGo()
		is(b, p.end(true), kafka.ErrTxnAborted)
		p.abort()
		p.wrote("c", p0, p1)
		p.commit()
		b.wantOutcome("c", committed, p0, p1)
	})
}

// D4: an End at the very tick at which the time is up has one of two answers, and the records have its outcome.
func TestTimeoutRacesEnd(t *testing.T) {
	bubble(t, func(b *fixture) {
		saw := map[bool]int{}
		for i := range 300 {
			for _, p := range []*producer{b.local("x"), b.remote("y"), b.remote("z").keepingEpoch()} {
				p.mustInit()
				value := p.id + time.Duration(i).String()
				p.wrote(value, p0, p1)
				time.Sleep(timeout + moment/2*time.Duration(i%3-1))
				err := p.end(true)
				b.advance(0)
				saw[err == nil]++
				if err == nil {
					b.wantOutcome(value, committed, p0, p1)
				} else {
					if !errors.Is(err, kafka.ErrTimeout) {
						is(b, err, kafka.ErrTxnAborted)
					}
					b.advance(moment)
					b.wantOutcome(value, aborted, p0, p1)
					p.abort()
				}
				p.wrote(value+"next", p0)
				p.commit()
			}
			b.logs.at(p0, func(l *fakeLog) { l.entries, l.durable = nil, 0 })
			b.logs.at(p1, func(l *fakeLog) { l.entries, l.durable = nil, 0 })
		}
		if saw[true] == 0 || saw[false] == 0 {
			b.Fatal(saw)
		}
	})
}

// D4: a transaction whose time is up while the store is down is aborted when it works again, and nothing is decided
// before. Its producer may come first: then it has been committed, or it is told so, as ever.
func TestTimeoutWhileTheStoreIsDown(t *testing.T) {
	for _, commits := range []bool{false, true} {
		eachKind(t, func(b *fixture, p *producer) {
			p.mustInit()
			p.wrote("a", p0, p1)
			p.offsets("g", p2, 7)
			b.advance(timeout / 2)
			b.failStore()
			is(b, p.end(true), kafka.ErrMetaFailed)
			b.advance(time.Hour)
			b.wantOutcome("a", open, p0, p1)
			b.wantPending("g", p2, "x")
			b.repairStore()
			want := aborted
			if commits && p.end(true) == nil {
				want = committed
			}
			b.advance(2 * time.Second)
			b.wantOutcome("a", want, p0, p1)
			b.wantPending("g", p2, "")
			if want == aborted {
				is(b, p.end(true), kafka.ErrTxnAborted)
				p.abort()
			}
			p.wrote("b", p0)
			p.commit()
		})
	}
}

// D4: a failure of the store that is over before the time is up takes nothing of it, and adds nothing.
func TestTimeoutIsLongerThanTheStoresFailure(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		p.wrote("a", p0)
		b.advance(timeout / 4)
		b.failStore()
		is(b, p.end(true), kafka.ErrMetaFailed)
		b.advance(timeout / 4)
		b.repairStore()
		b.advance(timeout/2 - moment)
		b.wantState("x", Ongoing, p.now)
		b.advance(2 * moment)
		b.wantOutcome("a", aborted, p0)
	})
}

// D4: the time is up, and the marker of the transaction before is not durable yet, since a log hangs: a moment later it
// is aborted all the same.
func TestTimeoutBehindAMarker(t *testing.T) {
	bubble(t, func(b *fixture) {
		p := b.local("x").mustInit()
		p.wrote("a", p0)
		p.commit()
		letGo := b.logs.hold(p0)
		p.wrote("b", p1)
		b.advance(timeout + 3*finishAfter)
		b.wantOutcome("b", aborted, p1)
		letGo()
		b.advance(maxBackoff)
		b.wantOutcome("a", committed, p0)
	})
}

// D4: a timeout whose decision cannot be marked in one partition is marked there later; the producer is told meanwhile.
func TestTimeoutCannotBeMarked(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		p.wrote("a", p0, p1)
		b.logs.setHook(func(step string) error {
			if strings.HasPrefix(step, "mark ") {
				return kafka.ErrPartitionFailed
			}
			return nil
		})
		b.advance(timeout + moment)
		is(b, p.end(true), kafka.ErrTxnAborted)
		p.abort()
		is(b, p.add(p0), kafka.ErrConcurrentTxns)
		b.logs.setHook(nil)
		p.wrote("b", p0)
		b.wantOutcome("a", aborted, p0, p1)
	})
}
