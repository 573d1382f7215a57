package follower

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

var errMissedErasure = stale("another instance has erased keys that it may have")

// Kept is the caches that an instance has set aside because the log no longer had their state: the latest, and the largest of those
// before it. Each stays until its export has been imported, an erasure cannot reach it, or an operator deletes it. It is safe for
// concurrent use.
type Kept struct {
	source *Source
	dir    *Directory
	taken  atomic.Int64
	mu     struct {
		chans.Mutex // it also guards the files, and is held while a purge sleeps
		reviewed    reviewed
		reported    []string // the suffixes that the logger has been told of
		erasedAt    int64    // the last result of Erase
		isClosed    bool
	}
}

func newKept(source *Source, dir *Directory) *Kept {
	k := &Kept{source: source, dir: dir}
	k.mu.Mutex = make(chans.Mutex, 1)
	return k
}

func keptSuffixes() []string { return []string{keptSuffix, earlierSuffix} }

// reviewed is what decides the outcome of a review.
type reviewed struct {
	topicID  string
	erasures int64
	erasedAt int64
	origin   uint64
}

// Path returns the directory of the latest, or "" if there is none.
func (k *Kept) Path() string { return cmp.Or(k.dir.pathOf(keptSuffix), k.dir.pathOf(earlierSuffix)) }

// Taken counts the caches that have been set aside since the start.
func (k *Kept) Taken() int64 { return k.taken.Load() }

// each opens each cache for fn, and removes it after errStale. One that seems damaged may only be unreadable for now, so it goes only
// with dropsDamaged. The caller holds mu.
func (k *Kept) each(dropsDamaged bool, fn func(suffix string, c cache.Cache, m Mark) error) error {
	var errs []error
	for _, suffix := range keptSuffixes() {
		name := k.dir.pathOf(suffix)
		if name == "" {
			continue
		}
		err := k.dir.use(suffix, func(c cache.Cache, m Mark) error { return fn(suffix, c, m) })
		if errors.Is(err, errStale) || (dropsDamaged && errors.Is(err, cache.ErrDamaged)) {
			err = k.remove(suffix, err.Error())
		}
		errs = append(errs, fault.About("the cache that is kept aside in "+name, err))
	}
	return errors.Join(errs...)
}

func (k *Kept) remove(suffix, reason string) error {
	if name := k.dir.pathOf(suffix); name != "" {
		k.source.Logger.Warn("processor deletes a cache that it had kept aside", "path", name, "reason", reason)
	}
	return k.dir.remove(suffix)
}

// takePrevious sets the previous cache aside, which has the checkpoint own. present is that of the log.
func (k *Kept) takePrevious(own, present form.Checkpoint) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if err := k.makeRoom(); err != nil {
		return err
	}
	if err := k.dir.rename(previousSuffix, keptSuffix); err != nil {
		return err
	}
	k.taken.Add(1)
	k.mu.reviewed = reviewed{}
	k.mu.reported = []string{keptSuffix}
	k.source.Logger.Error(lossText+"; that cache is kept aside", k.describe(keptSuffix, own, present)...)
	return nil
}

// makeRoom frees the name of the latest.
func (k *Kept) makeRoom() error {
	latest, latestErr := k.dir.markOf(keptSuffix)
	earlier, earlierErr := k.dir.markOf(earlierSuffix)
	if err := cmp.Or(latestErr, earlierErr); err != nil {
		return err
	}
	const reason = "only the latest and the largest other one stay"
	if keys := latest.Checkpoint.Digest.Keys; keys == 0 || keys < earlier.Checkpoint.Digest.Keys {
		return k.remove(keptSuffix, reason)
	}
	if err := k.remove(earlierSuffix, reason); err != nil {
		return err
	}
	return k.dir.rename(keptSuffix, earlierSuffix)
}

