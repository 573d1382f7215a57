package follower

import (
	"context"
	"errors"

	"github.com/runnelmq/runnel/internal/processor/form"
)

// HasFiles reports whether the directory has a cache of the state, in whatever condition.
func (s *Store) HasFiles() bool { return s.dir.pathOf(stateSuffix) != "" }

// Retire deletes the cache of a shard that has gone to other instances. It reports false instead if the instance has state that the
// log lacks. The instance must then keep following the shard, so that this state is kept aside, and erasures reach it.
func (s *Store) Retire(ctx context.Context) (isRetired bool, _ error) {
	s.Close()
	if s.keepsPrevious() {
		if hasMore, err := s.hasMoreThanLog(ctx); hasMore || err != nil {
			return false, err
		}
	}
	s.mark = Mark{}
	s.dir.space.hold(0)
	s.source.Publish(func(shown *Status) {
		shown.Checkpoint = form.Empty()
		shown.Purged = 0
		shown.Failure = nil
	})
	return true, errors.Join(s.dir.remove(stateSuffix), s.dir.removeUnfinishedCopy())
}

func (s *Store) hasMoreThanLog(ctx context.Context) (bool, error) {
	if s.Kept.Path() != "" || s.dir.pathOf(previousSuffix) != "" {
		return true, nil
	}
	own := s.mark
	if own.Checkpoint.Number == 0 { // only then is the cache opened, which a full disk can prevent
		var err error
		if own, err = s.dir.markOf(stateSuffix); err != nil {
			return false, err
		}
	}
	if own.Checkpoint.Digest.Keys == 0 {
		return false, nil
	}
	last, err := s.source.Last(ctx)
	return !last.Checkpoint.Supersedes(own.Checkpoint), err
}
