package offline

import (
	"math"
	"testing"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/txn"
)

func (d disk) partition(e *stream.Engine, n int) *broker.Partition {
	return testkit.Must(e.Broker().Topic("t"))(d.t).Partitions()[n]
}

// An offset that a Kafka client has committed past the log end is a note, and no lost end.
func TestOffsetPastTheEnd(t *testing.T) {
	d, killed := newDisk(t), disk{t: t}
	d.engine(func(e *stream.Engine) {
		d.produce(e, "a")
		testkit.Check(t, e.Broker().CommitOffsets(t.Context(), group.Identity{Group: "g", Generation: -1},
			[]broker.Commit{{Partition: d.partition(e, 0), Offset: 99, LeaderEpoch: -1, Remote: true}}))
		killed.Sim = d.Crash()
	})
	for _, d := range []disk{d, killed} {
		var found []Finding
		s := testkit.Must(Check(t.Context(), Options{FS: d, Dir: "data", Report: func(f Finding) {
			found = append(found, f)
		}}))(t)
		if s.Damage+s.Actions > 0 || len(found) != 1 {
			t.Error(found)
		}
	}
}

// appendAs appends a batch as a Kafka client does.
func (d disk) appendAs(p *broker.Partition, stamp batch.Stamp) {
	var b batch.Builder
	b.Reset(nil)
	b.Append(1000, nil, []byte("r"), nil)
	testkit.Must(testkit.Must(p.Log())(d.t).Append(b.Seal(stamp)))(d.t)
}

// A producer id from another broker neither condemns the store nor overflows the next id.
func TestForeignProducerID(t *testing.T) {
	d := withLogs(t, "a")
	d.engine(func(e *stream.Engine) { d.appendAs(d.partition(e, 0), batch.Stamp{ProducerID: math.MaxInt64 - 1}) })
	testkit.Eq(t, "actions", d.repair().Actions, 0)
	testkit.Check(t, removeAll(d, "data/meta"))
	d.repair()
	d.engine(func(e *stream.Engine) {
		testkit.Eq(t, "the next id is valid", testkit.Must(e.Broker().NewProducerID())(t) > 0, true)
	})
}

// A Kafka client cannot commit the rest of an open transaction that has lost records in a repair. (B2)
func TestOpenRemoteTxn(t *testing.T) {
	d, ctx := withLogs(t, "", ""), t.Context()
	var producer txn.Producer
	d.engine(func(e *stream.Engine) {
		producer = testkit.Must(e.Broker().InitTxn(ctx, txn.InitRequest{ID: "x"}))(t)
		for n := range 2 {
			p := d.partition(e, n)
			testkit.Check(t, e.Broker().AddToTxn(ctx, "x", producer, p))
			d.appendAs(p, batch.Stamp{
				ProducerID: producer.ID, ProducerEpoch: producer.Epoch, Attributes: batch.AttrTransactional,
			})
		}
		d.appendAs(d.partition(e, 0), batch.Stamp{ProducerID: -1, ProducerEpoch: -1, BaseSequence: -1})
	})
	d.zero(firstSegment, 1)
	d.repair()
	d.engine(func(e *stream.Engine) {
		_, err := e.Broker().EndTxn(ctx, txn.EndRequest{ID: "x", Producer: producer, Commit: true})
		if half := d.committed(e, stream.TopicPartition{Topic: "t", Partition: 1}); err == nil || len(half) > 0 {
			t.Errorf("commit: error %v, %d records", err, len(half))
		}
	})
}
