package move

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/stream"
)

// verifyEvery is the number of chunks after which a partition is read back, while they are in the broker's page cache.
const verifyEvery = 16

// partition is a partition during one pass.
type partition struct {
	*partitionState
	tp         stream.TopicPartition
	t          *topic
	source     Partition
	start, end int64 // of the target's log
}

func (r *run) record(ctx context.Context, p *partition, e entry) error {
	e.Topic, e.Partition = p.tp.Topic, p.tp.Partition
	return r.journal.write(ctx, e)
}

func eachPartition(ctx context.Context, ps []*partition, fn func(context.Context, *partition) error) error {
	return forEach(ctx, len(ps), func(ctx context.Context, i int) error {
		return about(ps[i].tp.String(), fn(ctx, ps[i]))
	})
}

// copyAll copies and verifies partitions up to their stable offsets.
func (r *run) copyAll(ctx context.Context, ps []*partition) error {
	// This comes before the fence, whose markers could hide a lost end.
	if err := r.locate(ctx, ps); err != nil {
		return err
	}
	var fence []stream.TopicPartition
	for _, p := range ps {
		if !r.fenced[p.partitionState] && (p.verified < len(p.chunks) || p.next() < p.source.Stable) {
			fence, r.fenced[p.partitionState] = append(fence, p.tp), true
		}
	}
	if len(fence) > 0 {
		if err := r.target.Fence(ctx, fence); err != nil {
			return err
		}
	}
	if err := r.verifyAll(ctx, ps); err != nil {
		return err
	}
	for _, p := range ps {
		r.total += p.remaining()
	}
	return eachPartition(ctx, ps, func(ctx context.Context, p *partition) error {
		err := r.checkHistory(ctx, p)
		if err == nil {
			err = r.copy(ctx, p)
		}
		if errors.Is(err, errDeleted) {
			r.notef("topic %s was deleted at the source; its copy stays on the cluster", p.tp.Topic)
			return nil
		}
		return err
	})
}

// remaining returns the number of source offsets that this pass has yet to copy.
func (p *partition) remaining() int64 { return max(0, p.source.Stable-max(p.next(), p.source.Start)) }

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

func (r *run) verifyAll(ctx context.Context, ps []*partition) error {
	if err := r.locate(ctx, ps); err != nil {
		return err
	}
	return eachPartition(ctx, ps, func(ctx context.Context, p *partition) error { return r.verify(ctx, p, true) })
}

// verify reads the target up to p.end, and compares it with the journal. If resuming, the last chunk may be absent.
func (r *run) verify(ctx context.Context, p *partition, resuming bool) error {
	want := p.chunks[p.verified:]
	if len(want) == 0 && p.checked == p.end {
		return nil
	}
	var d digest
	var seen int64 // records of want[0]
	skipEmpty := func() {
		for len(want) > 0 && want[0].Count == 0 {
			want = want[1:]
		}
	}
	err := r.target.Scan(ctx, p.tp, max(p.checked, p.start), p.end, func(rec *stream.Record) error {
		if skipEmpty(); len(want) == 0 || rec.Offset != want[0].base+seen {
			return conflictf("the record at offset %d on the cluster is not from this move", rec.Offset)
		}
		d.add(rec)
		if seen++; seen == want[0].Count {
			if d.sum != want[0].Sum {
				return conflictf("the records at offsets %d to %d on the cluster differ from the source's",
					want[0].base, rec.Offset)
			}
			want, seen, d.sum = want[1:], 0, 0
		}
		return nil
	})
	if err != nil {
		return err
	}
	if skipEmpty(); len(want) > 1 || len(want) == 1 && (seen > 0 || !resuming) {
		return conflictf("the records from offset %d on the cluster are missing or foreign", want[0].base)
	}
	return r.record(ctx, p, entry{Op: opVerified, Offset: p.end, Dropped: len(want) == 1})
}

var errDeleted = errors.New("the source topic was deleted")

