package move

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// verifyEvery is the number of chunks after which a partition is read back. The chunks are then still in the broker's page cache.
const verifyEvery = 4

// ScanBytes is the size of a fetch that reads verifyEvery chunks, and little more.
const ScanBytes = verifyEvery * chunkBytes

// partition is a partition during one pass.
type partition struct {
	*partitionState
	tp         stream.TopicPartition
	topic      *topic
	source     Partition
	start, end int64 // of the target's log
}

// record writes an entry about p to the journal.
func (r *run) record(ctx context.Context, p *partition, e entry) error {
	return r.journal.write(ctx, p.labelEntry(e))
}

// labelEntry sets the topic and partition of an entry.
func (p *partition) labelEntry(e entry) entry {
	e.Topic = p.tp.Topic
	e.Partition = p.tp.Partition
	return e
}

// eachPartition calls fn for all partitions, concurrently. An error names its partition.
func eachPartition(ctx context.Context, parts []*partition, fn func(context.Context, *partition) error) error {
	return forEach(ctx, len(parts), func(ctx context.Context, i int) error {
		return about(parts[i].tp.String(), fn(ctx, parts[i]))
	})
}

// copyAll copies and verifies partitions up to their stable offsets.
func (r *run) copyAll(ctx context.Context, parts []*partition) error {
	if err := r.verifyAll(ctx, parts); err != nil {
		return err
	}
	if r.stuck {
		if err := r.fence(ctx, parts, func(p *partition) bool { return len(p.rivals) > 0 }); err != nil {
			return err
		}
	}

	r.total = r.done
	for _, p := range parts {
		r.total += p.remaining()
	}

	return eachPartition(ctx, parts, func(ctx context.Context, p *partition) error {
		err := r.checkSource(ctx, p)
		if err == nil {
			err = r.copyPartition(ctx, p)
		}
		if errors.Is(err, errDeleted) {
			r.notef("topic %s was deleted at the source; its copy stays on the cluster", p.tp.Topic)
			return nil
		}
		return err
	})
}

// remaining returns the number of source offsets that this pass has yet to copy.
func (p *partition) remaining() int64 {
	return max(0, p.source.Stable-max(p.nextOffset(), p.source.Start))
}

// fence keeps earlier runs from writing to the partitions that needs selects. It then reads back whatever has been written to any of
// parts since they were verified.
func (r *run) fence(ctx context.Context, parts []*partition, needs func(*partition) bool) error {
	var tps []stream.TopicPartition
	for _, p := range parts {
		if needs(p) {
			tps = append(tps, p.tp)
		}
	}
	if len(tps) > 0 {
		if err := r.target.Fence(ctx, tps); err != nil {
			return err
		}
	}
	return r.verifyAll(ctx, parts)
}

// verifyAll finds where the target's partitions end, and reads back what earlier runs have left unverified.
func (r *run) verifyAll(ctx context.Context, parts []*partition) error {
	if err := r.locate(ctx, parts); err != nil {
		return err
	}
	return eachPartition(ctx, parts, func(ctx context.Context, p *partition) error { return r.verify(ctx, p, true) })
}

var errDeleted = errors.New("the source topic was deleted")

// read returns the first chunk of the source offsets [from, to). It checks the chunk, which may have crossed a socket.
func (r *run) read(ctx context.Context, p *partition, from, to int64) (*Chunk, error) {
	chunk, err := r.source.Read(ctx, ReadRequest{p.topic.ID, p.tp.Partition, from, to})
	switch {
	case errors.Is(err, stream.ErrUnknownTopic):
		return nil, errDeleted
	case err != nil:
		return nil, fmt.Errorf("cannot read the source: %w", err)
	case chunk == nil || chunk.Next <= from || !chunk.valid() || !chunk.intact():
		return nil, malformedChunk(from)
	}
	return chunk, nil
}

func malformedChunk(offset int64) error {
	return fmt.Errorf("the source sent a malformed chunk for offset %d", offset)
}

