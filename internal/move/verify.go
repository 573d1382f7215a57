package move

import (
	"context"
	"slices"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/stream"
)

// locate reads the target's bounds, and checks that they include the verified records that the source still has.
func (r *run) locate(ctx context.Context, ps []*partition) error {
	var tps []stream.TopicPartition
	for _, p := range ps {
		tps = append(tps, p.tp)
	}
	starts, ends, err := r.bounds(ctx, tps)
	if err != nil {
		return err
	}
	for _, p := range ps {
		p.start, p.end = starts[p.tp].Offset, ends[p.tp].Offset
		first := p.translate(p.source.Start)
		if p.end < p.checked || !p.t.released && first < min(p.start, p.checked) {
			return about(p.tp.String(), conflictf("the cluster has lost records: it has offsets %d to %d of %d to %d",
				p.start, p.end, first, p.checked))
		}
	}
	return nil
}

// verify reads the target up to p.end, and compares it with the journal. If resuming, the last chunk may be absent.
func (r *run) verify(ctx context.Context, p *partition, resuming bool) error {
	if p.verified == len(p.chunks) && p.checked == p.end {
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
	want := slices.DeleteFunc(slices.Clone(p.chunks[p.verified:]), func(c placedSpan) bool { return c.Count == 0 })
	from, rivals := max(p.checked, p.start), p.rivals
	return func(ctx context.Context) (entry, error) {
		err := r.target.Scan(ctx, p.tp, from, e.Offset, func(b batch.Batch) error {
			if len(want) > 0 && want[0].matches(b) {
				want = want[1:]
				return nil
			}
			if i := slices.IndexFunc(rivals, func(h history) bool { return h.last().matches(b) }); i >= 0 {
				e.Op, e.Rival, want = opAdopt, i, nil
				return nil
			}
			if len(want) > 0 && want[0].base == b.BaseOffset() {
				return conflictf("the records at offsets %d to %d on the cluster differ from the source's",
					b.BaseOffset(), b.LastOffset())
			}
			return conflictf("the record at offset %d on the cluster is not from this move", b.BaseOffset())
		})
		if e.Dropped = len(want) > 0; err == nil && e.Dropped && (!resuming || want[0].Next != p.next()) {
			err = conflictf("the cluster has lost the records from offset %d", want[0].base)
		}
		return e, err
	}
}
