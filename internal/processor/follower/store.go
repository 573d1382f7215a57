package follower

import (
	"context"
	"encoding/json"
	"errors"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// markKey is the one key of the cache that is not in the state topic.
const markKey = "\xf0"

// StateKeys spans all other keys.
var StateKeys = cache.Span{From: form.KindCheckpoint.Prefix(), To: form.Kinds.Prefix()}

// Mark says which state a cache holds. It is stored with each change, in JSON.
type Mark struct {
	TopicID    string
	Offset     int64 // of the checkpoint, or -1 before the first
	Checkpoint form.Checkpoint
	Purged     int64 // see Status
}

func emptyMark(topicID string) Mark {
	return Mark{TopicID: topicID, Offset: -1, Checkpoint: form.Empty()}
}

// MarkOf returns the mark of a cache, or of a snapshot. Its Offset is -1 if the cache is empty.
func MarkOf(c cache.Reader) (Mark, error) {
	m := emptyMark("")
	stored, err := c.Get(markKey)
	if err != nil {
		return m, err
	}
	if stored == nil {
		first, err := cache.First(c, StateKeys)
		if first != "" {
			return m, stale("its last load did not end")
		}
		return m, err
	}
	if json.Unmarshal(stored, &m) != nil || m.Checkpoint.Format > form.Format {
		return emptyMark(""), stale("another release has written it")
	}
	return m, nil
}

// hasNoWholeState reports whether an error in reading a mark shows that the cache is of no use. After any other error, such as that of
// a failed compaction, its files may be the last good copy of the state.
func hasNoWholeState(err error) bool { return fault.IsAny(err, errStale, cache.ErrDamaged) }

// addTo makes a batch store the mark, and returns the batch.
func (m Mark) addTo(changes *cache.Batch) *cache.Batch {
	encoded, _ := json.Marshal(m) // it has only numbers and strings
	changes.Set(markKey, encoded)
	return changes
}

// Store is the cache of the state, with its mark. The follower and the committer of a term use it in turn.
type Store struct {
	Kept *Kept

	source *Source
	dir    *Directory
	erased chan struct{} // signals PurgeAfterErasures

	cache cache.Cache // nil: it is closed
	mark  Mark        // the last one that was stored
	// wasUnreadable says that a read of these files has failed before. A second failure counts as damage.
	wasUnreadable bool
	// copiedAt is the ID of the checkpoint at which copyToPrevious was last called.
	copiedAt uint64
	previous *Mark // of the previous cache, if this Store has made it
}

// NewStore returns a Store whose cache is closed. A Follower opens it.
func NewStore(source *Source, dir *Directory) *Store {
	return &Store{Kept: newKept(source, dir), source: source, dir: dir, erased: make(chan struct{}, 1)}
}

// Cache returns the cache, or nil if it is closed.
func (s *Store) Cache() cache.Cache { return s.cache }

// Mark returns the mark that was stored last.
func (s *Store) Mark() Mark { return s.mark }

// open makes the cache usable for a topic. If it cannot say what it holds of that topic, it is emptied.
func (s *Store) open(ctx context.Context, topicID string) error {
	if err := s.dir.removeUnfinishedCopy(); err != nil {
		return err
	}
	if s.cache != nil && s.cache.Context().Err() != nil {
		cause := context.Cause(s.cache.Context())
		isUnreadable := errors.Is(cause, cache.ErrUnreadable)
		if errors.Is(cause, cache.ErrDamaged) || (isUnreadable && s.wasUnreadable) {
			s.wasUnreadable = false
			return s.rebuild(topicID, cause)
		}
		if s.isOutgrown(cause) {
			return s.rebuildForSpace(ctx, topicID, cause)
		}
		s.wasUnreadable = s.wasUnreadable || isUnreadable
		s.Close()
	}

	var err error
	if s.cache == nil {
		s.cache, err = s.dir.open(stateSuffix)
	}
	if err == nil {
		err = s.readMark(topicID)
	}
	if errors.Is(err, errStale) {
		return s.replaceStale(ctx, topicID, err)
	}
	if s.isOutgrown(err) {
		return s.rebuildForSpace(ctx, topicID, err)
	}
	if errors.Is(err, cache.ErrDamaged) {
		return s.rebuild(topicID, err)
	}
	return err
}

// rebuildForSpace is rebuild, unless the log has no state to build from.
func (s *Store) rebuildForSpace(ctx context.Context, topicID string, reason error) error {
	last, err := s.source.Last(ctx)
	if err != nil {
		return err
	}
	if last.Offset < 0 || last.Checkpoint.IsImporting {
		s.Close()
		return reason
	}
	if s.previous != nil { // one from an earlier run stays, since the topic may be damaged
		s.source.Logger.Warn("processor drops its previous cache for lack of space", "path", s.dir.pathOf(previousSuffix))
		_ = s.dropPrevious() // the next load tries again
	}
	s.dir.noteRebuild()
	return s.rebuild(topicID, reason)
}

// isOutgrown notes an error of the cache, and reports whether the cache keeps failing for lack of space.
func (s *Store) isOutgrown(err error) bool {
	return errors.Is(err, stream.ErrDiskFull) && s.dir.noteShortage()
}

func (s *Store) readMark(topicID string) error {
	s.mark = emptyMark(topicID)
	stored, err := MarkOf(s.cache)
	switch {
	case err != nil, stored.TopicID == "":
		return err
	case stored.TopicID != topicID:
		return stale("it belongs to another topic of that name")
	}
	s.mark = stored
	s.source.Publish(func(shown *Status) { shown.Purged = stored.Purged })
	return nil
}

// rebuild replaces the cache by an empty one.
func (s *Store) rebuild(topicID string, reason error) (err error) {
	s.source.Logger.Warn("processor rebuilds its cache from the state topic", "reason", reason)
	s.Close()
	s.source.Publish(func(shown *Status) { shown.Purged = 0 })
	if err := s.dir.remove(stateSuffix); err != nil {
		return err
	}
	if s.cache, err = s.dir.open(stateSuffix); err != nil {
		return err
	}
	return s.readMark(topicID)
}

// Advance applies changes that lead exactly to a checkpoint. It adds to the batch.
func (s *Store) Advance(changes *cache.Batch, offset int64, c form.Checkpoint) error {
	next := Mark{TopicID: s.mark.TopicID, Offset: offset, Checkpoint: c}
	next.Purged = s.source.Status().Purged
	if err := s.cache.Apply(next.addTo(changes)); err != nil {
		s.hide()
		return err
	}

	s.mark = next
	wall := s.source.Wall()
	s.source.Publish(func(shown *Status) {
		shown.Checkpoint = c
		shown.ShownAt = wall
	})
	if c.Erasures != next.Purged {
		chans.Signal(s.erased)
	}
	return nil
}

// spill applies changes that lead to no known state, so it takes the mark away. It adds to the batch.
func (s *Store) spill(changes *cache.Batch) error {
	s.hide()
	changes.Set(markKey, nil)
	return s.cache.Apply(changes)
}

// digest computes the digest of the state by reading the whole cache.
func (s *Store) digest(ctx context.Context) (d form.Digest, _ error) {
	err := cache.Each(s.cache, StateKeys, func(p cache.Pair) bool {
		d.Add(p.Key, p.Value)
		return ctx.Err() == nil
	})
	return d, errors.Join(err, ctx.Err())
}

// Show lets views read the cache. It stays warm until it is hidden.
func (s *Store) Show(isWarm bool) {
	s.dir.noteLoaded(s.cache)
	wall := s.source.Wall()
	s.source.Publish(func(shown *Status) {
		shown.State = s.cache
		shown.IsWarm = shown.IsWarm || isWarm
		shown.Checkpoint = s.mark.Checkpoint
		shown.ShownAt = wall
		shown.TopicID = s.mark.TopicID
		shown.StateLeft = 0
	})
	chans.Signal(s.erased)
}

// hide makes new views wait. Those that have begun keep their snapshots.
func (s *Store) hide() {
	s.source.Publish(func(shown *Status) {
		shown.State = nil
		shown.IsWarm = false
		shown.Committed = 0 // a cache is shown only when it has caught up
	})
}

// Close hides the cache, and closes it.
func (s *Store) Close() {
	if s.cache != nil {
		s.hide()
		s.cache.Close()
		s.cache = nil
	}
}

// PurgeAfterErasures removes old values from the caches' files after each erasure, on the owner and on the standbys alike. It
// runs beside the other methods until ctx ends.
func (s *Store) PurgeAfterErasures(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.erased:
		}
		shown := s.source.Status()
		if shown.State != nil {
			s.Kept.review(shown.TopicID, shown.Checkpoint)
		}
		if shown.State == nil || shown.Purged == shown.Checkpoint.Erasures {
			continue
		}

		if shown.Lookups != nil {
			_ = shown.Lookups.Purge() // one that has failed is removed
		}
		if shown.State.Purge() != nil {
			continue // the next cache is purged when it is shown
		}
		s.source.Publish(func(present *Status) {
			if present.State == shown.State {
				present.Purged = shown.Checkpoint.Erasures
			}
		})
	}
}
