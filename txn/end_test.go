package txn

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A trace records the operations on the store and the logs in order. Concurrent waits for logs are sorted.
type trace struct {
	mu    sync.Mutex
	steps []string
}

func (b *fixture) trace() *trace {
	tr := &trace{}
	b.disk.OnOp(func(op vfs.Op) {
		switch op.Kind {
		case vfs.OpWrite:
			tr.add("store write")
		case vfs.OpSync:
			tr.add("store sync")
		}
	})
	b.logs.setHook(func(step string) error {
		for n := range int32(3) {
			step = strings.ReplaceAll(step, fmt.Sprint(part(n)), fmt.Sprintf("p%d", n))
		}
		tr.add(step)
		return nil
	})
	return tr
}

func (tr *trace) add(step string) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	if n := len(tr.steps); n > 0 && step == tr.steps[n-1] && strings.HasPrefix(step, "store") {
		return // the number of pieces is up to the store
	}
	tr.steps = append(tr.steps, step)
}

// took returns the steps since the last call.
func (tr *trace) took() string {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	steps := tr.steps
	tr.steps = nil
	for i := 0; i < len(steps); {
		j := i
		for j < len(steps) && strings.HasPrefix(steps[j], "durable") {
			j++
		}
		slices.Sort(steps[i:j])
		i = j + 1
	}
	return strings.Join(steps, "\n")
}

// A commit over three partitions with offsets syncs the data, syncs the decision, then writes the markers. It completes
// with the next transaction or later (D2).
func TestOrder(t *testing.T) {
	for _, tc := range []struct {
		name                                 string
		make                                 func(b *fixture) *producer
		begin, commit, begin2, abort, finish string
	}{
		{
			name: "local", make: func(b *fixture) *producer { return b.local("x") },
			begin: `append p0 producer 0 epoch 0
append p1 producer 0 epoch 0
append p2 producer 0 epoch 0`,
			commit: `durable p0 1
durable p1 1
durable p2 1
store write
store sync
mark p0 producer 0 epoch 0 commit=true as 1
mark p1 producer 0 epoch 0 commit=true as 1
mark p2 producer 0 epoch 0 commit=true as 1`,
			begin2: `append p1 producer 0 epoch 1`,
			abort: `durable p0 2
durable p1 2
durable p2 2
store write
store sync
mark p1 producer 0 epoch 1 commit=false as 2`,
			finish: `durable p1 4`, // what it writes to the store is written with the next
		}, {
			name: "remote", make: func(b *fixture) *producer { return b.external("x") },
			begin: `store write
store sync
append p0 producer 0 epoch 0
append p1 producer 0 epoch 0
append p2 producer 0 epoch 0
store write
store sync`, // its offsets
			commit: `durable p0 1
durable p1 1
durable p2 1
store write
store sync
mark p0 producer 0 epoch 0 commit=true as 1
mark p1 producer 0 epoch 0 commit=true as 1
mark p2 producer 0 epoch 0 commit=true as 1`,
			begin2: `durable p0 2
durable p1 2
durable p2 2
store write
store sync
append p1 producer 0 epoch 1`,
			abort: `store write
store sync
mark p1 producer 0 epoch 1 commit=false as 2`,
			finish: `durable p1 4`, // what it writes to the store is written with the next
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			bubble(t, func(b *fixture) {
				p := tc.make(b).mustInit()
				tr := b.trace()
				took := func(what, want string) {
					b.Helper()
					kit.Advance(0)
					if got := tr.took(); got != want {
						b.Errorf("%s:\n%s\nwant:\n%s", what, got, want)
					}
				}
				p.wrote("a", p0, p1, p2)
				p.offsets("g", p2, 7)
				took("begin", tc.begin)
				p.commit()
				took("commit", tc.commit)
				p.wrote("b", p1)
				took("the next", tc.begin2)
				p.abort()
				took("abort", tc.abort)
				kit.Advance(finishAfter)
				took("finish", tc.finish)
				b.disk.OnOp(nil)
			})
		})
	}
}

