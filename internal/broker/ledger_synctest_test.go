package broker

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/log"
	"github.com/runnelmq/runnel/txn"
)

const txnTimeout = 10 * time.Second

// ledger is a broker in virtual time, with a topic of three partitions and one that is read from.
type ledger struct {
	testing.TB
	*Broker
	sim  *vfs.Sim
	seqs map[string]int32
}

func whileLedger(t *testing.T, fn func(l *ledger)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		l := openLedger(t, vfs.NewSim(1))
		testkit.Check(t, l.CreateTopic("out", 3, nil))
		testkit.Check(t, l.CreateTopic("in", 1, nil))
		put(t, l.Broker, kafka.TopicPartition{Topic: "in"}, 9)
		defer func() { _ = l.Close() }() // what has failed is not well
		fn(l)
	})
}

func openLedger(t testing.TB, sim *vfs.Sim) *ledger {
	t.Helper()
	b, err := Open(Options{
		FS: sim, Dir: root, Logger: slog.New(slog.DiscardHandler), SyncInterval: time.Second, SyncBytes: 1 << 30,
		Clean: CleanOptions{Interval: time.Hour},
	})
	testkit.Check(t, err)
	return &ledger{t, b, sim, map[string]int32{}}
}

// next is the ledger of the next process, on a disk.
func (l *ledger) next(sim *vfs.Sim) *ledger {
	l.Helper()
	n := openLedger(l.TB, sim)
	l.Broker, l.sim = n.Broker, sim
	return l
}

func (l *ledger) part(topic string, n int32) *Partition {
	l.Helper()
	p, err := l.Partition(kafka.TopicPartition{Topic: topic, Partition: n})
	testkit.Check(l, err)
	return p
}

func (l *ledger) out(ns ...int32) (ps []*Partition) {
	l.Helper()
	for _, n := range ns {
		ps = append(ps, l.part("out", n))
	}
	return ps
}

// writer is a producer with a transactional id.
type writer struct {
	l      *ledger
	id     string
	native bool
	who    txn.Producer
}

func (l *ledger) writer(id string, native bool) *writer {
	l.Helper()
	w := &writer{l: l, id: id, native: native}
	w.begin()
	return w
}

func (w *writer) begin() {
	w.l.Helper()
	var err error
	w.who, err = w.tryBegin()
	testkit.Check(w.l, err)
}

func (w *writer) tryBegin() (txn.Producer, error) {
	return w.l.InitTxn(w.l.ctx(), txn.InitRequest{ID: w.id, Timeout: txnTimeout, Local: w.native})
}

func (l *ledger) ctx() context.Context { return context.Background() }

// write appends a value to partitions, as part of the transaction.
func (w *writer) write(value string, ps ...*Partition) error {
	if err := w.l.AddToTxn(w.l.ctx(), w.id, w.who, ps...); err != nil {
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
		ProducerID: w.who.ID, ProducerEpoch: w.who.Epoch, BaseSequence: f.NextSequence(w.who.ID, w.who.Epoch),
		Attributes: batch.AttrTransactional,
	}))
	return err
}

func (w *writer) wrote(value string, ps ...*Partition) {
	w.l.Helper()
	testkit.Check(w.l, w.write(value, ps...))
}

// offset makes an offset of group "g" in the topic that is read from part of the transaction.
func (w *writer) offset(o int64) {
	w.l.Helper()
	testkit.Check(w.l, w.offsetOf("g", o))
}

func (w *writer) offsetOf(name string, o int64) error {
	cs := []Commit{{Partition: w.l.part("in", 0), Offset: o, LeaderEpoch: -1}}
	return w.l.CommitOffsetsInTxn(w.l.ctx(), w.id, w.who, group.Identity{Group: name, Generation: -1}, cs)
}

func (w *writer) end(commit bool) error {
	next, err := w.l.EndTxn(w.l.ctx(), txn.EndRequest{ID: w.id, Producer: w.who, Commit: commit})
	if err == nil {
		w.who = next
	}
	return err
}

// offset is what the group has committed, -1 for nothing.
func (l *ledger) offset() int64 {
	l.Helper()
	return l.offsetOf("g")
}

func (l *ledger) offsetOf(name string) int64 {
	l.Helper()
	o, ok, err := l.CommittedOffset(name, l.part("in", 0))
	testkit.Check(l, err)
	if !ok {
		return -1
	}
	return o.Offset
}

// reads is what a reader of committed records gets of a partition, and whether anything there is undecided.
func (l *ledger) reads(p *Partition) (values string, all bool) {
	l.Helper()
	f, err := p.Log()
	testkit.Check(l, err)
	limit := f.LastStableOffset()
	c := f.NewCursor(f.l.StartOffset())
	defer c.Close()
	var d log.AbortFilter
	for {
		b, err := c.Next(limit)
		testkit.Check(l, err)
		if b == nil {
			return values, limit == f.EndOffset()
		}
		if b.Control() {
			continue
		}
		gone, err := d.Aborted(c, b, limit)
		testkit.Check(l, err)
		if gone {
			continue
		}
		it := b.Iter()
		for r := (batch.Record{}); it.Next(&r); {
			values += string(r.Value)
		}
		testkit.Check(l, it.Err())
	}
}

// shows requires what is committed in each of the three partitions, where nothing is undecided.
func (l *ledger) shows(want ...string) {
	l.Helper()
	for n, w := range want {
		if got, all := l.reads(l.part("out", int32(n))); got != w || !all {
			l.Fatalf("partition %d shows %q, decided %v, want %q", n, got, all, w)
		}
	}
}

// pass lets time go by.
func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}
