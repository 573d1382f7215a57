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
		testkit.Check(t, l.CreateTopic("out", 3, nil))
		testkit.Check(t, l.CreateTopic("in", 1, nil))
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
	testkit.Check(t, err)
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
	p, err := l.Partition(kafka.TopicPartition{Topic: topic, Partition: n})
	testkit.Check(l, err)
	return p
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
	var err error
	w.producer, err = w.tryBegin()
	testkit.Check(w.l, err)
}

func (w *writer) tryBegin() (txn.Producer, error) {
	return w.l.InitTxn(w.l.ctx(), txn.InitRequest{ID: w.id, Timeout: txnTimeout, Local: w.local})
}

func (l *txnBroker) ctx() context.Context { return context.Background() }

// write appends a value to partitions, as part of the transaction.
func (w *writer) write(value string, ps ...*Partition) error {
	if err := w.l.AddToTxn(w.l.ctx(), w.id, w.producer, ps...); err != nil {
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
		ProducerID: w.producer.ID, ProducerEpoch: w.producer.Epoch, BaseSequence: f.NextSequence(w.producer.ID, w.producer.Epoch),
		Attributes: batch.AttrTransactional,
	}))
	return err
}

func (w *writer) wrote(value string, ps ...*Partition) {
	w.l.Helper()
	testkit.Check(w.l, w.write(value, ps...))
}

// offset adds an offset of group "g" in the input topic to the transaction.
func (w *writer) offset(o int64) {
	w.l.Helper()
	testkit.Check(w.l, w.offsetOf("g", o))
}

func (w *writer) offsetOf(name string, o int64) error {
	cs := []Commit{{Partition: w.l.part("in", 0), Offset: o, LeaderEpoch: -1}}
	return w.l.CommitOffsetsInTxn(w.l.ctx(), w.id, w.producer, group.Identity{Group: name, Generation: -1}, cs)
}

func (w *writer) end(commit bool) error {
	next, err := w.l.EndTxn(w.l.ctx(), txn.EndRequest{ID: w.id, Producer: w.producer, Commit: commit})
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
	o, ok, err := l.CommittedOffset(name, l.part("in", 0))
	testkit.Check(l, err)
	if !ok {
		return -1
	}
	return o.Offset
}

// readCommitted returns a partition's committed values, and whether all its transactions are decided.
func (l *txnBroker) readCommitted(p *Partition) (values string, all bool) {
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

// wantCommitted requires these committed values in the three partitions, and no open transaction.
func (l *txnBroker) wantCommitted(want ...string) {
	l.Helper()
	for n, w := range want {
		if got, all := l.readCommitted(l.part("out", int32(n))); got != w || !all {
			l.Fatalf("partition %d shows %q, decided %v, want %q", n, got, all, w)
		}
	}
}

// advance lets time go by.
func advance(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}
