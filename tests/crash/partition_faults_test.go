package crash

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// Partitions that fail together reopen together, each with a greater leader epoch. Their later writes are readable
// after Close and Open. (A5, F4)
func TestPartitionsThatFailedTogether(t *testing.T) {
	for round := range kit.Size(30, 300) {
		var err error
		synctest.Test(t, func(t *testing.T) {
			err = catchPanic(func() error { return failTogether(t.Context(), uint64(round)) })
		})
		if err != nil {
			t.Fatalf("round %d: %v", round, err)
		}
	}
}

func failTogether(ctx context.Context, seed uint64) (err error) {
	const partitions = 8
	disk := vfs.NewSim(seed)
	o := internals.OnFS(disk, stream.Options{MinFree: -1})
	eng, err := stream.Open(engineDir, o)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, eng.Close()) }()
	if err := eng.Admin().CreateTopic(ctx, "t", stream.TopicConfig{Partitions: partitions}); err != nil {
		return err
	}
	p, err := eng.NewProducer(ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
	if err != nil {
		return err
	}
	var tps []stream.TopicPartition
	rs := make([]stream.Record, partitions)
	for i := range rs {
		rs[i] = stream.Record{Topic: "t", Partition: int32(i), Value: []byte("value"), Acks: stream.AcksSynced}
		tps = append(tps, stream.TopicPartition{Topic: "t", Partition: int32(i)})
	}
	all := func() error {
		out, err := p.ProduceAll(ctx, rs, nil)
		for _, r := range out {
			err = errors.Join(err, r.Err)
		}
		return err
	}
	if err := all(); err != nil {
		return err
	}
	internals.Broker(eng).Injection.SuspendJournal(true)
	disk.Inject(func(op vfs.Op) error {
		if op.Kind == vfs.OpSync && isSegment(op.Name) {
			return syscall.EIO
		}
		return nil
	})
	if err := all(); !errors.Is(err, stream.ErrPartitionFailed) {
		return fmt.Errorf("F4: no sync succeeds: %w", err)
	}
	disk.Inject(nil)
	time.Sleep(faultPatience)
	if err := all(); err != nil {
		return fmt.Errorf("F4: the disk works again: %w", err)
	}
	if err := eng.Close(); err != nil {
		return err
	}
	if eng, err = stream.Open(engineDir, o); err != nil {
		return err
	}
	ends, err := eng.Admin().EndOffsets(ctx, tps...)
	if err != nil {
		return err
	}
	n := 0
	for _, end := range ends {
		n += int(end.Offset)
	}
	_, err = readAll(ctx, eng, tps, n)
	return err
}

// A partition whose partition.metadata could not be synced writes it again, although the file reads well. (F4)
func TestFailedSyncOfTheTopicID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewSim(1)
		eng := kit.Must(stream.Open(engineDir, internals.OnFS(disk, stream.Options{MinFree: -1})))(t)
		defer eng.Close()
		kit.Check(t, eng.Admin().CreateTopic(t.Context(), "t", stream.TopicConfig{}))
		p := kit.Must(eng.NewProducer(t.Context(), stream.ProducerConfig{}))(t)
		name := dirOf(part("t", 0)) + "/" + kindMetadata
		disk.Inject(func(op vfs.Op) error {
			if op.Kind == vfs.OpSync && op.Name == name {
				return syscall.EIO
			}
			return nil
		})
		if _, err := p.ProduceSync(t.Context(), &stream.Record{Topic: "t"}); err == nil {
			t.Fatal("the sync has not failed")
		}
		disk.Inject(nil)
		time.Sleep(faultPatience)
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "t"}))(t)
		durable := kit.Must(readWhole(disk.Cut(vfs.Cut{}), name))(t)
		kit.Eq(t, "after a power cut", string(durable), string(kit.Must(readWhole(disk, name))(t)))
	})
}
