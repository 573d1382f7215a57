package stream_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
)

// processConfig is that of a loop from topic "in", which group "g" shares.
func processConfig(id string) stream.ProcessConfig {
	return stream.ProcessConfig{
		Producer:   stream.ProducerConfig{TransactionalID: id, Partitioner: stream.ManualPartitioner()},
		Consumer:   stream.ConsumerConfig{Group: "g", Topics: []string{"in"}, Reset: stream.ResetEarliest},
		MaxRecords: 7,
	}
}

// primed sends each record on to the same partition of topic "out", and of half of them to partition 0 of "half" too.
func primed(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
	for i := range rs {
		v := append(slices.Clone(rs[i].Value), '\'')
		tx.Produce(ctx, &stream.Record{Topic: "out", Partition: rs[i].Partition, Value: v}, nil)
		if rs[i].Offset%2 == 0 {
			if _, err := tx.ProduceSync(ctx, &stream.Record{Topic: "half", Value: v}); err != nil {
				return err
			}
		}
	}
	return nil
}

// ins makes the topics, with n records in each partition of "in".
func ins(t testing.TB, eng *stream.Engine, partitions, n int) {
	t.Helper()
	create(t, eng, "in", partitions)
	create(t, eng, "out", partitions)
	create(t, eng, "half", 1)
	for p := range partitions {
		fill(t, eng, tp("in", int32(p)), p*1000, p*1000+n)
	}
}

// wantOnce fails the test unless the first n records of each partition of "in" have been sent on, each once and in
// order, and the group stands behind them.
func wantOnce(t testing.TB, eng *stream.Engine, partitions, n int) {
	t.Helper()
	var half []string
	for p := range partitions {
		var want []string
		for k := range n {
			v := fmt.Sprint(p*1000+k, "'")
			want = append(want, v)
			if k%2 == 0 {
				half = append(half, v)
			}
		}
		testkit.Eq(t, fmt.Sprint("out ", p), seen(t, eng, stream.ReadCommitted, tp("out", int32(p))),
			append([]string{}, want...))
		testkit.Eq(t, fmt.Sprint("offset ", p), offsetOf(t, eng, tp("in", int32(p))), int64(n))
	}
	got := seen(t, eng, stream.ReadCommitted, tp("half", 0))
	slices.Sort(got)
	slices.Sort(half)
	testkit.Eq(t, "half", got, half)
}

// A running is a Process that goes on in the background.
type running struct {
	cancel context.CancelFunc
	ended  chan error
}

func start(
	t testing.TB, eng *stream.Engine, c stream.ProcessConfig,
	fn func(ctx context.Context, tx stream.Txn, rs []stream.Record) error,
) *running {
	ctx, cancel := context.WithCancel(t.Context())
	r := &running{cancel, make(chan error, 1)}
	go func() { r.ended <- eng.Process(ctx, c, fn) }()
	return r
}

// stop ends it, and fails the test unless it says that its context has ended.
func (r *running) stop(t testing.TB) {
	t.Helper()
	r.cancel()
	select {
	case err := <-r.ended:
		wantErr(t, err, context.Canceled)
	case <-time.After(time.Minute): // a hang
		t.Fatal("Process does not return")
	}
}
