package txn

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A transaction is aborted exactly one timeout after it began, regardless of activity. The epoch rises: late batches
// are refused, a commit reports the abort, and an abort returns the new epoch (D4).
func TestTimeout(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		kit.Advance(time.Hour) // only an open transaction can time out
		p.wrote("a", p0)
		kit.Advance(timeout / 2)
		p.wrote("a", p0, p1)
		p.offsets("g", p2, 7)
		kit.Advance(timeout/2 - moment)
		b.wantState("x", Ongoing, p.now)
		b.wantOutcome("a", open, p0, p1)
		b.wantPending("g", p2, "x")
		kit.Advance(2 * moment)
		b.wantState("x", PrepareAbort, p.now.later(1))
		b.wantOutcome("a", aborted, p0, p1)
		b.wantPending("g", p2, "")
		b.wantOffset("g", p2, -1)
		if n := b.decided.Load(); n != 1 {
			b.Fatalf("offset waiters were woken %d times", n)
		}
		kit.Is(b, b.logs.append(p0, p.now, "late"), kafka.ErrFenced)
		old := p.now
		for _, wait := range []time.Duration{0, 2 * finishAfter} {
			kit.Advance(wait)
			kit.Is(b, p.add(p2), kafka.ErrTxnAborted)
			kit.Is(b, p.offset("g", p2, 7), kafka.ErrTxnAborted)
			kit.Is(b, p.end(true), kafka.ErrTxnAborted)
			b.wantMarkers(p2)
		}
		b.wantState("x", CompleteAbort, old.later(1))
		p.abort()
		if p.now != old.later(1) {
			b.Fatalf("%v after %v", p.now, old)
		}
		p.wrote("b", p0, p1)
		p.offsets("g", p2, 8)
		kit.Advance(timeout - moment)
		p.commit()
		b.wantOutcome("b", committed, p0, p1)
		b.wantOffset("g", p2, 8)
		kit.Advance(2 * timeout)
		b.wantState("x", CompleteCommit, p.now)
	})
}

// Each transaction gets a full timeout of its own.
func TestTimeoutOfTheNext(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		for i := range 4 {
			p.wrote("a", p0)
			kit.Advance(timeout - moment)
			b.wantState("x", Ongoing, p.now)
			kit.Check(b, p.end(i%2 == 0))
		}
		p.timeout = time.Second
		p.mustInit()
		p.wrote("b", p0)
		kit.Advance(time.Second - moment)
		b.wantState("x", Ongoing, p.now)
		kit.Advance(2 * moment)
		b.wantOutcome("b", aborted, p0)
	})
}

// A commit that still waits for the disk at the timeout fails, and the transaction is aborted. A shorter wait succeeds
// (D4).
func TestTimeoutWhileACommitWaits(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		p.wrote("a", p0, p1)
		letGo := b.logs.hold(p1)
		done := make(chan error)
		go func() { done <- p.end(true) }()
		kit.Advance(timeout - moment)
		b.wantOutcome("a", open, p0, p1)
		letGo()
		kit.Check(b, <-done)
		b.wantOutcome("a", committed, p0, p1)
		kit.Advance(2 * finishAfter)
		p.wrote("b", p0, p1)
		old := p.now
		letGo = b.logs.hold(p1)
		go func() { done <- p.end(true) }()
		kit.Advance(timeout + 2*moment)
		err := <-done
		kit.Is(b, err, kafka.ErrTimeout)
		if errors.Is(err, context.Canceled) {
			b.Fatal(err) // no context was cancelled
		}
		b.wantOutcome("b", aborted, p0, p1)
		b.wantState("x", PrepareAbort, old.later(1))
		letGo()
		kit.Is(b, p.end(true), kafka.ErrTxnAborted)
		p.abort()
		p.wrote("c", p0, p1)
		p.commit()
		b.wantOutcome("c", committed, p0, p1)
	})
}

// An End at the exact tick of the timeout may win or lose. The records match its response (D4).
func TestTimeoutRacesEnd(t *testing.T) {
	bubble(t, func(b *fixture) {
		saw := map[bool]int{}
		for i := range 300 {
			for _, p := range []*producer{b.local("x"), b.external("y"), b.external("z").keepingEpoch()} {
				p.mustInit()
				value := p.id + time.Duration(i).String()
				p.wrote(value, p0, p1)
				time.Sleep(timeout + moment/2*time.Duration(i%3-1))
				err := p.end(true)
				kit.Advance(0)
				saw[err == nil]++
				if err == nil {
					b.wantOutcome(value, committed, p0, p1)
				} else {
					if !errors.Is(err, kafka.ErrTimeout) {
						kit.Is(b, err, kafka.ErrTxnAborted)
					}
					kit.Advance(moment)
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

// A transaction that times out while the store is down is aborted after the repair, not before. If its producer calls
// first, it commits or learns of the abort (D4).
func TestTimeoutWhileTheStoreIsDown(t *testing.T) {
	for _, commits := range []bool{false, true} {
		eachKind(t, func(b *fixture, p *producer) {
			p.mustInit()
			p.wrote("a", p0, p1)
			p.offsets("g", p2, 7)
			kit.Advance(timeout / 2)
			b.failStore()
			kit.Is(b, p.end(true), kafka.ErrMetaFailed)
			kit.Advance(time.Hour)
			b.wantOutcome("a", open, p0, p1)
			b.wantPending("g", p2, "x")
			b.repairStore()
			want := aborted
			if commits && p.end(true) == nil {
				want = committed
			}
			kit.Advance(2 * time.Second)
			b.wantOutcome("a", want, p0, p1)
			b.wantPending("g", p2, "")
			if want == aborted {
				kit.Is(b, p.end(true), kafka.ErrTxnAborted)
				p.abort()
			}
			p.wrote("b", p0)
			p.commit()
		})
	}
}

// A store failure that ends before the timeout does not move the timeout (D4).
func TestTimeoutIsLongerThanTheStoresFailure(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		p.wrote("a", p0)
		kit.Advance(timeout / 4)
		b.failStore()
		kit.Is(b, p.end(true), kafka.ErrMetaFailed)
		kit.Advance(timeout / 4)
		b.repairStore()
		kit.Advance(timeout/2 - moment)
		b.wantState("x", Ongoing, p.now)
		kit.Advance(2 * moment)
		b.wantOutcome("a", aborted, p0)
	})
}

// A timeout aborts after a short delay even if a hung log has not synced the previous transaction's marker (D4).
func TestTimeoutBehindAMarker(t *testing.T) {
	bubble(t, func(b *fixture) {
		p := b.local("x").mustInit()
		p.wrote("a", p0)
		p.commit()
		letGo := b.logs.hold(p0)
		p.wrote("b", p1)
		kit.Advance(timeout + 3*finishAfter)
		b.wantOutcome("b", aborted, p1)
		letGo()
		kit.Advance(kafka.StorageBackoff.Longest)
		b.wantOutcome("a", committed, p0)
	})
}

// If a timeout's abort marker cannot be written to one partition, it is written later. The producer learns of the abort
// meanwhile (D4).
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
		kit.Advance(timeout + moment)
		kit.Is(b, p.end(true), kafka.ErrTxnAborted)
		p.abort()
		kit.Is(b, p.add(p0), kafka.ErrConcurrentTxns)
		b.logs.setHook(nil)
		p.wrote("b", p0)
		b.wantOutcome("a", aborted, p0, p1)
	})
}
