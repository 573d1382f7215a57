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
const verifyEvery = 4

// ScanBytes is the size of a fetch that reads those chunks, and little of the next.
const ScanBytes = verifyEvery * chunkBytes

// partition is a partition during one pass.
type partition struct {
	*partitionState
	tp         stream.TopicPartition
	t          *topic
	source     Partition
	start, end int64 // of the target's log
}

func (r *run) record(ctx context.Context, p *partition, e entry) error {
	return r.journal.write(ctx, p.own(e))
}

// own makes an entry the partition's.
func (p *partition) own(e entry) entry {
	e.Topic, e.Partition = p.tp.Topic, p.tp.Partition
	return e
}

func eachPartition(ctx context.Context, ps []*partition, fn func(context.Context, *partition) error) error {
	return forEach(ctx, len(ps), func(ctx context.Context, i int) error {
		return about(ps[i].tp.String(), fn(ctx, ps[i]))
	})
}

// copyAll copies and verifies partitions up to their stable offsets.
func (r *run) copyAll(ctx context.Context, ps []*partition) error {
	if err := r.verifyAll(ctx, ps); err != nil {
		return err
	}
	if r.stuck {
		if err := r.fence(ctx, ps, func(p *partition) bool { return len(p.rivals) > 0 }); err != nil {
			return err
		}
	}
	r.total = r.done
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

// fence shuts earlier runs out of some partitions, and finds what has been written to any since they were verified.
func (r *run) fence(ctx context.Context, ps []*partition, needs func(*partition) bool) error {
	var tps []stream.TopicPartition
	for _, p := range ps {
		if needs(p) {
			tps = append(tps, p.tp)
		}
	}
	if len(tps) > 0 {
		if err := r.target.Fence(ctx, tps); err != nil {
			return err
		}
	}
	return r.verifyAll(ctx, ps)
}

func (r *run) verifyAll(ctx context.Context, ps []*partition) error {
	if err := r.locate(ctx, ps); err != nil {
		return err
	}
	return eachPartition(ctx, ps, func(ctx context.Context, p *partition) error { return r.verify(ctx, p, true) })
}

var errDeleted = errors.New("the source topic was deleted")

func (r *run) read(ctx context.Context, p *partition, from, to int64) (*Chunk, error) {
	c, err := r.source.Read(ctx, ReadRequest{p.t.ID, p.tp.Partition, from, to})
	switch {
	case errors.Is(err, stream.ErrUnknownTopic):
		return nil, errDeleted
	case err != nil:
		return nil, fmt.Errorf("cannot read the source: %w", err)
	case c == nil || c.Next <= from || c.Count > 0 && (len(c.Batch) < batch.HeaderSize || checksum(c.Batch) != c.Sum):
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
		if err != nil {
			return err
		}
		if c.Release(); c.Count > 0 && c.Last != copied.Last {
			return conflictf("the source's record at offset %d is not the one that was copied: %s", last, cause)
		}
		break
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
	for restarts := 0; p.next() < p.source.Stable; {
		err := r.pipeline(ctx, p)
		switch {
		case err == nil:
			err = r.verify(ctx, p, false)
		case !errors.Is(err, errTombstone):
		case restarts == 2: // a rival can undo one
			err = fmt.Errorf("%w: compaction removes tombstones faster than they are copied: raise delete.retention.ms",
				stream.ErrInvalidConfig)
		default:
			restarts, err = restarts+1, r.restart(ctx, p)
		}
		if err != nil {
			return err
		}
	}
	if !p.t.config.Compact || r.o.Switch || p.next() < p.source.Cleaner.Point {
		return nil
	}
	return r.record(ctx, p, entry{Op: opBaseline, Cleaner: p.source.Cleaner})
}

var errTombstone = errors.New("a tombstone may be missing")

// pipeline appends chunks while it reads the next and verifies earlier ones. It leaves the last ones unverified. It
// stops after a chunk that has rivals, because the winner decides where the next one begins.
func (r *run) pipeline(ctx context.Context, p *partition) error {
	read := func(from int64) *future[*Chunk] {
		return start(ctx, func(ctx context.Context) (*Chunk, error) { return r.read(ctx, p, from, p.source.Stable) })
	}
	var comparing *future[entry]
	collect := func() error {
		e, err := comparing.wait()
		if comparing == nil || err != nil {
			return err
		}
		return r.journal.enqueue(p.own(e))
	}
	reading := read(p.next())
	r.rounds.addMembers(1)
	defer func() {
		r.rounds.addMembers(-1)
		_, _ = reading.wait()
		_, _ = comparing.wait()
	}()
	for reading != nil {
		c, err := reading.wait()
		if err != nil {
			return err
		}
		if p.mayLackTombstone(c) {
			return errTombstone
		}
		if reading = nil; c.Next < p.source.Stable && len(p.rivals) == 0 {
			reading = read(c.Next)
		}
		if err := r.append(ctx, p, c); err != nil {
			return err
		}
		if c.Release(); reading != nil && len(p.chunks)%verifyEvery == 0 {
			if err := collect(); err != nil {
				return err
			}
			comparing = start(ctx, r.comparison(p, false))
		}
	}
	return collect()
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
	e, before := entry{Op: opChunk, Span: c.Span, Offset: p.end, Stamp: p.nextStamp(r.target.Stamp())}, p.remaining()
	if len(p.chunks) == 0 {
		e.Cleaner = p.source.Cleaner
	} else if c.From > p.next() {
		r.notef("%s: the source deleted records before they were copied", p.tp)
	}
	if err := r.journal.enqueue(p.own(e)); err != nil {
		return err
	}
	if c.Count > 0 {
		if err := r.admit(ctx, p.t, len(c.Batch)); err != nil {
			return err
		}
		w := Write{To: p.tp, Stamp: e.Stamp, Batch: c.Batch}
		err := r.rounds.submit(&w, func(ws []*Write) error {
			err := r.journal.write(ctx)
			if err == nil {
				r.target.Append(ctx, ws...)
			}
			return err
		})
		if err != nil {
			return fmt.Errorf("cannot write the source's offsets %d to %d (%d bytes): %w", c.From, c.Next-1, len(c.Batch), err)
		}
		if w.Base != p.end {
			return conflictf("another producer has written to the cluster at offset %d", p.end)
		}
		p.end += c.Count
	}
	r.advance(c, before-p.remaining())
	return nil
}
