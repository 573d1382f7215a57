package state

import (
	"context"
	"slices"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/processor"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// MaxShards is the highest number of shards.
const MaxShards = form.MaxShards

// Misplaced says what a shard does with a record of another shard. A processor without shards has no such records.
type Misplaced int

const (
	// WaitIfMisplaced leaves the shard stuck on the record, whatever Config.MaxAttempts is. A warning and the metrics name the cause.
	WaitIfMisplaced Misplaced = iota
	// RejectMisplaced makes the record a dead letter.
	RejectMisplaced
	// HandleMisplaced turns the check off, so one key can have state in several shards.
	HandleMisplaced
)

// Shards is one instance of a processor that is divided by key, so that its handlers run on many cores and machines. Each shard is a
// Processor with its own state, clock and transactions (a task in Kafka Streams). Shard i of n reads the partitions whose number
// modulo n is i. It is safe for concurrent use. See [the guide to growing].
//
// The instances of a Name spread the shards evenly, and keep a standby for each. The shards of an instance share the memory of one
// processor, and one copy of each Lookup. With the context of a handler or of an Update, no shard can be called.
//
// On Kafka, a shard that has fallen idle writes two more checkpoints, six hours apart, so that its last changes can be compacted.
//
// [the guide to growing]: https://github.com/runnelmq/runnel/blob/main/docs/guides/shards.md
type Shards struct {
	inner processor.Shards
	all   []*Processor
}

// NewShards returns a processor with n shards, from 1 to MaxShards. It calls setup for each shard in turn, which must give all the same
// inputs and lookups. The handlers and codecs of different shards run at the same time.
//
// Each input needs a multiple of n partitions. A missing one gets Config.Topic.Partitions, or else n. To multiply n later, see
// ImportOptions.Shards. With n = 1, the processor and its state are those of New. Errors: stream.ErrInvalidConfig.
func NewShards(c stream.Client, config Config, n int, setup func(p *Processor)) (*Shards, error) {
	full, err := withDefaults(c, config)
	switch {
	case err != nil:
		return nil, err
	case n < 1 || n > MaxShards:
		return nil, fault.Invalid("a processor has 1 to %d shards, and not %d", MaxShards, n)
	case config.Topic.Partitions%n != 0:
		return nil, fault.Invalid("Topic.Partitions is %d, which is not a multiple of %d shards", config.Topic.Partitions, n)
	}
	s := &Shards{inner: processor.NewShards(c, full, n)}
	for _, shard := range s.inner.All() {
		p := &Processor{shard}
		s.all = append(s.all, p)
		if setup != nil {
			setup(p)
		}
	}
	return s, nil
}

// Run is Processor.Run for all shards. A shard that is stuck, or waits out a failure, stops no other. An error that Processor.Run would
// return stops all shards of the instance.
//
// It also returns stream.ErrInvalidConfig if the state has another number of shards, if another Config.Partitioner has placed its
// keys, or if the partitions of an input are no multiple of the shards.
func (s *Shards) Run(ctx context.Context) error { return s.inner.Run(usercode.OrBackground(ctx)) }

// For returns the shard that gets the records with a key, or shard 0 for "". Its Update returns a *NotOwnerError if another instance
// owns it, and so does its View unless this instance has a copy. Input.Send and Wait work with any shard on any instance.
//
// A call writes to the tables of its own shard, whatever keys it uses there.
func (s *Shards) For(key string) *Processor { return s.all[s.inner.IndexOf(key)] }

// All returns the shards by their numbers, also those of other instances. To scan them all from one place, use Config.ReadOnly.
func (s *Shards) All() []*Processor { return slices.Clone(s.all) }

// Ready returns when this instance has loaded the shards that it is to own or stand by for. A deploy can then stop the next instance
// without a long pause. It does not wait for input, so a stuck shard does not hold up the deploy that cures it. Errors: those of View.
func (s *Shards) Ready(ctx context.Context) error { return s.inner.Ready(usercode.OrBackground(ctx)) }

// CatchUp is Processor.CatchUp for all shards, on whichever instance they run.
func (s *Shards) CatchUp(ctx context.Context) error {
	return publicError(s.inner.CatchUp(usercode.OrBackground(ctx)))
}

// Drain is Processor.Drain for the shards of this instance. It returns nil once all shards are drained, and otherwise a *NotOwnerError
// with the instance on which to call it next. It returns ErrDrained if a handler has produced to the input of a shard that had finished.
func (s *Shards) Drain(ctx context.Context) error {
	return publicError(s.inner.Drain(usercode.OrBackground(ctx)))
}

// Erase is Processor.Erase in each shard of this instance. Until all shards have erased these keys, it then returns a *NotOwnerError with
// the instance on which to call it next, with the same keys. The Erase of a single shard misses the copies that a split has made.
func (s *Shards) Erase(ctx context.Context, keys ...string) error {
	return publicError(s.inner.Erase(usercode.OrBackground(ctx), keys))
}
