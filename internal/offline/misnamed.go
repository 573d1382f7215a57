package offline

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/log"
)

// placeSegments returns the .log files in order. If a file's name and its batches disagree, the indexes decide between
// them. Without their proof the file may be another partition's, and is set aside.
func (p *partition) placeSegments() (segments logFiles, err error) {
	all := p.files.with(extLog)
	firsts, taken := make([]int64, len(all)), map[int64]bool{}
	for i, f := range all {
		if firsts[i], err = p.firstOffset(f); err != nil {
			return nil, err
		}
		taken[f.base] = firsts[i] == f.base
	}
	for i, f := range all {
		if firsts[i] == f.base {
			segments = append(segments, f)
			continue
		}
		moved := *f
		moved.base, moved.Name = firsts[i], offsetName(firsts[i], extLog)
		there, err1 := p.indexedBatches(&moved, &moved)
		here, err2 := p.indexedBatches(&moved, f)
		problem := fmt.Sprintf("the file begins at offset %d, which does not fit its name", moved.base)
		switch {
		case err1 != nil || err2 != nil:
			return nil, cmp.Or(err1, err2)
		case there > 0 && !taken[moved.base]:
			p.damage(f.path, 0, problem, "put its batches back at their offsets, which the indexes confirm")
			segments, taken[moved.base] = append(segments, &moved), true
		case there == 0 && here == 1 && !taken[f.base]: // the scan restores the batch's offset
			segments, taken[f.base] = append(segments, f), true
		default:
			p.damage(f.path, 0, problem, actionSetAside)
		}
	}
	slices.SortFunc(segments, func(a, b *file) int { return cmp.Compare(a.base, b.base) })
	return segments, nil
}

// indexedBatches returns the number of batches in f if the indexes of the segment as describe them, and otherwise 0.
func (p *partition) indexedBatches(f, as *file) (n int, err error) {
	if p.files.find(as.base, extTimeIndex) == nil {
		return 0, nil
	}
	c, err := p.newIndexCheck(as)
	if err != nil {
		return 0, err
	}
	err = p.s.scan(f, func(s log.Span) error {
		if s.Err == nil {
			b := slices.Clone(s.Batch)
			b.SetOffset(s.From-f.base+as.base, 0)
			c.add(b, s.Pos)
			n++
		}
		return nil
	})
	if last, ok := c.times.Last(); !ok || last != c.greatest || c.j < c.times.Len() || c.i < c.offsets.Len() {
		return 0, err
	}
	return n, err
}

// firstOffset returns where a file's batches begin. If that is in doubt, the name counts.
func (p *partition) firstOffset(f *file) (first int64, err error) {
	first = f.base
	err = withFile(p.s.FS, f.path, func(r *reader) error {
		h, err := r.read(0, batch.HeaderSize)
		size, bad := batch.Peek(h)
		if err != nil || bad != nil || int64(size) > r.Size() || batch.Batch(h).BaseOffset() == f.base {
			return err
		}
		data, err := r.read(0, int64(size)+batch.HeaderSize)
		b, next := batch.Batch(data[:size]), batch.Batch(data[size:])
		if batch.Check(b) == nil &&
			(isZero(next) || len(next) == batch.HeaderSize && next.BaseOffset() == b.LastOffset()+1) {
			first = b.BaseOffset()
		}
		return err
	})
	return first, err
}
