package follower

import (
	"context"
	"errors"
)

// A load that cannot step from the cache's state to the next, as after a gap or in another topic, spoils what may be the last good
// copy. So that cache stays as the previous one until a load has ended. It then goes if the log's state supersedes it, and is
// otherwise kept aside.

// errNeedsCopy means that a reader has stopped before it spoils the cache.
var errNeedsCopy = errors.New("the cache has to be copied first")

const lossText = "the state topic no longer has the state of the processor's cache, as after a deletion, damage, a restore or an import"

func (s *Store) keepsPrevious() bool { return !s.dir.isInMemory && !s.dir.isScratch }

func (s *Store) needsCopy() bool {
	return s.keepsPrevious() && s.mark.Checkpoint.Digest.Keys > 0 && s.copiedAt != s.mark.Checkpoint.ID
}

// copyToPrevious makes a copy of the cache the previous one. The cache stays open, since views may be reading it.
func (s *Store) copyToPrevious(ctx context.Context) error {
	hasRoom, err := s.hasRoomForPrevious(ctx, s.mark)
	if err != nil {
		return err
	}
	if hasRoom {
		if err := s.dir.copy(s.cache, previousSuffix); err != nil {
			s.source.Logger.Warn("processor cannot copy its cache, so it moves that aside and builds a new one", "error", err)
			return s.renameToPrevious(s.mark)
		}
		s.previous = new(s.mark)
	}
	s.copiedAt = s.mark.Checkpoint.ID
	return nil
}

// replaceStale is rebuild for a cache that does not lead to the state in the log.
func (s *Store) replaceStale(ctx context.Context, topicID string, reason error) error {
	own, err := MarkOf(s.cache)
	if err != nil && !hasNoWholeState(err) {
		return err // the next attempt opens the cache again
	}
	switch {
	case own.Checkpoint.Digest.Keys == 0:
	case s.keepsPrevious():
		if err := s.moveToPrevious(ctx, own); err != nil {
			return err
		}
	case !s.source.IsReader:
		s.source.Logger.Error(lossText+"; without Config.Dir, no cache is kept aside", "reason", reason)
	}
	return s.rebuild(topicID, reason)
}

// moveToPrevious closes the cache and makes it the previous one, if there is room.
func (s *Store) moveToPrevious(ctx context.Context, own Mark) error {
	if hasRoom, err := s.hasRoomForPrevious(ctx, own); !hasRoom {
		return err
	}
	return s.renameToPrevious(own)
}

func (s *Store) renameToPrevious(own Mark) error {
	s.Close()
	if err := s.dir.rename(stateSuffix, previousSuffix); err != nil {
		return err
	}
	s.previous = &own
	return nil
}

// hasRoomForPrevious reports false if an unfinished load has left a previous cache, or if the load needs the space on the disk.
func (s *Store) hasRoomForPrevious(ctx context.Context, own Mark) (bool, error) {
	if s.dir.pathOf(previousSuffix) != "" {
		return false, nil
	}
	if s.dir.fitsTwice() {
		return true, nil
	}
	last, err := s.source.Last(ctx)
	if err != nil {
		return false, err
	}
	if last.Checkpoint.Digest.Keys <= 0 {
		return true, nil
	}
	if !last.Checkpoint.Supersedes(own.Checkpoint) {
		s.source.Logger.Error(lossText + "; that cache is dropped, since the disk has no room for two")
	}
	return false, nil
}

// settlePrevious drops the previous cache, or keeps it aside. The cache must have caught up.
func (s *Store) settlePrevious() error {
	if !s.keepsPrevious() || s.dir.pathOf(previousSuffix) == "" {
		return nil
	}
	if s.previous == nil {
		found, err := s.dir.markOf(previousSuffix)
		if err != nil {
			return err
		}
		s.previous = &found
	}
	previous, present := s.previous.Checkpoint, s.mark.Checkpoint
	if previous.Digest.Keys > 0 && !present.Supersedes(previous) && present.Origin != previous.ID {
		if err := s.cache.Flush(); err != nil { // or a kill would take the cache back, and the same state would be kept twice
			return err
		}
		if err := s.Kept.takePrevious(previous, present); err != nil {
			return err
		}
	}
	return s.dropPrevious()
}

func (s *Store) dropPrevious() error {
	s.previous = nil
	return s.dir.remove(previousSuffix)
}
