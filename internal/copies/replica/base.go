package replica

import (
	"context"
	"errors"
	"math"
	"slices"

	"github.com/runnelmq/runnel/internal/base/chans"
)

var errBaseOutdated = errors.New("a capture has replaced all metadata while the base was built")

// base is a base that is being built while captures continue.
type base struct {
	w       *Writer
	isPurge bool
	lost    map[objectID]bool // objects that it must not name
	began   int64             // ms
	// The snapshot replaces the metadata up to this extent, unless the chain's resets have changed.
	replacedMetadata, resets int
	floor                    objectID
	snapshot                 blob
	rewrites                 []*rewrite
}

func (w *Writer) buildBase(isPurge bool, lost map[objectID]bool) error {
	b := &base{w: w, isPurge: isPurge, lost: lost, began: w.o.Now()}
	b.floor = objectID{Term: w.term, Number: w.lastSerial.Load() + 1}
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
	barrier := w.Barrier()
	if err := w.uploadSnapshot(p, &b.snapshot, snapshot); err != nil {
		return err
	}
	// The snapshot may be ahead of the copy. The metadata fits the logs again once a later capture is stored.
	if err := w.awaitSent(w.working, barrier); err != nil {
		return err
	}
	// An older upload would lower the floor, and so keep dead objects until the next base.
	for isPurge && w.firstUnnamedSerial() < b.floor.Number && w.working.Err() == nil {
		chans.Sleep(w.working, w.o.Interval)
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
	return w.createPointer(w.ctx, pointer)
}

func (w *Writer) createPointer(ctx context.Context, p basePointer) error {
	return w.client.create(ctx, longRetries, p.name(), newObject(kindBase, nil))
}

// firstUnnamedSerial returns the lowest serial that an upload may have which no increment names yet.
func (w *Writer) firstUnnamedSerial() int64 {
	w.uploads.Lock()
	defer w.uploads.Unlock()
	first := int64(math.MaxInt64)
	for _, u := range w.uploads.of {
		first = min(first, u.first)
	}
	return first
}

// manifest returns the head's manifest with the base's extents. The caller has the turn.
func (b *base) manifest(p *packer) (*manifest, error) {
	w := b.w
	if w.state.resets != b.resets {
		return nil, errBaseOutdated
	}
	m := w.state.manifest.clone()
	m.Metadata = slices.Concat(p.stored(&b.snapshot), m.Metadata[b.replacedMetadata:])
	applyRewrites(m, b.rewrites, p)

	m.Floor = objectID{Term: w.term, Number: min(b.floor.Number, w.firstUnnamedSerial())}
	if b.isPurge {
		m.Purged = b.began
		m.Settled = objectID{Term: w.term, Number: w.lastSerial.Load()}
	}
	return m, nil
}
