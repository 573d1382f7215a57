package txn

import (
	"math"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// next is the producer after the end of a transaction of p.
func (p *producer) next() Producer {
	if p.keep {
		return p.now
	}
	return p.now.later(1)
}

// Every Init gets a new epoch. It aborts the previous instance's open transaction, with a marker that fences that
// instance in the log. Its later calls are refused (D4).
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
		kit.Is(b, b.logs.append(p0, old.now, "late"), kafka.ErrFenced)
		kit.Is(b, old.add(p0), kafka.ErrFenced)
		kit.Is(b, old.offset("g", p2, 8), kafka.ErrFenced)
		kit.Is(b, old.end(true), kafka.ErrFenced)
		kit.Is(b, old.end(false), kafka.ErrFenced)
		kit.Is(b, old.leave(), kafka.ErrFenced)
		b.wantState("x", Empty, p.now)
		p.wrote("b", p0)
		p.commit()
		b.wantOutcome("b", committed, p0)
	})
}

// An instance that reinitializes (KIP-360) with its current epoch gets the next one, and the same response on a retry.
// A fenced instance is refused (D4).
func TestInitOfAResumingProducer(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		first := p.now
		kit.Check(b, p.initAs(&first))
		second := p.now
		if second != first.later(1) {
			b.Fatalf("%v", second)
		}
		kit.Check(b, p.initAs(&first))
		if p.now != second {
			b.Fatalf("%v, the answer was %v", p.now, second)
		}
		kit.Check(b, p.initAs(&second))
		if p.now != first.later(2) {
			b.Fatalf("%v", p.now)
		}
		kit.Is(b, p.initAs(&first), kafka.ErrFenced)
		kit.Is(b, p.initAs(&Producer{first.ID + 1, first.Epoch}), kafka.ErrFenced)
		kit.Is(b, p.initAs(&Producer{first.ID, first.Epoch + 9}), kafka.ErrFenced)
	})
}

// An instance that reinitializes after losing an End response gets the epoch of that response (D4).
func TestInitOfAProducerThatMissedTheEnd(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		if p.keep {
			return // its epoch is current
		}
		p.mustInit()
		p.wrote("a", p0)
		old := p.now
		p.commit()
		told := p.now
		kit.Check(b, p.initAs(&old))
		if p.now != told {
			b.Fatalf("%v, want %v", p.now, told)
		}
		b.wantOutcome("a", committed, p0)
		p.wrote("b", p0)
		p.commit()
		b.wantOutcome("b", committed, p0)
		kit.Is(b, p.initAs(&old), kafka.ErrFenced)
	})
}

// Reinitializing aborts the open transaction (D4).
func TestInitOfAResumingProducerWithATransaction(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		p.wrote("a", p0)
		was := p.now
		kit.Check(b, p.initAs(&was))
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
			kit.Is(b, p.init(), want)
			_, err := b.c.Describe(p.id)
			if want != nil {
				kit.Is(b, err, kafka.ErrUnknownTxnID)
			}
		}
		p := b.local("default")
		p.timeout = 0
		p.mustInit()
		if d, err := b.c.Describe("default"); err != nil || d.Timeout != DefaultTimeout {
			b.Fatal(d, err)
		}
		kit.Is(b, b.local("").init(), kafka.ErrUnknownTxnID)
	})
}

// Calls with an unknown id, another producer id or a future epoch change nothing (D4).
func TestStrangers(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		other := b.external("y").mustInit()
		ghost := b.local("unknown")
		ghost.now = other.now
		for range 2 { // the first call leaves nothing
			kit.Is(b, ghost.add(p0), kafka.ErrUnknownTxnID)
			kit.Is(b, ghost.add(p0), kafka.ErrProducerIDMapping)
			kit.Is(b, ghost.offset("g", p2, 1), kafka.ErrUnknownTxnID)
			kit.Is(b, ghost.end(true), kafka.ErrUnknownTxnID)
			kit.Is(b, ghost.leave(), kafka.ErrUnknownTxnID)
		}
		p.mustInit()
		p.wrote("a", p0)
		for _, prod := range []Producer{other.now, p.now.later(1), p.now.later(-1), {p.now.ID + 5, p.now.Epoch}, {-1, -1}} {
			q := *p
			q.now = prod
			kit.Is(b, q.add(p1), kafka.ErrFenced)
			kit.Is(b, q.offset("g", p2, 1), kafka.ErrFenced)
			kit.Is(b, q.end(true), kafka.ErrFenced)
			kit.Is(b, q.end(false), kafka.ErrFenced)
			kit.Is(b, q.leave(), kafka.ErrFenced)
		}
		b.wantState("x", Ongoing, p.now)
		b.wantPending("g", p2, "")
		b.wantMarkers(p1)
		p.commit()
		b.wantOutcome("a", committed, p0)
	})
}

// storeEpoch writes an id with this epoch to the store.
func (b *fixture) storeEpoch(id string, epoch int16) Producer {
	b.Helper()
	b.local(id).mustInit()
	r, _, err := b.store.Txn(id)
	kit.Check(b, err)
	r.Epoch = epoch
	batch := b.store.NewBatch()
	kit.Check(b, batch.SetTxn(id, r))
	kit.Check(b, batch.Commit(true))
	b.restart(unclean)
	return Producer{r.ProducerID, epoch}
}

