package broker

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/log"
	"github.com/runnelmq/runnel/txn"
)

const txnTimeout = 10 * time.Second

// txnBroker is a broker in virtual time, with an output topic of three partitions and an input topic.
type txnBroker struct {
	testing.TB
	*Broker
	sim  *vfs.Sim
	seqs map[string]int32
}

func withTxnBroker(t *testing.T, fn func(l *txnBroker)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		l := openTxnBroker(t, vfs.NewSim(1))
		kit.Check(t, l.Catalog.CreateTopic("out", 3, nil))
		kit.Check(t, l.Catalog.CreateTopic("in", 1, nil))
		put(t, l.Broker, kafka.TopicPartition{Topic: "in"}, 9)
		defer func() { _ = l.Close() }() // Close may report an injected failure
		fn(l)
	})
}

func openTxnBroker(t testing.TB, sim *vfs.Sim) *txnBroker {
	t.Helper()
	b, err := Open(Options{
		FS: sim, Dir: root, Logger: slog.New(slog.DiscardHandler), SyncInterval: time.Second, SyncBytes: 1 << 30,
		Clean: CleanOptions{Interval: time.Hour},
	})
	kit.Check(t, err)
	return &txnBroker{t, b, sim, map[string]int32{}}
}

// next opens the broker of the next process on sim.
func (l *txnBroker) next(sim *vfs.Sim) *txnBroker {
	l.Helper()
	n := openTxnBroker(l.TB, sim)
	l.Broker, l.sim = n.Broker, sim
	return l
}

func (l *txnBroker) part(topic string, n int32) *Partition {
	l.Helper()
	return kit.Must(l.Catalog.Partition(kafka.TopicPartition{Topic: topic, Partition: n}))(l)
}

func (l *txnBroker) out(ns ...int32) (ps []*Partition) {
	l.Helper()
	for _, n := range ns {
		ps = append(ps, l.part("out", n))
	}
	return ps
}

// writer is a producer with a transactional id.
type writer struct {
	l        *txnBroker
	id       string
	local    bool
	producer txn.Producer
}

func (l *txnBroker) writer(id string, local bool) *writer {
	l.Helper()
	w := &writer{l: l, id: id, local: local}
	w.begin()
	return w
}

func (w *writer) begin() {
	w.l.Helper()
	w.producer = kit.Must(w.tryBegin())(w.l)
}

func (w *writer) tryBegin() (txn.Producer, error) {
	return w.l.Transactions.InitTxn(w.l.ctx(), txn.InitRequest{ID: w.id, Timeout: txnTimeout, Local: w.local})
}

func (l *txnBroker) ctx() context.Context { return context.Background() }

// write appends a value to partitions, as part of the transaction.
func (w *writer) write(value string, ps ...*Partition) error {
	if err := w.l.Transactions.AddToTxn(w.l.ctx(), w.id, w.producer, ps...); err != nil {
		return err
	}
	for _, p := range ps {
		if err := w.append(value, p); err != nil {
			return err
		}
	}
	return nil
}

func (w *writer) append(value string, p *Partition) error {
	f, err := p.Log()
	if err != nil {
		return err
	}
	var bt batch.Builder
	bt.Reset(nil)
	bt.Append(1, nil, []byte(value), nil)
	_, err = f.Append(bt.Seal(batch.Stamp{
		ProducerID: w.producer.ID, ProducerEpoch: w.producer.Epoch,
		BaseSequence: f.NextSequence(w.producer.ID, w.producer.Epoch),
		Attributes:   batch.AttrTransactional,
	}))
	return err
}

func (w *writer) wrote(value string, ps ...*Partition) {
	w.l.Helper()
	kit.Check(w.l, w.write(value, ps...))
}

// offset adds an offset of group "g" in the input topic to the transaction.
func (w *writer) offset(o int64) {
	w.l.Helper()
	kit.Check(w.l, w.offsetOf("g", o))
}

func (w *writer) offsetOf(name string, o int64) error {
	cs := []Commit{{Partition: w.l.part("in", 0), Offset: o, LeaderEpoch: -1}}
	return w.l.Transactions.CommitOffsetsInTxn(w.l.ctx(), w.id, w.producer, group.Identity{Group: name, Generation: -1}, cs)
}

func (w *writer) end(commit bool) error {
	next, err := w.l.Transactions.EndTxn(w.l.ctx(), txn.EndRequest{ID: w.id, Producer: w.producer, Commit: commit})
	if err == nil {
		w.producer = next
	}
	return err
}

// offset is what the group has committed, -1 for nothing.
func (l *txnBroker) offset() int64 {
	l.Helper()
	return l.offsetOf("g")
}

