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

// at puts an id into the store as it would be with this epoch.
func (b *bed) at(id string, epoch int16) Producer {
	b.Helper()
	b.native(id).began()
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
		bubble(t, func(b *bed) {
			last := b.at("x", math.MaxInt16-2)
			p := b.native("x").began()
			if p.now != last.later(1) {
				b.Fatalf("%v after %v", p.now, last)
			}
			old := p.now // epoch 32766
			p.wrote("a", p0, p1)
			p.offsets("g", p2, 7)
			testkit.Check(b, p.end(commit))
			b.marked(p0, Producer{old.ID, math.MaxInt16}.String()+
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
			b.state("x", Ongoing, p.now)
			p.commit()
			b.reads("b", committed, p0)
			b.reads("a", map[bool]outcome{true: committed, false: aborted}[commit], p0, p1)
			b.committedOffset("g", p2, map[bool]int64{true: 7, false: -1}[commit])
			p.began()
			is(b, p.initAs(&old), kafka.ErrFenced)
		})
	}
}

// The same by a timeout, by the next instance, and when the process ends before the markers are written.
func TestEpochsRunOutOtherwise(t *testing.T) {
	for name, end := range map[string]func(p *producer){
		"timeout": func(p *producer) { p.b.pass(timeout + moment); p.abort() },
		"init":    func(p *producer) { p.began() },
		"restart": func(p *producer) {
			p.b.logs.hooked(func(string) error { return kafka.ErrPartitionFailed })
			testkit.Check(p.b, p.end(false))
			p.b.restart(power)
			p.began()
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(b *bed) {
				b.at("x", math.MaxInt16-2)
				p := b.native("x").began()
				old := p.now
				p.wrote("a", p0)
				testkit.Check(b, b.logs.hookless(func() error {
					life, _ := b.logs.Log(p0)
					return life.WaitDurable(bg, life.EndOffset())
				}))
				end(p)
				b.reads("a", aborted, p0)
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
	f.hooked(nil)
	defer f.hooked(hook)
	return fn()
}

// An Init takes another producer id when the next epoch would be the last one, which is a marker's.
func TestEpochsRunOutOfInit(t *testing.T) {
	for epoch, same := range map[int16]bool{
		math.MaxInt16 - 3: true, math.MaxInt16 - 2: true, math.MaxInt16 - 1: false, math.MaxInt16: false,
	} {
		bubble(t, func(b *bed) {
			last := b.at("x", epoch)
			p := b.foreign("x").keeping().began()
			if same && p.now != last.later(1) || !same && (p.now.ID == last.ID || p.now.Epoch != 0) {
				b.Fatalf("%v after %v", p.now, last)
			}
		})
	}
}

// ids lists those that are there.
func (b *bed) ids() (ids []string) {
	b.Helper()
	ds, err := b.c.List()
	testkit.Check(b, err)
	for _, d := range ds {
		ids = append(ids, d.ID)
	}
	return ids
}

func (b *bed) expire(left bool, want ...string) {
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
// native producer has is not, nor one with a transaction.
func TestExpire(t *testing.T) {
	bubble(t, func(b *bed) {
		b.expire(false)
		idle, used := b.foreign("idle").began(), b.foreign("used").began()
		b.pass(Expiry / 2)
		used.wrote("a", p0)
		used.commit()
		b.pass(Expiry / 2)
		b.expire(true, "idle", "used")
		b.pass(moment)
		b.expire(true, "used")
		is(b, idle.add(p0), kafka.ErrUnknownTxnID)
		is(b, idle.end(true), kafka.ErrUnknownTxnID)
		_, err := b.c.Describe("idle")
		is(b, err, kafka.ErrUnknownTxnID)
		b.pass(Expiry/2 + 2*finishAfter)
		b.expire(false)
		b.restart(power)
		if ids := b.ids(); len(ids) > 0 {
			b.Fatal(ids)
		}
		was := idle.now
		idle.began()
		if idle.now.ID == was.ID {
			b.Fatalf("%v after %v", idle.now, was)
		}
	})
}

// One that a native producer has stays, and whoever looks for old ids is told to look again.
func TestExpireInUse(t *testing.T) {
	bubble(t, func(b *bed) {
		p := b.native("x").began()
		b.pass(Expiry + moment)
		b.expire(true, "x")
		p.wrote("a", p0)
		b.expire(true, "x")
		p.commit()
		b.pass(Expiry + 2*finishAfter)
		b.expire(true, "x")
		testkit.Check(b, p.leave())
		b.expire(false)
	})
}

// One with a transaction stays, also if that has only offsets so far, of which nothing is written yet; and they are
// released when it ends.
func TestExpireWithOffsets(t *testing.T) {
	bubble(t, func(b *bed) {
		p := b.foreign("x").began()
		b.pass(Expiry + moment)
		p.offsets("g", p2, 7)
		if _, err := b.c.Expire(context.Background()); err != nil {
			b.Fatal(err)
		}
		b.pending("g", p2, "x")
		p.commit()
		b.committedOffset("g", p2, 7)
		b.pending("g", p2, "")
	})
}

// A failure of the store while an id expires is no harm, whether it has gone or not.
func TestExpireInDoubt(t *testing.T) {
	for _, h := range hows {
		bubble(t, func(b *bed) {
			p := b.foreign("x").began()
			was := p.now
			b.pass(Expiry + moment)
			b.unknown(h, func() error { _, err := b.c.Expire(context.Background()); return err })
			b.heal()
			err := p.add(p0)
			if h.landed {
				is(b, err, kafka.ErrUnknownTxnID)
				p.began()
				if p.now.ID == was.ID {
					b.Fatal(p.now)
				}
			} else {
				testkit.Check(b, err)
			}
			p.wrote("a", p0)
			p.commit()
			b.reads("a", committed, p0)
		})
	}
}

// Whoever leaves has its transaction aborted, also twice; the id stays for the next, whose epoch is another.
func TestLeave(t *testing.T) {
	each(t, func(b *bed, p *producer) {
		p.began()
		p.wrote("a", p0)
		b.logs.hooked(func(string) error { return kafka.ErrPartitionFailed })
		testkit.Check(b, p.leave()) // the marker comes later
		b.logs.hooked(nil)
		q := *p
		if err := p.leave(); err != nil { // its epoch is not current any more
			is(b, err, kafka.ErrTxnAborted)
		}
		b.pass(mostBackoff)
		b.reads("a", aborted, p0)
		p.began()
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

// F1: Close aborts what native producers have open, leaves what foreign ones have, and finishes what has been decided.
// After it every call is refused.
func TestClose(t *testing.T) {
	bubble(t, func(b *bed) {
		n, f, d := b.native("n").began(), b.foreign("f").began(), b.native("d").began()
		n.wrote("n", p0)
		n.offsets("g", p2, 1)
		f.wrote("f", p0, p1)
		f.offsets("g", p2, 1)
		d.wrote("d", p1)
		d.commit()
		b.c.Close(bg)
		b.reads("n", aborted, p0)
		b.reads("f", open, p0, p1)
		for _, p := range []*producer{n, f, d} {
			is(b, p.add(p0), kafka.ErrClosed)
			is(b, p.offset("g", p2, 1), kafka.ErrClosed)
			is(b, p.end(true), kafka.ErrClosed)
			is(b, p.leave(), kafka.ErrClosed)
			is(b, p.init(), kafka.ErrClosed)
		}
		b.c.Close(bg)
		b.pass(time.Hour)
		b.reads("f", open, p0, p1)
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
		b.reads("f", committed, p0, p1)
	})
}

// F1: Close does not wait for a partition that is offline; the next start writes the marker.
func TestCloseWithoutMarker(t *testing.T) {
	bubble(t, func(b *bed) {
		p := b.native("x").began()
		p.wrote("a", p0, p1)
		b.logs.hooked(func(string) error { return kafka.ErrPartitionFailed })
		b.c.Close(bg)
		b.reads("a", open, p0, p1)
		b.restart(unclean)
		b.reads("a", aborted, p0, p1)
	})
}

// One that goes on when its id has been forgotten begins anew, and nobody else is taken for it.
func TestInitOfWhoWasForgotten(t *testing.T) {
	bubble(t, func(b *bed) {
		first := b.native("first").began() // the first of all producer ids
		p := b.foreign("x").began()
		old := p.now
		b.pass(Expiry + moment)
		b.expire(true, "first")
		testkit.Check(b, p.initAs(&old))
		if p.now.ID == old.ID || p.now.Epoch != 0 {
			b.Fatalf("%v after %v", p.now, old)
		}
		q := *p
		is(b, q.initAs(&first.now), kafka.ErrFenced)
		p.wrote("a", p0)
		p.commit()
		b.reads("a", committed, p0)
	})
}
