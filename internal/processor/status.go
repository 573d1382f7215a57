package processor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// status is what a call of Run shows to other goroutines.
type status struct {
	follower.Status

	program *program // nil: Run is not running
	ended   error    // the error that Run has returned

	sender  stream.Producer             // nil until the topics exist
	inputs  map[string]stream.TopicInfo // by name; it is replaced, and never changed
	kept    *follower.Kept              // nil until the directory is open
	lookups *follower.Lookups           // nil until they are followed, or if there are none

	isOwner, isStandby bool  // both are false while an election is open
	term               *term // nil unless it takes calls
	fired              int64

	role *role // of a shard or a reader; nil until it is known
	// These are for shards.
	member       stream.Consumer // of the whole; nil while it is not in the group
	groupFailure error
	plannedOwner string // its address
	isMoving     bool   // this instance gets the shard once it is warm
	isWriting    bool   // it may have a producer, even if it is no longer the owner
	hasFailed    bool   // as the owner, and has not committed since
	hasFiles     bool   // they may be from an earlier run

	heldInputs []stream.TopicPartition
	awaited    []stream.TopicPartition
	refused    error // of a record that has come after a drain
	unhandled  []string
	stuck      stuckReport
}

// stuckReport is what the metrics show.
type stuckReport struct {
	name   string
	record recordPlace
	since  time.Time
	cause  error
}

// recordPlace locates an input record. It is zero for a window or a timer.
type recordPlace struct {
	tp     stream.TopicPartition
	offset int64
}

// isLoading reports whether Run is still loading the state or the lookups.
func (s *status) isLoading() bool {
	if s.program == nil {
		return false
	}
	return s.State == nil || (s.program.hasLookups() && s.Lookups == nil)
}

func (s *status) hasLookupTrouble() bool { return s.LookupsFailure != nil || len(s.HeldLookups) > 0 }

// isDrained reports whether views see the final state.
func (s *status) isDrained() bool { return s.State != nil && s.Checkpoint.Clock.Drain.IsOver() }

// position returns the offset up to which views see a partition's records. A position that was stored before a move of the topic
// counts as unknown.
func (s *status) position(tp stream.TopicPartition) (offset int64, isKnown bool) {
	if s.State == nil {
		return 0, false
	}
	stored, err := storedPosition(s.State, tp)
	if stored == nil || err != nil {
		return 0, false
	}
	topic := s.inputs[tp.Topic]
	isHidden := topic.Name != "" && topic.Partitions == 0 // see learnInput
	return stored.Offset, isHidden || stored.TopicID == form.TopicID(topic.ID)
}

// storedPosition returns the position that the state has for a partition, or nil.
func storedPosition(state cache.Reader, tp stream.TopicPartition) (*form.Position, error) {
	stored, err := state.Get(form.PositionKey(tp.Topic, tp.Partition))
	if stored == nil {
		return nil, err
	}
	position, err := form.ParsePosition(stored)
	return &position, err
}

// monitor holds the status, and lets goroutines wait for it to change.
type monitor struct {
	name          string // of the processor
	isReader      bool
	warmthChanged chan struct{} // is signalled when a shard gets warm or cold; nil for all else
	mu            struct {
		sync.Mutex
		changed chans.Change
		status  status
	}
}

func newMonitor(config Config) *monitor {
	b := &monitor{name: config.Name, isReader: config.ReadOnly}
	b.mu.status.Checkpoint = form.Empty()
	return b
}

// read returns a copy of the status.
func (b *monitor) read() status {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mu.status
}

// publish changes the status, and wakes the callers that wait for it.
func (b *monitor) publish(change func(s *status)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	wasWarm := b.mu.status.isWarm()
	change(&b.mu.status)
	if b.mu.status.isWarm() != wasWarm {
		chans.Signal(b.warmthChanged)
	}
	b.mu.changed.Broadcast()
}

// await waits until Run runs and isReady, which is called with the lock held, returns true. Errors: those of Run and of ctx.
func (b *monitor) await(ctx context.Context, isReady func(s *status) bool) error {
	for {
		b.mu.Lock()
		s := &b.mu.status
		ended, isRunning := s.ended, s.program != nil
		if ended != nil || (isRunning && isReady(s)) {
			b.mu.Unlock()
			return ended
		}
		changed := b.mu.changed.Next()
		b.mu.Unlock()
		if err := chans.Await(ctx, changed); err != nil && !isRunning {
			return fmt.Errorf("processor %s is waiting for a call of Run: %w", b.name, err)
		} else if err != nil {
			return err
		}
	}
}

// awaitLoaded is await for a caller that needs the caches. A full disk can keep them from loading, and is then the error. So is damage
// for a reader, whose Run waits for a repair.
func (b *monitor) awaitLoaded(ctx context.Context, isReady func(s *status) bool) error {
	var obstacle error
	err := b.await(ctx, func(s *status) bool {
		if isReady(s) {
			return true
		}
		for _, failure := range []error{s.Failure, s.LookupsFailure, s.groupFailure} {
			isLasting := errors.Is(failure, stream.ErrDiskFull) || (b.isReader && errors.Is(failure, stream.ErrCorrupt))
			if s.isLoading() && isLasting {
				obstacle = withoutEffect(failure)
			}
		}
		return obstacle != nil
	})
	return cmp.Or(err, obstacle)
}

// withoutEffect returns the error of an aborted transaction, in which it no longer matters whether a record was written.
func withoutEffect(err error) error {
	if !errors.Is(err, stream.ErrOutcomeUnknown) {
		return err
	}
	return fmt.Errorf("%w: %v", stream.ErrTxnAborted, err)
}

// awaitLookups returns when the lookups, if there are any, have all that was committed before the call.
func (b *monitor) awaitLookups(ctx context.Context) error {
	var asked *follower.Lookups
	var number int64
	return b.await(ctx, func(s *status) bool {
		if s.lookups == nil {
			return !s.program.hasLookups()
		}
		if s.lookups != asked {
			asked = s.lookups
			number = asked.Ask()
		}
		return s.LookupsServed >= number
	})
}

// awaitState returns a status that has a State, or that of a shard which has left the instance.
func (b *monitor) awaitState(ctx context.Context) (loaded status, _ error) {
	err := b.awaitLoaded(ctx, func(s *status) bool {
		loaded = *s
		return s.State != nil || s.isElsewhere()
	})
	return loaded, err
}
