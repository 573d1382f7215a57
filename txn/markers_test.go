package txn

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// A marker lost in a log failure is rewritten by the end of the next transaction. All partitions get the same outcome
// (D3).
func TestMarkerIsLost(t *testing.T) {
	for _, next := range []string{"none", "begun before", "begun after", "goes on for long", "times out"} {
		t.Run(next, func(t *testing.T) {
			eachKind(t, func(b *fixture, p *producer) {
				p.mustInit()
				p.wrote("a", p0, p1)
				p.commit()
				if next == "begun before" {
					p.wrote("b", p1)
				}
				b.logs.fail(p0, 0)
				b.logs.reopen(b.c, p0, b.epoch)
				if !p.local && next == "begun before" {
					b.wantOutcome("a", committed, p0) // it waited for the first to be finished
				} else {
					b.wantOutcome("a", open, p0)
				}
				switch next {
				case "begun before", "begun after":
					if next == "begun after" {
						b.eventually(p, "b", p1)
					}
					for range 3 {
						err := p.end(true)
						if err == nil {
							break
						}
						kit.Is(b, err, kafka.ErrConcurrentTxns)
						kit.Advance(time.Second)
					}
				case "goes on for long":
					b.eventually(p, "b", p1)
					kit.Advance(timeout / 2)
					b.wantOutcome("a", committed, p0, p1)
					p.commit()
				case "times out":
					b.eventually(p, "b", p1)
					kit.Advance(2 * timeout)
				}
				kit.Advance(2 * kafka.StorageBackoff.Longest)
				b.wantOutcome("a", committed, p0, p1)
				if next != "none" {
					b.wantOutcome("b", map[bool]outcome{true: aborted, false: committed}[next == "times out"], p1)
				}
				b.restart(power)
				b.wantOutcome("a", committed, p0, p1)
			})
		})
	}
}

// eventually writes a value, in the next transaction if the last one is not finished.
func (b *fixture) eventually(p *producer, value string, part meta.PartitionID) {
	b.Helper()
	for range 100 {
		err := p.write(value, part)
		if err == nil {
			return
		}
		kit.Is(b, err, kafka.ErrConcurrentTxns)
		kit.Advance(time.Second)
	}
	b.Fatal("the next transaction cannot begin")
}

// offline makes marker appends fail in one partition, and counts them.
func (b *fixture) offline(p meta.PartitionID) (tries *atomic.Int32) {
	tries = new(atomic.Int32)
	b.logs.setHook(func(step string) error {
		if strings.HasPrefix(step, "mark "+fmt.Sprint(p)) {
			tries.Add(1)
			return errors.New("offline")
		}
		return nil
	})
	return tries
}

// An offline partition gets its marker in the background, with backoff. Until then it cannot join another transaction.
// Other partitions can, for this instance and the next.
func TestMarkerCannotBeWritten(t *testing.T) {
	for _, commit := range []bool{true, false} {
		eachKind(t, func(b *fixture, p *producer) {
			p.mustInit()
			p.wrote("a", p0, p1)
			tries := b.offline(p0)
			kit.Check(b, p.end(commit)) // it is decided
			want := map[bool]outcome{true: committed, false: aborted}[commit]
			b.wantOutcome("a", open, p0)
			b.wantOutcome("a", want, p1)
			kit.Is(b, p.add(p0), kafka.ErrConcurrentTxns)
			p.wrote("b", p1)
			p.commit()
			p.mustInit()
			kit.Is(b, p.add(p0), kafka.ErrConcurrentTxns)
			p.wrote("c", p1)
			p.abort()
			b.wantOutcome("b", committed, p1)
			b.wantOutcome("c", aborted, p1)
			kit.Advance(time.Minute)
			tries.Store(0)
			kit.Advance(time.Hour)
			least := int32(time.Hour / kafka.StorageBackoff.Longest)
			if n := tries.Load(); n < least || n > 3*least { // two tries each time
				b.Fatalf("%d tries in an hour", n)
			}
			b.wantOutcome("a", open, p0)
			b.logs.setHook(nil)
			kit.Advance(kafka.StorageBackoff.Longest)
			b.wantOutcome("a", want, p0, p1)
			p.wrote("d", p0)
			p.commit()
			b.wantOutcome("d", committed, p0)
			if n := len(b.markers(p1)); n != 3 {
				b.Fatalf("%d markers", n)
			}
		})
	}
}

// An unwritten marker survives later transactions, later instances and a restart (D3).
func TestMarkerCannotBeWrittenInThisRun(t *testing.T) {
	for _, commit := range []bool{true, false} {
		for _, how := range losses {
			eachKind(t, func(b *fixture, p *producer) {
				p.mustInit()
				p.wrote("a", p0, p1)
				kit.Check(b, b.logs.hookless(func() error {
					handle, _ := b.logs.Log(p0)
					return handle.WaitDurable(bg, handle.EndOffset())
				}))
				b.offline(p0)
				kit.Check(b, p.end(commit))
				p.wrote("b", p1)
				p.commit()
				p.mustInit()
				p.wrote("c", p2)
				p.commit()
				b.restart(how)
				kit.Advance(2 * finishAfter)
				b.wantOutcome("a", map[bool]outcome{true: committed, false: aborted}[commit], p0)
				if o := b.agrees(); o["b"] != committed || o["c"] != committed {
					b.Fatal(o)
				}
				p.mustInit()
				p.wrote("d", p0)
				p.commit()
				b.wantOutcome("d", committed, p0)
			})
		}
	}
}

