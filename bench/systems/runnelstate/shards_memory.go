package runnelstate

import (
	"context"
	"encoding/json"
	"os"
	"time"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/internal/usage"
	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/tool/host"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
)

// measureMemory lets a new process work off a backlog in all shards at once, and then counts for the time d what it writes:
// the bytes in files, and the records of the state topic.
//
// The peak is that of the whole process, with the embedded engine. Its mapped files are the program and the log, whose pages the kernel
// can take back. On Kafka, a shard holds whole batches of its input.
func (f fleet) measureMemory(ctx context.Context, d time.Duration) (harness.Sample, error) {
	if err := f.fill(ctx, func(i int) usage.Event { return usage.EventOf(f.Row, i) }); err != nil {
		return nil, err
	}
	c, sample, err := instance{fleet: f, IdleTime: d}.start(ctx)
	if err != nil {
		return nil, err
	}
	return sample, c.stop()
}

// workAndRest runs in the child.
func (in instance) workAndRest(ctx context.Context, client stream.Client, out *json.Encoder) error {
	peak := watchPeak()
	config := in.config(in.Number)
	config.Idle = time.Second // the clocks of a real program advance while it is idle, though only after a minute
	shards, err := in.newShards(ctx, client, config)
	if err != nil {
		return err
	}
	stopwatch := harness.Start(harness.Counters{})
	defer start(ctx, shards)()
	if err := shards.CatchUp(ctx); err != nil {
		return err
	}
	sample := stopwatch.Stop(in.Row.Records)
	if err := awaitLastWindows(ctx, shards); err != nil {
		return err
	}
	sample[harness.PeakMemory] = float64(peak())
	sample[harness.PeakResident] = float64(host.PeakResident(os.Getpid()))

	// A cache writes its last changes up to a minute later. The rest is longer than that if -time has its default.
	restedAt := time.Now().Add(in.IdleTime * 13 / 2)
	if err := in.verify(ctx, client, shards.All()); err != nil {
		return err
	}
	sample[harness.Verified] = float64(in.Row.Records)
	chans.Sleep(ctx, time.Until(restedAt))
	if err := in.countIdleWrites(ctx, client.Admin(), sample); err != nil {
		return err
	}
	return out.Encode(sample)
}

// awaitLastWindows returns when no window is open.
func awaitLastWindows(ctx context.Context, shards *state.Shards) error {
	for _, p := range shards.All() {
		if err := pollUntil(ctx, func() (bool, error) {
			isOpen := false
			err := p.View(ctx, func(v *state.View) error {
				for range minutes.Scan(v, state.Range{}) {
					isOpen = true
					break
				}
				return nil
			})
			return !isOpen, err
		}); err != nil {
			return err
		}
	}
	return nil
}

func (in instance) countIdleWrites(ctx context.Context, admin stream.Admin, sample harness.Sample) error {
	recordsBefore, err := in.stateRecords(ctx, admin)
	if err != nil {
		return err
	}
	// A write to a page that is dirty already would not count.
	if err := host.SyncFileSystem(in.Dir); err != nil {
		return err
	}
	bytesBefore, _ := host.OwnWrites()
	if !chans.Sleep(ctx, in.IdleTime) {
		return ctx.Err()
	}
	if bytes, known := host.OwnWrites(); known && bytesBefore > 0 { // a file system in memory counts nothing
		sample[harness.IdleBytes] = float64(bytes - bytesBefore)
	}
	records, err := in.stateRecords(ctx, admin)
	sample[harness.IdleRecords] = float64(records - recordsBefore)
	return err
}

// stateRecords adds up the ends of the state topic, to which every transaction of a shard writes.
func (f fleet) stateRecords(ctx context.Context, admin stream.Admin) (records int64, _ error) {
	var partitions []stream.TopicPartition
	for i := range int32(f.Row.Shards) {
		partitions = append(partitions, stream.TopicPartition{Topic: "_runnel_state." + f.Name, Partition: i})
	}
	ends, err := admin.EndOffsets(ctx, partitions...)
	for _, end := range ends {
		records += end.Offset
	}
	return records, err
}
