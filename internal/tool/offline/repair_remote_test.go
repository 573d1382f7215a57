package offline

import (
	"errors"
	"math"
	"testing"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/txn"
)

func (d disk) partition(e *stream.Engine, n int) *broker.Partition {
	return kit.Must(internals.Broker(e).Catalog.Topic("t"))(d.t).Partitions()[n]
}

// An offset that a Kafka client has committed past the log end is a note, and no lost end.
func TestOffsetPastTheEnd(t *testing.T) {
	d, killed := newDisk(t), disk{t: t}
	d.engine(func(e *stream.Engine) {
		d.produce(e, "a")
		kit.Check(t, internals.Broker(e).Offsets.CommitOffsets(t.Context(), group.Identity{Group: "g", Generation: -1},
			[]broker.Commit{{Partition: d.partition(e, 0), Offset: 99, LeaderEpoch: -1, External: true}}))
		killed.Sim = d.Crash()
	})
	for _, d := range []disk{d, killed} {
		var found []Finding
		s := kit.Must(Check(t.Context(), Options{FS: d, Dir: "data", Report: func(f Finding) {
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
	kit.Must(kit.Must(p.Log())(d.t).Append(b.Seal(stamp)))(d.t)
}

// A producer id from another broker neither condemns the store nor overflows the next id.
func TestForeignProducerID(t *testing.T) {
	d := withLogs(t, "a")
	d.engine(func(e *stream.Engine) { d.appendAs(d.partition(e, 0), batch.Stamp{ProducerID: math.MaxInt64 - 1}) })
	kit.Eq(t, "actions", d.repair().Actions, 0)
	kit.Check(t, removeAll(d, "data/meta"))
	d.repair()
	d.engine(func(e *stream.Engine) {
		kit.Eq(t, "the next id is valid", kit.Must(internals.Broker(e).Producers.NewProducerID())(t) > 0, true)
	})
}

// A Kafka client cannot commit the rest of an open transaction that has lost records in a repair. (B2)
func TestOpenRemoteTxn(t *testing.T) {
	for _, crashed := range []bool{false, true} {
		d, ctx := withLogs(t, "", ""), t.Context()
		var producer txn.Producer
		var image *vfs.Sim
		d.engine(func(e *stream.Engine) {
			producer = kit.Must(internals.Broker(e).Transactions.InitTxn(ctx, txn.InitRequest{ID: "x"}))(t)
			for n := range 2 {
				p := d.partition(e, n)
				kit.Check(t, internals.Broker(e).Transactions.AddSyncedToTxn(ctx, "x", producer, p))
				d.appendAs(p, batch.Stamp{
					ProducerID: producer.ID, ProducerEpoch: producer.Epoch, Attributes: batch.AttrTransactional,
				})
			}
			d.appendAs(d.partition(e, 0), batch.Stamp{ProducerID: -1, ProducerEpoch: -1, BaseSequence: -1})
			image = d.Crash()
		})
		if crashed {
			d.Sim = image
		}
		d.zero(firstSegment, 0)
		d.repair()
		d.engine(func(e *stream.Engine) {
			_, err := internals.Broker(e).Transactions.EndTxn(ctx, txn.EndRequest{ID: "x", Producer: producer, Commit: true})
			if half := d.committed(e, stream.TopicPartition{Topic: "t", Partition: 1}); err == nil || len(half) > 0 {
				t.Errorf("crashed %v, commit: error %v, %d records", crashed, err, len(half))
			}
		})
	}
}

// A producer whose transactional id went with the metadata aborts, and goes on.
func TestRemoteTxnAfterLostMetadata(t *testing.T) {
	d, ctx := withLogs(t, "a"), t.Context()
	end := txn.EndRequest{ID: "x", Commit: true}
	d.engine(func(e *stream.Engine) {
		end.Producer = kit.Must(internals.Broker(e).Transactions.InitTxn(ctx, txn.InitRequest{ID: "x"}))(t)
	})
	kit.Check(t, removeAll(d, "data/meta"))
	d.repair()
	d.engine(func(e *stream.Engine) {
		_, err := internals.Broker(e).Transactions.EndTxn(ctx, end)
		kit.Eq(t, "refused as lost", errors.Is(err, txn.ErrRecordsLost), true)
		end.Commit = false
		next := kit.Must(internals.Broker(e).Transactions.EndTxn(ctx, end))(t)
		kit.Check(t, internals.Broker(e).Transactions.AddToTxn(ctx, "x", next, d.partition(e, 0)))
	})
}

// A repair after a power cut leaves the next engine the evidence that the end of a log may be lost.
func TestLateCommitAfterRepair(t *testing.T) {
	d, ctx := withLogs(t, "a a a"), t.Context()
	plain := batch.NoProducer()
	var image *vfs.Sim
	var end int64
	d.engine(func(e *stream.Engine) {
		p := d.partition(e, 0)
		d.appendAs(p, plain)
		f := kit.Must(p.Log())(t)
		end = f.EndOffset()
		kit.Check(t, f.WaitDurable(ctx, end))
		image = d.Cut(vfs.Cut{})
	})
	d.Sim = image
	d.zero(firstSegment, 1)
	kit.Eq(t, "repaired", d.repair().Actions > 0, true)
	d.engine(func(e *stream.Engine) {
		p := d.partition(e, 0)
		d.appendAs(p, plain)
		late := []broker.Commit{{Partition: p, Offset: end + 1, External: true}}
		kit.Check(t, internals.Broker(e).Offsets.SetOffsets(ctx, "g", late))
		o, _, err := internals.Broker(e).Offsets.CommittedOffset("g", p)
		kit.Check(t, err)
		kit.Eq(t, "offset", o.Offset, end)
	})
}
