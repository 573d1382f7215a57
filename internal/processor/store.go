package processor

import (
	"context"
	"encoding/json"
	"errors"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// markKey is the one key of the cache that is not in the state topic.
const markKey = "\xf0"

// stateKeys spans all other keys.
var stateKeys = cache.Span{From: form.KindCheckpoint.Prefix(), To: form.Kinds.Prefix()}

// mark says which state a cache holds. It is stored with each change, in JSON.
type mark struct {
	TopicID    string
	Offset     int64 // of the checkpoint, or -1 before the first
	Checkpoint form.Checkpoint
	Purged     int64 // see status
}

// store is the cache of the state, with its mark. The follower and the committer of a term use it in turn.
type store struct {
	run   *run
	cache cache.Cache // nil: it is closed
	mark  mark        // the last one that was stored
	// wasUnreadable says that a read of these files has failed before. A second failure counts as damage.
	wasUnreadable bool
}

// open makes the cache usable for a topic. If it cannot say what it holds of that topic, it is emptied.
func (s *store) open(topicID string) error {
	if s.cache != nil && s.cache.Context().Err() != nil {
		cause := context.Cause(s.cache.Context())
		isUnreadable := errors.Is(cause, cache.ErrUnreadable)
		if errors.Is(cause, cache.ErrDamaged) || isUnreadable && s.wasUnreadable {
			s.wasUnreadable = false
			return s.rebuild(topicID, cause)
		}
		if s.isOutgrown(cause) {
			return s.rebuild(topicID, cause)
		}
		s.wasUnreadable = s.wasUnreadable || isUnreadable
		s.close()
	}

	var err error
	if s.cache == nil {
		s.cache, err = s.run.dir.open(stateSuffix)
	}
	if err == nil {
		err = s.readMark(topicID)
	}
	if isAny(err, cache.ErrDamaged, errStale) || s.isOutgrown(err) {
		return s.rebuild(topicID, err)
	}
	return err
}

// isOutgrown notes an error of the cache, and reports whether the cache keeps failing for lack of space.
func (s *store) isOutgrown(err error) bool {
	return errors.Is(err, stream.ErrDiskFull) && s.run.dir.noteShortage()
}

func (s *store) readMark(topicID string) error {
	s.mark = mark{TopicID: topicID, Offset: -1, Checkpoint: form.Empty()}
	stored, err := s.cache.Get(markKey)
	if err != nil {
		return err
	}
	if stored == nil {
		first, err := cache.First(s.cache, stateKeys)
		if first != "" {
			return stale("its last load did not end")
		}
		return err
	}

	switch err := json.Unmarshal(stored, &s.mark); {
	case err != nil, s.mark.Checkpoint.Format > form.Format:
		return stale("another release has written it")
	case s.mark.TopicID != topicID:
		return stale("it belongs to another topic of that name")
	}
	s.run.publish(func(shown *status) { shown.purged = s.mark.Purged })
	return nil
}

// rebuild replaces the cache by an empty one.
func (s *store) rebuild(topicID string, reason error) (err error) {
	s.run.logger.Warn("processor rebuilds its cache from the state topic", "reason", reason)
	s.close()
	s.run.publish(func(shown *status) { shown.purged = 0 })
	if err := s.run.dir.remove(stateSuffix); err != nil {
		return err
	}
	if s.cache, err = s.run.dir.open(stateSuffix); err != nil {
		return err
	}
	return s.readMark(topicID)
}

// advance applies changes that lead exactly to a checkpoint. It may append to them.
func (s *store) advance(changes []cache.Pair, offset int64, c form.Checkpoint) error {
	next := mark{TopicID: s.mark.TopicID, Offset: offset, Checkpoint: c}
	s.run.mu.Lock()
	next.Purged = s.run.mu.purged
	s.run.mu.Unlock()
	encoded, _ := json.Marshal(next) // it has only numbers and strings
	if err := s.cache.Apply(append(changes, cache.Pair{Key: markKey, Value: encoded})); err != nil {
		s.hide()
		return err
	}

	s.mark = next
	s.run.publish(func(shown *status) { shown.checkpoint = c })
	if c.Erasures != next.Purged {
		chans.Signal(s.run.erased)
	}
	return nil
}

// spill applies changes that lead to no known state, so it takes the mark away. It may append to them.
func (s *store) spill(changes []cache.Pair) error {
	s.hide()
	return s.cache.Apply(append(changes, cache.Pair{Key: markKey}))
}

// digest computes the digest of the state by reading the whole cache.
func (s *store) digest(ctx context.Context) (d form.Digest, _ error) {
	err := cache.Each(s.cache, stateKeys, func(p cache.Pair) bool {
		d.Add(p.Key, p.Value)
		return ctx.Err() == nil
	})
	return d, errors.Join(err, ctx.Err())
}

// show lets views read the cache.
func (s *store) show() {
	s.run.dir.noteLoaded(s.cache)
	s.run.publish(func(shown *status) {
		shown.state = s.cache
		shown.checkpoint = s.mark.Checkpoint
		shown.stateLeft = 0
	})
	chans.Signal(s.run.erased)
}

// hide makes new views wait. Those that have begun keep their snapshots.
func (s *store) hide() {
	s.run.publish(func(shown *status) {
		shown.state = nil
		shown.committed = 0 // a cache is shown only when it has caught up
	})
}

func (s *store) close() {
	if s.cache != nil {
		s.hide()
		s.cache.Close()
		s.cache = nil
	}
}
