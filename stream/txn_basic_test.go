package stream_test

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
)

// D1, B2: what a transaction sends to several partitions is seen together at Commit by those who read committed
// records, and never after Abort; who reads everything sees it at once.
func TestTransaction(t *testing.T) {
	eng, err := stream.OpenMemory(nil)
	testkit.Check(t, err)
	defer eng.Close()
	create(t, eng, "a", 3)
	p, err := eng.NewProducer(t.Context(), stream.ProducerConfig{
		TransactionalID: "x", Partitioner: stream.ManualPartitioner(),
	})
	testkit.Check(t, err)
	if _, err := p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: []byte("outside")}); !errors.Is(err,
		stream.ErrNoTxn) {
		t.Fatal(err)
	}
	committed, all := reader(t, eng, stream.ReadCommitted), reader(t, eng, stream.ReadUncommitted)
	var want []string
	for i, commit := range []bool{true, false, true, true, false} {
		tx, err := p.Begin(t.Context())
		testkit.Check(t, err)
		var sent []string
		for n := range int32(3) {
			v := fmt.Sprint("tx", i, "-", n)
			tx.Produce(t.Context(), &stream.Record{Topic: "a", Partition: n, Value: []byte(v)}, nil)
			sent = append(sent, v)
		}
		testkit.Check(t, p.Flush(t.Context()))
		testkit.Eq(t, "open, committed reader", drained(t, committed), nil)
		testkit.Eq(t, "open, other reader", drained(t, all), sent)
		if commit {
			testkit.Check(t, tx.Commit(t.Context()))
			want = sent
		} else {
			testkit.Check(t, tx.Abort(t.Context()))
			want = nil
		}
		testkit.Eq(t, "ended, committed reader", drained(t, committed), want)
		testkit.Eq(t, "ended, other reader", drained(t, all), nil)
		if err := tx.Commit(t.Context()); !errors.Is(err, stream.ErrTxnDone) {
			t.Fatal(err)
		}
	}
	testkit.Check(t, p.Close(t.Context()))
}

// reader reads all of topic a from its start.
func reader(t *testing.T, eng *stream.Engine, i stream.Isolation) stream.Consumer {
	c, err := eng.NewConsumer(t.Context(), stream.ConsumerConfig{
		Topics: []string{"a"}, Reset: stream.ResetEarliest, Isolation: i, MaxWait: -1,
	})
	testkit.Check(t, err)
	return c
}

// drained polls until nothing is there.
func drained(t *testing.T, c stream.Consumer) (vs []string) {
	for {
		rs, err := c.Poll(context.Background(), 100)
		testkit.Check(t, err)
		if len(rs) == 0 {
			return vs
		}
		for _, r := range rs {
			vs = append(vs, string(r.Value))
		}
	}
}
