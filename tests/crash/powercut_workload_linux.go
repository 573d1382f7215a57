package crash

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// A cutChild runs PowerCutWorkload. It adds these lines to those of child:
//
//	ready END...   the engine is open, with these end offsets
//	done closing   a clean shutdown is about to begin
//	done closed    it is complete
//	done ...       see churn and clean
type cutChild struct {
	*childProducers
	cleaned [3]int64 // records sent to each of cutCleaned
}

// PowerCutWorkload produces, consumes, cleans, and sometimes reopens the engine, until something fails. Once the disk
// is gone, it checks that nothing is acknowledged as synced.
func PowerCutWorkload(base *child, r *rand.Rand) error {
	c := &cutChild{childProducers: newChildProducers(base, cutTPs())}
	err := c.phase(r)
	for err == nil {
		err = c.phase(r)
	}
	c.reportError(err)
	if c.eng == nil {
		return nil
	}
	<-c.dead
	// Repeat, because the engine tries to recover by itself.
	for err = nil; err == nil; time.Sleep(10 * time.Millisecond) {
		err = c.probeDeadDisk(context.Background())
	}
	return err
}

// probeDeadDisk returns an error if a call that needs the disk succeeds after the disk is gone. (F4)
func (c *cutChild) probeDeadDisk(ctx context.Context) error {
	p, err := c.eng.NewProducer(ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
	if err != nil {
		return nil
	}
	defer p.Close(ctx)
	for i := range int32(cutPartitions) {
		if rc, err := p.ProduceSync(ctx, c.recordFor(recordID{"dead", c.round, 1, i}, stream.AcksSynced)); err == nil {
			return fmt.Errorf(falseAckPrefix+"without a disk a record got the receipt %+v", rc)
		}
	}
	co, err := c.eng.NewConsumer(ctx, stream.ConsumerConfig{Group: "dead", ManualCommit: true, MaxWait: -1})
	if err != nil {
		return nil
	}
	defer co.Close(ctx)
	tp := cutTP(0)
	if err := co.Assign(tp); err != nil {
		return nil
	}
	if err := co.CommitOffsets(ctx, stream.Offsets{tp: {Offset: 0, LeaderEpoch: -1}}); err == nil {
		return errors.New(falseAckPrefix + "without a disk an offset was committed")
	}
	return nil
}

// openCut opens the engine with the options for power cuts.
func openCut(dir string, r *rand.Rand, events stream.Events) (*stream.Engine, error) {
	return stream.Open(dir, &stream.Options{
		MinFree:      -1,
		SyncInterval: []time.Duration{0, 2 * time.Millisecond}[r.IntN(2)],
		SyncBytes:    []int64{0, 16 << 10}[r.IntN(2)],
		Events:       events,
		// Keep the cleaner busy.
		CleanInterval: time.Millisecond,
		CleanRate:     -1,
	})
}

// phase opens the engine if needed, runs every kind of worker, and sometimes closes it.
func (c *cutChild) phase(r *rand.Rand) error {
	ctx := context.Background()
	if c.eng == nil {
		eng, err := openCut(c.dir, r, stream.Events{
			OffsetClamped: func(_ string, tp stream.TopicPartition, from, to int64) {
				c.line("error E3: the offset of %v was clamped from %d to %d", tp, from, to)
			},
			Corrupt:   func(err *stream.CorruptError) { c.line("error A2: %v", err) },
			Expired:   func(stream.TopicPartition, int, int64, int64) { c.line("done clean passed retention") },
			Compacted: func(stream.TopicPartition, int64, int64, int64, int64) { c.line("done clean passed compaction") },
		})
		if err != nil {
			return fmt.Errorf("A2: open: %w", err)
		}
		c.eng = eng
		for _, t := range cutTopics {
			config := stream.TopicConfig{Partitions: int(t.partitions), SegmentBytes: t.segmentBytes}
			if err := c.ensureTopic(ctx, t.name, config); err != nil {
				return err
			}
		}
		if err := c.openClean(ctx); err != nil {
			return err
		}
		ends, err := eng.Admin().EndOffsets(ctx, cutTPs()...)
		if err != nil {
			return fmt.Errorf("A2: end: %w", err)
		}
		line := "ready"
		for _, tp := range cutTPs() {
			line += fmt.Sprintf(" %d", ends[tp].Offset)
		}
		c.line("%s", line)
		infos, err := eng.Admin().Topics(ctx)
		if err != nil {
			return fmt.Errorf("A10: topics: %w", err)
		}
		line = "done topics"
		for name, n := range tempTopics(infos) {
			line += fmt.Sprintf(" %s=%d", name, n)
		}
		c.line("%s", line)
	}
	if err := c.runWorkers(ctx, r, between(r, 5, 100), c.consume, c.churn, c.clean); err != nil {
		return err
	}
	if chance(r, 0.5) {
		c.line("done closing")
		if err := c.eng.Close(); err != nil {
			return fmt.Errorf("F1: close: %w", err)
		}
		c.eng = nil
		c.line("done closed")
	}
	return nil
}

// consume reads and commits. (E3)
func (c *cutChild) consume(ctx context.Context, r *rand.Rand, count int) error {
	co, err := c.eng.NewConsumer(ctx, stream.ConsumerConfig{
		Group: killGroup, Topics: []string{cutTopics[0].name, cutTopics[1].name}, ManualCommit: true,
		Reset: stream.ResetEarliest, MaxWait: -1,
	})
	if err != nil {
		return fmt.Errorf("E3: consumer: %w", err)
	}
	for range count / 5 {
		rs, err := co.Poll(ctx, between(r, 1, 100))
		if err != nil {
			return fmt.Errorf("A2: poll: %w", err)
		}
		to := map[int32]int64{}
		for _, rec := range rs {
			if _, err := parseRecordID(rec.Value); err != nil {
				return err
			}
			to[cutIndex(rec.Topic, rec.Partition)] = rec.Offset + 1
		}
		if err := co.Commit(ctx); err != nil {
			return fmt.Errorf("E3: commit: %w", err)
		}
		for i, offset := range to {
			c.line("commit %d %d", i, offset)
		}
	}
	return co.Close(ctx)
}
