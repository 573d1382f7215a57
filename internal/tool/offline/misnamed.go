package offline

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/log"
)

// placeSegments returns the .log files in order. If a file's name and its batches disagree, the indexes decide between
// them. Without their proof the file may be another partition's, and is set aside.
func (p *partition) placeSegments() (segments logFiles, err error) {
	all := p.files.with(extLog)
	firsts := make([]int64, len(all)) // by file: the offset at which its batches begin
	taken := map[int64]bool{}         // base offsets that have their segment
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
		moved.base = firsts[i]
		moved.Name = offsetName(firsts[i], extLog)
		matchAtOffset, offsetErr := p.indexedBatches(&moved, &moved)
		matchAtName, nameErr := p.indexedBatches(&moved, f)
		problem := fmt.Sprintf("the file begins at offset %d, which does not fit its name", moved.base)
		switch {
		case offsetErr != nil || nameErr != nil:
			return nil, cmp.Or(offsetErr, nameErr)
		case matchAtOffset > 0 && !taken[moved.base]:
			p.addDamage(f.path, 0, problem, "put its batches back at their offsets, which the indexes confirm")
			segments = append(segments, &moved)
			taken[moved.base] = true
		case matchAtOffset == 0 && matchAtName == 1 && !taken[f.base]: // the scan restores the batch's offset
			segments = append(segments, f)
			taken[f.base] = true
		default:
			p.addDamage(f.path, 0, problem, actionSetAside)
		}
	}
	slices.SortFunc(segments, func(a, b *file) int { return cmp.Compare(a.base, b.base) })
	return segments, nil
}

// indexedBatches returns the number of batches in f if they match the indexes of the segment as, and otherwise 0.
func (p *partition) indexedBatches(f, as *file) (n int, err error) {
	if p.files.find(as.base, extTimeIndex) == nil {
		return 0, nil
	}
	check, err := p.newIndexCheck(as)
	if err != nil {
		return 0, err
	}
	err = p.survey.scanFile(f, func(span log.Span) error {
		if span.Err == nil {
			b := slices.Clone(span.Batch)
			b.SetOffset(span.From-f.base+as.base, 0)
			check.add(b, span.Pos)
			n++
		}
		return nil
	})
	last, ok := check.times.Last()
	if !ok || last != check.greatest || check.timesLeft() || check.offsetsLeft() {
		return 0, err
	}
	return n, err
}

// firstOffset returns where a file's batches begin. If that is in doubt, the name counts.
func (p *partition) firstOffset(f *file) (first int64, err error) {
	first = f.base
	err = withFile(p.survey.FS, f.path, func(r *reader) error {
		header, err := r.read(0, batch.HeaderSize)
		size, bad := batch.Peek(header)
		if err != nil || bad != nil || int64(size) > r.Size() || batch.Batch(header).BaseOffset() == f.base {
			return err
		}
		data, err := r.read(0, int64(size)+batch.HeaderSize)
		b, next := batch.Batch(data[:size]), batch.Batch(data[size:])
		// No checksum covers a base offset, so the next batch must confirm it, unless there is none.
		confirmed := isZero(next) || (len(next) == batch.HeaderSize && next.BaseOffset() == b.LastOffset()+1)
		if batch.Check(b) == nil && confirmed {
			first = b.BaseOffset()
		}
		return err
	})
	return first, err
}