// No marker is written while any log is unsynced, or if a sync fails. Neither partition has an outcome then (D2).
func TestNoMarkerBeforeData(t *testing.T) {
	for _, last := range []meta.PartitionID{p0, p1, p2} {
		eachKind(t, func(b *fixture, p *producer) {
			p.mustInit()
			p.wrote("a", p0, p1, p2)
			p.offsets("g", p2, 7)
			b.logs.hold(last)
			done := make(chan error)
			go func() { done <- p.end(true) }()
			kit.Advance(timeout / 2)
			before, _, err := b.store.Txn("x")
			kit.Check(b, err)
			if State(before.State).prepared() {
				b.Fatal("decided")
			}
			b.logs.fail(last, 0)
			kit.Is(b, <-done, kafka.ErrTxnAborted)
			b.logs.reopen(b.c, last, b.epoch)
			b.wantOffset("g", p2, -1)
			for _, x := range []meta.PartitionID{p0, p1, p2} {
				b.wantMarkers(x)
			}
			kit.Advance(timeout)
			for v, o := range b.agrees() {
				if o != aborted {
					b.Fatal(v, o)
				}
			}
		})
	}
}

// The decision and its offsets are durable before each marker, so a power loss at that point changes nothing (D2).
func TestDecisionIsDurableBeforeMarkers(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		for i, commit := range []bool{true, false, true} {
			p.wrote("a", p0, p1)
			p.offsets("g", p2, int64(i))
			prod, marks := p.now, 0
			b.logs.setHook(func(step string) error {
				if !strings.HasPrefix(step, "mark ") {
					return nil
				}
				marks++
				s := kit.Must(meta.Open(meta.Options{FS: b.disk.Cut(vfs.Cut{}), Dir: "/meta"}))(b)
				defer s.Close()
				r, _, err := s.Txn("x")
				kit.Check(b, err)
				if !State(r.State).prepared() || r.Last.ProducerID != prod.ID || r.Last.Epoch != prod.Epoch ||
					r.Last.Commit != commit {
					b.Errorf("%s: the store has %+v", step, r)
				}
				if o, _, err := s.Offset(p2, "g"); err != nil || commit && o.Offset != int64(i) || !commit && o.Offset == int64(i) {
					b.Errorf("%s: the store has offset %d, %v", step, o.Offset, err)
				}
				return nil
			})
			kit.Check(b, p.end(commit))
			b.logs.setHook(nil)
			if marks != 2 {
				b.Fatalf("%d markers", marks)
			}
		}
	})
}

