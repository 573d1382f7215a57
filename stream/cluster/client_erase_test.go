package cluster_test

import (
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// A key gets a tombstone in each partition that has a value. Only an engine can remove the values at once.
func TestEraseKeys(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		ctx := t.Context()
		kit.Check(t, c.Admin().CreateTopic(ctx, "t", stream.TopicConfig{Partitions: 4, Cleanup: stream.CleanupCompact}))
		p := newProducer(t, c, stream.ProducerConfig{Partitioner: stream.ManualPartitioner(), TransactionalID: "erase"})
		tx := kit.Must(p.Begin(ctx))(t)
		for n, key := range []string{"ann", "ann", "bob", "ann"} {
			kit.Must(tx.ProduceSync(ctx, &stream.Record{Topic: "t", Partition: int32(n % 3), Key: []byte(key), Value: []byte(key)}))(t)
		}
		kit.Check(t, tx.Commit(ctx))

		info, err := stream.EraseKeys(ctx, c, "t", []byte("ann"), []byte("eve"))
		kit.Eq(t, "result", info, stream.EraseInfo{Found: 3, Left: either[int64](c, 0, 3), Tombstones: 2})
		kit.ErrorOf(t, "EraseKeys", err, either(c, nil, stream.ErrNotErased))
		for n, want := range []string{"", "", "bob"} {
			rs := drain(t, c, stream.ReadUncommitted, tp("t", int32(n)))
			kit.Eq(t, "the last value", string(rs[len(rs)-1].Value), want)
		}

		_, err = stream.EraseKeys(ctx, c, "t", []byte("eve"))
		kit.Check(t, err)
		create(t, c, "plain", 1)
		_, err = stream.EraseKeys(ctx, c, "plain", []byte("ann"))
		kit.Says(t, err, stream.ErrInvalidConfig, "lacks cleanup.policy=compact")
		_, err = stream.EraseKeys(ctx, c, "missing", []byte("ann"))
		kit.Is(t, err, stream.ErrUnknownTopic)
	})
}

// The report names the keys without a value, also if values are left. A dry run gives the same report, and writes nothing.
func TestEraseNamesKeysWithoutAValue(t *testing.T) {
	everywhere(t, func(t *testing.T, c stream.Client, _ func() stream.Client) {
		ctx := t.Context()
		kit.Check(t, c.Admin().CreateTopic(ctx, "t", stream.TopicConfig{Cleanup: stream.CleanupCompact}))
		ann, bob, eve := []byte("ann"), []byte("bob"), []byte("eve")
		records := []stream.Record{{Topic: "t", Key: ann, Value: ann}, {Topic: "t", Key: ann}, {Topic: "t", Key: bob}}
		kit.Must(newProducer(t, c, stream.ProducerConfig{}).ProduceAll(ctx, records, nil))(t)
		keys := [][]byte{eve, ann, bob, eve}
		want := stream.EraseReport{
			Found: 1, Left: 1, Tombstones: 1, Unknown: [][]byte{eve}, Deleted: [][]byte{bob},
		}

		kit.Eq(t, "dry run", kit.Must(stream.Erase(ctx, c, "t", keys, stream.EraseOptions{DryRun: true}))(t), want)
		kit.Eq(t, "records", len(drain(t, c, stream.ReadUncommitted, tp("t", 0))), len(records))

		report, err := stream.Erase(ctx, c, "t", keys, stream.EraseOptions{})
		kit.ErrorOf(t, "Erase", err, either(c, nil, stream.ErrNotErased))
		want.Left = either[int64](c, 0, 1)
		kit.Eq(t, "report", report, want)
	})
}
