package look

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/stream"
)

// Snapshot is a processor's state at one committed instant. It is for one goroutine at a time, and holds up Erase until it is closed.
type Snapshot struct {
	Name        string // of the processor
	Checkpoint  form.Checkpoint
	Offset      int64 // of the checkpoint, or -1 if there is none
	AcceptsLoss bool  // see Options

	source *follower.Source
	state  cache.Snapshot
	wall   int64
	owned  *Copy // is closed with it, or nil
}

func newSnapshot(source *follower.Source, state cache.Snapshot) (*Snapshot, error) {
	mark, err := follower.MarkOf(state)
	if err != nil {
		state.Close()
		return nil, err
	}
	s := &Snapshot{Name: source.Name, Checkpoint: mark.Checkpoint, Offset: mark.Offset, source: source, state: state}
	s.wall = source.Wall()
	return s, nil
}

// Close releases the snapshot.
func (s *Snapshot) Close() {
	s.state.Close()
	if s.owned != nil {
		s.owned.Close()
	}
}

// Collections returns the tables, then the windows, then the timers that have entries, each by name. It costs one seek for each.
func (s *Snapshot) Collections() (all []Collection, _ error) {
	prefixes, err := tables.Collections(s.state)
	for _, prefix := range prefixes {
		name, _, _ := form.SplitKey(prefix)
		all = append(all, Collection{form.KindOf(prefix), name})
	}
	slices.SortFunc(all, func(a, b Collection) int { return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Name, b.Name)) })
	return all, err
}

// Shape describes the windows of a name, such as "Gap 60000 ms". It returns "" if that is not known.
func (s *Snapshot) Shape(name string) (string, error) {
	stored, err := s.state.Get(form.ShapeKey(name))
	if stored == nil {
		return "", err
	}
	shape, err := form.ParseShape(stored)
	return shape.Text, err
}

// Positions returns the positions in all inputs, by topic and partition.
func (s *Snapshot) Positions(ctx context.Context) (all []Position, _ error) {
	err := cache.Visit(ctx, s.state, cache.Prefixed(form.KindPosition.Prefix()), func(p cache.Pair) error {
		position, err := ParsePosition(p.Key, p.Value)
		all = append(all, position)
		return err
	})
	slices.SortFunc(all, func(a, b Position) int { return a.Compare(b.TopicPartition) })
	return all, err
}

var errStopped = errors.New("the visitor has seen enough")

// Scan visits the entries of some keys that a View would find, until visit returns false. Their values are the caller's own.
func (s *Snapshot) Scan(ctx context.Context, c Collection, keys Range, visit func(Entry) bool) error {
	if len(c.Name) > form.MaxName || !c.Kind.HasEntries() {
		return nil
	}
	err := cache.Visit(ctx, s.state, tables.SpanOf(c.prefix(), cache.Span(keys)), func(p cache.Pair) error {
		e, err := ParseEntry(p.Key, p.Value)
		hasExpired := e.IsByWall && e.Due <= s.wall
		if err == nil && !hasExpired && !visit(e) {
			return errStopped
		}
		return err
	})
	if err == errStopped {
		return nil
	}
	return err
}

// Count counts the entries of a collection by reading them, up to a limit unless that is 0.
func (s *Snapshot) Count(ctx context.Context, c Collection, limit int64) (count int64, _ error) {
	err := s.Scan(ctx, c, Range{}, func(Entry) bool {
		count++
		return count != limit
	})
	return count, err
}

// EachRecord visits all stored records in the order of their keys, and checks that they add up to the checkpoint. With
// Options.AcceptLoss, that and each stream.ErrCorrupt of visit is only a warning.
func (s *Snapshot) EachRecord(ctx context.Context, visit func(cache.Pair) error) error {
	var digest form.Digest
	err := cache.Visit(ctx, s.state, follower.StateKeys, func(p cache.Pair) error {
		digest.Add(p.Key, p.Value)
		err := visit(p)
		if s.AcceptsLoss && errors.Is(err, stream.ErrCorrupt) {
			s.source.Logger.Warn("a record of the state is left out", "error", err)
			return nil
		}
		return err
	})
	switch {
	case errors.Is(err, cache.ErrDamaged):
		return fmt.Errorf("%w: %w", stream.ErrCorrupt, err)
	case err != nil, digest == s.Checkpoint.Digest:
		return err
	case !s.AcceptsLoss:
		return fmt.Errorf("%w: the cache of processor %s does not add up to its checkpoint", stream.ErrCorrupt, s.Name)
	}
	s.source.Logger.Warn("the state is not whole: keys may be missing, have older values, or be back after a deletion",
		"keys", digest.Keys, "keys_at_last_commit", s.Checkpoint.Digest.Keys)
	return nil
}
