package txn

import (
	"context"
	"math"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/testkit"
)

// storeEpoch puts an id into the store as it would be with this epoch.
func (b *fixture) storeEpoch(id string, epoch int16) Producer {
	b.Helper()
	b.local(id).mustInit()
	r, _, err := b.store.Txn(id)
	testkit.Check(b, err)
	r.Epoch = epoch
	batch := b.store.NewBatch()
	testkit.Check(b, batch.SetTxn(id, r))
	testkit.Check(b, batch.Commit(true))
	b.restart(unclean)
	return Producer{r.ProducerID, epoch}
}

// D4: the last epoch of a producer id is its marker's. What comes after that has another producer id, and what is late
// is refused as ever.
func TestEpochsRunOut(t *testing.T) {
	for _, commit := range []bool{true, false} {
		bubble(t, func(b *fixture) {
			last := b.storeEpoch("x", math.MaxInt16-2)
			p := b.local("x").mustInit()
			if p.now != last.later(1) {
				b.Fatalf("%v after %v", p.now, last)
			}
			old := p.now // epoch 32766
			p.wrote("a", p0, p1)
			p.offsets("g", p2, 7)
			testkit.Check(b, p.end(commit))
			b.wantMarkers(p0, Producer{old.ID, math.MaxInt16}.String()+
				map[bool]string{true: " commit=true", false: " commit=false"}[commit])
			if p.now.ID == old.ID || p.now.Epoch != 0 {
				b.Fatalf("%v after %v", p.now, old)
			}
			next, err := p.endAs(old, commit)
			if testkit.Check(b, err); next != p.now {
				b.Fatalf("%v, the answer was %v", next, p.now)
			}
			is(b, b.logs.append(p0, old, "late"), kafka.ErrFenced)
			stale := *p
			stale.now = old
			if stale.add(p0) == nil {
				b.Fatal("an old producer id goes on")
			}
			p.wrote("b", p0)
			b.wantState("x", Ongoing, p.now)
			p.commit()
			b.wantOutcome("b", committed, p0)
			b.wantOutcome("a", map[bool]outcome{true: committed, false: aborted}[commit], p0, p1)
			b.wantOffset("g", p2, map[bool]int64{true: 7, false: -1}[commit])
			p.mustInit()
			is(b, p.initAs(&old), kafka.ErrFenced)
		})
	}
}

// The same by a timeout, by the next instance, and when the process ends before the markers are written.
func TestEpochsRunOutOtherwise(t *testing.T) {
	for name, end := range map[string]func(p *producer){
		"timeout": func(p *producer) { p.b.advance(timeout + moment); p.abort() },
		"init":    func(p *producer) { p.mustInit() },
		"restart": func(p *producer) {
			p.b.logs.setHook(func(string) error { return kafka.ErrPartitionFailed })
			testkit.Check(p.b, p.end(false))
			p.b.restart(power)
			p.mustInit()
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(b *fixture) {
				b.storeEpoch("x", math.MaxInt16-2)
				p := b.local("x").mustInit()
				old := p.now
				p.wrote("a", p0)
				testkit.Check(b, b.logs.hookless(func() error {
					life, _ := b.logs.Log(p0)
					return life.WaitDurable(bg, life.EndOffset())
				}))
				end(p)
				b.wantOutcome("a", aborted, p0)
				if p.now.ID == old.ID {
					b.Fatalf("%v after %v", p.now, old)
				}
				is(b, b.logs.append(p0, old, "late"), kafka.ErrFenced)
			})
		})
	}
}

// hookless runs fn; it is a step of the test and not of the coordinator.
func (f *fakeLogs) hookless(fn func() error) error {
	f.mu.Lock()
	hook := f.hook
	f.mu.Unlock()
	f.setHook(nil)
	defer f.setHook(hook)
	return fn()
}