func (r *run) read(ctx context.Context, p *partition, from, to int64) (*Chunk, error) {
	c, err := r.source.Read(ctx, ReadRequest{p.t.ID, p.tp.Partition, from, to})
	switch {
	case errors.Is(err, stream.ErrUnknownTopic):
		return nil, errDeleted
	case err != nil:
		return nil, fmt.Errorf("cannot read the source: %w", err)
	case c == nil || c.Next <= from || c.Count > 0 && batch.Check(c.Batch) != nil:
		return nil, fmt.Errorf("the source sent a malformed chunk for offset %d", from)
	}
	return c, nil
}

// checkHistory refuses a source that lacks what has been copied. A restored backup has the same topic ids.
func (r *run) checkHistory(ctx context.Context, p *partition) error {
	const cause = "it may be a restored backup"
	if p.source.End < p.next() {
		return conflictf("the source ends at offset %d, but was copied up to %d: %s", p.source.End, p.next(), cause)
	}
	for _, copied := range slices.Backward(p.chunks) {
		last := copied.lastOffset()
		if copied.Count == 0 || last >= p.source.Stable {
			continue
		}
		c, err := r.read(ctx, p, last, last+1)
		if err == nil && c.Count > 0 && c.Last != copied.Last {
			return conflictf("the source's record at offset %d is not the one that was copied: %s", last, cause)
		}
		return err
	}
	return nil
}

// mayLackTombstone reports whether compaction may have removed a tombstone from c, after its key's value was copied.
// That takes a pass over the tombstone since the baseline, and then delete.retention.ms. Half of that time is allowed,
// because the pass may have begun before the baseline.
func (p *partition) mayLackTombstone(c *Chunk) bool {
	return len(p.chunks) > 0 && c.countBefore(c.Cleaner.Point) < min(c.Cleaner.Point, c.Next)-c.From &&
		c.Cleaner.Point != p.baseline.Point &&
		c.Cleaner.Millis-p.baseline.Millis >= p.t.config.DeleteRetention.Milliseconds()/2
}

func (r *run) copy(ctx context.Context, p *partition) error {
	for restarted := false; p.next() < p.source.Stable; {
		c, err := r.read(ctx, p, p.next(), p.source.Stable)
		switch {
		case err != nil:
		case !p.mayLackTombstone(c):
			err = r.append(ctx, p, c)
		case restarted:
			err = fmt.Errorf("%w: compaction removes tombstones faster than they are copied: raise delete.retention.ms",
				stream.ErrInvalidConfig)
		default:
			restarted, err = true, r.restart(ctx, p)
		}
		if err != nil {
			return err
		}
	}
	if err := r.verify(ctx, p, false); err != nil {
		return err
	}
	if !p.t.config.Compact || r.o.Switch || p.next() < p.source.Cleaner.Point {
		return nil
	}
	return r.record(ctx, p, entry{Op: opBaseline, Cleaner: p.source.Cleaner})
}

func (r *run) restart(ctx context.Context, p *partition) error {
	r.notef("%s is copied again: compaction may have removed tombstones before they were copied", p.tp)
	if err := r.verify(ctx, p, false); err != nil {
		return err
	}
	r.mu.Lock()
	r.total += max(0, p.next()-p.source.Start)
	r.mu.Unlock()
	return r.record(ctx, p, entry{Op: opRestart})
}

func (r *run) append(ctx context.Context, p *partition, c *Chunk) error {
	e, before := entry{Op: opChunk, Span: c.Span, Offset: p.end}, p.remaining()
	if len(p.chunks) == 0 {
		e.Cleaner = p.source.Cleaner
	} else if c.From > p.next() {
		r.notef("%s: the source deleted records before they were copied", p.tp)
	}
	if err := r.record(ctx, p, e); err != nil {
		return err
	}
	if c.Count > 0 {
		if err := r.admit(ctx, p.t, len(c.Batch)); err != nil {
			return err
		}
		base, err := r.target.Append(ctx, p.tp, c.Batch)
		if err != nil {
			return err
		}
		if base != p.end {
			return conflictf("another producer has written to the cluster at offset %d", p.end)
		}
		p.end += c.Count
	}
	r.advance(c, before-p.remaining())
	if len(p.chunks)-p.verified < verifyEvery {
		return nil
	}
	return r.verify(ctx, p, false)
}
