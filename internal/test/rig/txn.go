package rig

import (
	"context"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// TxnProducer returns a transactional producer with manual partitioning.
func TxnProducer(t testing.TB, eng *stream.Engine, id string, change ...func(*stream.ProducerConfig)) stream.Producer {
	t.Helper()
	c := stream.ProducerConfig{TransactionalID: id, Partitioner: stream.ManualPartitioner()}
	for _, f := range change {
		f(&c)
	}
	return NewProducer(t, eng, c)
}

func Begin(t testing.TB, p stream.Producer) stream.Txn {
	t.Helper()
	return kit.Must(p.Begin(t.Context()))(t)
}

// Put sends a value and waits for it.
func Put(t testing.TB, s stream.Sender, to stream.TopicPartition, value string) {
	t.Helper()
	kit.Must(s.ProduceSync(t.Context(), &stream.Record{
		Topic: to.Topic, Partition: to.Partition, Value: []byte(value),
	}))(t)
}

// Seen returns the values that a new reader gets from each partition, one partition after the other.
func Seen(t testing.TB, eng *stream.Engine, i stream.Isolation, tps ...stream.TopicPartition) []string {
	t.Helper()
	vs := []string{}
	for _, p := range tps {
		c := NewConsumer(t, eng, stream.ConsumerConfig{Reset: stream.ResetEarliest, Isolation: i})
		kit.Check(t, c.Assign(p))
		for {
			got := Poll(t, c, 0)
			if len(got) == 0 {
				break
			}
			vs = append(vs, got...)
		}
		kit.Check(t, c.Close(t.Context()))
	}
	return vs
}

// OffsetOf returns the offset that group "g" has committed, -1 if none.
func OffsetOf(t testing.TB, eng *stream.Engine, p stream.TopicPartition) int64 {
	t.Helper()
	c := NewConsumer(t, eng, stream.ConsumerConfig{Group: "g"})
	o := Committed(t, c, p)
	kit.Check(t, c.Close(t.Context()))
	return o
}

// NoMember is the identity for sending offsets of group "g" as a non-member.
var NoMember = stream.GroupMetadata{Group: "g", Generation: -1}

func OffsetAt(p stream.TopicPartition, offset int64) stream.Offsets {
	return stream.Offsets{p: {Offset: offset, LeaderEpoch: -1}}
}

// WantAbort checks that err has the given cause, requires an abort, and is neither retriable nor fatal.
func WantAbort(t testing.TB, err error, why ...error) {
	t.Helper()
	kit.Is(t, err, stream.ErrTxnAborted, why...)
	if !stream.NeedsAbort(err) || stream.IsFatal(err) || stream.IsRetriable(err) {
		t.Fatalf("%v: needs an abort %t, fatal %t, retriable %t",
			err, stream.NeedsAbort(err), stream.IsFatal(err), stream.IsRetriable(err))
	}
}

// WantNextTxnCommits checks that the producer's next transaction commits and is visible.
func WantNextTxnCommits(t testing.TB, eng *stream.Engine, p stream.Producer, to ...stream.TopicPartition) {
	t.Helper()
	var before, after []string
	for _, to := range to {
		before = append(before, Seen(t, eng, stream.ReadCommitted, to)...)
	}
	tx := Begin(t, p)
	for _, to := range to {
		Put(t, tx, to, "goes on")
	}
	kit.Check(t, tx.Commit(t.Context()))
	for _, to := range to {
		vs := Seen(t, eng, stream.ReadCommitted, to)
		kit.Eq(t, "the last record", vs[len(vs)-1], "goes on")
		after = append(after, vs[:len(vs)-1]...)
	}
	kit.Eq(t, "those before", after, before)
}

// Reader reads all of topic a from its start.
func Reader(t *testing.T, eng *stream.Engine, i stream.Isolation) stream.Consumer {
	c, err := eng.NewConsumer(t.Context(), stream.ConsumerConfig{
		Topics: []string{"a"}, Reset: stream.ResetEarliest, Isolation: i, MaxWait: -1,
	})
	kit.Check(t, err)
	return c
}

// Drained polls until no records are left.
func Drained(t *testing.T, c stream.Consumer) (vs []string) {
	for {
		rs := kit.Must(c.Poll(context.Background(), 100))(t)
		if len(rs) == 0 {
			return vs
		}
		for _, r := range rs {
			vs = append(vs, string(r.Value))
		}
	}
}
