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
	damaged map[string]bool // the processors whose state topics have unreadable records
}

// Note takes a finding about the files.
func (c *StateCheck) Note(f Finding) {
	name, isState := strings.CutPrefix(f.Topic, kafka.StateTopicPrefix)
	if !isState || !f.Damage || f.From == f.To {
		return
	}
	if c.damaged == nil {
		c.damaged = map[string]bool{}
	}
	c.damaged[name] = true
}

// ReportDamaged reports the processors of the noted findings. Their topics cannot be loaded before a repair.
func (c *StateCheck) ReportDamaged(out Out[Finding]) error {
	for _, name := range slices.Sorted(maps.Keys(c.damaged)) {
		problem := "may have lost state with the damaged records; after 'runnel repair DIR --apply', " + advice.For{Name: name}.Mend("")
		if err := out.Send(stateFinding(name, problem)); err != nil {
			return err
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
		if c.damaged[name] {
			continue
		}
		problem, err := findLoss(ctx, e, name, out)
		if problem != "" {
			err = out.Send(stateFinding(name, problem))
		}
		if err != nil && !errors.Is(err, stream.ErrUnknownTopic) {
			failures = append(failures, fmt.Errorf("the state of processor %s: %w", name, err))
		}
	}
	return errors.Join(failures...)
}

func stateFinding(name, problem string) Finding {
	tp := stream.TopicPartition{Topic: kafka.StateTopicPrefix + name}
	return Finding{
		Damage: true, Processor: name, Topic: tp.Topic, Partition: &tp.Partition,
		File: Text(path.Join(datadir.Topics, tp.String())), Problem: "processor " + name + " " + problem,
	}
}

// findLoss says what a processor has lost, or returns "".
func findLoss(ctx context.Context, e *stream.Engine, name string, o Observer) (problem string, _ error) {
	givenUp, err := look.FindGivenUp(ctx, e, name, form.Shard{})
	if err != nil || (givenUp == 0 && !isImporting(ctx, e, name)) {
		return "", err
	}

	mend := advice.For{Name: name}.Mend("")
	checkpoint, err := loadToCheck(ctx, e, name, o)
	switch {
	case errors.Is(err, look.ErrImporting):
		return "cannot run: " + err.Error(), nil
	case errors.Is(err, stream.ErrCorrupt):
		return "has lost state, since its records do not add up to its last checkpoint; " + mend, nil
	case err != nil:
		return "", err
	case givenUp.IsAfter(checkpoint):
		return "has lost its last commits, and would start without them; " + mend, nil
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

// loadToCheck loads a state as an instance without a cache would, and returns the offset of its checkpoint, or -1.
func loadToCheck(ctx context.Context, e *stream.Engine, name string, o Observer) (int64, error) {
	return look.CheckShard(ctx, e, name, form.Shard{}, func(_ string, done, total int64) {
		o.Progress(Progress{What: "state of " + name, Done: done, Total: total})
	})
}
