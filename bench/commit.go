package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/runnelmq/runnel/bench/internal/dataset"
	"github.com/runnelmq/runnel/stream"
)

// COMMIT: every shard is a caller of CommitOffsets with its own partition of durable records. It commits the position
// after each record in turn. Both sides read each commit back at once, and the last positions again after closing and
// reopening.

func newCommitJob(_ context.Context, e *env, w *workload) (*job, error) {
	groups := w.Clients
	if w.OneGroup {
		groups = 1
	}
	c := &commitWork{e: e, w: w, gen: dataset.NewGenerator(100), groups: groups}
	return &job{
		sides: []side{{runnelLabel, c.runnel}, {"pebble: Set with Sync of keys and values of the same sizes, Get", c.pebble}},
		close: noClose,
	}, nil
}

type commitWork struct {
	e      *env
	w      *workload
	gen    *dataset.Generator // of the records
	groups int
}

// groupOf names the group that a shard commits for.
func (c *commitWork) groupOf(shard int) string { return fmt.Sprintf("group-%02d", shard%c.groups) }

func partition(shard int) stream.TopicPartition { return tpOf(topic, shard) }

func (c *commitWork) runnel(ctx context.Context) (_ sample, err error) {
	s, err := c.e.start(ctx, c.w.shards)
	if err != nil {
		return sample{}, err
	}
	defer func() { err = errors.Join(err, s.close()) }()
	n := c.w.perShard(c.e)
	for shard := range c.w.shards {
		if err := fill(ctx, s.client, c.gen, shard, n); err != nil {
			return sample{}, err
		}
	}
	consumers := make([]stream.Consumer, c.groups)
	for i := range consumers {
		if consumers[i], err = committer(ctx, s, c.groupOf(i)); err != nil {
			return sample{}, err
		}
		defer func() { err = errors.Join(err, consumers[i].Close(ctx)) }()
	}
	calls := make([]call, c.w.shards)
	for shard := range calls {
		calls[shard] = commitCall(ctx, consumers[shard%c.groups], partition(shard))
	}
	taken, err := c.run(calls)
	if err != nil {
		return sample{}, err
	}
	if err := s.reopen(c.e); err != nil {
		return sample{}, err
	}
	for shard := range c.w.shards {
		at, err := c.committed(ctx, s.client, shard)
		if err = errors.Join(err, c.checkLast(shard, at)); err != nil {
			return sample{}, err
		}
	}
	taken.read = c.w.records(c.e)
	return taken, nil
}

// committer returns a member of a group that has all partitions and reads nothing.
func committer(ctx context.Context, s *session, group string) (stream.Consumer, error) {
	consumer, err := s.client.NewConsumer(ctx, stream.ConsumerConfig{
		Group: group, Topics: []string{topic}, ManualCommit: true, MaxWait: -1,
	})
	if err != nil {
		return nil, err
	}
	if _, err := consumer.PollInto(ctx, make([]stream.Record, 1)); err != nil {
		return nil, errors.Join(err, consumer.Close(ctx))
	}
	return consumer, nil
}

// commitCall commits the position after each record in turn, and returns the group's committed offset.
func commitCall(ctx context.Context, consumer stream.Consumer, tp stream.TopicPartition) call {
	o := stream.Offsets{}
	next := int64(0)
	return func(_, _ []byte) (int64, error) {
		next++
		o[tp] = stream.OffsetMetadata{Offset: next}
		if err := consumer.CommitOffsets(ctx, o); err != nil {
			return 0, err
		}
		stands, err := consumer.Committed(ctx, tp)
		return stands[tp].Offset, err
	}
}

// run has the callers commit, and checks the offsets that they read back.
func (c *commitWork) run(calls []call) (sample, error) {
	n := c.w.perShard(c.e)
	callers := c.e.newCallers(c.gen, calls, n)
	taken, err := callers.run(n, true)
	if err != nil {
		return sample{}, err
	}
	for shard, told := range callers.receipts {
		for i, at := range told {
			if at != int64(i+1) {
				return sample{}, fmt.Errorf("partition %d of %s: offset %d is committed where %d was",
					shard, c.groupOf(shard), at, i+1)
			}
		}
	}
	return taken, nil
}

// checkLast compares the offset found after reopening with the last commit of a shard.
func (c *commitWork) checkLast(shard int, at int64) error {
	if n := c.w.perShard(c.e); at != int64(n) {
		return fmt.Errorf("partition %d of %s: offset %d is committed after opening again where %d was",
			shard, c.groupOf(shard), at, n)
	}
	return nil
}

// committed reads the committed offset from outside the group.
func (c *commitWork) committed(ctx context.Context, client stream.Client, shard int) (int64, error) {
	group, tp := c.groupOf(shard), partition(shard)
	infos, err := client.Admin().Groups(ctx, group)
	if err != nil {
		return 0, err
	}
	return infos[0].Offsets[tp].Offset, nil
}
