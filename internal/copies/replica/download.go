package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// download makes a locked directory follow a chain. Until finish, the directory cannot be opened.
type download struct {
	dir      datadir.Dir
	isDirNew bool // it was created for the download
	from     *follower
	minFree  int64
	limiter  vfs.RateLimiter
	progress func(done, total int64) // bytes; it may be nil

	store    *meta.Store     // nil until metadata is replayed
	metadata []extent        // what the store lacks
	sizes    fileSizes       // of the files that are there
	stale    map[string]bool // the directories that may differ from the manifest
	unsynced map[string]bool // paths of files
	syncedAt time.Time

	fileBytes, metadataBytes int64 // written so far
}

// syncInterval bounds how much a takeover has to sync.
const syncInterval = 30 * time.Second

// resume starts in a directory without data, and keeps what an earlier download has left there.
func (d *download) resume(ctx context.Context) error {
	matches, err := matchFiles(ctx, d.dir, d.from.manifest, false)
	if err != nil {
		return err
	}
	return d.start(matches)
}

// start prepares the directory for a download of the follower's head. Of the directory's data it keeps only the matching bytes of
// the logs.
func (d *download) start(matches fileSizes) error {
	// An earlier attempt may have filled the disk, so nothing is written before its files are gone.
	if text, _ := datadir.ReadText(d.dir.FS, d.dir.Join(datadir.FileRunnel)); text != datadir.RunnelUnfinished {
		if err := d.dir.ReplaceRunnel(datadir.RunnelUnfinished); err != nil {
			return err
		}
	}
	if sabotage.On(sabotage.RemoteOpenUnfinished) {
		_ = d.dir.ReplaceRunnel(datadir.NewRunnel(false))
	}
	if err := d.resetStore(); err != nil {
		return err
	}
	for _, name := range datadir.JournalFiles {
		if err := vfs.RemoveTree(d.dir.FS, d.dir.Join(name)); err != nil {
			return err
		}
	}
	if err := d.createTopics(); err != nil {
		return err
	}

	d.sizes = fileSizes{}
	d.stale = map[string]bool{}
	d.unsynced = map[string]bool{}
	if err := d.keepOnly(matches); err != nil {
		return err
	}
	d.syncedAt = time.Now()
	if m := d.from.manifest; m != nil {
		d.metadata = slices.Clone(m.Metadata)
		for dir := range m.Logs {
			d.stale[dir] = true
		}
	}
	d.from.extended = d.prepareFor
	return nil
}

// createTopics creates the directory of the topics. For a download, it restricts the permissions, so that other users cannot read
// records that may have been encrypted in the copy. A data directory that its owner has created keeps its permissions, and if
// they already keep anyone out, nothing is restricted further.
func (d *download) createTopics() error {
	fsys, topics := d.dir.FS, d.dir.Join(datadir.Topics)
	if info, err := fsys.Stat(topics); err == nil && info.Dir {
		return nil
	}
	if err := datadir.MkdirAll(fsys, topics); err != nil || d.from.head.Number == 0 {
		return err
	}
	// These fail only where there are no permissions.
	if d.isDirNew {
		_ = vfs.Restrict(fsys, d.dir.Path, vfs.OwnerOnly)
	}
	if vfs.PrivacyOf(fsys, d.dir.Path) == (vfs.Privacy{}) {
		_ = vfs.Restrict(fsys, topics, vfs.OwnerOnly)
	}
	return nil
}

func (d *download) resetStore() error {
	d.abandon()
	d.metadata = nil
	return vfs.RemoveTree(d.dir.FS, d.dir.Join(datadir.Meta))
}

// abandon closes the store. Its contents no longer matter.
func (d *download) abandon() {
	if d.store != nil {
		_ = d.store.Close()
		d.store = nil
	}
}

func (d *download) pathOf(dir, name string) string {
	return path.Join(d.dir.Path, datadir.Topics, dir, name)
}

// prepareFor removes what an increment removes, and notes what it adds. A base changes no contents.
func (d *download) prepareFor(inc *increment) error {
	c := inc.changes
	if c == nil {
		return nil
	}
	for _, dir := range c.Removed {
		if err := d.removeLog(dir); err != nil {
			return err
		}
	}
	for dir, change := range c.Logs {
		d.stale[dir] = true
		if err := d.removeFiles(dir, change.Removed); err != nil {
			return err
		}
	}
	if c.ResetMetadata {
		if err := d.resetStore(); err != nil {
			return err
		}
	}
	d.metadata = append(d.metadata, c.Metadata...)
	return nil
}