// readFitting is like read, but returns a chunk that is small enough for the target. A source has a fixed chunk size, so readFitting
// asks for fewer offsets until the chunk fits.
func (r *run) readFitting(ctx context.Context, p *partition, from, to int64) (*Chunk, error) {
	limit := min(r.limits.chunkBytes(), r.chunkSize.Limit())
	for {
		chunk, err := r.read(ctx, p, from, to)
		if err != nil || chunk.Count <= 1 || len(chunk.Batch) <= limit {
			return chunk, err
		}
		share := 0.95 * float64(limit) / float64(len(chunk.Batch))
		to = chunk.From + max(int64(share*float64(chunk.Next-chunk.From)), 1)
		chunk.Free()
	}
}

// readCopy reads the chunk of p that begins at the source offset from, and prepares it for the target offset base.
func (r *run) readCopy(ctx context.Context, p *partition, from, base int64) (*Chunk, error) {
	chunk, err := r.readFitting(ctx, p, from, p.source.Stable)
	if err == nil && p.topic.needsOrigins {
		err = chunk.addOrigins(base, r.limits.chunkBytes())
	}
	return chunk, err
}

// checkSource refuses a source that lacks records which have already been copied. That can be a restored backup, which has the same
// topic ids.
func (r *run) checkSource(ctx context.Context, p *partition) error {
	const cause = "it may be a restored backup"
	if p.source.End < p.nextOffset() {
		return conflictf("the source ends at offset %d, but was copied up to %d: %s", p.source.End, p.nextOffset(), cause)
	}

	// Read the last copied record again, and compare its checksum.
	for _, copied := range slices.Backward(p.chunks) {
		last := copied.lastOffset()
		if copied.Count == 0 || last >= p.source.Stable {
			continue
		}
		c, err := r.read(ctx, p, last, last+1)
		if err != nil {
			return err
		}
		c.Free()
		if c.Count > 0 && c.Last != copied.Last {
			return conflictf("the source's record at offset %d is not the one that was copied: %s", last, cause)
		}
		break
	}
	return nil
}

// mayLackTombstone reports whether compaction may have removed a tombstone from c, after its key's value was copied. For that,
// compaction must have passed over the tombstone since the baseline, and delete.retention.ms must have elapsed. The check uses half of
// that time, because the pass may have begun before the baseline.
func (p *partition) mayLackTombstone(c *Chunk) bool {
	if len(p.chunks) == 0 { // no value was copied
		return false
	}
	hasCompactedGap := c.countBefore(c.Cleaner.Point) < min(c.Cleaner.Point, c.Next)-c.From
	cleanedSince := c.Cleaner.Point != p.baseline.Point
	mayHaveExpired := c.Cleaner.Millis-p.baseline.Millis >= p.topic.config.DeleteRetention.Milliseconds()/2
	return hasCompactedGap && cleanedSince && mayHaveExpired
}

// copyPartition copies p up to its stable offset. It starts over if copies lack their origins, or if compaction may have removed a
// tombstone.
func (r *run) copyPartition(ctx context.Context, p *partition) error {
	for restarts := 0; p.nextOffset() < p.source.Stable || p.lacksOrigins(); {
		if p.lacksOrigins() { // a rival can bring such copies back
			if err := r.restart(ctx, p, "an earlier run has not kept the idempotency keys of its jobs"); err != nil {
				return err
			}
		}
		err := r.pipeline(ctx, p)
		switch {
		case err == nil:
			err = r.verify(ctx, p, false)
		case !errors.Is(err, errTombstone):
		case restarts == 2: // a rival can undo one
			err = fmt.Errorf("%w: compaction removes tombstones faster than they are copied: raise delete.retention.ms",
				stream.ErrInvalidConfig)
		default:
			restarts++
			err = r.restart(ctx, p, "compaction may have removed tombstones before they were copied")
		}
		if err != nil {
			return err
		}
	}

	// Once the copy is beyond the cleaner point, the next pass can use a later baseline.
	if !p.topic.config.Compact || r.options.Switch || p.nextOffset() < p.source.Cleaner.Point {
		return nil
	}
	return r.record(ctx, p, entry{Op: opBaseline, Cleaner: p.source.Cleaner})
}

var errTombstone = errors.New("a tombstone may be missing")

