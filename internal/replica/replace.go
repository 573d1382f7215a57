package replica

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"maps"
	"path"
	"slices"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/internal/datadir"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/log"
)

// replaceData starts the download into a directory that the copy has left behind. It changes nothing until it has read all that the
// directory lacks, and knows that there is room. Unless the copy has gone on from all of the data, that is set aside: whole if there
// is room for both, and otherwise only the records that the copy lacks.
func (s *standby) replaceData(ctx context.Context, d *download) error {
	dir, m := s.o.Dir, s.follower.manifest
	isContinued, err := s.isDirectoryContinued(ctx)
	if err != nil {
		return err
	}
	matches, err := matchFiles(ctx, dir, m, s.local.unchanged)
	if err != nil {
		return err
	}
	if err := d.rehearse(ctx, matches); err != nil {
		return err
	}

	oldLogs, oldMetadata := sizeOfTree(dir.FS, dir.Join(datadir.Topics)), sizeOfTree(dir.FS, dir.Join(datadir.Meta))
	whole := lengthOf(slices.Collect(m.fileExtents())) + max(lengthOf(m.Metadata), oldMetadata)
	inPlace := whole - oldLogs - oldMetadata
	earlier := sizeOfTree(dir.FS, dir.Join(datadir.Superseded))
	switch {
	case isContinued && !hasUncopiedParts(dir):
		if err := d.checkSpace(inPlace); err != nil {
			return err
		}
		s.o.Logger.Info("the remote copy has gone on from all that this directory has; bringing it up to date")
	case d.checkSpace(whole+whole/2-earlier) == nil: // a disk that is nearly full would soon stop the engine
		return s.setAllAside(ctx, d, matches)
	default:
		if err := s.setTailsAside(d, matches, inPlace, earlier); err != nil {
			return err
		}
	}
	s.forgetData()
	return d.start(matches)
}

func (s *standby) forgetData() { s.local = local{place: s.local.place, hasFollowed: true} }

// isDirectoryContinued reports whether the next writer has claimed exactly the state that the directory still has. A
// confirmed release would prove less, since the object store may have lost it afterwards.
func (s *standby) isDirectoryContinued(ctx context.Context) (bool, error) {
	lineage, claims := s.local.lineage, s.follower.manifest.Claims
	own := slices.Index(claims, lineage.Term)
	if !s.local.unchanged || own < 0 || own == len(claims)-1 {
		return false, nil
	}
	next, err := s.follower.getIncrement(ctx, claims[own+1])
	if isUnreadable(err) { // an old claim may have a key that is no longer given
		return false, nil
	}
	return err == nil && next.Version == lineage.Prepared, err
}

// rehearse reads and checks all that a directory with these bytes lacks. The download gets it from memory, as far as it fits there.
func (d *download) rehearse(ctx context.Context, have fileSizes) error {
	m := d.from.manifest
	byObject := map[objectID][]extent{}
	for dir, l := range m.Logs {
		for name, f := range l.Files {
			for _, e := range f.extentsAfter(have[dir][name]) {
				byObject[e.objectID] = append(byObject[e.objectID], e)
			}
		}
	}
	for _, e := range m.Metadata {
		byObject[e.objectID] = append(byObject[e.objectID], e)
	}

	kept := reader{cachedBytes: d.from.cachedBytes} // the follower's own cache must not change during its reads
	objects := slices.SortedFunc(maps.Keys(byObject), objectID.compare)
	err := inOrder(ctx, objects, parallelData, d.from.body, func(id objectID, body []byte) error {
		for _, e := range byObject[id] {
			if _, err := e.in(body); err != nil {
				return err
			}
		}
		if d.from.cached[id] == nil {
			kept.remember(id, body)
		}
		return nil
	})
	for id, body := range kept.cached {
		d.from.remember(id, body)
	}
	return d.from.explainObject(ctx, err)
}

// sizeOfTree returns the bytes of the files that it can see below a name.
func sizeOfTree(fsys vfs.FS, dir string) (size int64) {
	infos, _ := fsys.List(dir) // the result is only an estimate
	for _, info := range infos {
		if info.Dir {
			size += sizeOfTree(fsys, path.Join(dir, info.Name))
		} else {
			size += info.Size
		}
	}
	return size
}

func (s *standby) setAllAside(ctx context.Context, d *download, matches fileSizes) error {
	aside := s.o.Dir.Join(datadir.Superseded)
	s.o.Logger.Warn("the remote copy has gone on without this directory; moving its data aside", "to", aside)
	if err := s.removeSuperseded(); err != nil {
		return err
	}
	if err := supersede(s.o.Dir); err != nil {
		return err
	}
	s.forgetData()
	if err := d.start(nil); err != nil {
		return err
	}
	return d.copyFrom(ctx, aside, matches)
}

