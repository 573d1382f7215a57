package broker

import (
	"errors"
	"fmt"
	"maps"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/txn"
)

// D1, D5: records in three partitions and an offset are there with the commit, and not before; of an abort none, and no
// epoch but the last can write.
func TestTransaction(t *testing.T) {
	for _, native := range []bool{true, false} {
		whileLedger(t, func(l *ledger) {
			w := l.writer("x", native)
			w.wrote("a", l.out(0, 1, 2)...)
			w.offset(5)
			if values, all := l.reads(l.part("out", 0)); values != "" || all {
				l.Fatalf("%q, %v", values, all)
			}
			if open, id, ok := l.OldestTxn(l.part("out", 0)); !ok || id != "x" || open.First != 0 {
				l.Fatal(open, id, ok)
			}
			if l.PendingOffsetTxn("g", l.part("in", 0)) != "x" || l.offset() != -1 {
				l.Fatal(l.offset())
			}
			old := *w
			testkit.Check(t, w.end(true))
			l.shows("a", "a", "a")
			if l.PendingOffsetTxn("g", l.part("in", 0)) != "" || l.offset() != 5 {
				l.Fatal(l.offset())
			}
			if err := old.append("late", l.part("out", 0)); !errors.Is(err, kafka.ErrFenced) {
				l.Fatal(err)
			}
			w.wrote("b", l.out(0, 1)...)
			w.offset(6)
			testkit.Check(t, w.end(false))
			l.shows("a", "a", "a")
			w.wrote("c", l.out(1)...)
			testkit.Check(t, w.end(true))
			l.shows("a", "ac", "a")
			if l.offset() != 5 {
				l.Fatal(l.offset())
			}
		})
	}
}

// D4: a transaction that takes too long does not keep readers waiting for longer.
func TestTransactionTakesTooLong(t *testing.T) {
	whileLedger(t, func(l *ledger) {
		w := l.writer("x", true)
		w.wrote("a", l.out(0, 1)...)
		w.offset(5)
		pass(txnTimeout - time.Millisecond)
		if _, all := l.reads(l.part("out", 0)); all {
			l.Fatal("too early")
		}
		pass(2 * time.Millisecond)
		l.shows("", "", "")
		if err := w.end(true); !errors.Is(err, kafka.ErrTxnAborted) {
			l.Fatal(err)
		}
		testkit.Check(t, w.end(false))
		w.wrote("b", l.out(0)...)
		testkit.Check(t, w.end(true))
		l.shows("b", "", "")
	})
}

// failing makes what is written to or synced in one partition's files fail.
func (l *ledger) failing(p *Partition) {
	l.sim.Inject(func(op vfs.Op) error {
		if strings.Contains(op.Name, "/"+p.tp.String()+"/") && op.Kind == vfs.OpSync {
			return syscall.EIO
		}
		return nil
	})
}

// D1: a log that fails before the commit takes the transaction with it; when it works again, the next one is as good as
// any.
func TestPartitionFailsInATransaction(t *testing.T) {
	whileLedger(t, func(l *ledger) {
		w := l.writer("x", true)
		w.wrote("a", l.out(0, 1, 2)...)
		w.offset(5)
		l.failing(l.part("out", 1))
		if err := w.end(true); !errors.Is(err, kafka.ErrTxnAborted) {
			l.Fatal(err)
		}
		l.sim.Inject(nil)
		if err := w.end(true); !errors.Is(err, kafka.ErrTxnAborted) {
			l.Fatal(err)
		}
		testkit.Check(t, w.end(false))
		pass(time.Minute)
		l.shows("", "", "")
		if l.offset() != -1 {
			l.Fatal(l.offset())
		}
		w.wrote("b", l.out(0, 1, 2)...)
		testkit.Check(t, w.end(true))
		l.shows("b", "b", "b")
	})
}

// D1, D3: a log that fails after the commit, with a marker that was not durable, has it when it works again, whether
// the next transaction has begun or not, and keeps it.
func TestMarkerIsLost(t *testing.T) {
	for _, next := range []bool{false, true} {
		whileLedger(t, func(l *ledger) {
			w := l.writer("x", true)
			w.wrote("a", l.out(0, 1, 2)...)
			testkit.Check(t, w.end(true))
			if next {
				w.wrote("b", l.out(0)...)
			}
			p := l.part("out", 1)
			l.failing(p)
			f, err := p.Log()
			testkit.Check(t, err)
			if f.WaitDurable(l.ctx(), f.EndOffset()) == nil {
				t.Fatal("the sync has not failed")
			}
			l.sim.Inject(nil)
			pass(5 * time.Second)
			if values, all := l.reads(p); values != "a" || !all {
				t.Fatalf("next %v: %q, %v", next, values, all)
			}
			if next {
				testkit.Check(t, w.end(true))
			}
			pass(5 * time.Second)
			sim := l.sim.Cut(vfs.Cut{})
			_ = l.Close()
			l.next(sim)
			l.shows(map[bool]string{false: "a", true: "ab"}[next], "a", "a")
		})
	}
}

