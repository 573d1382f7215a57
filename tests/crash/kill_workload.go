package crash

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/runnelmq/runnel/stream"
)

const (
	killTopic      = "t"
	killPartitions = 3
	killGroup      = "g"
)

// A killChild runs KillWorkload.
type killChild struct{ *childProducers }

// KillWorkload produces to one topic while the members of a group consume it.
func KillWorkload(base *child, r *rand.Rand) (err error) {
	ctx := context.Background()
	var tps []stream.TopicPartition
	for i := range int32(killPartitions) {
		tps = append(tps, stream.TopicPartition{Topic: killTopic, Partition: i})
	}
	c := &killChild{newChildProducers(base, tps)}
	c.leaveOpen = true
	if c.eng, err = openKill(c.dir); err != nil {
		return fmt.Errorf("A1: open: %w", err)
	}
	config := stream.TopicConfig{Partitions: killPartitions, SegmentBytes: 64 << 10}
	if err := c.ensureTopic(ctx, killTopic, config); err != nil {
		return err
	}
	c.line("ready")
	members := slices.Repeat([]childWorker{c.consume}, killMembers)
	if err := c.runWorkers(ctx, r, between(r, 20, 400), members...); err != nil {
		return err
	}
	c.line("done")
	if chance(r, 0.3) {
		return c.eng.Close() // the kill comes during Close or after it
	}
	return nil
}

func openKill(dir string) (*stream.Engine, error) {
	return stream.Open(dir, &stream.Options{MinFree: -1, SyncBytes: 64 << 10})
}

// killMembers is how many members of the group a child has.
const killMembers = 3

// consume runs a group member that reads and commits. It sometimes leaves and rejoins as a new member. (E3, E5)
func (c *killChild) consume(ctx context.Context, r *rand.Rand, count int) (err error) {
	var co stream.Consumer
	var manual bool // otherwise each poll commits the records of earlier polls
	for range count / 10 {
		if co == nil {
			manual = chance(r, 0.5)
			co, err = c.eng.NewConsumer(ctx, stream.ConsumerConfig{
				Group: killGroup, Topics: []string{killTopic}, ManualCommit: manual, CommitInterval: time.Millisecond,
				Reset: stream.ResetEarliest, MaxWait: -1,
			})
			if err != nil {
				return fmt.Errorf("E5: join: %w", err)
			}
		}
		rs, err := co.Poll(ctx, between(r, 1, 100))
		if err != nil {
			return fmt.Errorf("E5: poll: %w", err)
		}
		if err := c.reportDelivered(rs); err != nil {
			return err
		}
		if chance(r, 0.2) {
			continue // the next commit covers it
		}
		if manual {
			if err := c.commit(ctx, co); err != nil {
				return err
			}
		}
		if chance(r, 0.05) {
			if err := co.Close(ctx); err != nil {
				return fmt.Errorf("E5: leave: %w", err)
			}
			co = nil
		}
	}
	return nil
}

// reportDelivered reports what a poll returned.
func (c *killChild) reportDelivered(rs []stream.Record) error {
	for len(rs) > 0 {
		n := 1
		for n < len(rs) && rs[n].Partition == rs[0].Partition && rs[n].Offset == rs[n-1].Offset+1 {
			n++
		}
		for _, rec := range rs[:n] {
			if _, err := parseRecordID(rec.Value); err != nil {
				return err
			}
		}
		c.line("read %d %d %d", rs[0].Partition, rs[0].Offset, rs[n-1].Offset+1)
		rs = rs[n:]
	}
	return nil
}

// commit commits a member's positions and reports them.
func (c *killChild) commit(ctx context.Context, co stream.Consumer) error {
	o := stream.Offsets{}
	for _, tp := range co.Assignment() {
		at, err := co.Position(tp)
		if err != nil {
			return fmt.Errorf("E5: position: %w", err)
		}
		o[tp] = stream.OffsetMetadata{Offset: at, LeaderEpoch: -1}
	}
	if err := co.CommitOffsets(ctx, o); err != nil {
		return fmt.Errorf("E3: commit: %w", err)
	}
	for tp, at := range o {
		c.line("commit %d %d", tp.Partition, at.Offset)
	}
	return nil
}