func (l *txnBroker) offsetOf(name string) int64 {
	l.Helper()
	o, ok, err := l.Offsets.CommittedOffset(name, l.part("in", 0))
	kit.Check(l, err)
	if !ok {
		return -1
	}
	return o.Offset
}

// readCommitted returns a partition's committed values, and whether all its transactions are decided.
func (l *txnBroker) readCommitted(p *Partition) (values string, all bool) {
	l.Helper()
	f := kit.Must(p.Log())(l)
	limit := f.LastStableOffset()
	c := f.NewCursor(f.l.StartOffset())
	defer c.Close()
	var d log.AbortFilter
	for {
		b := kit.Must(c.Next(limit))(l)
		if b == nil {
			return values, limit == f.EndOffset()
		}
		if b.Control() {
			continue
		}
		gone := kit.Must(d.Aborted(c, b, limit))(l)
		if gone {
			continue
		}
		it := b.Iter()
		for r := (batch.Record{}); it.Next(&r); {
			values += string(r.Value)
		}
		kit.Check(l, it.Err())
	}
}

// wantCommitted requires these committed values in the three partitions, and no open transaction.
func (l *txnBroker) wantCommitted(want ...string) {
	l.Helper()
	for n, w := range want {
		if got, all := l.readCommitted(l.part("out", int32(n))); got != w || !all {
			l.Fatalf("partition %d shows %q, decided %v, want %q", n, got, all, w)
		}
	}
}

// Records in three partitions and an offset become visible at the commit, and never after an abort. Only the latest
// epoch can write (D1, D5).
func TestTransaction(t *testing.T) {
	for _, local := range []bool{true, false} {
		withTxnBroker(t, func(l *txnBroker) {
			w := l.writer("x", local)
			w.wrote("a", l.out(0, 1, 2)...)
			w.offset(5)
			if values, all := l.readCommitted(l.part("out", 0)); values != "" || all {
				l.Fatalf("%q, %v", values, all)
			}
			if open, id, ok := l.Transactions.OldestTxn(l.part("out", 0)); !ok || id != "x" || open.First != 0 {
				l.Fatal(open, id, ok)
			}
			if l.Transactions.PendingOffsetTxn("g", l.part("in", 0)) != "x" || l.offset() != -1 {
				l.Fatal(l.offset())
			}
			old := *w
			kit.Check(t, w.end(true))
			l.wantCommitted("a", "a", "a")
			if l.Transactions.PendingOffsetTxn("g", l.part("in", 0)) != "" || l.offset() != 5 {
				l.Fatal(l.offset())
			}
			kit.Is(l, old.append("late", l.part("out", 0)), kafka.ErrFenced)
			w.wrote("b", l.out(0, 1)...)
			w.offset(6)
			kit.Check(t, w.end(false))
			l.wantCommitted("a", "a", "a")
			w.wrote("c", l.out(1)...)
			kit.Check(t, w.end(true))
			l.wantCommitted("a", "ac", "a")
			if l.offset() != 5 {
				l.Fatal(l.offset())
			}
		})
	}
}

// A transaction blocks readers no longer than its timeout (D4).
func TestTransactionTakesTooLong(t *testing.T) {
	withTxnBroker(t, func(l *txnBroker) {
		w := l.writer("x", true)
		w.wrote("a", l.out(0, 1)...)
		w.offset(5)
		kit.Advance(txnTimeout - time.Millisecond)
		if _, all := l.readCommitted(l.part("out", 0)); all {
			l.Fatal("too early")
		}
		kit.Advance(2 * time.Millisecond)
		l.wantCommitted("", "", "")
		kit.Is(l, w.end(true), kafka.ErrTxnAborted)
		kit.Check(t, w.end(false))
		w.wrote("b", l.out(0)...)
		kit.Check(t, w.end(true))
		l.wantCommitted("b", "", "")
	})
}

// failing makes writes and syncs of one partition's files fail.
func (l *txnBroker) failing(p *Partition) {
	l.Injection.SuspendJournal(true)
	l.sim.Inject(func(op vfs.Op) error {
		if strings.Contains(op.Name, "/"+p.tp.String()+"/") && op.Kind == vfs.OpSync {
			return syscall.EIO
		}
		return nil
	})
}

// A log that fails before the commit fails the transaction. After recovery the next transaction works (D1).
func TestPartitionFailsInATransaction(t *testing.T) {
	withTxnBroker(t, func(l *txnBroker) {
		w := l.writer("x", true)
		w.wrote("a", l.out(0, 1, 2)...)
		w.offset(5)
		l.failing(l.part("out", 1))
		kit.Is(l, w.end(true), kafka.ErrTxnAborted)
		l.sim.Inject(nil)
		kit.Is(l, w.end(true), kafka.ErrTxnAborted)
		kit.Check(t, w.end(false))
		kit.Advance(time.Minute)
		l.wantCommitted("", "", "")
		if l.offset() != -1 {
			l.Fatal(l.offset())
		}
		w.wrote("b", l.out(0, 1, 2)...)
		kit.Check(t, w.end(true))
		l.wantCommitted("b", "b", "b")
	})
}

