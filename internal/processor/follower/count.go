package follower

import (
	"cmp"
	"context"
	"fmt"

	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/poll"
)

// This file finds out how many shards a state has. Each has a partition of the state topic, but an operator may have added more.

// CountError means that a state has another number of shards than its program. It matches stream.ErrInvalidConfig.
type CountError struct {
	error
	Stored int
}

func (e CountError) Unwrap() error { return e.error }

// CountShards returns the number of the state's shards, which is 1 if it has none. If the first partition does not tell that soon, it
// is the number of partitions. Errors: stream.ErrUnknownTopic.
func (s *Source) CountShards(ctx context.Context) (int, error) {
	info, err := s.Describe(ctx)
	if err != nil || info.Partitions == 1 {
		return 1, err
	}
	limited, cancel := context.WithTimeout(ctx, poll.Patience/2)
	defer cancel()
	if last, err := s.lastOfFirstShard(limited); err == nil && last.Offset >= 0 && !last.Checkpoint.IsImporting {
		return max(last.Checkpoint.Shards, 1), nil
	}
	return min(info.Partitions, form.MaxShards), ctx.Err()
}

func (s *Source) lastOfFirstShard(ctx context.Context) (Mark, error) {
	return s.OfShard(form.Shard{}).Last(ctx)
}

// CheckCount returns a CountError unless a stored number of shards, which may be 0 for none, is that of the Source.
func (s *Source) CheckCount(stored int) error {
	stored = max(stored, 1)
	own := s.Shard.Total()
	if stored == own {
		return nil
	}
	wayOut := fmt.Sprintf("pass %d to state.NewShards", stored)
	if own%stored == 0 {
		wayOut += ", or to split the state, " + s.Advice().Split(own)
	}
	return CountError{fault.Invalid("the state of processor %s has %s, and this program has %s; %s",
		s.Name, describeCount(stored), describeCount(own), wayOut), stored}
}

func describeCount(shards int) string {
	if shards == 1 {
		return "no shards"
	}
	return fmt.Sprint(shards, " shards")
}

// CheckFirstShard keeps a shard from starting empty in a partition that an operator or an unfinished split has added.
func (s *Source) CheckFirstShard(ctx context.Context) error {
	first, err := s.lastOfFirstShard(ctx)
	switch {
	case err != nil, first.Offset < 0:
		return err
	case first.Checkpoint.IsImporting:
		return s.errImporting()
	}
	return s.CheckCount(first.Checkpoint.Shards)
}

// errPartitions explains why the state topic does not have one partition for each shard. It waits behind the open transaction of a
// killed import, whose partitions would otherwise pass for shards.
func (s *Source) errPartitions(ctx context.Context, partitions int) error {
	stored := partitions
	switch first, err := s.lastOfFirstShard(ctx); {
	case err != nil:
	case first.Checkpoint.IsImporting:
		return s.errImporting()
	case first.Offset < 0:
		stored = s.Shard.Total()
	default:
		stored = first.Checkpoint.Shards
	}
	wanted := "one"
	if stored > 1 {
		wanted = "one for each of its " + describeCount(stored)
	}
	return cmp.Or(s.CheckCount(stored),
		fault.Invalid("the state topic %s has %d partitions, and must have %s; %s", s.topic(), partitions, wanted, s.Advice().Recreate()))
}

// CheckInput refuses an input whose partitions do not divide among the shards.
func (s *Source) CheckInput(topic string, partitions, shards int) error {
	if partitions%shards == 0 {
		return nil
	}
	return fault.Invalid("each input of %d shards needs a multiple of %d partitions, and %s has %d; %s",
		shards, shards, topic, partitions, s.Advice().AddPartitions(topic, (partitions/shards+1)*shards))
}