// The last epoch of a producer id is reserved for the marker. The next transaction gets a new producer id, and late
// requests are still refused (D4).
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
			kit.Check(b, p.end(commit))
			b.wantMarkers(p0, Producer{old.ID, math.MaxInt16}.String()+
				map[bool]string{true: " commit=true", false: " commit=false"}[commit])
			if p.now.ID == old.ID || p.now.Epoch != 0 {
				b.Fatalf("%v after %v", p.now, old)
			}
			next := kit.Must(p.endAs(old, commit))(b)
			if next != p.now {
				b.Fatalf("%v, the answer was %v", next, p.now)
			}
			kit.Is(b, b.logs.append(p0, old, "late"), kafka.ErrFenced)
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
			kit.Is(b, p.initAs(&old), kafka.ErrFenced)
		})
	}
}

// The producer id also changes when a timeout or a new instance uses the last epoch, and when the process ends before
// the markers are written.
func TestEpochsRunOutOtherwise(t *testing.T) {
	for name, end := range map[string]func(p *producer){
		"timeout": func(p *producer) { kit.Advance(timeout + moment); p.abort() },
		"init":    func(p *producer) { p.mustInit() },
		"restart": func(p *producer) {
			p.b.logs.setHook(func(string) error { return kafka.ErrPartitionFailed })
			kit.Check(p.b, p.end(false))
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
				kit.Check(b, b.logs.hookless(func() error {
					handle, _ := b.logs.Log(p0)
					return handle.WaitDurable(bg, handle.EndOffset())
				}))
				end(p)
				b.wantOutcome("a", aborted, p0)
				if p.now.ID == old.ID {
					b.Fatalf("%v after %v", p.now, old)
				}
				kit.Is(b, b.logs.append(p0, old, "late"), kafka.ErrFenced)
			})
		})
	}
}

// An Init takes another producer id when the next epoch would be the last one, which is a marker's.
func TestEpochsRunOutOfInit(t *testing.T) {
	for epoch, same := range map[int16]bool{
		math.MaxInt16 - 3: true, math.MaxInt16 - 2: true, math.MaxInt16 - 1: false, math.MaxInt16: false,
	} {
		bubble(t, func(b *fixture) {
			last := b.storeEpoch("x", epoch)
			p := b.external("x").keepingEpoch().mustInit()
			if same && p.now != last.later(1) || !same && (p.now.ID == last.ID || p.now.Epoch != 0) {
				b.Fatalf("%v after %v", p.now, last)
			}
		})
	}
}

// Leave aborts the open transaction and may be called twice. The id remains, and its next instance gets a new epoch.
func TestLeave(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		p.wrote("a", p0)
		b.logs.setHook(func(string) error { return kafka.ErrPartitionFailed })
		kit.Check(b, p.leave()) // the marker comes later
		b.logs.setHook(nil)
		q := *p
		if err := p.leave(); err != nil { // its epoch is not current any more
			kit.Is(b, err, kafka.ErrTxnAborted)
		}
		kit.Advance(kafka.StorageBackoff.Longest)
		b.wantOutcome("a", aborted, p0)
		p.mustInit()
		if p.now.Epoch <= q.now.Epoch {
			b.Fatal(p.now)
		}
		kit.Check(b, p.leave())
		kit.Check(b, p.leave())
		kit.Is(b, q.leave(), kafka.ErrFenced)
		p.wrote("b", p0)
		p.commit()
	})
}

// An id that is loaded while other instances come and go is loaded as they left it, so no epoch is issued twice. (C4)
func TestInstancesComeAndGoAtOnce(t *testing.T) {
	bubble(t, func(b *fixture) {
		var issued sync.Map
		var instances sync.WaitGroup
		for range 16 {
			instances.Go(func() {
				for range kit.Rounds(50, 2000) {
					p, err := b.c.Init(bg, InitRequest{ID: "id", Local: true})
					if err != nil {
						b.Error(err)
						return
					}
					if _, twice := issued.LoadOrStore(p, true); twice {
						b.Errorf("%v was issued twice", p)
						return
					}
					_ = b.c.Leave(bg, "id", p) // fails if another instance has fenced this one
				}
			})
		}
		instances.Wait()
	})
}

// Close aborts open local transactions, leaves external ones open and finishes decided ones. Later calls are refused
// (F1).
func TestClose(t *testing.T) {
	bubble(t, func(b *fixture) {
		n, f, d := b.local("n").mustInit(), b.external("f").mustInit(), b.local("d").mustInit()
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
			kit.Is(b, p.add(p0), kafka.ErrClosed)
			kit.Is(b, p.offset("g", p2, 1), kafka.ErrClosed)
			kit.Is(b, p.end(true), kafka.ErrClosed)
			kit.Is(b, p.leave(), kafka.ErrClosed)
			kit.Is(b, p.init(), kafka.ErrClosed)
		}
		b.c.Close(bg)
		kit.Advance(time.Hour)
		b.wantOutcome("f", open, p0, p1)
		states := map[string]State{}
		kit.Check(b, b.store.Txns(func(id string, r meta.Txn) error {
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

// Close does not wait for a partition that is offline; the next start writes the marker (F1).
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