// A commit marker lost in a log failure is durably rewritten, whether or not the next transaction has begun (D1, D3).
func TestMarkerIsLost(t *testing.T) {
	for _, next := range []bool{false, true} {
		withTxnBroker(t, func(l *txnBroker) {
			w := l.writer("x", true)
			w.wrote("a", l.out(0, 1, 2)...)
			kit.Check(t, w.end(true))
			if next {
				w.wrote("b", l.out(0)...)
			}
			p := l.part("out", 1)
			l.failing(p)
			f := kit.Must(p.Log())(t)
			if f.WaitDurable(l.ctx(), f.EndOffset()) == nil {
				t.Fatal("the sync has not failed")
			}
			l.sim.Inject(nil)
			kit.Advance(5 * time.Second)
			if values, all := l.readCommitted(p); values != "a" || !all {
				t.Fatalf("next %v: %q, %v", next, values, all)
			}
			if next {
				kit.Check(t, w.end(true))
			}
			kit.Advance(5 * time.Second)
			sim := l.sim.Cut(vfs.Cut{})
			_ = l.Close()
			l.next(sim)
			l.wantCommitted(map[bool]string{false: "a", true: "ab"}[next], "a", "a")
		})
	}
}

// If a topic is deleted during a transaction, the commit covers the remaining topics.
func TestTopicOfATransactionIsDeleted(t *testing.T) {
	withTxnBroker(t, func(l *txnBroker) {
		kit.Check(t, l.Catalog.CreateTopic("gone", 1, nil))
		w := l.writer("x", true)
		w.wrote("a", append(l.out(0), l.part("gone", 0))...)
		w.offset(5)
		kit.Check(t, l.Catalog.DeleteTopic("gone"))
		kit.Check(t, l.Catalog.DeleteTopic("in"))
		kit.Check(t, w.end(true))
		kit.Check(t, l.Catalog.CreateTopic("in", 1, nil))
		if l.offset() != -1 {
			l.Fatal(l.offset())
		}
		l.wantCommitted("a", "", "")
		w.wrote("b", l.out(0)...)
		kit.Check(t, w.end(true))
		l.wantCommitted("ab", "", "")
	})
}

// An operator can abort a transaction, and its producer finds out. Aborting a missing transaction is an error.
func TestAbortTxn(t *testing.T) {
	withTxnBroker(t, func(l *txnBroker) {
		w := l.writer("x", true)
		kit.Is(l, l.Transactions.AbortTxn(l.ctx(), l.part("out", 0), w.producer.ID), kafka.ErrNoTxn)
		w.wrote("a", l.out(0, 1)...)
		kit.Check(t, l.Transactions.AbortTxn(l.ctx(), l.part("out", 1), w.producer.ID))
		l.wantCommitted("", "", "")
		kit.Is(l, w.end(true), kafka.ErrTxnAborted)
		kit.Check(t, w.end(false))
		hung := l.writer("h", true)
		hung.wrote("h", l.out(2)...)
		fresh, err := l.Transactions.newTxnCoordinator(false) // knows of no transaction
		kit.Check(t, err)
		synctest.Wait() // the cleaner's first round reads the field
		fresh, l.Transactions.coordinator = l.Transactions.coordinator, fresh
		kit.Check(t, l.Transactions.AbortTxn(l.ctx(), l.part("out", 2), hung.producer.ID))
		l.Transactions.coordinator = fresh
		l.wantCommitted("", "", "")
	})
}

// Close ends the open transactions of local producers, so the next process finds none undecided (F1).
func TestCloseInATransaction(t *testing.T) {
	withTxnBroker(t, func(l *txnBroker) {
		w, f := l.writer("x", true), l.writer("f", false)
		w.wrote("a", l.out(0, 1)...)
		f.wrote("f", l.out(2)...)
		kit.Check(t, l.Close())
		kit.Is(t, w.end(true), kafka.ErrClosed)
		l.next(l.sim)
		ds := kit.Must(l.Transactions.Txns())(t)
		if len(ds) != 2 || ds[0].State != txn.Ongoing || ds[1].State != txn.CompleteAbort {
			t.Fatalf("%+v", ds)
		}
		l.wantCommitted("", "")
		if _, id, ok := l.Transactions.OldestTxn(l.part("out", 2)); !ok || id != "f" {
			t.Fatal(id, ok)
		}
		f.l = l
		kit.Check(t, f.end(true))
		l.wantCommitted("", "", "f")
	})
}

