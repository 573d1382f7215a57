package log

import "github.com/runnelmq/runnel/internal/storage/batch"

// Compaction removes a marker in two steps, as Kafka does. The pass that leaves no batch of its transaction gives it a
// delete horizon. A later pass removes it, with its entry in the transaction index, once that time has come. Groups are
// swapped oldest first, so a marker with a horizon proves that the batches are durably gone. Replay therefore never
// meets a batch without its marker, which it would take for aborted (see abortIfMarkerLost).
//
// GC removes a commit marker in one step, in the swap that removes the last batch of its transaction or in a later swap. A reader does
// not need the marker for a batch that it has read already. If commit markers were kept, each transaction that enqueued a job would
// leave its marker behind.

// filterMarker returns what stays of a control batch: the marker unchanged, the marker with a delete horizon, or no record. Its results
// have the same meaning as those of pass.filterBatch.
func (c *cleaner) filterMarker(b batch.Batch) (out batch.Batch, kept int, err error) {
	p, id := c.p, b.ProducerID()
	m, err := b.Marker()
	if err != nil {
		return b, -1, nil // a control record of another kind
	}
	needed := c.needsMarker[id] || b.BaseOffset() >= min(p.end, p.firstSkipped)
	delete(c.needsMarker, id)
	if c.met != nil && !c.met[id] {
		c.met[id] = true
		needed = true
	}
	horizon, dated := b.DeleteHorizon()
	expired := (dated && horizon <= p.c.Now) || (p.gc != nil && m.Commit)
	epoch, fences := p.markerEpochs[id]
	if needed || (dated && !expired) || (expired && fences && epoch == b.ProducerEpoch()) {
		return b, -1, nil
	}
	if expired && !m.Commit {
		c.removedAborts = append(c.removedAborts, b.BaseOffset())
	}
	return p.filter.Apply(b, func(*batch.Record) bool { return !expired }, p.horizon())
}

// keepMarkersOfSnapshot makes the cleaner keep the markers of the transactions that are open in the snapshot at the base of s, if there
// is a usable snapshot. Recovery may fall back to that snapshot, and without the markers it would find no end for these transactions.
// GC also depends on the snapshot: it has not read the segments before its group, and learns here which markers their batches may need.
func (c *cleaner) keepMarkersOfSnapshot(s *segment) {
	if !c.p.l.hasMarkers.Load() {
		return
	}
	ps, _, _ := c.p.l.readSnapshot(s.base)
	if ps == nil && c.p.gc != nil && s.base == c.t.base && s != c.p.l.segments.Load().first() {
		c.met = map[int64]bool{}
	}
	for id, p := range ps {
		if p.first >= 0 {
			c.needsMarker[id] = true
		}
	}
}
