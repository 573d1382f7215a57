package processor

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/look"
	"github.com/runnelmq/runnel/internal/processor/owner"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/internal/processor/tables"
)

// View is state.Processor.View.
func (p *Processor) View(ctx context.Context, fn func(*tables.Reading) error) error {
	if err := p.host.CheckCaller(ctx, "View"); err != nil {
		return err
	}
	if !p.host.Config.ReadOnly || p.host.Shard.IsOfMany() {
		return viewOf(ctx, []*Processor{p}, fn)
	}
	return p.host.inRole(ctx, func(ctx context.Context, r *role) error {
		if r.parts != nil {
			return viewOf(ctx, r.parts.shards, fn)
		}
		return viewOf(ctx, []*Processor{p}, fn)
	})
}

// viewOf runs a View on one state, or on those of all shards.
func viewOf(ctx context.Context, shards []*Processor, fn func(*tables.Reading) error) error {
	for {
		v := &view{}
		for _, p := range shards {
			if err := v.add(ctx, p.host); err != nil {
				v.closeSnapshots()
				return p.explainToReader(ctx, err)
			}
		}
		err := v.read(fn)
		if !errors.Is(v.reading.Err(), cache.ErrEnded) { // otherwise it runs again on the next cache
			return err
		}
	}
}

// view is one run of a View's function.
type view struct {
	reading   tables.Reading
	snapshots []cache.Snapshot
	states    []cache.Reader
	lookups   cache.Reader
}

// add waits until it can take a snapshot of a host's state. It does not wait for a shard that another instance owns.
func (v *view) add(ctx context.Context, h *host) error {
	var refusal error
	committed := int64(math.MaxInt64) // before the call
	err := h.Monitor.AwaitLoaded(ctx, func(s *status.Status) bool {
		if h.Shard.IsOfMany() && s.IsStandby && (s.IsLoading() || s.IsElsewhere() || s.IsWriting) {
			refusal = h.NotOwnerAt(s)
			return true
		}
		committed = min(committed, s.Committed)
		return s.Checkpoint.Number >= committed && v.open(h, s)
	})
	return cmp.Or(err, refusal)
}

// open takes a snapshot of each cache, and reports false if a cache is not ready. The caller holds the monitor's lock, so that no cache
// is hidden meanwhile. The goroutine of Run handles a cache that has failed.
func (v *view) open(h *host, s *status.Status) bool {
	if s.IsLoading() {
		return false
	}
	state, err := s.State.Snapshot()
	if err != nil {
		return false
	}
	if s.Program.HasLookups() && v.lookups == nil {
		lookups, err := s.Lookups.Snapshot()
		if err != nil {
			state.Close()
			return false
		}
		v.lookups = lookups
		v.snapshots = append(v.snapshots, lookups)
	}
	v.snapshots = append(v.snapshots, state)
	v.states = append(v.states, state)

	var all cache.Reader = state
	if len(v.states) > 1 {
		all = mergedState{v.states, cache.NewMerge(v.states)}
	}
	v.reading = tables.NewReading(s.Program.Schema, all, v.lookups)
	v.reading.HidesExpired = s.IsOwner && owner.HidesExpired(h.Host, s.Program.HasHandlers())
	return true
}

func (v *view) closeSnapshots() {
	for _, snapshot := range v.snapshots {
		snapshot.Close()
	}
	v.snapshots = nil
}

func (v *view) read(fn func(*tables.Reading) error) error {
	defer func() {
		v.reading.End()
		v.closeSnapshots()
	}()
	return v.reading.Outcome(fn(&v.reading))
}

var _ look.Instance = (*Processor)(nil)

// Snapshots implements look.Instance.
func (p *Processor) Snapshots(ctx context.Context) ([]cache.Snapshot, error) {
	return snapshotsOf(ctx, []*Processor{p})
}

func snapshotsOf(ctx context.Context, shards []*Processor) (all []cache.Snapshot, _ error) {
	if slices.ContainsFunc(shards, func(p *Processor) bool { return p.host.Monitor.Read().State == nil }) {
		return nil, nil
	}
	for _, p := range shards {
		state := p.latestSnapshot(ctx)
		if state == nil {
			for _, taken := range all {
				taken.Close()
			}
			return nil, ctx.Err()
		}
		all = append(all, state)
	}
	return all, nil
}

// latestSnapshot may return nil. An instance that is not the owner gets a moment to read the last commit.
func (p *Processor) latestSnapshot(ctx context.Context) (state cache.Snapshot) {
	before := p.host.Monitor.Read()
	limited, cancel := context.WithTimeout(ctx, poll.Patience)
	defer cancel()
	wanted := before.Committed
	if before.Term == nil {
		if last, err := p.host.Source.Last(limited); err == nil { // otherwise the cache is the best that there is
			wanted = last.Checkpoint.Number
		}
	}
	_ = p.host.Monitor.Await(limited, func(s *status.Status) bool { // the caller then loads the state by itself
		if s.State != nil && s.Checkpoint.Number >= wanted {
			state, _ = s.State.Snapshot() // the goroutine of Run handles a cache that has failed
		}
		return state != nil || s.State == nil
	})
	return state
}