// describe returns the attributes that are logged for a cache with the checkpoint own.
func (k *Kept) describe(suffix string, own, present form.Checkpoint) []any {
	name := k.dir.pathOf(suffix)
	wayBack := "to get it back, " + k.source.Advice().FromCache(name)
	if present.Digest.Keys > 0 {
		wayBack = "to get it back in place of the present state, " + k.source.Advice().FromCache(name, "--force")
	}
	return []any{"path", name, "keys", own.Digest.Keys, "advice", wayBack + "; if it is not needed, delete that directory"}
}

// review looks whether the caches may stay beside the present state, and reminds of them once. Only the instance on which Erase was
// called knows the keys, so any other must delete its caches whole.
func (k *Kept) review(topicID string, present form.Checkpoint) {
	k.mu.Lock()
	defer k.mu.Unlock()
	now := reviewed{topicID, present.Erasures, present.ErasedAt, present.Origin}
	if k.mu.reviewed == now {
		return
	}
	err := k.each(present.Erasures > 0, func(suffix string, c cache.Cache, m Mark) error {
		if present.Origin == m.Checkpoint.ID {
			return stale("its export has been imported")
		}
		if present.HasErasedSince(m.Checkpoint, k.source.Wall()) {
			return errMissedErasure
		}
		if !slices.Contains(k.mu.reported, suffix) {
			k.mu.reported = append(k.mu.reported, suffix)
			k.source.Logger.Warn("processor has a cache of an earlier state kept aside", k.describe(suffix, m.Checkpoint, present)...)
		}
		return purge(c, m) // its instance may have stopped in the middle of an erasure
	})
	if err != nil {
		k.source.Logger.Error("processor cannot read a cache that it has kept aside", "error", err)
		return
	}
	k.mu.reviewed = now
}

// purge removes erased values from the files of a cache, unless that has been done.
func purge(c cache.Cache, m Mark) error {
	if m.Purged == m.Checkpoint.Erasures {
		return nil
	}
	if err := c.Purge(); err != nil {
		return err
	}
	m.Purged = m.Checkpoint.Erasures
	return c.Apply(m.addTo(new(cache.Batch)))
}

// Eraser returns changes that erase some of keys in a cache with a digest, the digest after them, and the keys that are left.
type Eraser func(c cache.Cache, digest form.Digest, keys []string) (changes *cache.Batch, after form.Digest, left []string, err error)

// Erase gives the caches the erasure that this instance commits next, and removes the old values from their files. It returns the
// ErasedAt for that commit.
func (k *Kept) Erase(ctx context.Context, keys []string, eraseSome Eraser) (erasedAt int64, _ error) {
	if err := k.mu.LockWithin(ctx); err != nil {
		return 0, err
	}
	defer k.mu.Unlock()
	if k.mu.isClosed {
		return 0, fmt.Errorf("%w: the processor has stopped", stream.ErrClosed)
	}
	shown := k.source.Status()
	erasedAt = max(shown.Checkpoint.NextErasedAt(k.source.Wall()), k.mu.erasedAt+1) // the status may lack the last commit
	k.mu.erasedAt = erasedAt
	return erasedAt, k.each(true, func(_ string, c cache.Cache, m Mark) (err error) {
		if shown.Checkpoint.HasErasedSince(m.Checkpoint, k.source.Wall()) {
			return errMissedErasure
		}
		for left := keys; len(left) > 0; {
			var changes *cache.Batch
			if changes, m.Checkpoint.Digest, left, err = eraseSome(c, m.Checkpoint.Digest, left); err != nil {
				return err
			}
			if len(left) == 0 {
				m.Checkpoint.CountErasure(erasedAt)
				m.Purged = 0 // after a restore, it can be ahead of the count
			}
			if err := c.Apply(m.addTo(changes)); err != nil {
				return err
			}
		}
		return purge(c, m)
	})
}

// Close waits for a running Erase, and refuses later ones, so that the Directory can be closed.
func (k *Kept) Close() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.mu.isClosed = true
}
