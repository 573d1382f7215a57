package processor

import (
	"context"

	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/internal/processor/placement"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/internal/processor/task"
	"github.com/runnelmq/runnel/stream"
)

// New returns a processor without shards, or with Config.ReadOnly a reader. It does nothing before Run.
func New(c stream.Client, config Config) Processor {
	t := task.New(instance.New(c, config).Shared)
	if config.ReadOnly {
		return &reader{readOnly: newReadOnly(t)}
	}
	return &plain{t}
}

// NewShards returns count shards, or with Config.ReadOnly a reader of each. They do nothing before Run.
func NewShards(c stream.Client, config Config, count int) Shards {
	rule := placement.NewRule(config.Partitioner, count)
	switch {
	case count == 1:
		return &oneShard{New(c, config), rule}
	case config.ReadOnly:
		return newShardReaders(instance.NewWithShards(c, config, count, rule))
	}
	return newShards(instance.NewWithShards(c, config, count, rule))
}

// oneShard shows a processor without shards as Shards.
type oneShard struct {
	Processor
	rule *placement.Rule
}

func (s *oneShard) All() []Processor { return []Processor{s.Processor} }

func (s *oneShard) IndexOf(key string) int { return indexOf(key, s.rule, s.Instance().Shared.Logger) }

func (s *oneShard) Ready(ctx context.Context) error {
	return s.View(ctx, func(*tables.Reading) error { return nil })
}