// An Init takes another producer id when the next epoch would be the last one, which is a marker's.
func TestEpochsRunOutOfInit(t *testing.T) {
	for epoch, same := range map[int16]bool{
		math.MaxInt16 - 3: true, math.MaxInt16 - 2: true, math.MaxInt16 - 1: false, math.MaxInt16: false,
	} {
		bubble(t, func(b *fixture) {
			last := b.storeEpoch("x", epoch)
			p := b.remote("x").keepingEpoch().mustInit()
			if same && p.now != last.later(1) || !same && (p.now.ID == last.ID || p.now.Epoch != 0) {
				b.Fatalf("%v after %v", p.now, last)
			}
		})
	}
}

// ids lists those that are there.
func (b *fixture) ids() (ids []string) {
	b.Helper()
	ds, err := b.c.List()
	testkit.Check(b, err)
	for _, d := range ds {
		ids = append(ids, d.ID)
	}
	return ids
}

func (b *fixture) expire(left bool, want ...string) {
	b.Helper()
	got, err := b.c.Expire(context.Background())
	testkit.Check(b, err)
	if got != left {
		b.Fatalf("left %v, want %v", got, left)
	}
	if got := b.ids(); len(got) != len(want) {
		b.Fatalf("%q, want %q", got, want)
	}
}

// An id that nobody has used for Expiry is forgotten, and not a moment before: a transaction is a use. One that a
// local producer has is not, nor one with a transaction.
func TestExpire(t *testing.T) {
	bubble(t, func(b *fixture) {
		b.expire(false)
		idle, used := b.remote("idle").mustInit(), b.remote("used").mustInit()
		b.advance(Expiry / 2)
		used.wrote("a", p0)
		used.commit()
		b.advance(Expiry / 2)
		b.expire(true, "idle", "used")
		b.advance(moment)
		b.expire(true, "used")
		is(b, idle.add(p0), kafka.ErrUnknownTxnID)
		is(b, idle.end(true), kafka.ErrUnknownTxnID)
		_, err := b.c.Describe("idle")
		is(b, err, kafka.ErrUnknownTxnID)
		b.advance(Expiry/2 + 2*finishAfter)
		b.expire(false)
		b.restart(power)
		if ids := b.ids(); len(ids) > 0 {
			b.Fatal(ids)
		}
		was := idle.now
		idle.mustInit()
		if idle.now.ID == was.ID {
			b.Fatalf("%v after %v", idle.now, was)
		}
	})
}

// One that a local producer has stays, and whoever looks for old ids is told to look again.
func TestExpireInUse(t *testing.T) {
	bubble(t, func(b *fixture) {
		p := b.local("x").mustInit()
		b.advance(Expiry + moment)
		b.expire(true, "x")
		p.wrote("a", p0)
		b.expire(true, "x")
		p.commit()
		b.advance(Expiry + 2*finishAfter)
		b.expire(true, "x")
		testkit.Check(b, p.leave())
		b.expire(false)
	})
}

// One with a transaction stays, also if that has only offsets so far, of which nothing is written yet; and they are
// released when it ends.
func TestExpireWithOffsets(t *testing.T) {
	bubble(t, func(b *fixture) {
		p := b.remote("x").mustInit()
		b.advance(Expiry + moment)
		p.offsets("g", p2, 7)
		if _, err := b.c.Expire(context.Background()); err != nil {
			b.Fatal(err)
		}
		b.wantPending("g", p2, "x")
		p.commit()
		b.wantOffset("g", p2, 7)
		b.wantPending("g", p2, "")
	})
}

// A failure of the store while an id expires is no harm, whether it has gone or not.
func TestExpireInDoubt(t *testing.T) {
	for _, h := range hows {
		bubble(t, func(b *fixture) {
			p := b.remote("x").mustInit()
			was := p.now
			b.advance(Expiry + moment)
			b.failNextWrite(h, func() error { _, err := b.c.Expire(context.Background()); return err })
			b.repairStore()
			err := p.add(p0)
			if h.landed {
				is(b, err, kafka.ErrUnknownTxnID)
				p.mustInit()
				if p.now.ID == was.ID {
					b.Fatal(p.now)
				}
			} else {
				testkit.Check(b, err)
			}
			p.wrote("a", p0)
			p.commit()
			b.wantOutcome("a", committed, p0)
		})
	}
}

