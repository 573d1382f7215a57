package follower

import (
	"context"
	"log/slog"
	"strings"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// Status says which caches may be read, and how far their loads have come.
type Status struct {
	State      cache.Cache // nil while it is loading
	Checkpoint form.Checkpoint
	Committed  int64 // the number of the checkpoint that State is about to reach, if that is higher
	Purged     int64 // the checkpoint's Erasures when the caches were last purged
	StateLeft  int64 // offsets
	Failure    error // why State does not advance, or nil

	Lookups        cache.Cache // nil while they are loading, or if there are none
	LookupsServed  int64       // see Lookups.Ask
	LookupsLeft    int64
	HeldLookups    []stream.TopicPartition
	LookupsFailure error
}

// Source says whose topics to follow, and where to report.
type Source struct {
	Name   string // of the processor
	Client stream.Client
	Admin  stream.Admin
	Logger *slog.Logger
	// Publish changes the status, and Status returns a copy of it. Both are safe for concurrent use.
	Publish func(change func(*Status))
	Status  func() Status
}

func (s *Source) topic() string  { return kafka.StateTopicPrefix + s.Name }
func (s *Source) isRemote() bool { return internals.ClusterOf(s.Client) != nil }

// Partition returns the one partition of the state topic.
func (s *Source) Partition() stream.TopicPartition { return stream.TopicPartition{Topic: s.topic()} }

// End returns the end offset of the state topic.
func (s *Source) End(ctx context.Context) (int64, error) {
	ends, err := s.Admin.EndOffsets(ctx, s.Partition())
	return ends[s.Partition()].Offset, err
}

// NewConsumer opens a consumer whose records go to no handler.
func (s *Source) NewConsumer(ctx context.Context, config stream.ConsumerConfig) (stream.Consumer, error) {
	return s.Client.NewConsumer(client.ProcessorReader{Name: s.Name}.Mark(ctx), config)
}

// describeStateTopic describes the state topic, and refuses one whose settings could lose state.
func (s *Source) describeStateTopic(ctx context.Context) (stream.TopicInfo, error) {
	infos, err := s.Admin.Topics(ctx, s.topic())
	if err != nil {
		return stream.TopicInfo{}, err
	}
	info := infos[0]
	switch {
	case info.Partitions != 1:
		return info, fault.Invalid("the state topic %s has %d partitions, and must have one", info.Name, info.Partitions)
	case strings.TrimSpace(info.Config["cleanup.policy"]) != "compact", info.Config["runnel.delete.finished"] == "true":
		return info, fault.Invalid("the state topic %s could lose state to retention; set its cleanup.policy to compact alone, "+
			"without DeleteFinished", info.Name)
	}
	return info, nil
}