// removeLog removes a log's files and directory. Like removeFiles, it touches only what the download has created, so the names
// need no check.
func (d *download) removeLog(dir string) error {
	delete(d.stale, dir)
	files, exists := d.sizes[dir]
	if !exists {
		return nil
	}
	if err := d.removeFiles(dir, slices.Collect(maps.Keys(files))); err != nil {
		return err
	}
	delete(d.sizes, dir)
	return d.dir.FS.Remove(d.pathOf(dir, ""))
}

func (d *download) removeFiles(dir string, names []string) error {
	for _, name := range names {
		if _, exists := d.sizes[dir][name]; !exists {
			continue
		}
		delete(d.sizes[dir], name)
		delete(d.unsynced, d.pathOf(dir, name))
		if err := d.dir.FS.Remove(d.pathOf(dir, name)); err != nil {
			return err
		}
	}
	return nil
}

// placement says where the bytes of an extent belong.
type placement struct {
	extent
	path     string
	position int64
}

// catchUp writes all that the directory lacks of the follower's head. After an outage it can be called again.
func (d *download) catchUp(ctx context.Context) error {
	byObject, bytes, err := d.plan()
	if err != nil {
		return err
	}
	total := bytes + lengthOf(d.metadata)
	if err := d.checkSpace(total); err != nil {
		return err
	}
	err = d.writeFiles(ctx, byObject, total)
	if err == nil {
		err = d.replay(ctx)
	}
	if err != nil {
		return d.from.explainObject(ctx, err)
	}
	d.report(total, total)
	d.from.forget()
	if time.Since(d.syncedAt) < syncInterval {
		return nil
	}
	return d.syncFiles()
}

func (d *download) report(done, total int64) {
	if d.progress != nil && total > 0 {
		d.progress(done, total)
	}
}

// plan creates the missing files, and returns the extents that the files lack, and their size.
func (d *download) plan() (byObject map[objectID][]placement, bytes int64, err error) {
	byObject = map[objectID][]placement{}
	for dir := range d.stale {
		for name, f := range d.from.manifest.Logs[dir].Files {
			have, err := d.ensureFile(dir, name)
			if err != nil {
				return nil, 0, err
			}
			for position, e := range f.extentsAfter(have) {
				byObject[e.objectID] = append(byObject[e.objectID], placement{e, d.pathOf(dir, name), position})
				bytes += e.Length
			}
		}
	}
	return byObject, bytes, nil
}

// ensureFile creates a file unless it is there, and returns how many bytes it has.
func (d *download) ensureFile(dir, name string) (size int64, err error) {
	if d.sizes[dir] == nil {
		if err := d.dir.FS.Mkdir(d.pathOf(dir, "")); err != nil {
			return 0, err
		}
		d.sizes[dir] = map[string]int64{}
	}
	size, exists := d.sizes[dir][name]
	if exists {
		return size, nil
	}
	f, err := d.dir.FS.Create(d.pathOf(dir, name), 0)
	if err != nil {
		return 0, err
	}
	d.sizes[dir][name] = 0
	d.unsynced[d.pathOf(dir, name)] = true
	return 0, f.Close()
}

func (d *download) checkSpace(need int64) error {
	if need == 0 {
		return nil
	}
	free, _, err := d.dir.FS.Free(d.dir.Path)
	if err == nil && free-need < d.minFree {
		return fmt.Errorf("%w: the remote copy needs %d more bytes in %s, where %d are free and %d are kept",
			vfs.ErrNoSpace, need, d.dir.Path, free, d.minFree)
	}
	return err
}

// writeFiles downloads the objects, and writes their extents into the files. It gets each object once, however many files it serves.
func (d *download) writeFiles(ctx context.Context, byObject map[objectID][]placement, total int64) error {
	objects := slices.SortedFunc(maps.Keys(byObject), objectID.compare)
	var done int64
	d.report(done, total)
	err := inOrder(ctx, objects, parallelData, d.from.body, func(id objectID, body []byte) error {
		for _, p := range byObject[id] {
			if err := d.write(p, body); err != nil {
				return err
			}
			done += p.Length
		}
		d.report(done, total)
		return d.limiter.Wait(ctx, len(body))
	})
	if err != nil {
		return err
	}

	d.fileBytes += done
	for dir := range d.stale {
		for name, f := range d.from.manifest.Logs[dir].Files {
			d.sizes[dir][name] = f.Size
		}
	}
	clear(d.stale)
	return nil
}

