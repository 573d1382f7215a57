package log

import "github.com/runnelmq/runnel/internal/batch"

// Compaction removes a marker in two steps, as Kafka does. The pass that leaves no batch of its transaction gives it a
// delete horizon. A later pass removes it, with its entry in the transaction index, once that time has come. Groups are
// swapped oldest first, so a marker with a horizon proves that the batches are durably gone. Replay therefore never
// meets a batch without its marker, which it would take for aborted (see abortIfMarkerLost).

// filterMarker is pass.filterBatch for a control batch.
func (c *cleaner) filterMarker(b batch.Batch) (out batch.Batch, kept int, err error) {
	p, id := c.p, b.ProducerID()
	m, err := b.Marker()
	if err != nil {
		return b, -1, nil // a control record of another kind
	}
	needed := c.needsMarker[id] || b.BaseOffset() >= min(p.end, p.firstSkipped)
	delete(c.needsMarker, id)
	horizon, dated := b.DeleteHorizon()
	epoch, fences := p.markerEpochs[id]
	if needed || dated && (horizon > p.c.Now || fences && epoch == b.ProducerEpoch()) {
		return b, -1, nil
	}
	if dated && !m.Commit {
		c.removedAborts = append(c.removedAborts, b.BaseOffset())
	}
	return p.filter.Apply(b, func(*batch.Record) bool { return !dated }, p.horizon())
}

// keepMarkersOfSnapshot keeps the markers of the transactions that are open in the snapshot at the base of s, if there
// is a usable one. Recovery may fall back to it, and would find no end for them.
func (c *cleaner) keepMarkersOfSnapshot(s *segment) {
	if !c.p.l.hasMarkers.Load() {
		return
	}
	ps, _, _ := c.p.l.readSnapshot(s.base)
	for id, p := range ps {
		if p.first >= 0 {
			c.needsMarker[id] = true
		}
	}
}
