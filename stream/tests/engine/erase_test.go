package engine_test

import (
	"context"
	"testing"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// No file has a value of an erased key, even one that was aborted or hidden. If a value has to stay, the error says why.
func TestEraseKeysLeavesNoBytes(t *testing.T) {
	ctx := t.Context()
	disk := vfs.NewSim(1)
	eng := kit.Must(stream.Open("/data", internals.OnFS(disk, stream.Options{})))(t)
	defer func() { rig.Report(t, eng.Close()) }()
	kit.Check(t, eng.Admin().CreateTopic(ctx, "t", stream.TopicConfig{Partitions: 3, Cleanup: stream.CleanupCompact}))
	p := rig.NewProducer(t, eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner(), TransactionalID: "x"})
	write := func(partition int32, key, value string, end func(stream.Txn, context.Context) error) {
		tx := kit.Must(p.Begin(ctx))(t)
		kit.Must(tx.ProduceSync(ctx, &stream.Record{Topic: "t", Partition: partition, Key: []byte(key), Value: []byte(value)}))(t)
		kit.Check(t, end(tx, ctx))
	}
	for partition, end := range []func(stream.Txn, context.Context) error{stream.Txn.Commit, stream.Txn.Abort, stream.Txn.Commit} {
		write(int32(partition), "ann", "a secret of Ann", end)
		write(int32(partition), "bob", "a secret of Bob", stream.Txn.Commit)
	}
	kit.Check(t, eng.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{rig.TP("t", 2): 1}))

	info := kit.Must(stream.EraseKeys(ctx, eng, "t", []byte("ann")))(t)
	kit.Eq(t, "result", info, stream.EraseInfo{Found: 2, Tombstones: 2})
	kit.Eq(t, "files with Ann's", len(rig.FilesWith(t, disk, "/data", "of Ann")), 0)
	kit.Eq(t, "files with Bob's", len(rig.FilesWith(t, disk, "/data/topics", "of Bob")), 3)

	kit.Check(t, eng.Admin().AlterTopic(ctx, "t", map[string]string{"min.compaction.lag.ms": "3600000"}))
	info, err := stream.EraseKeys(ctx, eng, "t", []byte("bob"))
	kit.Says(t, err, stream.ErrNotErased, "min.compaction.lag.ms")
	kit.Eq(t, "left", info.Left, 3)
	_, err = stream.EraseKeys(ctx, eng, "t", nil)
	kit.Is(t, err, stream.ErrInvalidRecord)
}

// An empty value is no tombstone, and an empty key is a key. A record without a key does not count as one with the empty key.
func TestEraseKeysTellsEmptyFromNil(t *testing.T) {
	for name, c := range map[string]struct {
		key, value []byte
		found      int
	}{
		"empty value": {[]byte("ann"), []byte{}, 1},
		"nil value":   {[]byte("ann"), nil, 0},
		"empty key":   {[]byte{}, []byte("secret"), 1},
		"nil key":     {nil, []byte("other"), 0},
	} {
		t.Run(name, func(t *testing.T) {
			ctx := t.Context()
			eng := rig.OpenMemory(t)
			rig.Create(t, eng, "t", 1)
			p := rig.NewProducer(t, eng, stream.ProducerConfig{})
			kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "t", Key: c.key, Value: c.value}))(t)
			kit.Check(t, eng.Admin().AlterTopic(ctx, "t", map[string]string{"cleanup.policy": "compact"}))

			info := kit.Must(stream.EraseKeys(ctx, eng, "t", []byte("ann"), []byte{}))(t)
			kit.Eq(t, "result", info, stream.EraseInfo{Found: int64(c.found), Tombstones: c.found})
			for _, r := range rig.ReadAll(t, eng, rig.TP("t", 0)) {
				if r.Key != nil && r.Value != nil {
					t.Errorf("key %q still has the value %q", r.Key, r.Value)
				}
			}
		})
	}
}
