package processor

import (
	"context"
	"errors"
	"math"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/look"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/internal/processor/tables"
)

// View is state.Processor.View.
func (p *Processor) View(ctx context.Context, fn func(*tables.Reading) error) error {
	if err := p.host.checkCaller(ctx, "View"); err != nil {
		return err
	}
	for {
		v := &view{}
		committed := int64(math.MaxInt64) // before the call
		if err := p.host.board.awaitLoaded(ctx, func(s *status) bool {
			committed = min(committed, s.Committed)
			return s.Checkpoint.Number >= committed && v.open(p.host, s)
		}); err != nil {
			return p.explainToReader(ctx, err)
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
}

// open takes a snapshot of each cache, and reports false if a cache is not ready. The caller holds the board's lock, so that no cache
// is hidden meanwhile.
func (v *view) open(h *host, s *status) bool {
	caches := []cache.Cache{s.State}
	if s.program.hasLookups() {
		caches = append(caches, s.Lookups)
	}
	for _, c := range caches {
		var snapshot cache.Snapshot
		if c != nil {
			snapshot, _ = c.Snapshot() // the goroutine of Run handles a cache that has failed
		}
		if snapshot == nil {
			v.closeSnapshots()
			return false
		}
		v.snapshots = append(v.snapshots, snapshot)
	}
	v.reading = tables.NewReading(&s.program.schema, v.snapshots[0], v.snapshots[len(caches)-1])
	v.reading.HidesExpired = s.isOwner && h.hidesExpired(s.program)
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

// Snapshot implements look.Instance. An instance that is not the owner gets a moment to read the last commit.
func (p *Processor) Snapshot(ctx context.Context) (state cache.Snapshot, _ error) {
	before := p.host.board.read()
	if before.State == nil {
		return nil, nil
	}
	limited, cancel := context.WithTimeout(ctx, poll.Patience)
	defer cancel()
	wanted := before.Committed
	if before.term == nil {
		if last, err := p.host.source.Last(limited); err == nil { // otherwise the cache is the best that there is
			wanted = last.Checkpoint.Number
		}
	}
	_ = p.host.board.await(limited, func(s *status) bool { // the caller then loads the state by itself
		if s.State != nil && s.Checkpoint.Number >= wanted {
			state, _ = s.State.Snapshot() // the goroutine of Run handles a cache that has failed
		}
		return state != nil || s.State == nil
	})
	if state == nil {
		return nil, ctx.Err()
	}
	return state, nil
}