// Topics of a transaction may be deleted while it is open, and its commit is one of the others.
func TestTopicOfATransactionIsDeleted(t *testing.T) {
	whileLedger(t, func(l *ledger) {
		testkit.Check(t, l.CreateTopic("gone", 1, nil))
		w := l.writer("x", true)
		w.wrote("a", append(l.out(0), l.part("gone", 0))...)
		w.offset(5)
		testkit.Check(t, l.DeleteTopic("gone"))
		testkit.Check(t, l.DeleteTopic("in"))
		testkit.Check(t, w.end(true))
		testkit.Check(t, l.CreateTopic("in", 1, nil))
		if l.offset() != -1 {
			l.Fatal(l.offset())
		}
		l.shows("a", "", "")
		w.wrote("b", l.out(0)...)
		testkit.Check(t, w.end(true))
		l.shows("ab", "", "")
	})
}

// An operator aborts a transaction, and its producer hears of it; one that is not there cannot be.
func TestAbortTxn(t *testing.T) {
	whileLedger(t, func(l *ledger) {
		w := l.writer("x", true)
		if err := l.AbortTxn(l.ctx(), l.part("out", 0), w.who.ID); !errors.Is(err, kafka.ErrNoTxn) {
			l.Fatal(err)
		}
		w.wrote("a", l.out(0, 1)...)
		testkit.Check(t, l.AbortTxn(l.ctx(), l.part("out", 1), w.who.ID))
		l.shows("", "", "")
		if err := w.end(true); !errors.Is(err, kafka.ErrTxnAborted) {
			l.Fatal(err)
		}
		testkit.Check(t, w.end(false))
		hung := l.writer("h", true)
		hung.wrote("h", l.out(2)...)
		nobody, err := l.newTxnCoordinator(false) // knows of no transaction
		testkit.Check(t, err)
		nobody, l.txns = l.txns, nobody
		testkit.Check(t, l.AbortTxn(l.ctx(), l.part("out", 2), hung.who.ID))
		l.txns = nobody
		l.shows("", "", "")
	})
}

// F1: Close ends what native producers have open, whatever else runs, and the next process finds nothing undecided.
func TestCloseInATransaction(t *testing.T) {
	whileLedger(t, func(l *ledger) {
		w, f := l.writer("x", true), l.writer("f", false)
		w.wrote("a", l.out(0, 1)...)
		f.wrote("f", l.out(2)...)
		testkit.Check(t, l.Close())
		if err := w.end(true); !errors.Is(err, kafka.ErrClosed) {
			t.Fatal(err)
		}
		l.next(l.sim)
		ds, err := l.Txns()
		testkit.Check(t, err)
		if len(ds) != 2 || ds[0].State != txn.Ongoing || ds[1].State != txn.CompleteAbort {
			t.Fatalf("%+v", ds)
		}
		l.shows("", "")
		if _, id, ok := l.OldestTxn(l.part("out", 2)); !ok || id != "f" {
			t.Fatal(id, ok)
		}
		f.l = l
		testkit.Check(t, f.end(true))
		l.shows("", "", "f")
	})
}

// D1: a foreign producer goes on behind a loss of power that has taken some of what it had been told was there: that is
// not committed.
func TestTransactionLosesRecordsWithThePower(t *testing.T) {
	whileLedger(t, func(l *ledger) {
		w := l.writer("f", false)
		w.wrote("a", l.out(0, 1)...)
		f, err := l.part("out", 0).Log()
		testkit.Check(t, err)
		testkit.Check(t, f.WaitDurable(l.ctx(), f.EndOffset())) // one of two
		sim := l.sim.Cut(vfs.Cut{})
		testkit.Check(t, l.Close())
		l.next(sim)
		if err := w.end(true); !errors.Is(err, kafka.ErrTxnAborted) {
			t.Fatal(err)
		}
		testkit.Check(t, w.end(false))
		l.shows("", "", "")
		w.wrote("b", l.out(0, 1)...)
		testkit.Check(t, w.end(true))
		l.shows("b", "b", "")
	})
}

