package main

import (
	"context"
	"slices"
	"testing"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/stream"
)

// endings are faults in transaction commits.
func endings() []fault {
	second := func(name string, wrong func(tx stream.Txn) error) fault {
		calls := 0
		return fault{name: name, end: func(tx stream.Txn) error {
			if calls++; calls == 2 {
				return wrong(tx)
			}
			return tx.Commit(context.Background())
		}}
	}
	return []fault{
		second("aborted, and said to be committed", func(tx stream.Txn) error { return tx.Abort(context.Background()) }),
		second("an error", func(tx stream.Txn) error {
			_ = tx.Abort(context.Background())
			return stream.ErrTxnAborted
		}),
	}
}

// inTxns are faults that only affect transactions.
func inTxns(faults []fault) []fault {
	for i := range faults {
		faults[i].name += ", in a transaction"
		faults[i].inTxn = true
	}
	return faults
}

func (p *faultyProducer) Begin(ctx context.Context) (stream.Txn, error) {
	tx, err := p.Producer.Begin(ctx)
	if err != nil {
		return nil, err
	}
	return p.fault.txn(tx), nil
}

// txn is a transaction that has the fault.
func (f fault) txn(tx stream.Txn) stream.Txn {
	if f.produce == nil && !f.more && f.end == nil {
		return tx
	}
	return &faultyTxn{Txn: tx, sender: f.producer(nil, tx, true)}
}

type faultyTxn struct {
	stream.Txn
	sender *faultyProducer
}

func (tx *faultyTxn) Produce(ctx context.Context, r *stream.Record, promise func(stream.Receipt, error)) {
	receipt, err := tx.sender.ProduceSync(ctx, r)
	if promise != nil {
		promise(receipt, err)
	}
}

func (tx *faultyTxn) Commit(ctx context.Context) error {
	if f := tx.sender.fault; f.end != nil {
		return f.end(tx.Txn)
	}
	if tx.sender.fault.more {
		if _, err := tx.sender.write(&stream.Record{Topic: topic}); err != nil {
			return err
		}
	}
	return tx.Txn.Commit(ctx)
}

// Verification allows offset gaps for markers, but no duplicates, and checks the offsets against the receipts.
func TestCheckerOfTransactions(t *testing.T) {
	g := dataset.NewGenerator(100)
	for _, c := range []struct {
		name     string
		markers  bool
		offsets  []int64
		receipts []int64
		ok       bool
	}{
		{"no markers", false, []int64{0, 1, 2}, nil, true},
		{"gaps and no markers", false, []int64{0, 2, 3}, nil, false},
		{"markers", true, []int64{0, 2, 7}, nil, true},
		{"an offset twice", true, []int64{0, 2, 2}, nil, false},
		{"back", true, []int64{3, 5, 4}, nil, false},
		{"as the receipts say", true, []int64{0, 2, 4}, []int64{0, 2, 4}, true},
		{"other than the receipts say", true, []int64{0, 2, 5}, []int64{0, 2, 4}, false},
		{"without a receipt", true, []int64{0, 2, 4}, []int64{0, 2}, false},
	} {
		check := dataset.NewChecker(g, 0, 1)
		check.Markers = c.markers
		if c.receipts != nil {
			check.Receipts = [][]int64{c.receipts}
		}
		var err error
		for i, offset := range c.offsets {
			var key [dataset.KeySize]byte
			g.Key(&key, 0, i)
			if err == nil {
				err = check.Add(key[:], g.Value(0, i), offset)
			}
		}
		if (err == nil) != c.ok {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}

// Every record of a transaction goes to the next partition, and each partition has the same number of them in the end.
func TestPlaces(t *testing.T) {
	for _, w := range workloads {
		if w.PerStep == 0 {
			continue
		}
		x := &txnWork{e: &env{factor: 0.01}, w: w}
		next := make([]int, w.shards)
		for i := range w.records(x.e) {
			for k := range w.PerStep {
				shard, number := x.locate(i, k)
				if number != next[shard] {
					t.Fatalf("%s: record %d of shard %d where %d has to come", w.Name, number, shard, next[shard])
				}
				next[shard]++
			}
		}
		if least, most := slices.Min(next), slices.Max(next); least != most || least != x.perShard() {
			t.Errorf("%s: shards have from %d to %d records, want %d", w.Name, least, most, x.perShard())
		}
	}
}

// A callback with an error does not count as a receipt.
func TestTold(t *testing.T) {
	told := newReceiptLog(2, 1)
	told.promise(stream.Receipt{Partition: 1, Offset: 7}, nil)
	told.promise(stream.Receipt{Offset: 8}, stream.ErrDiskFull)
	told.promise(stream.Receipt{}, stream.ErrClosed)
	if len(told.offsets[0]) != 0 || !slices.Equal(told.offsets[1], []int64{7}) || told.err != stream.ErrDiskFull {
		t.Errorf("%+v", told)
	}
}
