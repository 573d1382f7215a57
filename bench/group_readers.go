package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/stream"
)

// stallTimeout is how long a run may make no progress before it fails.
const stallTimeout = 10 * time.Second

// idleWait is how long a group member waits in a poll. No record may arrive for this long after the last ones.
const idleWait = 20 * time.Millisecond

// A partitionReader is a partition that a group reads, from its first record up to end. Its records are passed to take
// in order, whichever member polls them.
type partitionReader struct {
	end  int64
	take func(partition int, rs []stream.Record) error

	mu   sync.Mutex // held while take runs; members hand a partition over to each other
	done bool
}

// groupReaders are the members of a new group, a goroutine each, that read partitions to their ends.
type groupReaders struct {
	client stream.Client
	config stream.ConsumerConfig
	parts  []*partitionReader

	records int               // of all partitions
	left    atomic.Int32      // partitions not yet read to the end
	moved   atomic.Int64      // when records last came, since clock.Begin
	clock   harness.Stopwatch // starts when the members join
	taken   sample            // until the last record; set by the member that got it
	failed  chan struct{}     // closed when a member has failed
	once    sync.Once
}

func newGroupReaders(client stream.Client, group string, borrow bool, parts []*partitionReader) *groupReaders {
	g := &groupReaders{
		client: client, parts: parts, failed: make(chan struct{}),
		config: stream.ConsumerConfig{
			Group: group, Topics: []string{topic}, Reset: stream.ResetEarliest, Borrow: borrow, MaxWait: idleWait,
		},
	}
	g.left.Store(int32(len(parts)))
	for _, p := range parts {
		g.records += int(p.end)
	}
	return g
}

// read returns when the members have read everything, found no more, and left. The group has then committed everything.
func (g *groupReaders) read(ctx context.Context, members int) (sample, error) {
	g.clock = harness.Start(harness.Counters{})
	err := harness.Parallel(members, func(int) error {
		err := g.runMember(ctx)
		if err != nil {
			g.once.Do(func() { close(g.failed) })
		}
		return err
	})
	if err != nil {
		return sample{}, err
	}
	return g.taken, g.checkCommitted(ctx)
}

// runMember joins, reads, and leaves when all partitions are at their ends.
func (g *groupReaders) runMember(ctx context.Context) (err error) {
	consumer, err := g.client.NewConsumer(ctx, g.config)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, consumer.Close(ctx)) }()
	dst := make([]stream.Record, pollSize)
	for {
		n, err := consumer.PollInto(ctx, dst)
		if err == nil {
			err = g.dispatch(dst[:n])
		}
		if err != nil || n == 0 && g.left.Load() == 0 {
			return err
		}
		select {
		case <-g.failed:
			return nil
		default:
		}
		if n == 0 && time.Since(g.clock.Begin)-time.Duration(g.moved.Load()) > stallTimeout {
			return fmt.Errorf("no records for %v, and %d of %d partitions are not at their ends",
				stallTimeout, g.left.Load(), len(g.parts))
		}
	}
}

// dispatch passes the records of a poll to their partitions.
func (g *groupReaders) dispatch(rs []stream.Record) error {
	for len(rs) > 0 {
		p, n := rs[0].Partition, 1
		for n < len(rs) && rs[n].Partition == p {
			n++
		}
		if int(p) >= len(g.parts) {
			return fmt.Errorf("a record of partition %d, of which there are %d", p, len(g.parts))
		}
		if err := g.dispatchPartition(int(p), rs[:n]); err != nil {
			return err
		}
		rs = rs[n:]
	}
	return nil
}

func (g *groupReaders) dispatchPartition(partition int, rs []stream.Record) error {
	p := g.parts[partition]
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.done {
		return fmt.Errorf("partition %d: there are more records than were sent, or some come again: offset %d",
			partition, rs[0].Offset)
	}
	if err := p.take(partition, rs); err != nil {
		return fmt.Errorf("partition %d: %w", partition, err)
	}
	g.moved.Store(int64(time.Since(g.clock.Begin)))
	if rs[len(rs)-1].Offset+1 < p.end {
		return nil
	}
	p.done = true
	if g.left.Add(-1) == 0 {
		g.taken = sample{Sample: g.clock.Stop(g.records)}
	}
	return nil
}

// checkCommitted checks that automatic commits have brought the group to the end of every partition.
func (g *groupReaders) checkCommitted(ctx context.Context) error {
	infos, err := g.client.Admin().Groups(ctx, g.config.Group)
	if err != nil {
		return err
	}
	for i, p := range g.parts {
		at, ok := infos[0].Offsets[stream.TopicPartition{Topic: topic, Partition: int32(i)}]
		if !ok || at.Offset != p.end {
			return fmt.Errorf("partition %d: the group has committed offset %d (%v) where %d records were read",
				i, at.Offset, ok, p.end)
		}
	}
	return nil
}

// tallying returns a function that adds the records of a partition to t.
func tallying(t *dataset.Tally) func(int, []stream.Record) error {
	return func(_ int, rs []stream.Record) error {
		sum := *t // not in place: the members' tallies share a cache line
		sum.AddAll(rs)
		*t = sum
		return nil
	}
}

// checking returns a function that gives the records of a partition to c.
func checking(c *dataset.Checker) func(int, []stream.Record) error {
	return func(partition int, rs []stream.Record) error { return compare(rs, tpOf(topic, partition), c) }
}