// D1, D3, D5: the power is cut after any storage operation of transactions over three partitions, with an offset: in
// the next process each is there whole or not at all, its offset with it, as its producer was told, and no reader has
// to wait.
func TestCutAtEveryOperationOfATransaction(t *testing.T) {
	for _, native := range []bool{true, false} {
		var all []image
		tells := []map[string]string{}
		whileLedger(t, func(l *ledger) {
			told := map[string]string{}
			all = images(l.sim, func(step func()) {
				note := func(value, what string) {
					told = maps.Clone(told)
					told[value] = what
					tells = append(tells, told)
					step()
				}
				tells = append(tells, told)
				w := l.writer("x", native)
				w.wrote("a", l.out(0, 1, 2)...)
				w.offset(1)
				testkit.Check(t, w.end(true))
				note("a", "committed")
				w.wrote("b", l.out(0, 1, 2)...)
				w.offset(2)
				testkit.Check(t, w.end(false))
				note("b", "aborted")
				pass(3 * time.Second)
				w.wrote("c", l.out(0, 1, 2)...)
				w.offset(3)
				testkit.Check(t, w.end(true))
				note("c", "committed")
				w.wrote("d", l.out(0, 1, 2)...)
				pass(2 * time.Second)
			})
		})
		for i, im := range all {
			if !native && i%3 != i/3%3 {
				continue // one of the three that each operation has
			}
			if !testkit.Long() && i%7 != 0 {
				continue
			}
			synctest.Test(t, func(t *testing.T) {
				l := openLedger(t, im.sim)
				defer func() { testkit.Check(t, l.Close()) }()
				if native {
					l.settled(im, tells[im.done])
				}
				pass(txnTimeout + time.Second)
				l.settled(im, tells[im.done])
				w := l.writer("x", native)
				w.wrote("z", l.out(0, 1, 2)...)
				testkit.Check(t, w.end(true))
			})
		}
		t.Logf("%d images", len(all))
	}
}

// settled requires that all partitions show the same, which is what was told, and the offset fits.
func (l *ledger) settled(im image, told map[string]string) {
	l.Helper()
	first, _ := l.reads(l.part("out", 0))
	for n := range int32(3) {
		if values, all := l.reads(l.part("out", n)); values != first || !all {
			l.Fatalf("after %v: partition %d shows %q, decided %v, the first %q", im.op, n, values, all, first)
		}
	}
	for v, what := range told {
		if strings.Contains(first, v) != (what == "committed") {
			l.Fatalf("after %v: %s was told to be %s, and %q is shown", im.op, v, what, first)
		}
	}
	want, ok := map[string]int64{"": -1, "a": 1, "ac": 3}[first]
	if !ok || l.offset() != want {
		l.Fatalf("after %v: %q is shown, and the offset is %d", im.op, first, l.offset())
	}
}

// F1: Close comes in the middle of transactions of many producers: each is answered, and in the next process each is
// there whole, or not at all.
func TestCloseBesideTransactions(t *testing.T) {
	whileLedger(t, func(l *ledger) {
		told := make(chan string, 1000)
		done := make(chan struct{})
		const n = 8
		for i := range n {
			w := l.writer(fmt.Sprint("x", i), i%2 == 0)
			go func() {
				defer func() { done <- struct{}{} }()
				for k := range 100 {
					value := string(rune('A' + (i*100+k)%26))
					err := w.write(value, l.out(0, 1, 2)...)
					if err == nil {
						err = w.end(true)
					}
					if err != nil {
						if !errors.Is(err, kafka.ErrClosed) {
							t.Error(err)
						}
						return
					}
					told <- value
					time.Sleep(time.Millisecond)
				}
			}()
		}
		time.Sleep(20 * time.Millisecond)
		testkit.Check(t, l.Close())
		for range n {
			<-done
		}
		l.next(l.sim)
		pass(txnTimeout + time.Second)
		a, _ := l.reads(l.part("out", 0))
		b, _ := l.reads(l.part("out", 1))
		c, _ := l.reads(l.part("out", 2))
		if len(a) != len(b) || len(b) != len(c) || len(a) < len(told) || len(told) < n {
			t.Fatalf("%d, %d, %d; %d were told", len(a), len(b), len(c), len(told))
		}
	})
}

// Clients of older protocols do not say for which member offsets in a transaction are; a producer in this process can,
// and must.
func TestOffsetsOfNoMemberInATransaction(t *testing.T) {
	whileLedger(t, func(l *ledger) {
		joined := make(chan group.Joined, 1)
		l.JoinGroup(group.JoinRequest{
			Group: "g", SessionTimeout: time.Minute, RebalanceTimeout: time.Minute, ProtocolType: group.ConsumerProtocol,
			Protocols: []group.Protocol{{Name: "range"}}, Notify: func() {},
		},
			func(j group.Joined) { joined <- j })
		testkit.Check(l, (<-joined).Err)
		if err := l.writer("native", true).offsetOf("g", 5); !errors.Is(err, kafka.ErrUnknownMember) {
			l.Fatal(err)
		}
		w := l.writer("foreign", false)
		w.offset(5)
		testkit.Check(l, w.end(true))
		if l.offset() != 5 {
			l.Fatal(l.offset())
		}
	})
}
