package move

import (
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/internal/storage/batch"
)

// A job's Token, and its key for the outbox's Once, depend on the offset at which its record was first stored. So in the topics of
// queues, a copy that gets another offset names the first offset, its origin, in a header; see identity.HeaderOrigin.

// markQueueTopics decides which topics need origins.
func (r *run) markQueueTopics(topics []*topic, queues []QueueTopics) {
	for _, t := range topics {
		hasQueue := slices.ContainsFunc(queues, func(q QueueTopics) bool { return slices.Contains(q.Topics, t.Name) })
		t.needsOrigins = hasQueue && !r.options.SkipQueues
	}
}

// lacksOrigins reports whether a record that the source still has was copied without the origin that it needs. That happens if the run
// that copied it knew of no queue, skipped the queues, or wrote a journal without origins.
func (p *partition) lacksOrigins() bool {
	return p.topic.needsOrigins && slices.ContainsFunc(p.chunks, func(c placedSpan) bool {
		return !c.hasOrigins && c.shifts(p.source.Start)
	})
}

// shifts reports whether a record at or after a source offset has another offset on the target.
func (c *placedSpan) shifts(start int64) bool {
	base := c.base
	for from, to := range c.runs() {
		if to > start && from != base {
			return true
		}
		base += to - from
	}
	return false
}

// addOrigins adds the origin headers that c needs if it is written at the target offset base. If the headers make the chunk larger
// than limit bytes, the chunk ends earlier, but keeps at least one record.
func (c *Chunk) addOrigins(base int64, limit int) error {
	placed := placedSpan{Span: c.Span, base: base}
	if !placed.shifts(c.From) {
		return nil
	}
	// The new batch gets a new checksum, so the cluster would not notice damage from the socket any more.
	source := batch.Batch(c.Batch)
	if err := batch.Check(source); err != nil {
		return fmt.Errorf("%w: %w", malformedChunk(c.From), err)
	}

	out := Chunk{Cleaner: c.Cleaner}
	copies := copyBuilder{base: base, limit: limit}
	copies.Reset(out.Attach(0))
	span := spanBuilder{From: c.From}
	next := c.Next
	records := source.Iter()
	for offset := range c.offsets() {
		var r batch.Record
		if !records.Next(&r) {
			return malformedChunk(c.From)
		}
		if !copies.add(&r, offset) {
			next = offset
			break
		}
		span.add(offset)
	}

	out.Batch = copies.Seal(batch.NoProducer())
	out.Span = span.finish(next, source) // checkSource compares Last with the source
	out.Sum = checksum(out.Batch)
	c.Free()
	*c = out
	return nil
}

// copyBuilder builds a batch of records with their origins.
type copyBuilder struct {
	batch.Builder
	base    int64          // the target offset of its first record
	limit   int            // in bytes
	headers []kafka.Header // of the last record, for their memory
}

// add appends the copy of the record at a source offset. It reports false if the batch is full.
func (b *copyBuilder) add(r *batch.Record, offset int64) bool {
	target := b.base + int64(b.Count())
	if target == offset {
		return b.AppendRecord(r, b.limit)
	}

	b.headers = r.AppendHeaders(b.headers[:0])
	first, original := identity.CutOrigin(b.headers, offset) // an earlier move may have brought it here
	b.headers = b.headers[:len(original)]
	if first != target {
		b.headers = append(b.headers, identity.Origin(first, target))
	}
	if b.Count() > 0 && b.Len()+b.SizeOf(r.Timestamp, r.Key, r.Value, b.headers) > b.limit {
		return false
	}
	b.Append(r.Timestamp, r.Key, r.Value, b.headers)
	return true
}
