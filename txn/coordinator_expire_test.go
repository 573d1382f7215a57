package txn

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// ids lists the known transactional ids.
func (b *fixture) ids() (ids []string) {
	b.Helper()
	ds := kit.Must(b.c.List())(b)
	for _, d := range ds {
		ids = append(ids, d.ID)
	}
	return ids
}

func (b *fixture) expire(left bool, want ...string) {
	b.Helper()
	got := kit.Must(b.c.Expire(context.Background()))(b)
	if got != left {
		b.Fatalf("left %v, want %v", got, left)
	}
	if got := b.ids(); len(got) != len(want) {
		b.Fatalf("%q, want %q", got, want)
	}
}

// An id expires after exactly Expiry without use; a transaction counts as use. It stays while it has a local producer
// or an open transaction.
func TestExpire(t *testing.T) {
	bubble(t, func(b *fixture) {
		b.expire(false)
		idle, used := b.external("idle").mustInit(), b.external("used").mustInit()
		kit.Advance(Expiry / 2)
		used.wrote("a", p0)
		used.commit()
		kit.Advance(Expiry / 2)
		b.expire(true, "idle", "used")
		kit.Advance(moment)
		b.expire(true, "used")
		kit.Is(b, idle.add(p0), kafka.ErrUnknownTxnID)
		kit.Is(b, idle.end(true), kafka.ErrUnknownTxnID)
		_, err := b.c.Describe("idle")
		kit.Is(b, err, kafka.ErrUnknownTxnID)
		kit.Advance(Expiry/2 + 2*finishAfter)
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

// Expire keeps an id that a local producer has, and reports that ids are left.
func TestExpireInUse(t *testing.T) {
	bubble(t, func(b *fixture) {
		p := b.local("x").mustInit()
		kit.Advance(Expiry + moment)
		b.expire(true, "x")
		p.wrote("a", p0)
		b.expire(true, "x")
		p.commit()
		kit.Advance(Expiry + 2*finishAfter)
		b.expire(true, "x")
		kit.Check(b, p.leave())
		b.expire(false)
	})
}

// Expire keeps an id whose transaction has only offsets, which are not stored yet. They are released when it ends.
func TestExpireWithOffsets(t *testing.T) {
	bubble(t, func(b *fixture) {
		p := b.external("x").mustInit()
		kit.Advance(Expiry + moment)
		p.offsets("g", p2, 7)
		kit.Must(b.c.Expire(context.Background()))(b)
		b.wantPending("g", p2, "x")
		p.commit()
		b.wantOffset("g", p2, 7)
		b.wantPending("g", p2, "")
	})
}

// A store failure during Expire is harmless, whether or not the id was deleted.
func TestExpireInDoubt(t *testing.T) {
	for _, h := range hows {
		bubble(t, func(b *fixture) {
			p := b.external("x").mustInit()
			was := p.now
			kit.Advance(Expiry + moment)
			b.failNextWrite(h, func() error { _, err := b.c.Expire(context.Background()); return err })
			b.repairStore()
			err := p.add(p0)
			if h.landed {
				kit.Is(b, err, kafka.ErrUnknownTxnID)
				p.mustInit()
				if p.now.ID == was.ID {
					b.Fatal(p.now)
				}
			} else {
				kit.Check(b, err)
			}
			p.wrote("a", p0)
			p.commit()
			b.wantOutcome("a", committed, p0)
		})
	}
}

// An instance that reinitializes after its id has expired starts over. No other producer is mistaken for it.
func TestInitOfAnExpiredProducer(t *testing.T) {
	bubble(t, func(b *fixture) {
		first := b.local("first").mustInit() // the first of all producer ids
		p := b.external("x").mustInit()
		old := p.now
		kit.Advance(Expiry + moment)
		b.expire(true, "first")
		kit.Check(b, p.initAs(&old))
		if p.now.ID == old.ID || p.now.Epoch != 0 {
			b.Fatalf("%v after %v", p.now, old)
		}
		q := *p
		kit.Is(b, q.initAs(&first.now), kafka.ErrFenced)
		p.wrote("a", p0)
		p.commit()
		b.wantOutcome("a", committed, p0)
	})
}

// Expire keeps an id that comes into use between its scan of the store and the deletion.
func TestExpireKeepsAnIDThatIsUsedMeanwhile(t *testing.T) {
	for name, use := range map[string]func(p *producer){
		"new instance":     func(p *producer) { p.mustInit() },
		"open transaction": func(p *producer) { p.wrote("v", p0) },
		"finished transaction": func(p *producer) {
			p.wrote("v", p0)
			p.commit()
			kit.Advance(2 * finishAfter)
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(b *fixture) {
				b.external("idle").mustInit()
				p := b.external("used").mustInit()
				kit.Advance(Expiry + moment)
				var left bool
				done := make(chan error, 1)
				// Expire takes the ids in order, so it waits for "idle" after its scan.
				kit.Check(b, b.c.withTxn(bg, "idle", false, func(*txn) error {
					go func() {
						var err error
						left, err = b.c.Expire(bg)
						done <- err
					}()
					synctest.Wait()
					use(p)
					return nil
				}))
				kit.Check(b, <-done)
				if ids := b.ids(); !left || !slices.Equal(ids, []string{"used"}) {
					b.Fatalf("Expire kept %q and reported left=%t, want only the id that was used meanwhile", ids, left)
				}
				p.wrote("next", p0)
				p.commit()
			})
		})
	}
}

// Expire keeps an id whose transaction is open only in memory, because the store was down when it began.
func TestExpireKeepsAnUnrecordedTransaction(t *testing.T) {
	bubble(t, func(b *fixture) {
		p := b.external("x").mustInit()
		kit.Advance(Expiry + moment)
		b.failStore()
		kit.Is(b, p.add(p0), kafka.ErrMetaFailed)
		b.repairStore()
		b.wantState("x", Ongoing, p.now)
		_, err := b.c.Expire(bg)
		kit.Check(b, err)
		if err := p.write("v", p0); err != nil {
			b.Fatalf("the open transaction cannot go on after Expire: %v", err)
		}
		p.commit()
	})
}
