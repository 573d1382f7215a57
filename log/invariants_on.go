//go:build invariants || sabotage

package log

import (
	"fmt"

	"github.com/runnelmq/runnel/internal/storage/batch"
)

// These functions panic if an invariant of the package doc is violated. They need the build tag invariants.

func (l *Log) assert(holds bool, problem string, offsets ...int64) {
	if !holds {
		panic(fmt.Sprintf("%s: %s: %d", l.o.TopicPartition, problem, offsets))
	}
}

func (l *Log) assertOffsets(recoveryPoint int64) {
	synced := l.synced.Load() // from the lowest to the highest, since they only rise
	durable := l.durable.Load()
	watermark := l.HighWatermark()
	l.assert(recoveryPoint <= synced && synced <= durable && durable <= watermark,
		"recovery point, synced end, durable end and high watermark are out of order", recoveryPoint, synced, durable, watermark)
}

// assertPublishable checks that b continues the log inside the active segment s, and that a transactional b is not yet stable. Call it
// after writing b and before the store that publishes it, with mu held.
func (l *Log) assertPublishable(s *segment, b batch.Batch) {
	base := b.BaseOffset()
	end := l.end.Load()
	l.assert(base == end && b.LastOffset() >= base, "a batch does not continue the log", base, b.LastOffset(), end)
	durable := l.durable.Load()
	l.assert(base >= durable, "a durable offset is given out again", base, durable)
	l.assert(s == l.segments.Load().active && s.base <= base, "a batch is outside the active segment", base, s.base)
	l.assert(s.written.Load() <= s.reserved, "a batch exceeds the reserved bytes", s.written.Load(), s.reserved)
	if b.Transactional() && !b.Control() {
		unstable := l.firstUnstable.Load()
		l.assert(unstable <= base, "a batch of an open transaction counts as stable", base, unstable)
	}
}

// assertStableMoves checks that a marker does not move the last stable offset back. Call it before storing firstUnstable, with mu held.
func (l *Log) assertStableMoves(firstUnstable int64) {
	stable := min(l.firstUnstable.Load(), l.end.Load())
	l.assert(firstUnstable >= stable, "the last stable offset goes back", stable, firstUnstable)
}

// assertStartMoves checks that the new log start lies between the old one and the synced end. Call it before storing start, with
// segmentsMu held.
func (l *Log) assertStartMoves(start int64) {
	old := l.start.Load()
	synced := l.synced.Load()
	l.assert(old <= start && start <= synced, "old log start, new one and synced end are out of order", old, start, synced)
}

// assertRemovable checks that the segments that are about to be removed end at or before the log start. segmentsMu is held.
func (l *Log) assertRemovable(old []*segment) {
	start := l.start.Load()
	for _, s := range old {
		l.assert(s.next <= start, "a segment is removed that ends after the log start", s.next, start)
	}
}

// assertReplaces checks that s covers the same offsets as the adjacent segments that it is about to replace. segmentsMu is held.
func (l *Log) assertReplaces(s *segment, old []*segment) {
	from := old[0].base
	to := old[len(old)-1].next
	l.assert(s.base == from && s.next == to, "a swap changes the range of offsets", from, to, s.base, s.next)
}
