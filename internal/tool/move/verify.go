package move

import (
	"context"
	"slices"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/stream"
)

// locate reads the target's bounds, and checks that they include the verified records that the source still has.
func (r *run) locate(ctx context.Context, parts []*partition) error {
	var tps []stream.TopicPartition
	for _, p := range parts {
		tps = append(tps, p.tp)
	}
	starts, ends, err := r.bounds(ctx, tps)
	if err != nil {
		return err
	}
	for _, p := range parts {
		p.start = starts[p.tp].Offset
		p.end = ends[p.tp].Offset

		lostEnd := p.end < p.checkedOffset
		lostStart := !p.topic.hasFinalSettings && p.hasLostStart() // with the final settings, retention may act
		if lostEnd || lostStart {
			return about(p.tp.String(), conflictf("the cluster has lost records: it has offsets %d to %d of %d to %d",
				p.start, p.end, p.translate(p.source.Start), p.checkedOffset))
		}
	}
	return nil
}

// hasLostStart reports whether the target has deleted verified records that the source still has.
func (p *partition) hasLostStart() bool {
	return p.translate(p.source.Start) < min(p.start, p.checkedOffset)
}

// verify reads the target up to p.end, and compares it with the journal. If resuming, the last chunk may be absent.
func (r *run) verify(ctx context.Context, p *partition, resuming bool) error {
	if p.verifiedChunks == len(p.chunks) && p.checkedOffset == p.end {
		return nil
	}
	e, err := r.comparison(p, resuming)(ctx)
	if err != nil {
		return err
	}
	return r.record(ctx, p, e)
}

// comparison returns a function that reads back the chunks that are now unverified, and returns the journal's entry
// for them. Unless p has rivals, further chunks may be appended while it runs.
func (r *run) comparison(p *partition, resuming bool) func(context.Context) (entry, error) {
	e := entry{Op: opVerified, Offset: p.end, Chunks: len(p.chunks)}
	unverified := slices.Clone(p.chunks[p.verifiedChunks:])
	want := slices.DeleteFunc(unverified, func(c placedSpan) bool { return c.Count == 0 })
	from := max(p.checkedOffset, p.start)
	rivals := p.rivals

	return func(ctx context.Context) (entry, error) {
		err := r.target.Scan(ctx, p.tp, from, e.Offset, func(b batch.Batch) error {
			if len(want) > 0 && want[0].matches(b) {
				want = want[1:]
				return nil
			}
			if i := slices.IndexFunc(rivals, func(h shipment) bool { return h.last().matches(b) }); i >= 0 {
				e.Op = opAdopt
				e.Rival = i
				want = nil
				return nil
			}
			if len(want) > 0 && want[0].base == b.BaseOffset() {
				return conflictf("the records at offsets %d to %d on the cluster differ from the source's",
					b.BaseOffset(), b.LastOffset())
			}
			return conflictf("the record at offset %d on the cluster is not from this move", b.BaseOffset())
		})

		// Only the last chunk of an earlier run can have failed to arrive.
		e.Dropped = len(want) > 0
		if err == nil && e.Dropped && (!resuming || want[0].Next != p.nextOffset()) {
			err = conflictf("the cluster has lost the records from offset %d", want[0].base)
		}
		return e, err
	}
}
