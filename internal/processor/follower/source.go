package follower

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/advice"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/stream"
)

// Status says which caches may be read, and how far their loads have come.
type Status struct {
	State      cache.Cache // nil while it is loading
	Checkpoint form.Checkpoint
	ShownAt    int64  // the wall time since which State has had Checkpoint
	TopicID    string // of the state topic
	Committed  int64  // the number of the checkpoint that State is about to reach, if that is higher
	Purged     int64  // the checkpoint's Erasures when the caches were last purged
	StateLeft  int64  // offsets
	IsWarm     bool   // State is so close to the end of the log that the instance could take a shard over at once
	Failure    error  // why State does not advance, or nil

	Lookups        cache.Cache // nil while they are loading, or if there are none
	LookupsServed  int64       // see Lookups.Ask
	LookupsLeft    int64
	HeldLookups    []stream.TopicPartition
	LookupsFailure error
}

// Source says whose topics to follow, and where to report.
type Source struct {
	Name   string // of the processor
	Shard  form.Shard
	Budget *cache.Budget
	Client stream.Client
	Admin  stream.Admin
	Logger *slog.Logger
	// IsReader says that the state is only looked at, so nothing may be changed but the own caches.
	IsReader bool
	// Warming has room for the standbys of an instance that may load at the same moment. It is nil without shards.
	Warming chan struct{}
	// Check returns an error if the instance must not use the state at a checkpoint. StandBy needs it.
	Check func(form.Checkpoint) error
	// Publish changes the status, and Status returns a copy of it. Both are safe for concurrent use.
	Publish func(change func(*Status))
	Status  func() Status
}

// NewSource returns the Source of a tool, which has no instance to report to. watch, if not nil, gets each new status.
func NewSource(c stream.Client, name string, logger *slog.Logger, watch func(Status)) *Source {
	var mu sync.Mutex
	var status Status
	s := &Source{Name: name, Client: c, Admin: c.Admin(), Logger: cmp.Or(logger, slog.New(slog.DiscardHandler)), IsReader: true}
	s.Publish = func(change func(*Status)) {
		mu.Lock()
		defer mu.Unlock()
		change(&status)
		if watch != nil {
			watch(status)
		}
	}
	s.Status = func() Status {
		mu.Lock()
		defer mu.Unlock()
		return status
	}
	return s
}

// OfShard returns the Source of a tool for one of the processor's shards. Both report to the same Status.
func (s *Source) OfShard(shard form.Shard) *Source {
	other := *s
	other.Shard = shard
	if shard.IsOfMany() {
		other.Logger = s.Logger.With("shard", shard.Index)
	}
	return &other
}

// Advice returns the advice about this processor.
func (s *Source) Advice() advice.For {
	return advice.For{Name: s.Name, IsRemote: s.isRemote(), HasShards: s.Shard.IsOfMany()}
}

func (s *Source) topic() string  { return kafka.StateTopicPrefix + s.Name }
func (s *Source) isRemote() bool { return internals.ClusterOf(s.Client) != nil }

// Partition returns the shard's partition of the state topic.
func (s *Source) Partition() stream.TopicPartition {
	return stream.TopicPartition{Topic: s.topic(), Partition: int32(s.Shard.Index)}
}

// TransactionalID returns that of the shard's writer.
func (s *Source) TransactionalID() string { return s.topic() + s.Shard.Suffix() }

// PollConfig is poll.Config within the budget.
func (s *Source) PollConfig() stream.ConsumerConfig {
	config := poll.Config()
	config.MaxBytes = s.Budget.Share(config.MaxBytes)
	return config
}

// End returns the end offset of the state topic.
func (s *Source) End(ctx context.Context) (int64, error) {
	ends, err := s.Admin.EndOffsets(ctx, s.Partition())
	return ends[s.Partition()].Offset, err
}

// NewConsumer opens a consumer whose records go to no handler.
func (s *Source) NewConsumer(ctx context.Context, config stream.ConsumerConfig) (stream.Consumer, error) {
	return s.Client.NewConsumer(client.ProcessorReader{Name: s.Name}.Mark(ctx), config)
}

// Wall returns the wall clock in ms. On an engine it is the one that stamps the records.
func (s *Source) Wall() int64 {
	if engine := internals.EngineOf(s.Client); engine != nil {
		return internals.Broker(engine).NowMillis()
	}
	return time.Now().UnixMilli()
}
