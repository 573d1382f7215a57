package look

import (
	"cmp"
	"context"
	"slices"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/tables"
)

// Snapshot is a processor's state, with each shard at one committed instant. It is for one goroutine at a time, and holds up Erase until
// it is closed.
type Snapshot struct {
	Name  string  // of the processor
	Parts []*Part // by shard; a processor without shards has one

	wall  int64
	owned *Copy // is closed with it, or nil
}

// add adds the next shard, and takes ownership of state.
func (s *Snapshot) add(source *follower.Source, state cache.Snapshot) error {
	mark, err := follower.MarkOf(state)
	s.Parts = append(s.Parts, &Part{Checkpoint: mark.Checkpoint, Offset: mark.Offset, source: source, state: state})
	s.Name = source.Name
	s.wall = source.Wall()
	if first := s.Parts[0]; err == nil && min(first.Offset, mark.Offset) >= 0 && mark.Checkpoint.Shards != first.Checkpoint.Shards {
		return fault.Invalid("it and shard 0 are from before and after a split")
	}
	return err
}

// Close releases the snapshot.
func (s *Snapshot) Close() {
	for _, p := range s.Parts {
		p.state.Close()
	}
	if s.owned != nil {
		s.owned.Close()
	}
}

// Collections returns the tables, then the windows, then the timers that have entries, each by name. It costs one seek for each, in
// each shard.
func (s *Snapshot) Collections() (all []Collection, _ error) {
	for _, p := range s.Parts {
		prefixes, err := tables.Collections(p.state)
		if err != nil {
			return nil, err
		}
		for _, prefix := range prefixes {
			name, _, _ := form.SplitKey(prefix)
			all = append(all, Collection{form.KindOf(prefix), name})
		}
	}
	slices.SortFunc(all, func(a, b Collection) int { return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Name, b.Name)) })
	return slices.Compact(all), nil
}

// Shape describes the windows of a name, such as "Gap 60000 ms". It returns "" if that is not known.
func (s *Snapshot) Shape(name string) (string, error) {
	for _, p := range s.Parts {
		stored, err := p.state.Get(form.ShapeKey(name))
		if err != nil {
			return "", err
		}
		if stored != nil {
			shape, err := form.ParseShape(stored)
			return shape.Text, err
		}
	}
	return "", nil
}

// Positions returns the positions in all inputs, by topic and partition.
func (s *Snapshot) Positions(ctx context.Context) (all []Position, _ error) {
	for _, part := range s.Parts {
		if err := cache.Visit(ctx, part.state, cache.Prefixed(form.KindPosition.Prefix()), func(p cache.Pair) error {
			position, err := ParsePosition(p.Key, p.Value)
			all = append(all, position)
			return err
		}); err != nil {
			return nil, err
		}
	}
	slices.SortFunc(all, func(a, b Position) int { return a.Compare(b.TopicPartition) })
	return all, nil
}

// scanStep is how many entries Scan reads at a time.
const scanStep = 256

// Scan visits the entries of some keys that a View would find, by key and then by shard, until visit returns false. Their values are
// the caller's own.
func (s *Snapshot) Scan(ctx context.Context, c Collection, keys Range, visit func(Entry) bool) error {
	if len(c.Name) > form.MaxName || !c.Kind.HasEntries() {
		return nil
	}
	var states []cache.Reader
	for _, p := range s.Parts {
		states = append(states, p.state)
	}
	merge := cache.NewMerge(states)
	for span := tables.SpanOf(c.prefix(), cache.Span(keys)); !span.IsEmpty(); {
		pairs, rest, err := merge.Scan(span, scanStep)
		if err := cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
		for _, p := range pairs {
			e, err := ParseEntry(p.Key, p.Value)
			e.Shard = NumberOf(form.Shard{Index: p.Reader, Count: len(s.Parts)})
			hasExpired := e.IsByWall && e.Due <= s.wall
			if err != nil || (!hasExpired && !visit(e)) {
				return err
			}
		}
		span = rest
	}
	return nil
}

// Count counts the entries of a collection by reading them, up to a limit unless that is 0.
func (s *Snapshot) Count(ctx context.Context, c Collection, limit int64) (count int64, _ error) {
	err := s.Scan(ctx, c, Range{}, func(Entry) bool {
		count++
		return count != limit
	})
	return count, err
}
