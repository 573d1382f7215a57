package stream_test

import (
	"context"
	"testing"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
)

// txnProducer returns a producer of a transactional id, which leaves the choice of partitions to its records.
func txnProducer(t testing.TB, eng *stream.Engine, id string, change ...func(*stream.ProducerConfig)) stream.Producer {
	t.Helper()
	c := stream.ProducerConfig{TransactionalID: id, Partitioner: stream.ManualPartitioner()}
	for _, f := range change {
		f(&c)
	}
	return newProducer(t, eng, c)
}

func begin(t testing.TB, p stream.Producer) stream.Txn {
	t.Helper()
	return testkit.Must(p.Begin(t.Context()))(t)
}

// put sends a value and waits for it.
func put(t testing.TB, s stream.Sender, to stream.TopicPartition, value string) {
	t.Helper()
	testkit.Must(s.ProduceSync(t.Context(), &stream.Record{
		Topic: to.Topic, Partition: to.Partition, Value: []byte(value),
	}))(t)
}

// seen returns the values that somebody who begins to read now gets of each partition, one partition after the other.
func seen(t testing.TB, eng *stream.Engine, i stream.Isolation, tps ...stream.TopicPartition) []string {
	t.Helper()
	vs := []string{}
	for _, p := range tps {
		c := newConsumer(t, eng, stream.ConsumerConfig{Reset: stream.ResetEarliest, Isolation: i})
		testkit.Check(t, c.Assign(p))
		for {
			got := poll(t, c, 0)
			if len(got) == 0 {
				break
			}
			vs = append(vs, got...)
		}
		testkit.Check(t, c.Close(t.Context()))
	}
	return vs
}

// offsetOf returns the offset that group "g" has committed, -1 if none.
func offsetOf(t testing.TB, eng *stream.Engine, p stream.TopicPartition) int64 {
	t.Helper()
	c := newConsumer(t, eng, stream.ConsumerConfig{Group: "g"})
	o := committed(t, c, p)
	testkit.Check(t, c.Close(t.Context()))
	return o
}

// noMember is who sends offsets for group "g" without being a member.
var noMember = stream.GroupMetadata{Group: "g", Generation: -1}

func offsetAt(p stream.TopicPartition, offset int64) stream.Offsets {
	return stream.Offsets{p: {Offset: offset, LeaderEpoch: -1}}
}

// wantAbort fails the test unless err says that the transaction can only be aborted, for this reason, and that neither
// waiting nor a new producer is needed.
func wantAbort(t testing.TB, err error, why ...error) {
	t.Helper()
	wantErr(t, err, append(why, stream.ErrTxnAborted)...)
	if !stream.NeedsAbort(err) || stream.IsFatal(err) || stream.IsRetriable(err) {
		t.Fatalf("%v: needs an abort %t, fatal %t, retriable %t",
			err, stream.NeedsAbort(err), stream.IsFatal(err), stream.IsRetriable(err))
	}
}

// goesOn fails the test unless the producer's next transaction can be committed, and is seen.
func goesOn(t testing.TB, eng *stream.Engine, p stream.Producer, to ...stream.TopicPartition) {
	t.Helper()
	var before, after []string
	for _, to := range to {
		before = append(before, seen(t, eng, stream.ReadCommitted, to)...)
	}
	tx := begin(t, p)
	for _, to := range to {
		put(t, tx, to, "goes on")
	}
	testkit.Check(t, tx.Commit(t.Context()))
	for _, to := range to {
		vs := seen(t, eng, stream.ReadCommitted, to)
		testkit.Eq(t, "the last record", vs[len(vs)-1], "goes on")
		after = append(after, vs[:len(vs)-1]...)
	}
	testkit.Eq(t, "those before", after, before)
}

// everyCall makes every call that a transaction has, each with a record for to, and passes its error to judge.
func everyCall(t testing.TB, tx stream.Txn, to stream.TopicPartition, judge func(call string, err error)) {
	t.Helper()
	ctx := context.Background()
	r := stream.Record{Topic: to.Topic, Partition: to.Partition, Value: []byte("too late")}
	told := make(chan error, 1)
	tx.Produce(ctx, &r, func(_ stream.Receipt, err error) { told <- err })
	judge("Produce", <-told)
	_, err := tx.ProduceSync(ctx, &r)
	judge("ProduceSync", err)
	out, err := tx.ProduceAll(ctx, []stream.Record{r, r}, nil)
	judge("ProduceAll", err)
	testkit.Eq(t, "results", len(out), 2)
	judge("ProduceAll's first", out[0].Err)
	judge("ProduceAll's second", out[1].Err)
	judge("SendOffsets", tx.SendOffsets(ctx, noMember, offsetAt(to, 0)))
	judge("Commit", tx.Commit(ctx))
	judge("Abort", tx.Abort(ctx))
}