func (s *standby) removeSuperseded() error {
	aside := s.o.Dir.Join(datadir.Superseded)
	if _, err := s.o.Dir.FS.Stat(aside); err == nil {
		s.o.Logger.Warn("removing the data that was moved aside before", "dir", aside)
	}
	return vfs.RemoveTree(s.o.Dir.FS, aside)
}

// tail is the whole batches at the end of a segment that the copy lacks.
type tail struct {
	dir, name  string
	at, size   int64
	baseOffset int64
}

// setTailsAside copies each tail into a segment of its own. inPlace is the room that the download needs afterwards, and earlier what
// superseded/ takes now.
func (s *standby) setTailsAside(d *download, matches fileSizes, inPlace, earlier int64) error {
	dir := s.o.Dir
	view, err := s.o.View()
	if err != nil {
		return err
	}
	tails, err := findTails(datadir.Dir{FS: view, Path: dir.Path}, matches)
	if err != nil {
		return err
	}
	if len(tails) == 0 {
		s.o.Logger.Warn("the remote copy has gone on without this directory, but has all its records; bringing it up to date")
		return d.checkSpace(inPlace)
	}
	var size int64
	for _, t := range tails {
		size += t.size
	}
	if err := d.checkSpace(size + max(inPlace, 0) - earlier); err != nil {
		return fmt.Errorf("%w; %d of them are for records that only this directory has, so make room, or empty the directory", err, size)
	}

	logs := path.Join(dir.Join(datadir.Superseded), datadir.Topics)
	s.o.Logger.Warn("the remote copy has gone on without this directory, and there is no room for both; keeping only the records "+
		"that the copy lacks, for 'runnel dump' and 'runnel import'", "in", logs, "bytes", size)
	if err := s.removeSuperseded(); err != nil {
		return err
	}
	if err := datadir.MkdirAll(dir.FS, logs); err != nil {
		return err
	}
	_ = vfs.Restrict(dir.FS, logs, vfs.OwnerOnly) // fails only where there are no permissions
	for _, t := range tails {
		if err := t.copyTo(dir, view, path.Join(logs, t.dir)); err != nil {
			return err
		}
	}
	return nil
}

func (t tail) copyTo(dir datadir.Dir, view vfs.FS, logDir string) error {
	name := path.Join(logDir, fmt.Sprintf("%020d%s", t.baseOffset, path.Ext(t.name)))
	if err := datadir.MkdirAll(dir.FS, logDir); err != nil {
		return err
	}
	if err := datadir.CreateSynced(dir.FS, name, nil); err != nil {
		return err
	}
	if err := copyBytes(view, path.Join(dir.Path, datadir.Topics, t.dir, t.name), t.at, t.size, dir.FS, name); err != nil {
		return err
	}
	return dir.FS.SyncDir(logDir)
}

// findTails returns those of all segments of a directory.
func findTails(dir datadir.Dir, matches fileSizes) (tails []tail, _ error) {
	logs, err := dir.FS.List(dir.Join(datadir.Topics))
	if err != nil {
		return nil, err
	}
	for _, l := range logs {
		if !l.Dir || !isLogDir(l.Name) {
			continue
		}
		files, err := dir.FS.List(path.Join(dir.Path, datadir.Topics, l.Name))
		if err != nil {
			return nil, err
		}
		for _, f := range files {
			if !log.IsImageName(f.Name) || !(log.ImageFile{Name: f.Name}).IsSegment() {
				continue
			}
			t := tail{dir: l.Name, name: f.Name}
			if err := t.measure(dir, matches[l.Name][f.Name]); err != nil {
				return nil, err
			}
			if t.size > 0 {
				tails = append(tails, t)
			}
		}
	}
	return tails, nil
}

// measure finds the batches that do not lie within the first bytes of the segment. They end where no batch begins, as in the space
// that an active segment has reserved.
func (t *tail) measure(dir datadir.Dir, shared int64) error {
	f, err := dir.FS.OpenRead(path.Join(dir.Path, datadir.Topics, t.dir, t.name))
	if err != nil {
		return err
	}
	defer f.Close()
	if f.Size() <= shared {
		return nil
	}
	in := bufio.NewReaderSize(io.NewSectionReader(f, 0, f.Size()), readBytes)
	for at := int64(0); at+batch.HeaderSize <= f.Size(); {
		header, err := in.Peek(batch.HeaderSize)
		if err != nil {
			return err
		}
		size, err := batch.Peek(header)
		if err != nil || at+int64(size) > f.Size() {
			return nil
		}
		if at+int64(size) > shared {
			if t.size == 0 {
				t.at = at
				t.baseOffset = batch.Batch(header).BaseOffset()
			}
			t.size += int64(size)
		}
		if _, err := in.Discard(size); err != nil {
			return err
		}
		at += int64(size)
	}
	return nil
}