// A commit needs an open transaction, and so does an abort in older protocols. Otherwise an empty abort only bumps the
// epoch. A repeated End gets the same response, the opposite End is refused, and neither changes anything.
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
			kit.Check(b, p.end(commit))
			if p.now != want {
				b.Fatalf("%v after %v", p.now, old)
			}
			for _, wait := range []time.Duration{0, time.Hour} { // also when it is finished
				kit.Advance(wait)
				for range 2 {
					next, err := p.endAs(old, commit)
					kit.Check(b, err)
					if next != want {
						b.Fatalf("%v, the answer was %v", next, want)
					}
					_, err = p.endAs(old, !commit)
					kind := kafka.ErrInvalidTxnState
					if commit || p.keep {
						kit.Is(b, err, kind)
					} else {
						kit.Is(b, err, kafka.ErrTxnAborted) // what a commit is told of a transaction that was aborted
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
		kit.Is(p.b, err, kafka.ErrInvalidTxnState)
		return
	}
	kit.Check(p.b, err)
	if next != p.now.later(1) {
		p.b.Fatalf("%v after %v", next, p.now)
	}
	p.now = next
}

// A transaction without partitions ends like any other.
func TestEndOfNothing(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		kit.Check(b, p.add())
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

// A late End does not affect the next transaction. Older protocols keep the epoch and cannot tell the two apart, so
// there it ends the next one (D4).
func TestEndComesLate(t *testing.T) {
	for _, first := range []bool{true, false} {
		for _, late := range []bool{true, false} {
			eachKind(t, func(b *fixture, p *producer) {
				p.mustInit()
				p.wrote("a", p0)
				old := p.now
				kit.Check(b, p.end(first))
				p.wrote("b", p0, p1)
				p.offsets("g", p2, 1)
				next, err := p.endAs(old, late)
				if p.keep {
					kit.Check(b, err)
					b.wantOutcome("b", map[bool]outcome{true: committed, false: aborted}[late], p0, p1)
					return
				}
				switch { // the original response, or a refusal
				case first == late && (err != nil || next != p.now):
					b.Fatal(next, err)
				case first && !late:
					kit.Is(b, err, kafka.ErrInvalidTxnState)
				case !first && late:
					kit.Is(b, err, kafka.ErrTxnAborted)
				}
				kit.Is(b, b.logs.append(p0, old, "late"), kafka.ErrFenced)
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

// A late abort of an empty transaction does not affect the next one (D4).
func TestEndOfNothingComesLate(t *testing.T) {
	bubble(t, func(b *fixture) {
		p := b.external("x").mustInit()
		first := p.now
		p.abort() // sent twice
		p.wrote("a", p0, p1)
		_, _ = p.endAs(first, false) // the other
		p.commit()
		b.wantOutcome("a", committed, p0, p1)
	})
}

// A context that ends before the decision leaves the transaction open. It can still be committed.
func TestCommitIsCancelled(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		p.wrote("a", p0, p1)
		letGo := b.logs.hold(p1)
		ctx, cancel := context.WithTimeout(bg, time.Second)
		defer cancel()
		_, err := b.c.End(ctx, EndRequest{ID: "x", Producer: p.now, Commit: true, KeepEpoch: p.keep})
		kit.Is(b, err, context.DeadlineExceeded)
		b.wantState("x", Ongoing, p.now)
		b.wantMarkers(p0)
		letGo()
		p.commit()
		b.wantOutcome("a", committed, p0, p1)
	})
}

// If a log fails after the transaction wrote to it, records may be missing. Every commit is refused, and only an abort
// is possible (D1).
func TestLogWasReopened(t *testing.T) {
	for _, asked := range []bool{false, true} { // while it was offline
		eachKind(t, func(b *fixture, p *producer) {
			p.mustInit()
			p.wrote("a", p0, p1)
			b.logs.fail(p0, 0)
			if asked {
				kit.Is(b, p.end(true), kafka.ErrTxnAborted)
			}
			b.logs.reopen(b.c, p0, b.epoch)
			for range 2 {
				kit.Check(b, p.add(p0))
				kit.Is(b, p.end(true), kafka.ErrTxnAborted)
			}
			kit.Advance(time.Second)
			b.wantMarkers(p1)
			p.abort()
			b.wantOutcome("a", aborted, p1)
			p.wrote("b", p0, p1)
			p.commit()
			b.wantOutcome("b", committed, p0, p1)
		})
	}
}

// A failed sync of the transaction's records is not retried, because a second attempt could falsely succeed (D1, F4).
func TestCommitIsNotTriedAgain(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		p.wrote("a", p0, p1)
		b.logs.setHook(func(step string) error {
			if strings.HasPrefix(step, "durable ") {
				return kafka.ErrPartitionFailed
			}
			return nil
		})
		kit.Is(b, p.end(true), kafka.ErrTxnAborted)
		b.logs.setHook(nil)
		kit.Is(b, p.end(true), kafka.ErrTxnAborted)
		p.abort()
		b.wantOutcome("a", aborted, p0, p1)
		p.wrote("b", p0)
		p.commit()
		b.wantOutcome("b", committed, p0)
	})
}

// An external transaction that survived a restart cannot commit if one of its partitions fails afterwards (D1).
func TestLogWasReopenedSinceTheRestart(t *testing.T) {
	for _, again := range []bool{false, true} {
		bubble(t, func(b *fixture) {
			p := b.external("x").mustInit()
			p.wrote("a", p0, p1)
			b.restart(inOrder)
			if again {
				p.wrote("b", p0)
			} else {
				kit.Check(b, b.logs.append(p0, p.now, "b"))
			}
			b.logs.fail(p0, 0)
			b.logs.reopen(b.c, p0, b.epoch)
			kit.Is(b, p.end(true), kafka.ErrTxnAborted)
			p.abort()
			b.wantOutcome("a", aborted, p1)
		})
	}
}

// An external transaction cannot commit after a power loss took its acknowledged records (D1).
func TestRecordsAreLostWithThePower(t *testing.T) {
	bubble(t, func(b *fixture) {
		p := b.external("x").mustInit()
		p.wrote("a", p0, p1)
		b.restart(power)
		if err := p.end(true); err == nil && len(b.logs.outcomes(p0)) == 0 {
			b.Fatal("a transaction was committed whose records are gone")
		}
	})
}
