package task

import (
	"cmp"
	"context"
	"errors"
	"math"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/internal/processor/tables"
)

// View calls fn with a snapshot that has all commits from before the call.
func (t *Task) View(ctx context.Context, fn func(*tables.Reading) error) error {
	if err := t.Host.CheckCaller(ctx, "View"); err != nil {
		return err
	}
	return ViewOf(func() (Snapshot, error) { return t.Snapshot(ctx, true) }, fn)
}

// ViewOf calls fn with the result of take, and closes that. If a cache ends meanwhile, fn runs again on the next.
func ViewOf(take func() (Snapshot, error), fn func(*tables.Reading) error) error {
	for {
		snapshot, err := take()
		if err != nil {
			return err
		}
		reading := tables.NewReading(snapshot.schema, snapshot.State, snapshot.lookups, snapshot.fields)
		err = snapshot.read(&reading, fn)
		if !errors.Is(reading.Err(), cache.ErrEnded) {
			return err
		}
	}
}

// Snapshot is a state and its lookups at one moment.
type Snapshot struct {
	State   cache.Snapshot
	lookups cache.Snapshot // nil if there are none, or they were not asked for
	schema  *tables.Schema
	fields  form.Fields
}

// Close releases the snapshot.
func (s *Snapshot) Close() {
	if s.lookups != nil {
		s.lookups.Close()
	}
	s.State.Close()
}

// read calls fn, and closes the snapshot even if that panics.
func (s *Snapshot) read(reading *tables.Reading, fn func(*tables.Reading) error) error {
	defer s.Close()
	defer reading.End()
	return reading.Outcome(fn(reading))
}

// Snapshot waits until it can take a snapshot that has all commits from before the call. It does not wait for a shard that another
// instance owns, and returns a fault.NotOwner instead.
func (t *Task) Snapshot(ctx context.Context, withLookups bool) (snapshot Snapshot, _ error) {
	var refusal error
	committed := int64(math.MaxInt64) // before the call
	err := t.Host.Monitor.AwaitLoaded(ctx, func(s *status.Status) bool {
		if s.RefusesViews() {
			refusal = t.Host.NotOwnerAt(s)
			return true
		}
		committed = min(committed, s.Committed)
		if s.Checkpoint.Number < committed || s.IsLoading() {
			return false
		}
		var err error
		snapshot, err = t.snapshotAt(s, withLookups)
		return err == nil // the goroutine of Run replaces a cache that has failed
	})
	return snapshot, cmp.Or(err, refusal)
}

// snapshotAt needs the monitor's lock, so that no cache is hidden meanwhile.
func (t *Task) snapshotAt(s *status.Status, withLookups bool) (Snapshot, error) {
	state, err := s.State.Snapshot()
	if err != nil {
		return Snapshot{}, err
	}
	snapshot := Snapshot{State: state, schema: s.Program.Schema, fields: s.Checkpoint.Fields}
	if withLookups && s.Program.HasLookups() {
		if snapshot.lookups, err = s.Lookups.Snapshot(); err != nil {
			state.Close()
			return Snapshot{}, err
		}
	}
	return snapshot, nil
}

// LatestState returns a snapshot of the state for a tool, or nil if there is none soon. An instance that is not the owner gets
// a moment to read the last commit.
func (t *Task) LatestState(ctx context.Context) (state cache.Snapshot) {
	before := t.Host.Monitor.Read()
	limited, cancel := context.WithTimeout(ctx, poll.Patience)
	defer cancel()
	wanted := before.Committed
	if before.Term == nil {
		if last, err := t.Host.Source.Last(limited); err == nil { // otherwise the cache is the best that there is
			wanted = last.Checkpoint.Number
		}
	}
	_ = t.Host.Monitor.Await(limited, func(s *status.Status) bool { // the caller then loads the state by itself
		if s.State != nil && s.Checkpoint.Number >= wanted {
			state, _ = s.State.Snapshot() // the goroutine of Run handles a cache that has failed
		}
		return state != nil || s.State == nil
	})
	return state
}
