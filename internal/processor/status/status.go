// Package status has what a running processor shows to other goroutines.
//
// A Monitor owns one Status. Nothing else writes to it: the parts of a processor report events through the Monitor's methods
// (report.go), and callers read a copy or wait for a condition (await.go). The rules that follow from a Status need no client, and
// are its methods.
package status

import (
	"context"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/stream"
)

// Status is what a call of Run shows at one moment. Its slices and maps are replaced, and never changed.
type Status struct {
	follower.Status

	Program *Program // nil: Run is not running
	Ended   error    // the error that Run has returned

	Sender  stream.Producer             // nil until the topics exist
	Inputs  map[string]stream.TopicInfo // by name
	Kept    *follower.Kept              // nil until the directory is open
	lookups *follower.Lookups           // nil until they are followed, or if there are none

	IsOwner, IsStandby bool // both are false while an election is open
	Role               *Role

	Shard
	Progress
}

// Shard is the part of a Status that only a processor with shards uses.
type Shard struct {
	Member       stream.Consumer // of all shards together; nil while the instance is not in the group
	GroupFailure error
	PlannedOwner string // its address
	IsMoving     bool   // this instance gets the shard once it is warm
	IsWriting    bool   // it may have a producer, even if it is no longer the owner
	HasFiles     bool   // they may be from an earlier run
	hasFailed    bool   // as the owner, and has not committed since
}

// Progress is the part of a Status that only an owner reports.
type Progress struct {
	Term       Term  // nil unless it takes calls
	Fired      int64 // windows and timers, in this call of Run
	HeldInputs []stream.TopicPartition
	Awaited    []stream.TopicPartition
	Refused    error // of a record that has come after a drain
	Unhandled  []string
	Stuck      Stuck
}

// Term lasts from an owner's load of the state until a commit fails, or the owner stops or loads the state again.
type Term interface {
	// Settle waits for the commit of all calls so far. It returns an error if something is due.
	Settle(ctx context.Context) error
}

// Stuck names the call that holds up all input. It is zero if there is none.
type Stuck struct {
	Name   string
	Record Place // zero for a window or a timer
	Since  time.Time
	Cause  error
}

// Place locates an input record.
type Place struct {
	In     stream.TopicPartition
	Offset int64
}

// Program is what the application has registered, without its functions. It never changes.
type Program struct {
	Inputs   []string // sorted
	Unplaced []string // the inputs whose records count in whichever shard they are
	Schema   *tables.Schema
}

// HasInput reports whether a topic has a handler.
func (p *Program) HasInput(topic string) bool {
	_, isFound := slices.BinarySearch(p.Inputs, topic)
	return isFound
}

// HasLookups reports whether the program follows any topic as a lookup.
func (p *Program) HasLookups() bool { return len(p.Schema.Lookups) > 0 }

// HasHandlers reports whether the program handles any input, window or timer.
func (p *Program) HasHandlers() bool { return len(p.Inputs) > 0 || len(p.Schema.Handled) > 0 }

// IsLoading reports whether Run is still loading the state or the lookups.
func (s *Status) IsLoading() bool {
	if s.Program == nil {
		return false
	}
	return s.State == nil || (s.Program.HasLookups() && s.Lookups == nil)
}

// IsDrained reports whether views see the final state.
func (s *Status) IsDrained() bool { return s.State != nil && s.Checkpoint.Clock.Drain.IsOver() }

// IsElsewhere reports whether the instance has no part in the shard.
func (s *Status) IsElsewhere() bool { return s.Role != nil && s.Role.Duty == None }

// CanTakeOver reports whether the instance could run the shard at once. The group calls such a shard warm.
func (s *Status) CanTakeOver() bool {
	return s.IsWarm && !s.hasFailed && !s.IsLoading() && !s.IsElsewhere()
}

// KnowsOtherOwner reports whether calls should be sent to another instance. A shard knows that from the plan, without a state.
func (s *Status) KnowsOtherOwner() bool { return s.IsStandby && (s.State != nil || s.Role != nil) }

// RefusesViews reports whether a view should go to the shard's owner, since this instance has no copy that follows the log. A standby
// without a Role always gets one, so its views wait.
func (s *Status) RefusesViews() bool {
	return s.Role != nil && s.IsStandby && (s.IsLoading() || s.IsElsewhere() || s.IsWriting)
}

func (s *Status) hasLookupTrouble() bool { return s.LookupsFailure != nil || len(s.HeldLookups) > 0 }

// Position returns the offset up to which views see a partition's records. A position that was stored before a move of the topic
// counts as unknown.
func (s *Status) Position(tp stream.TopicPartition) (offset int64, isKnown bool) {
	if s.State == nil {
		return 0, false
	}
	stored, err := StoredPosition(s.State, tp)
	if stored == nil || err != nil {
		return 0, false
	}
	topic := s.Inputs[tp.Topic]
	isHidden := topic.Name != "" && topic.Partitions == 0 // the client may not describe it, so its id is not known
	return stored.Offset, isHidden || stored.TopicID == form.TopicID(topic.ID)
}

// InputTopics returns the inputs of the program. If it has none, it returns the topics in which the state has positions. The state
// must be loaded, and the caller must not change the result.
func (s *Status) InputTopics() (topics []string, _ error) {
	if len(s.Program.Inputs) > 0 {
		return s.Program.Inputs, nil
	}
	err := cache.Each(s.State, cache.Prefixed(form.KindPosition.Prefix()), func(p cache.Pair) bool {
		topic, _, _ := form.SplitKey(p.Key)
		topics = append(topics, topic)
		return true
	})
	return slices.Compact(topics), err
}

// StoredPosition returns the position that a state has for a partition, or nil.
func StoredPosition(state cache.Reader, tp stream.TopicPartition) (*form.Position, error) {
	stored, err := state.Get(form.PositionKey(tp.Topic, tp.Partition))
	if stored == nil {
		return nil, err
	}
	position, err := form.ParsePosition(stored)
	return &position, err
}
