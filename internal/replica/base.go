package replica

import (
	"errors"
	"io"
	"path"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/datadir"
)

const (
	// A base is due when the increments since the last outweigh both that and minBaseWeight, or after maxBaseAge.
	minBaseWeight = 64 << 20
	maxBaseAge    = 24 * time.Hour
	// baseRetry is the pause after a base has failed.
	baseRetry = time.Minute
	// smallExtent is the size below which a base joins extents.
	smallExtent = 1 << 20
)

// buildBases builds a base whenever one is due, and then collects what the history no longer needs.
func (w *Writer) buildBases() {
	var collected int64 // the base up to which this writer has collected
	for {
		select {
		case <-w.appended:
		case <-w.working.Done():
			return
		}
		var err error
		switch {
		case w.baseIsDue():
			err = w.buildBase()
		case w.health.get(baseFault) == nil:
			continue
		}
		if err == nil {
			collected, err = w.collect(collected)
		}
		if w.working.Err() != nil {
			return
		}
		if errors.Is(err, errBaseOutdated) {
			continue
		}
		w.health.set(baseFault, err)
		if err != nil {
			sleep(w.working, baseRetry)
		}
	}
}

func (w *Writer) baseIsDue() bool {
	w.state.Lock()
	defer w.state.Unlock()
	c := &w.state.chain
	age := time.Duration(c.head.Written-c.baseWritten) * time.Millisecond
	return w.confirmed.Load() != 0 && (c.weight >= max(c.baseWeight, minBaseWeight) || age.Abs() >= maxBaseAge)
}

var errBaseOutdated = errors.New("a capture has replaced all metadata while the base was built")

// base is a base that is being built while captures go on.
type base struct {
	w *Writer
	// The snapshot replaces the metadata up to this extent, unless the chain's resets have changed.
	replacedMetadata, resets int
	floor                    objectID
	snapshot                 blob
	rewrites                 []*rewrite
}

// rewrite is a run of a file's extents that is sent again, so that their objects can go.
type rewrite struct {
	dir, name string
	old       []extent
	blob      blob
}

func (w *Writer) buildBase() error {
	b := &base{w: w, floor: objectID{Term: w.term, Number: w.lastSerial.Load() + 1}}
	w.state.Lock()
	b.replacedMetadata = len(w.state.manifest.Metadata)
	b.resets = w.state.resets
	w.state.Unlock()

	p := w.newPacker(w.working, w.src.Store().Err)
	defer p.close()
	snapshot, err := w.src.Store().RecordedSnapshot()
	if err != nil {
		return err
	}
	ticket := w.Ticket()
	if err := w.uploadSnapshot(p, &b.snapshot, snapshot); err != nil {
		return err
	}
	// The snapshot may be ahead of the copy. The metadata fits the logs again once a later capture is stored.
	if err := w.Wait(w.working, ticket); err != nil {
		return err
	}
	if err := b.rewriteFiles(p); err != nil {
		return err
	}
	if err := p.flush(); err != nil {
		return err
	}

	var pointer basePointer
	err = w.withTurn(func(d *draft) (err error) {
		if d.manifest, err = b.manifest(p); err != nil {
			return err
		}
		pointer = basePointer{number: d.Number, asOf: d.AsOf}
		return w.append(d)
	})
	if err != nil {
		return err
	}
	return w.client.create(w.ctx, patiently, pointer.name(), newObject(kindBase, nil))
}

// rewriteFiles sends again, from the disk, the extents that make a restore slow or keep dead bytes in the store.
func (b *base) rewriteFiles(p *packer) error {
	b.w.state.Lock()
	m := b.w.state.manifest.clone()
	b.w.state.Unlock()

	live := map[objectID]int64{}
	for e := range m.fileExtents() {
		live[e.objectID] += e.Length
	}
	for dir, l := range m.Logs {
		for name, f := range l.Files {
			chosen := chooseExtents(f.Extents, live)
			if !slices.Contains(chosen, true) {
				continue
			}
			// A file that is gone or unreadable keeps its extents.
			in, err := b.w.o.Dir.FS.OpenRead(path.Join(b.w.o.Dir.Path, datadir.Topics, dir, name))
			if err != nil {
				continue
			}
			err = b.rewriteFile(p, in, rewrite{dir: dir, name: name}, f.Extents, chosen)
			_ = in.Close() // it was only read
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// chooseExtents says which extents of a file are sent again: those in increments, those in objects that are more than half
// dead, and small ones that are no larger than the chosen run after them. By the last rule a byte is sent again only when
// its extent doubles, and a file that grows slowly has a few dozen extents at most.
func chooseExtents(extents []extent, live map[objectID]int64) []bool {
	chosen := make([]bool, len(extents))
	var run int64 // bytes
	for i, e := range slices.Backward(extents) {
		isJoined := e.Length < smallExtent && e.Length <= run
		chosen[i] = e.Term == 0 || 2*live[e.objectID] < e.Of || isJoined
		if chosen[i] {
			run += e.Length
		} else {
			run = 0
		}
	}
	return chosen
}

// rewriteFile adds the chosen extents of a file. One whose bytes differ on the disk keeps its object: the file has been
// replaced since, or the disk has damaged it.
func (b *base) rewriteFile(p *packer, in io.ReaderAt, of rewrite, extents []extent, chosen []bool) error {
	var run *rewrite
	var data []byte
	var end int64
	for i, e := range extents {
		at := end
		end += e.Length
		isSame := false
		if chosen[i] {
			data, isSame, _ = readExtent(in, at, e, data)
		}
		if !isSame {
			run = nil
			continue
		}
		if run == nil {
			run = &rewrite{dir: of.dir, name: of.name}
			b.rewrites = append(b.rewrites, run)
		}
		run.old = append(run.old, e)
		if err := p.add(&run.blob, data); err != nil {
			return err
		}
	}
	return nil
}

// manifest returns the head's manifest with the base's extents. The caller has the turn.
func (b *base) manifest(p *packer) (*manifest, error) {
	w := b.w
	if w.state.resets != b.resets {
		return nil, errBaseOutdated
	}
	m := w.state.manifest.clone()
	m.Metadata = slices.Concat(p.stored(&b.snapshot), m.Metadata[b.replacedMetadata:])
	for _, r := range b.rewrites {
		if l := m.Logs[r.dir]; l != nil {
			r.applyTo(l, p.stored(&r.blob))
		}
	}

	m.Floor = b.floor
	w.uploads.Lock()
	defer w.uploads.Unlock()
	for _, u := range w.uploads.of {
		m.Floor.Number = min(m.Floor.Number, u.first)
	}
	return m, nil
}

// applyTo replaces the run by other extents, if its file still has it.
func (r *rewrite) applyTo(l *storedLog, extents []extent) {
	f := l.Files[r.name]
	first := slices.Index(f.Extents, r.old[0])
	end := first + len(r.old)
	if first < 0 || end > len(f.Extents) || !slices.Equal(f.Extents[first:end], r.old) {
		return
	}
	f.Extents = slices.Concat(f.Extents[:first], extents, f.Extents[end:])
	l.Files[r.name] = f
}
