package broker

import (
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
)

// A reader that has finished all records can still have a position before the log start, if markers or aborted records came after them.
// So when the log start moves, the store records where the removed records ended. It writes no entry if they ended at the log start
// itself.

// RemovedEnd returns the offset after the last record that a reader would have received before start, the log start. If isCommittedOnly
// is set, aborted records do not count. It returns start if the offset is unknown. It fails only if the store has failed or is closed.
func (p *Partition) RemovedEnd(start int64, isCommittedOnly bool) (int64, error) {
	if err := p.b.beginCall(); err != nil {
		return start, err
	}
	defer p.b.endCall()
	if p.b.lockedByOther {
		return start, nil
	}
	ends, err := p.removedEnds(start)
	if isCommittedOnly {
		return ends.Committed, err
	}
	return ends.Records, err
}

// removedEnds returns the stored ends for a log start. The caller has called beginCall.
func (p *Partition) removedEnds(start int64) (meta.RemovedEnds, error) {
	ends, ok, err := p.b.meta.RemovedEnds(p.id)
	if !ok || err != nil || ends.LogStart < start { // the stored ends may belong to an earlier start
		return meta.RemovedEnds{LogStart: start, Records: start, Committed: start}, ignoreDamage(err)
	}
	return meta.RemovedEnds{LogStart: start, Records: min(ends.Records, start), Committed: min(ends.Committed, start)}, nil
}

// findRemovedEnds returns the ends for a log start that is about to move to start. What cannot be read counts as records.
func (p *Partition) findRemovedEnds(start int64) meta.RemovedEnds {
	unknown := meta.RemovedEnds{LogStart: start, Records: start, Committed: start}
	f := p.handle.Load()
	if f == nil {
		return unknown
	}
	oldStart := f.l.StartOffset()
	ends, err := p.removedEnds(oldStart)
	if err != nil {
		return unknown
	}
	ends.LogStart = start

	// A log can only be read forward. So look at ever longer ranges, from the last one back, until one has a committed record.
	to := start
	for length := int64(4); to > oldStart && ends.Committed <= oldStart; length *= 2 {
		from := max(to-length, oldStart)
		if raiseEnds(f.l, from, to, &ends) != nil {
			return unknown
		}
		to = from
	}
	return ends
}

// raiseEnds raises the ends for each batch with records among the offsets [from, to).
func raiseEnds(l *log.Log, from, to int64, ends *meta.RemovedEnds) error {
	cursor := l.NewCursor(from)
	defer cursor.Close()
	var aborts log.AbortFilter
	for cursor.Offset() < to {
		if err := raiseEndsForNext(l, cursor, &aborts, to, ends); err != nil {
			return err
		}
	}
	return nil
}

// raiseEndsForNext raises the ends for the cursor's next batch. The records of an open transaction count as committed.
func raiseEndsForNext(l *log.Log, cursor *log.Cursor, aborts *log.AbortFilter, to int64, ends *meta.RemovedEnds) (err error) {
	b, err := cursor.Next(to)
	if b == nil || err != nil {
		cursor.MoveTo(to)
		return err
	}
	defer vfs.Catch(vfs.Arm(), cursor.File(), &err)
	if b.Control() || b.Empty() {
		return nil
	}
	isAborted := false
	if stable := l.LastStableOffset(); b.LastOffset() < stable {
		if isAborted, err = aborts.Aborted(cursor, b, stable); err != nil {
			return err
		}
	}
	end := min(b.LastOffset()+1, ends.LogStart)
	ends.Records = max(ends.Records, end)
	if !isAborted {
		ends.Committed = max(ends.Committed, end)
	}
	return nil
}
