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