// An external producer cannot commit a transaction that has lost acknowledged records in a power cut (D1).
func TestTransactionLosesRecordsWithThePower(t *testing.T) {
	withTxnBroker(t, func(l *txnBroker) {
		w := l.writer("f", false)
		w.wrote("a", l.out(0, 1)...)
		f := kit.Must(l.part("out", 0).Log())(t)
		kit.Check(t, f.WaitDurable(l.ctx(), f.EndOffset())) // one of two
		sim := l.sim.Cut(vfs.Cut{})
		kit.Check(t, l.Close())
		l.next(sim)
		kit.Is(t, w.end(true), kafka.ErrTxnAborted)
		kit.Check(t, w.end(false))
		l.wantCommitted("", "", "")
		w.wrote("b", l.out(0, 1)...)
		kit.Check(t, w.end(true))
		l.wantCommitted("b", "b", "")
	})
}

// A transaction over three partitions and an offset is atomic after a power cut at any storage operation. The outcome
// matches what its producer was told, and no reader is blocked (D1, D3, D5).
func TestCutAtEveryOperationOfATransaction(t *testing.T) {
	for _, local := range []bool{true, false} {
		var all []image
		tells := []map[string]string{}
		withTxnBroker(t, func(l *txnBroker) {
			told := map[string]string{}
			all = images(l.sim, func(step func()) {
				note := func(value, what string) {
					told = maps.Clone(told)
					told[value] = what
					tells = append(tells, told)
					step()
				}
				tells = append(tells, told)
				w := l.writer("x", local)
				w.wrote("a", l.out(0, 1, 2)...)
				w.offset(1)
				kit.Check(t, w.end(true))
				note("a", "committed")
				w.wrote("b", l.out(0, 1, 2)...)
				w.offset(2)
				kit.Check(t, w.end(false))
				note("b", "aborted")
				kit.Advance(3 * time.Second)
				w.wrote("c", l.out(0, 1, 2)...)
				w.offset(3)
				kit.Check(t, w.end(true))
				note("c", "committed")
				w.wrote("d", l.out(0, 1, 2)...)
				kit.Advance(2 * time.Second)
			})
		})
		for i, im := range all {
			if !local && i%3 != i/3%3 {
				continue // one of the three that each operation has
			}
			if !kit.Long() && i%7 != 0 {
				continue
			}
			synctest.Test(t, func(t *testing.T) {
				l := openTxnBroker(t, im.sim)
				defer func() { kit.Check(t, l.Close()) }()
				if local {
					l.wantAtomic(im, tells[im.done])
				}
				kit.Advance(txnTimeout + time.Second)
				l.wantAtomic(im, tells[im.done])
				w := l.writer("x", local)
				w.wrote("z", l.out(0, 1, 2)...)
				kit.Check(t, w.end(true))
			})
		}
		t.Logf("%d images", len(all))
	}
}

// wantAtomic requires that all partitions and the offset show the reported outcome.
func (l *txnBroker) wantAtomic(im image, told map[string]string) {
	l.Helper()
	first, _ := l.readCommitted(l.part("out", 0))
	for n := range int32(3) {
		if values, all := l.readCommitted(l.part("out", n)); values != first || !all {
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

// If Close interrupts many transactions, every call returns, and each transaction is atomic after a restart (F1).
func TestCloseBesideTransactions(t *testing.T) {
	withTxnBroker(t, func(l *txnBroker) {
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
		kit.Check(t, l.Close())
		for range n {
			<-done
		}
		l.next(l.sim)
		kit.Advance(txnTimeout + time.Second)
		a, _ := l.readCommitted(l.part("out", 0))
		b, _ := l.readCommitted(l.part("out", 1))
		c, _ := l.readCommitted(l.part("out", 2))
		if len(a) != len(b) || len(b) != len(c) || len(a) < len(told) || len(told) < n {
			t.Fatalf("%d, %d, %d; %d were told", len(a), len(b), len(c), len(told))
		}
	})
}

// Clients of older protocols may commit transactional offsets without naming a member. A local producer may not.
func TestOffsetsOfNoMemberInATransaction(t *testing.T) {
	withTxnBroker(t, func(l *txnBroker) {
		joined := make(chan group.Joined, 1)
		l.Groups().Join(group.JoinRequest{
			Group: "g", SessionTimeout: time.Minute, RebalanceTimeout: time.Minute, ProtocolType: group.ConsumerProtocol,
			Protocols: []group.Protocol{{Name: "range"}},
		},
			func(j group.Joined) { joined <- j })
		kit.Check(l, (<-joined).Err)
		kit.Is(l, l.writer("local", true).offsetOf("g", 5), kafka.ErrUnknownMember)
		w := l.writer("remote", false)
		w.offset(5)
		kit.Check(l, w.end(true))
		if l.offset() != 5 {
			l.Fatal(l.offset())
		}
	})
}