// A hung log delays commits in other partitions only briefly. Its unsynced marker is rewritten if it is lost.
func TestMarkerIsNotDurable(t *testing.T) {
	for _, power := range []bool{false, true} {
		bubble(t, func(b *fixture) {
			p := b.local("x").mustInit()
			p.wrote("a", p0)
			p.commit()
			b.logs.hold(p0)
			p.wrote("b", p1)
			began := time.Now()
			p.commit()
			if d := time.Since(began); d > finishAfter {
				b.Fatal(d)
			}
			b.wantOutcome("b", committed, p1)
			if power {
				b.restart(loss{"", 0, false})
			} else {
				b.logs.fail(p0, 0)
				b.wantOutcome("a", open, p0)
				b.logs.reopen(b.c, p0, b.epoch)
			}
			kit.Advance(2 * kafka.StorageBackoff.Longest)
			b.wantOutcome("a", committed, p0)
			b.wantOutcome("b", committed, p1)
		})
	}
}

// A partition that was deleted needs no marker, and does not keep the others from being committed; nor does one that
// was deleted between the decision and its marker.
func TestPartitionIsDeleted(t *testing.T) {
	eachKind(t, func(b *fixture, p *producer) {
		p.mustInit()
		p.wrote("a", p0, p1)
		b.logs.remove(p0)
		kit.Is(b, p.add(p0, p2), nil)
		p.commit()
		b.wantOutcome("a", committed, p1)
		p.wrote("b", p1, p2)
		kit.Is(b, p.add(p0), kafka.ErrUnknownTopic)
		b.offline(p1)
		p.commit()
		kit.Is(b, p.add(p1), kafka.ErrConcurrentTxns)
		b.logs.remove(p1)
		b.logs.setHook(nil)
		kit.Check(b, p.add(p2))
		b.wantOutcome("b", committed, p2)
		p.abort()
	})
}

// An orphaned transaction is aborted as soon as its log accepts the marker (D3).
func TestStray(t *testing.T) {
	bubble(t, func(b *fixture) {
		orphaned := Producer{4711, 3}
		kit.Check(b, b.logs.append(p0, orphaned, "a"))
		kit.Check(b, b.logs.append(p1, orphaned, "b"))
		b.c.AbortOrphan(p0, orphaned)
		kit.Advance(moment)
		b.wantOutcome("a", aborted, p0)
		b.logs.setHook(func(string) error { return kafka.ErrPartitionFailed })
		b.c.AbortOrphan(p1, orphaned)
		kit.Advance(time.Minute)
		b.wantOutcome("b", open, p1)
		b.logs.setHook(nil)
		kit.Advance(time.Second)
		b.wantOutcome("b", aborted, p1)
		kit.Advance(time.Hour)
		b.wantMarkers(p0, "producer 4711 epoch 3 commit=false")
		b.wantMarkers(p1, "producer 4711 epoch 3 commit=false")
	})
}

// An orphan is not aborted if it gains an owner before its marker is written (D3).
func TestOrphanHasAnOwnerAgain(t *testing.T) {
	bubble(t, func(b *fixture) {
		p := b.external("x").keepingEpoch().mustInit()
		b.logs.setHook(func(string) error { return kafka.ErrPartitionFailed })
		b.c.AbortOrphan(p0, p.now)
		kit.Advance(time.Minute)
		kit.Check(b, p.add(p0, p1))
		b.logs.setHook(nil)
		p.wrote("a", p0, p1)
		kit.Advance(timeout / 2)
		b.wantOutcome("a", open, p0, p1)
		p.commit()
		b.wantOutcome("a", committed, p0, p1)
	})
}

// A marker that keeps the epoch must be durable before the id's next producer writes to that partition. Lost and
// rewritten late, it would keep the next transaction open forever (D3).
func TestMarkerThatKeepsTheEpochIsWaitedFor(t *testing.T) {
	bubble(t, func(b *fixture) {
		old := b.external("x").keepingEpoch().mustInit()
		old.wrote("old", p0)
		letGo := b.logs.hold(p0)
		old.abort()
		p := b.local("x").mustInit()
		kit.Is(b, p.write("one", p0), kafka.ErrConcurrentTxns)
		p.abort()
		b.logs.fail(p0, 0)
		b.logs.reopen(b.c, p0, b.epoch)
		letGo()
		kit.Advance(2 * kafka.StorageBackoff.Longest)
		p.wrote("two", p0)
		p.commit()
		b.wantOutcome("two", committed, p0)
	})
}

// An orphan's marker is not retried once its producer has a later epoch.
func TestStrayOfAProducerThatHasGoneOn(t *testing.T) {
	bubble(t, func(b *fixture) {
		p := b.local("x").mustInit()
		p.wrote("one", p0)
		p.commit()
		p.wrote("two", p0)
		p.commit()
		tries := 0
		b.logs.setHook(func(step string) error {
			if strings.HasPrefix(step, "mark") {
				tries++
			}
			return nil
		})
		b.c.AbortOrphan(p0, Producer{p.now.ID, 0})
		kit.Advance(time.Hour)
		b.logs.setHook(nil)
		if tries != 1 {
			b.Fatalf("%d tries", tries)
		}
	})
}
