package versus

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/bench/internal/catalog"
	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/bench/store"
	"github.com/runnelmq/runnel/bench/systems/runnel"
	"github.com/runnelmq/runnel/stream"
)

// batchRecords is how many records are produced before the producer waits for the consumers.
const batchRecords = 1000

// A checkedPartition verifies a partition that members of a group may read one after the other.
type checkedPartition struct {
	sync.Mutex
	*dataset.Checker
}

// consumers measures Runnel's time per delivered record, from the producer to many waiting consumers.
func (t *trial) consumers(ctx context.Context) (err error) {
	e, err := runnel.Engine(ctx, t.config())
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	var polling sync.WaitGroup
	defer func() {
		cancel(nil)
		polling.Wait()
		err = errors.Join(err, e.Close())
	}()
	config := stream.ConsumerConfig{Topics: []string{runnel.Topic}, Reset: stream.ResetEarliest}
	deliveries := batchRecords * t.Clients
	if t.Kind == catalog.Group {
		config.Group, deliveries = "bench", batchRecords
	}
	var checks []checkedPartition
	var delivered atomic.Int64
	batchDone := make(chan struct{}, 1)
	for range t.Clients {
		if checks == nil || t.Kind == catalog.FanOut {
			checks = make([]checkedPartition, t.Partitions)
			for p := range checks {
				checks[p].Checker = dataset.NewChecker(t.gen, p, 1)
			}
		}
		consumer, err := e.NewConsumer(ctx, config)
		if err != nil {
			return err
		}
		own := checks
		polling.Go(func() {
			cancel(pollChecked(ctx, consumer, own, func(n int) {
				if delivered.Add(int64(n))%int64(deliveries) == 0 {
					batchDone <- struct{}{}
				}
			}))
		})
	}
	if t.Kind == catalog.Group {
		if err := awaitStable(ctx, e.Admin(), config.Group, t.Clients); err != nil {
			return err
		}
	}
	producer, err := e.NewProducer(ctx, stream.ProducerConfig{
		Acks: stream.AcksWritten, Partitioner: stream.ManualPartitioner(),
	})
	if err != nil {
		return err
	}
	keys := make([][store.KeySize]byte, batchRecords)
	records, results := make([]stream.Record, batchRecords), make([]stream.Result, batchRecords)
	var c *clock
	for n := 0; ; n++ {
		for j := range records {
			p, i := (n*batchRecords+j)%t.Partitions, (n*batchRecords+j)/t.Partitions
			t.gen.Key(&keys[j], p, i)
			records[j] = stream.Record{
				Topic: runnel.Topic, Partition: int32(p), Key: keys[j][:], Value: t.gen.Value(p, i),
			}
		}
		if _, err := producer.ProduceAll(ctx, records, results); err != nil {
			return cmp.Or(context.Cause(ctx), err)
		}
		if err := await(ctx, batchDone); err != nil {
			return err
		}
		if n == 0 { // the first batch creates the files
			c = t.start()
		} else if c.over.Load() || n*batchRecords >= t.maxRecords()*t.Partitions {
			t.stop(c, n*deliveries)
			t.sample[harness.Verified] = float64(delivered.Load())
			return nil
		}
	}
}

// pollChecked verifies and counts records until ctx ends.
func pollChecked(ctx context.Context, c stream.Consumer, checks []checkedPartition, count func(int)) error {
	dst := make([]stream.Record, 100)
	for {
		n, err := c.PollInto(ctx, dst)
		for i := 0; i < n && err == nil; i++ {
			check := &checks[dst[i].Partition]
			check.Lock()
			err = check.Add(dst[i].Key, dst[i].Value, dst[i].Offset)
			check.Unlock()
		}
		if err != nil {
			return err
		}
		if n > 0 {
			count(n)
		}
	}
}

// awaitStable waits until every member of a group has partitions.
func awaitStable(ctx context.Context, admin stream.Admin, group string, members int) error {
	idle := func(m stream.MemberInfo) bool { return len(m.Assignment) == 0 }
	for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
		groups, err := admin.Groups(ctx, group)
		if err != nil {
			return err
		}
		if g := groups[0]; g.State == "Stable" && len(g.Members) == members && !slices.ContainsFunc(g.Members, idle) {
			return nil
		}
	}
	return context.Cause(ctx)
}
