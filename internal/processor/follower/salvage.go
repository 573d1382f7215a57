package follower

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"

	pebblevfs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/stream"
)

// This file fills a temporary Store when the state topic is damaged or gone.

// LoadAsItIs fills an empty Store with the records that the topic has, whether or not they add up to its last checkpoint.
func (f *Follower) LoadAsItIs(ctx context.Context) error {
	info, err := f.source.Describe(ctx)
	if err != nil {
		return err
	}
	if err := f.store.open(ctx, form.TopicID(info.ID)); err != nil {
		return err
	}
	last := f.store.mark
	if err := f.source.ReadAll(ctx, func(records []stream.Record) error {
		next := last
		if err := next.takeCheckpoints(records); err == nil {
			last = next
		} else if !errors.Is(err, stream.ErrCorrupt) {
			return err
		}
		var changes []cache.Pair
		for _, r := range records {
			if key := string(r.Key); form.KindOf(key) > form.KindCheckpoint {
				changes = append(changes, cache.Pair{Key: key, Value: r.Value})
			}
		}
		return f.store.spill(cache.BatchOf(changes...))
	}); err != nil {
		return err
	}
	if last.Checkpoint.IsImporting {
		return f.source.errImporting()
	}
	return f.store.Advance(new(cache.Batch), last.Offset, last.Checkpoint)
}

// LoadCache fills a Store with a copy of a stopped instance's cache, which it does not change. given is that instance's Config.Dir,
// or one of the caches in it.
func (f *Follower) LoadCache(ctx context.Context, given string) error {
	disk := vfs.NewDisk()
	defer disk.Close()
	name, err := f.chooseCache(ctx, disk, vfs.NameOf(given))
	if err != nil {
		return err
	}
	if name == "" {
		return f.loadWithoutCache(ctx, disk, vfs.NameOf(given))
	}
	if err := f.store.copyFrom(ctx, disk, name); err != nil {
		return err
	}

	// The cache of a killed instance lacks the last commits, which the topic may still have.
	own := f.store.mark
	last, err := f.source.Last(ctx)
	if err == nil && last.Checkpoint.ID == own.Checkpoint.ID {
		return nil
	}
	mayHaveMore := last.TopicID == own.TopicID && last.Checkpoint.Supersedes(own.Checkpoint)
	if errors.Is(err, stream.ErrUnknownTopic) || (err == nil && !mayHaveMore) || slices.Contains(keptSuffixes(), path.Ext(name)) {
		f.source.Logger.Warn("if the cache's instance was killed, the export can lack the commits of its last 10 minutes")
		return nil
	}
	if err == nil {
		err = f.openReader(ctx)
	}
	if err == nil {
		err = f.reader.catchUp(ctx)
	}
	if !fault.IsAny(err, errStale, stream.ErrCorrupt, stream.ErrPartitionFailed, fault.ErrImporting) {
		return err
	}
	f.source.Logger.Warn("the cache may lack the last commits, which the state topic cannot supply",
		"commits_in_cache", own.Checkpoint.Number, "commits_in_topic", last.Checkpoint.Number, "cause", err)
	return f.store.copyFrom(ctx, disk, name)
}

// loadWithoutCache takes a shard from the state topic, since an instance has the caches of only some.
func (f *Follower) loadWithoutCache(ctx context.Context, disk vfs.FS, dir string) error {
	if _, err := disk.Stat(dir); err != nil || !f.source.Shard.IsOfMany() {
		return fault.Invalid("%s has no cache with a state of processor %s; name the Config.Dir of an instance", dir, f.source.Name)
	}
	if err := f.Load(ctx); err != nil {
		return fault.Invalid("%s has no cache of it, so copy one cache of each shard into a new directory, and name that; the state topic "+
			"cannot stand in: %v", dir, err)
	}
	f.source.Logger.Warn(fmt.Sprintf("shard %d is exported from the state topic, since %s has no cache of it", f.source.Shard.Index, dir))
	return nil
}

// chooseCache returns the one cache at or in a directory that has a state, or "".
func (f *Follower) chooseCache(ctx context.Context, disk vfs.FS, dir string) (string, error) {
	var found []string
	var suffixes []string
	for _, suffix := range append(keptSuffixes(), stateSuffix, previousSuffix) {
		suffix = f.source.Shard.Suffix() + suffix
		suffixes = append(suffixes, suffix, readerSuffix+suffix)
	}
	for _, suffix := range suffixes {
		name := path.Join(dir, f.source.Name+suffix)
		if _, err := disk.Stat(name); err == nil {
			found = append(found, name)
		} else if !errors.Is(err, fs.ErrNotExist) {
			return "", err
		} else if path.Base(dir) == path.Base(name) {
			return path.Clean(dir), nil
		}
	}
	if len(found) == 1 {
		return found[0], nil
	}

	var chosen string
	var usable []string
	for _, name := range found {
		err := f.store.copyFrom(ctx, disk, name)
		if err != nil && !errors.Is(err, stream.ErrCorrupt) {
			return "", err
		}
		if c := f.store.mark.Checkpoint; err == nil && c.Digest.Keys > 0 {
			chosen = name
			usable = append(usable, fmt.Sprintf("%s (%d keys after %d commits)", name, c.Digest.Keys, c.Number))
		}
	}
	switch len(usable) {
	case 0:
		return "", nil
	case 1:
		return chosen, nil
	}
	return "", fault.Invalid("%s has several caches, so name one of them: %s", dir, strings.Join(usable, ", "))
}

// copyFrom replaces the cache by a copy of another. Errors: stream.ErrLocked; stream.ErrCorrupt if that has no whole state.
func (s *Store) copyFrom(ctx context.Context, disk vfs.FS, name string) error {
	if base, isInUse := strings.CutSuffix(name, s.source.Shard.Suffix()+stateSuffix); isInUse {
		if isHeld, _, _ := disk.Locked(base + lockSuffix); isHeld {
			return fmt.Errorf("%w: an instance is running with the cache %s; stop it first", stream.ErrLocked, name)
		}
	}
	s.Close()
	if err := s.dir.remove(stateSuffix); err != nil {
		return err
	}
	if err := copyFiles(ctx, s.dir.fs, s.dir.base+stateSuffix, disk, name); err != nil {
		return fmt.Errorf("cannot make a temporary copy of the cache %s: %w", name, err)
	}

	var err error
	if s.cache, err = s.dir.open(stateSuffix); err == nil {
		s.mark, err = MarkOf(s.cache)
	}
	if err == nil && s.mark.Offset < 0 {
		err = stale("it is empty")
	}
	if hasNoWholeState(err) {
		return fmt.Errorf("%w: %s has no whole state: %v", stream.ErrCorrupt, name, err)
	}
	return err
}

// copyFiles copies a closed cache.
func copyFiles(ctx context.Context, dst vfs.FS, to string, src vfs.FS, from string) error {
	files, err := src.List(from)
	if err != nil {
		return err
	}
	if err := dst.Mkdir(to); err != nil {
		return err
	}
	for _, file := range files {
		if file.Dir {
			continue
		}
		err := pebblevfs.CopyAcrossFS(src.Pebble(), path.Join(from, file.Name), dst.Pebble(), path.Join(to, file.Name))
		if err := cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
	}
	return nil
}