// Whoever leaves has its transaction aborted, also twice; the id stays for the next, whose epoch is another.
func TestLeave(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		p.wrote("a", p0)
		b.logs.setHook(func(string) error { return kafka.ErrPartitionFailed })
		testkit.Check(b, p.leave()) // the marker comes later
		b.logs.setHook(nil)
		q := *p
		if err := p.leave(); err != nil { // its epoch is not current any more
			is(b, err, kafka.ErrTxnAborted)
		}
		b.advance(maxBackoff)
		b.wantOutcome("a", aborted, p0)
		p.mustInit()
		if p.now.Epoch <= q.now.Epoch {
			b.Fatal(p.now)
		}
		testkit.Check(b, p.leave())
		testkit.Check(b, p.leave())
		is(b, q.leave(), kafka.ErrFenced)
		p.wrote("b", p0)
		p.commit()
	})
}

// F1: Close aborts what local producers have open, leaves what remote ones have, and finishes what has been decided.
// After it every call is refused.
func TestClose(t *testing.T) {
	bubble(t, func(b *fixture) {
		n, f, d := b.local("n").mustInit(), b.remote("f").mustInit(), b.local("d").mustInit()
		n.wrote("n", p0)
		n.offsets("g", p2, 1)
		f.wrote("f", p0, p1)
		f.offsets("g", p2, 1)
		d.wrote("d", p1)
		d.commit()
		b.c.Close(bg)
		b.wantOutcome("n", aborted, p0)
		b.wantOutcome("f", open, p0, p1)
		for _, p := range []*producer{n, f, d} {
			is(b, p.add(p0), kafka.ErrClosed)
			is(b, p.offset("g", p2, 1), kafka.ErrClosed)
			is(b, p.end(true), kafka.ErrClosed)
			is(b, p.leave(), kafka.ErrClosed)
			is(b, p.init(), kafka.ErrClosed)
		}
		b.c.Close(bg)
		b.advance(time.Hour)
		b.wantOutcome("f", open, p0, p1)
		states := map[string]State{}
		testkit.Check(b, b.store.Txns(func(id string, r meta.Txn) error {
			states[id] = State(r.State)
			return nil
		}))
		if states["n"] != CompleteAbort || states["f"] != Ongoing || states["d"] != CompleteCommit {
			b.Fatal(states)
		}
		b.restart(inOrder)
		f.commit()
		b.wantOutcome("f", committed, p0, p1)
	})
}

// F1: Close does not wait for a partition that is offline; the next start writes the marker.
func TestCloseWithoutMarker(t *testing.T) {
	bubble(t, func(b *fixture) {
		p := b.local("x").mustInit()
		p.wrote("a", p0, p1)
		b.logs.setHook(func(string) error { return kafka.ErrPartitionFailed })
		b.c.Close(bg)
		b.wantOutcome("a", open, p0, p1)
		b.restart(unclean)
		b.wantOutcome("a", aborted, p0, p1)
	})
}

// One that goes on when its id has been forgotten begins anew, and nobody else is taken for it.
func TestInitOfWhoWasForgotten(t *testing.T) {
	bubble(t, func(b *fixture) {
		first := b.local("first").mustInit() // the first of all producer ids
		p := b.remote("x").mustInit()
		old := p.now
		b.advance(Expiry + moment)
		b.expire(true, "first")
		testkit.Check(b, p.initAs(&old))
		if p.now.ID == old.ID || p.now.Epoch != 0 {
			b.Fatalf("%v after %v", p.now, old)
		}
		q := *p
		is(b, q.initAs(&first.now), kafka.ErrFenced)
		p.wrote("a", p0)
		p.commit()
		b.wantOutcome("a", committed, p0)
	})
}
