package follower

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"path/filepath"
	"sync"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// Kept is the cache that an instance has set aside because the log no longer had its state. There is at most one. It stays until its
// export has been imported, an erasure cannot reach it, or an operator deletes it. It is safe for concurrent use.
type Kept struct {
	source *Source
	dir    *Directory
	mu     struct {
		sync.Mutex // it also guards the files
		reviewed   reviewed
		isReported bool
		isClosed   bool
	}
}

// reached says which erasures a Kept is known to have had.
type reached struct {
	TopicID  string
	Erasures int64
	// HasNext says that it has also had the next one, which this instance was about to commit.
	HasNext bool
}

// reviewed is what decides the outcome of a review.
type reviewed struct {
	topicID  string
	erasures int64
	origin   uint64
}

// Path returns its directory, or "" if there is none.
func (k *Kept) Path() string {
	name := k.dir.base + keptSuffix
	if _, err := k.dir.fs.Stat(name); errors.Is(err, fs.ErrNotExist) {
		return ""
	}
	return filepath.FromSlash(name)
}

// use opens the cache for fn, unless there is none. It removes the cache after errStale. One that seems damaged may only be
// unreadable for now, so it goes only with dropsDamaged. The caller holds mu.
func (k *Kept) use(dropsDamaged bool, fn func(cache.Cache, Mark) error) error {
	if k.Path() == "" {
		return nil
	}
	err := k.open(fn)
	if errors.Is(err, errStale) || (dropsDamaged && errors.Is(err, cache.ErrDamaged)) {
		return k.remove(err.Error())
	}
	return err
}

func (k *Kept) open(fn func(cache.Cache, Mark) error) error {
	c, err := k.dir.open(keptSuffix)
	if err != nil {
		return err
	}
	defer c.Close()
	m, err := MarkOf(c)
	if err != nil {
		return err
	}
	if m.Offset < 0 {
		return stale("it is empty")
	}
	return fn(c, m)
}

func (k *Kept) remove(reason string) error {
	k.source.Logger.Warn("processor deletes the cache that it had kept aside", "path", k.Path(), "reason", reason)
	return k.dir.remove(keptSuffix)
}

// take sets the closed cache of the state aside, unless one with more keys is there. own is its mark, and last that of the log.
func (k *Kept) take(own, last Mark, reason error) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	keys, hasOtherState := own.Checkpoint.Digest.Keys, last.Checkpoint.Digest.Keys > 0
	var keptKeys int64
	if err := k.use(true, func(_ cache.Cache, m Mark) error {
		keptKeys = m.Checkpoint.Digest.Keys
		return nil
	}); err != nil {
		return err
	}

	const loss = "the state topic no longer has the state of the processor's cache, as after a deletion, damage, a restore or an import"
	logger := k.source.Logger.With("keys", keys, "reason", reason)
	switch {
	case k.dir.isInMemory:
		logger.Error(loss + "; without Config.Dir, only a backup can bring it back")
		return nil
	case keptKeys > keys:
		logger.Error(loss+"; that cache is dropped, since a larger one is kept aside already", "path", k.Path())
		return nil
	case hasOtherState && keptKeys == 0 && !k.dir.fitsTwice(): // a restore must not need more space than the service had
		logger.Error(loss + "; that cache is dropped, since the disk has no room for two")
		return nil
	}

	if k.Path() != "" {
		if err := k.remove("another with at least as many keys takes its place"); err != nil {
			return err
		}
	}
	if err := k.dir.fs.Rename(k.dir.base+stateSuffix, k.dir.base+keptSuffix); err != nil {
		return cache.Failure(err)
	}
	_ = k.dir.fs.SyncDir(path.Dir(k.dir.base)) // after a crash it has one of the two names
	k.mu.reviewed = reviewed{}
	k.mu.isReported = true
	logger.Error(loss+"; that cache is kept aside", "path", k.Path(), "advice", k.wayBack(hasOtherState))
	return nil
}

func (k *Kept) wayBack(hasOtherState bool) string {
	const otherwise = "; if it is not needed, delete that directory"
	if hasOtherState {
		return "to get it back in place of the present state, " + k.source.Advice().FromCache(k.Path(), "--force") + otherwise
	}
	return "to get it back, " + k.source.Advice().FromCache(k.Path()) + otherwise
}

// review looks whether the cache may stay beside the present state, and reminds of it once. Only the instance on which Erase was called
// knows the keys, so any other must delete the whole cache.
func (k *Kept) review(topicID string, present form.Checkpoint) {
	k.mu.Lock()
	defer k.mu.Unlock()
	now := reviewed{topicID, present.Erasures, present.Origin}
	if k.mu.reviewed == now {
		return
	}
	err := k.use(present.Erasures > 0, func(c cache.Cache, m Mark) error {
		if present.Origin == m.Checkpoint.ID {
			return stale("its export has been imported")
		}
		if err := m.reach(topicID, present.Erasures); err != nil {
			return err
		}
		if !k.mu.isReported {
			k.mu.isReported = true
			k.source.Logger.Warn("processor has a cache of an earlier state kept aside", "path", k.Path(),
				"advice", k.wayBack(present.Digest.Keys > 0))
		}
		return c.Apply([]cache.Pair{m.pair()})
	})
	if err != nil {
		k.source.Logger.Error("processor cannot read the cache that it has kept aside", "path", k.Path(), "error", err)
		return
	}
	k.mu.reviewed = now
}

// reach notes in the mark of a Kept how many erasures a topic has had. It returns errStale if the cache has missed one.
func (m *Mark) reach(topicID string, erasures int64) error {
	if m.Reached.TopicID != topicID {
		m.Reached = reached{TopicID: topicID}
		if m.TopicID == topicID {
			m.Reached.Erasures = m.Checkpoint.Erasures
		}
	}
	added := erasures - m.Reached.Erasures
	if added > 1 || (added == 1 && !m.Reached.HasNext) {
		return stale("another instance has erased keys that it may have")
	}
	if added != 0 {
		m.Reached = reached{TopicID: topicID, Erasures: erasures}
	}
	return nil
}

// Eraser returns the next changes of an erasure in a cache with a digest, and the digest after them.
type Eraser func(cache.Cache, form.Digest) (changes []cache.Pair, after form.Digest, isDone bool, err error)

// Erase gives the cache the erasure that this instance commits next, and removes the old values from its files.
func (k *Kept) Erase(next Eraser) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.mu.isClosed {
		return fmt.Errorf("%w: the processor has stopped", stream.ErrClosed)
	}
	shown := k.source.Status()
	err := k.use(true, func(c cache.Cache, m Mark) (err error) {
		if err := m.reach(shown.TopicID, shown.Checkpoint.Erasures); err != nil {
			return err
		}
		for isDone := false; !isDone; {
			var changes []cache.Pair
			if changes, m.Checkpoint.Digest, isDone, err = next(c, m.Checkpoint.Digest); err != nil {
				return err
			}
			m.Reached.HasNext = isDone
			if err := c.Apply(append(changes, m.pair())); err != nil {
				return err
			}
		}
		return c.Purge()
	})
	return fault.About("the cache that is kept aside in "+k.Path(), err)
}

// Close waits for a running Erase, and refuses later ones, so that the Directory can be closed.
func (k *Kept) Close() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.mu.isClosed = true
}