func (d *download) write(p placement, body []byte) error {
	contents, err := p.in(body)
	if err != nil {
		return err
	}
	f, err := d.dir.FS.Open(p.path, 0)
	if err != nil {
		return err
	}
	d.unsynced[p.path] = true
	_, err = f.WriteAt(contents, p.position)
	return errors.Join(err, f.Close())
}

// replay applies the metadata that the store lacks. Changes only set and delete keys, so after an interruption they can be
// applied again from the first on.
func (d *download) replay(ctx context.Context) (err error) {
	if d.store == nil {
		if err := datadir.MkdirAll(d.dir.FS, d.dir.Join(datadir.Meta)); err != nil {
			return err
		}
		_ = vfs.Restrict(d.dir.FS, d.dir.Join(datadir.Meta), vfs.PrivacyOf(d.dir.FS, d.dir.Join(datadir.Topics))) // see createTopics
		d.store, err = meta.Open(meta.Options{FS: d.dir.FS, Dir: d.dir.Join(datadir.Meta), Create: true})
		if err != nil {
			return err
		}
	}
	if len(d.metadata) == 0 {
		return nil
	}
	if err := d.from.readMetadata(ctx, d.metadata, d.store.Replay); err != nil {
		return kafka.Certain(err)
	}
	d.metadataBytes += lengthOf(d.metadata)
	d.metadata = nil
	return nil
}

// parallelSyncs is how many syncs run at once: more do not make a disk faster.
const parallelSyncs = 4

func (d *download) syncFiles() error {
	err := forEachParallel(slices.Collect(maps.Keys(d.unsynced)), parallelSyncs, func(name string) error {
		f, err := d.dir.FS.Open(name, 0)
		if err != nil {
			return err
		}
		return errors.Join(f.Sync(), f.Close())
	})
	clear(d.unsynced)
	d.syncedAt = time.Now()
	return err
}

// forEachParallel calls fn for up to width elements at a time, until one fails.
func forEachParallel[E any](elements []E, width int, fn func(E) error) error {
	call := func(_ context.Context, element E) (struct{}, error) { return struct{}{}, fn(element) }
	return inOrder(context.Background(), elements, width, call, func(E, struct{}) error { return nil })
}

// finish makes the directory an engine's, after catchUp. It returns the vfs.Info.ID of each file, by path.
func (d *download) finish(head *header, m *manifest, how meta.Download, lineage meta.Lineage) (map[string]uint64, error) {
	ids := map[string]uint64{}
	how.Ends = map[meta.PartitionID]int64{}
	dirs := []string{d.dir.Join(datadir.Topics)}
	for dir, l := range m.Logs {
		how.Ends[l.ID] = l.End
		if len(l.Files) > 0 {
			dirs = append(dirs, d.pathOf(dir, ""))
		}
		for name, f := range l.Files {
			id, err := d.stamp(d.pathOf(dir, name), f)
			if err != nil {
				return nil, err
			}
			ids[d.pathOf(dir, name)] = id
		}
	}
	if err := errors.Join(d.syncFiles(), forEachParallel(dirs, parallelSyncs, d.dir.FS.SyncDir)); err != nil {
		return nil, err
	}

	store := d.store
	d.store = nil
	err := store.FinishDownload(how)
	if err == nil {
		err = store.SetLineage(lineage)
	}
	if err := cmp.Or(err, store.Close()); err != nil {
		return nil, kafka.Certain(err)
	}
	if err := d.dir.FS.SyncDir(d.dir.Path); err != nil {
		return nil, err
	}
	runnel := datadir.RunnelOf(head.Engine, true)
	if head.isRaised {
		runnel = datadir.Raised(runnel)
	}
	return ids, d.dir.ReplaceRunnel(runnel)
}

// stamp gives a file the modification time of its original, which retention may use, and returns its id.
func (d *download) stamp(name string, f file) (id uint64, err error) {
	if f.ModTime != 0 {
		_ = d.dir.FS.SetModTime(name, time.Unix(0, f.ModTime)) // some mounts refuse it; a later time only delays retention
	}
	info, err := d.dir.FS.Stat(name)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, fmt.Errorf("%s was removed during the restore", name)
	}
	return info.ID, err
}

// classify gives an error of a download its kind.
func classify(ctx context.Context, err error) error {
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return kafka.ContextError(ctx)
	case vfs.IsNoSpace(err) && !isOutage(err):
		return fmt.Errorf("%w: %w", kafka.ErrDiskFull, err)
	}
	return kafka.Storage(err)
}
