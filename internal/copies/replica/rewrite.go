package replica

import (
	"errors"
	"maps"
	"path"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/log"
)

// smallExtent is the size below which a base joins extents.
const smallExtent = 128 << 10

// rewrite is a run of a file's extents that a base sends again, so that their objects can go.
type rewrite struct {
	dir, name string
	index     int   // of the first among the file's extents
	position  int64 // in the file
	old       []extent
	blob      blob
}

// lifetime classifies bytes by when they are likely to be deleted. Bytes of different lifetimes do not share an object, since a
// purge uploads the rest of an object again once a part of it is dead.
type lifetime int

const (
	untilReplaced lifetime = iota // indexes and snapshots
	untilJoined                   // small runs of segments
	untilDeleted
	lifetimes
)

func (r *rewrite) lifetime() lifetime {
	switch {
	case !(log.ImageFile{Name: r.name}).IsSegment():
		return untilReplaced
	case lengthOf(r.old) < smallExtent:
		return untilJoined
	}
	return untilDeleted
}

// rewriteFiles sends the extents again that make a restore slow, or keep dead bytes in the object store.
func (b *base) rewriteFiles(p *packer) error {
	b.w.state.Lock()
	m := b.w.state.manifest.clone()
	b.w.state.Unlock()

	planned := planRewrites(m, b.isPurge, b.lost)
	source := &rewriteSource{w: b.w, uploaded: reader{client: b.w.client}, lostHints: fileSet{}}
	for lifetime := range lifetimes {
		for _, r := range planned {
			if r.lifetime() != lifetime {
				continue
			}
			if err := b.send(p, r, source); err != nil {
				return err
			}
		}
		if err := p.send(&p.lasting); err != nil {
			return err
		}
	}
	if len(source.lostHints) == 0 {
		return nil
	}
	b.w.lostHints.Store(&source.lostHints)
	return b.w.awaitSent(b.w.working, b.w.Barrier())
}

// fileSet has names of files by the directory of their log.
type fileSet map[string][]string

// namesIn returns the names in the set that belong to a log. s may be nil.
func (s *fileSet) namesIn(l Log) []string {
	if s == nil {
		return nil
	}
	return (*s)[l.Name().String()]
}

// send adds a run to the packer, unless its bytes are gone.
func (b *base) send(p *packer, r *rewrite, source *rewriteSource) error {
	r.blob.isLasting = true
	position := r.position
	for i, e := range r.old {
		data, err := source.read(r, i, position)
		if data == nil {
			return err
		}
		if err := p.add(&r.blob, data); err != nil {
			return err
		}
		position += e.Length
	}
	b.rewrites = append(b.rewrites, r)
	return nil
}

// planRewrites returns the runs that a base has to send again. They are in the order of their files, which keeps the runs of a
// topic together.
func planRewrites(m *manifest, isPurge bool, lost map[objectID]bool) (planned []*rewrite) {
	rule := rewriteRule{isPurge: isPurge, lost: lost, settled: m.Settled, live: map[objectID]int64{}}
	for e := range m.fileExtents() {
		rule.live[e.objectID] += e.Length
	}
	for _, dir := range slices.Sorted(maps.Keys(m.Logs)) {
		files := m.Logs[dir].Files
		for _, name := range slices.Sorted(maps.Keys(files)) {
			extents := files[name].Extents
			chosen := rule.choose(extents)
			var position int64
			for i, e := range extents {
				if chosen[i] && (i == 0 || !chosen[i-1]) {
					planned = append(planned, &rewrite{dir: dir, name: name, index: i, position: position})
				}
				if chosen[i] {
					run := planned[len(planned)-1]
					run.old = extents[run.index : i+1]
				}
				position += e.Length
			}
		}
	}
	return planned
}

// rewriteRule decides which extents a base sends again.
type rewriteRule struct {
	isPurge bool
	settled objectID           // see manifest.Settled
	live    map[objectID]int64 // bytes
	lost    map[objectID]bool
}