// pipeline appends chunks to the target, while it reads the next chunk and verifies earlier chunks. It leaves the last chunks
// unverified. It stops after a chunk that has rivals, because the winner decides where the next chunk begins.
func (r *run) pipeline(ctx context.Context, p *partition) error {
	read := func(from, base int64) *future[*Chunk] {
		return start(ctx, func(ctx context.Context) (*Chunk, error) {
			return r.readCopy(ctx, p, from, base)
		})
	}
	var comparing *future[entry]
	collect := func() error { // waits for the running comparison, and enqueues its result
		e, err := comparing.wait()
		if comparing == nil || err != nil {
			return err
		}
		return r.journal.enqueue(p.labelEntry(e))
	}

	reading := read(p.nextOffset(), p.end)
	r.rounds.addMembers(1)
	defer func() {
		r.rounds.addMembers(-1)
		_, _ = reading.wait()
		_, _ = comparing.wait()
	}()

	for reading != nil {
		chunk, err := reading.wait()
		if err != nil {
			return err
		}
		if p.mayLackTombstone(chunk) {
			return errTombstone
		}

		reading = nil
		if chunk.Next < p.source.Stable && len(p.rivals) == 0 {
			reading = read(chunk.Next, p.end+chunk.Count)
		}
		if err := r.appendChunk(ctx, p, chunk); err != nil {
			return err
		}
		chunk.Free()

		if reading != nil && len(p.chunks)%verifyEvery == 0 {
			if err := collect(); err != nil {
				return err
			}
			comparing = start(ctx, r.comparison(p, false))
		}
	}
	return collect()
}

// restart abandons what was copied of p. The new copy is appended after the old copy on the target, and the switch deletes the old copy.
func (r *run) restart(ctx context.Context, p *partition, cause string) error {
	r.notef("%s is copied again: %s", p.tp, cause)
	if err := r.verify(ctx, p, false); err != nil {
		return err
	}
	r.mu.Lock()
	r.total += max(0, p.nextOffset()-p.source.Start)
	r.mu.Unlock()
	return r.record(ctx, p, entry{Op: opRestart})
}

// appendChunk describes a chunk in the journal, and then writes it to the target.
func (r *run) appendChunk(ctx context.Context, p *partition, chunk *Chunk) error {
	before := p.remaining()
	e := entry{Op: opChunk, Span: chunk.Span, Offset: p.end, Stamp: p.nextStamp(r.target.Stamp()), Origins: p.topic.needsOrigins}
	if len(p.chunks) == 0 {
		e.Cleaner = p.source.Cleaner
	} else if chunk.From > p.nextOffset() {
		r.notef("%s: the source deleted records before they were copied", p.tp)
	}
	if err := r.journal.enqueue(p.labelEntry(e)); err != nil {
		return err
	}

	if chunk.Count > 0 {
		if err := r.raiseLimit(ctx, p.topic, len(chunk.Batch)); err != nil {
			return err
		}
		w := Write{To: p.tp, Stamp: e.Stamp, Batch: chunk.Batch}
		err := r.rounds.submit(&w, func(ws []*Write) error {
			err := r.journal.write(ctx) // stores the entries of the whole round first
			if err == nil {
				r.appendRound(ctx, ws)
			}
			return err
		})
		if err != nil {
			return fmt.Errorf("cannot write the source's offsets %d to %d (%d bytes): %w",
				chunk.From, chunk.Next-1, len(chunk.Batch), err)
		}
		if w.Base != p.end {
			return conflictf("another producer has written to the cluster at offset %d", p.end)
		}
		p.end += chunk.Count
	}
	r.countCopied(chunk, before-p.remaining())
	return nil
}

// appendRound writes the batches of a round, and sizes later chunks by the time that this takes.
func (r *run) appendRound(ctx context.Context, ws []*Write) {
	largest := 0
	for _, w := range ws {
		largest = max(largest, len(w.Batch))
	}
	began := time.Now()
	r.target.Append(ctx, ws...)
	var err error
	for _, w := range ws {
		err = errors.Join(err, w.Err)
	}
	r.chunkSize.Ended(largest, time.Since(began), err)
}
