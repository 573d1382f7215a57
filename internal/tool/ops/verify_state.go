package ops

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/advice"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/look"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/stream"
)

// StateCheck finds the processors whose state topics have lost state. A processor itself does not notice that while it has its
// cache. The zero value is ready.
type StateCheck struct {
	damaged map[string][]int32 // by processor, the partitions of its state topic that have unreadable records
}

// Note takes a finding about the files.
func (c *StateCheck) Note(f Finding) {
	name, isState := strings.CutPrefix(f.Topic, kafka.StateTopicPrefix)
	if !isState || f.Partition == nil || !f.Damage || f.From == f.To {
		return
	}
	if c.damaged == nil {
		c.damaged = map[string][]int32{}
	}
	if !slices.Contains(c.damaged[name], *f.Partition) {
		c.damaged[name] = append(c.damaged[name], *f.Partition)
	}
}

// ReportDamaged reports the processors of the noted findings. Their topics cannot be loaded before a repair.
func (c *StateCheck) ReportDamaged(out Out[Finding]) error {
	for _, name := range slices.Sorted(maps.Keys(c.damaged)) {
		partitions := slices.Sorted(slices.Values(c.damaged[name]))
		processor := advice.For{Name: name, HasShards: slices.Max(partitions) > 0}
		problem := "may have lost state with the damaged records; after 'runnel repair DIR --apply', " + processor.AfterLoss("")
		for _, partition := range partitions {
			if err := out.Send(stateFinding(name, partition, problem)); err != nil {
				return err
			}
		}
	}
	return nil
}

// ReportLost reports the other processors that have lost state. It loads only those whose topics have given up offsets, or end in an import.
func (c *StateCheck) ReportLost(ctx context.Context, e *stream.Engine, out Out[Finding]) error {
	names, err := look.Names(ctx, e)
	if err != nil {
		return err
	}
	var failures []error
	for _, name := range names {
		if len(c.damaged[name]) > 0 {
			continue
		}
		err := reportLostShards(ctx, e, name, out)
		if err != nil && !errors.Is(err, stream.ErrUnknownTopic) {
			failures = append(failures, fmt.Errorf("the state of processor %s: %w", name, err))
		}
	}
	return errors.Join(failures...)
}

// reportLostShards sends a finding for each shard that has lost state, or a single one for an unfinished import.
func reportLostShards(ctx context.Context, e *stream.Engine, name string, out Out[Finding]) error {
	shards, err := look.Shards(ctx, e, name)
	if err != nil {
		return err
	}
	var failures []error
	for _, shard := range shards {
		problem, err := findLoss(ctx, e, name, shard, out)
		if errors.Is(err, look.ErrImporting) {
			return out.Send(stateFinding(name, int32(shard.Index), "cannot run: "+err.Error()))
		}
		if problem != "" {
			err = out.Send(stateFinding(name, int32(shard.Index), problem))
		}
		failures = append(failures, shard.About(err))
	}
	return errors.Join(failures...)
}

func stateFinding(name string, partition int32, problem string) Finding {
	tp := stream.TopicPartition{Topic: kafka.StateTopicPrefix + name, Partition: partition}
	return Finding{
		Damage: true, Processor: name, Topic: tp.Topic, Partition: &tp.Partition,
		File: Text(path.Join(datadir.Topics, tp.String())), Problem: "processor " + name + " " + problem,
	}
}

// findLoss says what a shard has lost, or returns "". Errors: look.ErrImporting.
func findLoss(ctx context.Context, e *stream.Engine, name string, shard form.Shard, o Observer) (problem string, _ error) {
	givenUp, err := look.FindGivenUp(ctx, e, name, shard)
	if err != nil {
		return "", err
	}
	isSuspect := givenUp > 0 || (shard.Index == 0 && isImporting(ctx, e, name)) // each import marks the first shard
	if !isSuspect {
		return "", nil
	}

	where := ""
	if shard.IsOfMany() {
		where = fmt.Sprint(" in shard ", shard.Index)
	}
	wayOut := advice.For{Name: name, HasShards: shard.IsOfMany()}.AfterLoss("")
	checkpoint, err := loadToCheck(ctx, e, name, shard, o)
	switch {
	case errors.Is(err, stream.ErrCorrupt):
		return "has lost state" + where + ", since its records do not add up to its last checkpoint; " + wayOut, nil
	case err != nil:
		return "", err
	case givenUp.IsAfter(checkpoint):
		return "has lost its last commits" + where + ", and would start without them; " + wayOut, nil
	}
	return "", nil
}

// isImporting reports whether an import is known not to have finished. It does not wait long behind an open transaction.
func isImporting(ctx context.Context, e *stream.Engine, name string) bool {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	last, _, err := look.Last(ctx, e, name, form.Shard{})
	return err == nil && last.IsImporting
}

// loadToCheck loads a shard as an instance without a cache would, and returns the offset of its checkpoint, or -1.
func loadToCheck(ctx context.Context, e *stream.Engine, name string, shard form.Shard, o Observer) (int64, error) {
	return look.CheckShard(ctx, e, name, shard, func(_ string, done, total int64) {
		o.Progress(Progress{What: "state of " + name, Done: done, Total: total})
	})
}
