package replica

import (
	"context"
	"fmt"
	"maps"
	"path"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// replaceData starts the download into a directory that the copy has moved past. It changes nothing until it has read all that
// the directory lacks, and knows that there is room. If the directory may hold data that the copy lacks, its data is set aside:
// all of it if there is room for both, and otherwise only the records that the copy lacks.
func (s *standby) replaceData(ctx context.Context, d *download) error {
	dir, m := s.o.Dir, s.follower.manifest
	next, err := s.successorsClaim(ctx)
	if err != nil {
		return err
	}
	matches, err := matchFiles(ctx, dir, m, s.local.unchanged)
	if err != nil {
		return err
	}

	size := func(part string) int64 { return sizeOfTree(dir.FS, dir.Join(part)) }
	whole := lengthOf(slices.Collect(m.fileExtents())) + max(lengthOf(m.Metadata), size(datadir.Meta))
	need := whole - size(datadir.Topics) - size(datadir.Meta)
	spooled := size(datadir.RemotePins)
	// A confirmed release would prove less than the claim, since the object store may have lost it afterwards.
	isContinued := s.local.unchanged && next.Number > 0 && next.Version == s.local.lineage.Prepared && !hasUncopiedParts(dir)
	aside := supersededOf(dir)
	freed := aside.replaceableSize()
	var unsent tails
	var tailsErr error
	if !isContinued {
		unsent, tailsErr = s.findTails(matches, time.UnixMilli(next.AsOf))
	}
	// A disk that is nearly full would soon stop the engine.
	hasRoomFor := func(more int64) bool { return d.checkSpace(whole+whole/2+more-freed-spooled) == nil }
	keepsAll := !isContinued && hasRoomFor(0)
	keepsTailsToo := keepsAll && tailsErr == nil && hasRoomFor(unsent.size)
	switch {
	case keepsTailsToo:
		need = whole + unsent.size
	case keepsAll:
		need = whole
	case tailsErr != nil:
		return tailsErr
	case unsent.size > 0:
		need = max(need, 0) + unsent.size
	}
	room := need - spooled
	if keepsAll || unsent.size > 0 {
		room -= freed
	}
	if err := d.checkSpace(room); err != nil {
		if unsent.size > 0 {
			err = fmt.Errorf("%w; %d are for records that only this directory has, so make room, or empty it", err, unsent.size)
		}
		if kept := size(datadir.Superseded); kept > 0 {
			err = fmt.Errorf("%w; %s has %d bytes from earlier takeovers, which you can read and then delete", err, aside.Path, kept)
		}
		return err
	}
	if err := d.rehearse(ctx, matches, need); err != nil {
		return err
	}

	switch {
	case keepsAll:
		s.o.Logger.Warn("another instance has written to the remote copy; moving this directory's data aside", "to", aside.Path)
		err = aside.vacate()
		if err == nil && keepsTailsToo {
			err = aside.write(dirUnsent, unsent)
		}
		if err != nil {
			return err
		}
		return s.setAllAside(ctx, d, matches)
	case unsent.size > 0:
		s.o.Logger.Warn("another instance has written to the remote copy, and the disk has no room for both versions; keeping only the "+
			"records that the copy lacks, for 'runnel dump' and 'runnel import'", "in", aside.Join(datadir.Topics), "bytes", unsent.size)
		if err := aside.vacate(); err != nil {
			return err
		}
		if err := aside.write(datadir.Topics, unsent); err != nil {
			return err
		}
	default:
		s.o.Logger.Info("the remote copy has all records of this directory, and newer ones; bringing the directory up to date")
	}
	s.forgetData()
	return d.start(matches)
}

func (s *standby) forgetData() { s.local = local{place: s.local.place, hasFollowed: true} }

// successorsClaim returns the claim that came after the claim of the directory's last run, or a zero header if it is not known.
func (s *standby) successorsClaim(ctx context.Context) (header, error) {
	claims := s.follower.manifest.Claims
	own := slices.Index(claims, s.local.lineage.Term)
	if own < 0 || own == len(claims)-1 {
		return header{}, nil
	}
	next, err := s.follower.getIncrement(ctx, claims[own+1])
	if err != nil {
		if isUnreadable(err) { // an old claim may have a key that is no longer given
			err = nil
		}
		return header{}, err
	}
	return next.header, nil
}

// rehearse reads and checks all that a directory with these bytes lacks. It keeps the objects for the download: in memory, or else on
// the disk, as long as that has room for need bytes more.
func (d *download) rehearse(ctx context.Context, have fileSizes, need int64) error {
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

	d.from.spool = &spool{d.dir}
	kept := reader{cachedBytes: d.from.cachedBytes} // the follower's own cache must not change during its reads
	objects := slices.SortedFunc(maps.Keys(byObject), objectID.compare)
	var done, total int64
	for _, extents := range byObject {
		total += lengthOf(extents)
	}
	err := inOrder(ctx, objects, parallelData, d.from.body, func(id objectID, body []byte) error {
		for _, e := range byObject[id] {
			if _, err := e.in(body); err != nil {
				return err
			}
		}
		d.report(done, total)
		done += lengthOf(byObject[id])
		if d.from.cached[id] != nil {
			return nil
		}
		kept.remember(id, body)
		if kept.cached[id] == nil && d.checkSpace(max(need, 0)+int64(len(body))) == nil {
			d.from.spool.put(id, body)
		}
		return nil
	})
	for id, body := range kept.cached {
		d.from.remember(id, body)
	}
	return d.from.explainObject(ctx, err)
}

// spool keeps the bodies of objects on the disk, in the directory of the writer's links, which no standby uses and each Open
// removes. An object that it fails to keep is fetched again.
type spool struct{ dir datadir.Dir }

func (s *spool) pathOf(id objectID) string {
	return path.Join(s.dir.Join(datadir.RemotePins), fmt.Sprint(id.Term, "-", id.Number))
}

func (s *spool) put(id objectID, body []byte) {
	fsys, name := s.dir.FS, s.pathOf(id)
	if datadir.MkdirAll(fsys, path.Dir(name)) == nil {
		_ = vfs.Restrict(fsys, path.Dir(name), vfs.OwnerOnly)
		_ = datadir.CreateSynced(fsys, name, newObject(kindData, body))
	}
}

// get returns the body of an object, or nil if the spool lacks it or is nil.
func (s *spool) get(id objectID) []byte {
	if s == nil {
		return nil
	}
	info, err := s.dir.FS.Stat(s.pathOf(id))
	if err != nil {
		return nil
	}
	object, _ := readRange(s.dir.FS, s.pathOf(id), 0, info.Size) // the checksum shows an error too
	body, _ := openObject("", object, kindData)
	return body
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
	if err := supersede(s.o.Dir); err != nil {
		return err
	}
	s.forgetData()
	if err := d.start(nil); err != nil {
		return err
	}
	return d.copyFrom(ctx, s.o.Dir.Join(datadir.Superseded), matches)
}