// choose says which extents of a file are sent again. Every base takes those in temporary objects, and in lost ones.
//
// A purge also takes those in objects with any dead byte. It empties whole objects, and so leaves no work for the next.
//
// Another base takes those in objects that are more than half dead. It also joins a small extent to a chosen run after it that
// is at least as large, so a byte is sent again only when its extent doubles. It joins nothing from before the last purge, or
// each purge would find dead bytes in all old objects.
func (r rewriteRule) choose(extents []extent) []bool {
	chosen := make([]bool, len(extents))
	var run int64 // bytes
	for i, e := range slices.Backward(extents) {
		live := r.live[e.objectID]
		switch {
		case e.Of == 0 || r.lost[e.objectID]:
			chosen[i] = true
		case r.isPurge:
			chosen[i] = live < e.Of
		default:
			isJoined := e.Length < smallExtent && e.Length <= run && e.compare(r.settled) > 0
			chosen[i] = 2*live < e.Of || isJoined
		}
		if chosen[i] {
			run += e.Length
		} else {
			run = 0
		}
	}
	return chosen
}

// rewriteSource gets the bytes of extents from the disk, or else from the object store. The disk lacks the indexes of an active
// segment, and may have damaged any file.
type rewriteSource struct {
	w        *Writer
	uploaded reader
	buf      []byte
	// lostHints are the files other than segments whose bytes are in neither place. A capture replaces them by the present ones.
	lostHints fileSet
}

// read returns the bytes of a run's i-th extent, which are valid until the next call. It returns nil and no error if the file
// has left the copy, or if its bytes are damaged in both places.
func (s *rewriteSource) read(r *rewrite, i int, position int64) ([]byte, error) {
	e := r.old[i]
	if s.readFile(r, e, position) {
		return s.buf, nil
	}
	s.w.state.Lock()
	now := r.extentsIn(s.w.state.manifest)
	isNeeded := r.index+i < len(now) && now[r.index+i] == e
	s.w.state.Unlock()
	if !isNeeded {
		return nil, nil
	}

	data, err := s.uploaded.body(s.w.working, e.objectID)
	if err == nil {
		s.uploaded.remember(e.objectID, data)
		data, err = e.in(data)
	}
	switch {
	case !errors.Is(err, kafka.ErrCorrupt):
		return data, err
	case r.lifetime() == untilReplaced:
		s.lostHints[r.dir] = append(s.lostHints[r.dir], r.name)
	default:
		s.w.o.Logger.Error("the remote copy has damage that the directory cannot repair", "partition", r.dir, "error", err)
	}
	return nil, nil
}

// readFile reads an extent from the local file into buf, and reports whether the bytes match. No file stays open during an
// upload, since on Windows its log could not replace it.
func (s *rewriteSource) readFile(r *rewrite, e extent, position int64) (isSame bool) {
	dir := s.w.o.Dir
	in, err := dir.FS.OpenRead(path.Join(dir.Path, datadir.Topics, r.dir, r.name))
	if err != nil {
		return false
	}
	s.buf, isSame, _ = readExtent(in, position, e, s.buf)
	_ = in.Close() // it was only read
	return isSame
}

// extentsIn returns all extents that a manifest has for the run's file.
func (r *rewrite) extentsIn(m *manifest) []extent {
	if l := m.Logs[r.dir]; l != nil {
		return l.Files[r.name].Extents
	}
	return nil
}

// applyRewrites replaces each run by its new extents, if its file still has it.
func applyRewrites(m *manifest, rewrites []*rewrite, p *packer) {
	// The last run of a file goes first, so that the others keep their indexes.
	slices.SortFunc(rewrites, func(a, b *rewrite) int { return b.index - a.index })
	for _, r := range rewrites {
		extents := r.extentsIn(m)
		end := r.index + len(r.old)
		if end > len(extents) || !slices.Equal(extents[r.index:end], r.old) {
			continue
		}
		f := m.Logs[r.dir].Files[r.name]
		f.Extents = slices.Concat(extents[:r.index], p.stored(&r.blob), extents[end:])
		m.Logs[r.dir].Files[r.name] = f
	}
}
