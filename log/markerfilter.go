package log

import (
	"errors"
	"fmt"
	"maps"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// MarkerFilter judges batches for one reader of committed records in a read-only log, whatever a writer does meanwhile. Beside a
// writer the transaction indexes cannot be trusted, so it reads ahead to the marker of each transaction. It remembers one search
// for each transaction that is open at the reader's position. The zero value is ready.
type MarkerFilter struct {
	// PresumesAborts lets the reader pass a transaction that a crash has left open, and that the next writer is expected to abort. A
	// Kafka client may still commit it. The reader then gets kafka.ErrLocked, once, at that marker.
	PresumesAborts bool
	presumed       map[int64]bool // by producer id: the reader has passed batches of such a transaction, and not yet its marker

	indexed      AbortFilter
	hasMetWriter bool // indexed no longer works

	searches map[int64]markerSearch // by producer id
	ahead    Cursor                 // closed between searches, and kept for its buffer
	held     Range                  // see HeldUpTo
}

// markerSearch is the search for the end of one transaction.
type markerSearch struct {
	Range      // has been read, and does not hold the end
	producerID int64
	epoch      int16
	hasGap     bool // damage in Range was skipped
	outcome    Outcome
}

// Outcome judges the batch that c has just returned. Markers and batches outside of transactions count as Committed. After
// Undecided the reader must not pass the batch: it reads the batch again later, with a new cursor.
func (f *MarkerFilter) Outcome(c *Cursor, b batch.Batch) (_ Outcome, err error) {
	defer vfs.Catch(vfs.Arm(), c.File(), &err)
	f.held = Range{}
	if b.Control() {
		return Committed, f.checkPresumed(b)
	}
	if !b.Transactional() || b.Empty() {
		return Committed, nil
	}

	// Until a writer comes, the checkpoints know more than the markers: a crash may have taken the marker of a commit.
	stable := c.l.resolved.stable
	if f.PresumesAborts {
		stable = c.l.resolved.predicted
	}
	if b.LastOffset() < stable && !f.hasMetWriter {
		aborted, err := f.indexed.Aborted(c, b, stable)
		if aborted && c.l.resolved.isUnmarked(b) {
			if f.presumed == nil {
				f.presumed = map[int64]bool{}
			}
			f.presumed[b.ProducerID()] = true
		}
		if !errors.Is(err, kafka.ErrLocked) {
			return outcomeOf(!aborted), err
		}
		f.hasMetWriter = true
	}
	return f.outcomeByMarker(c, b)
}

// checkPresumed returns an error if the control batch b commits a transaction whose records the reader has passed as aborted.
func (f *MarkerFilter) checkPresumed(b batch.Batch) error {
	if !f.presumed[b.ProducerID()] {
		return nil
	}
	marker, err := b.Marker()
	if err != nil {
		return nil // a control record of another kind
	}
	delete(f.presumed, b.ProducerID())
	if marker.Commit {
		return fmt.Errorf("%w, and has committed a transaction of producer %d whose records were skipped because a crash had left it open; "+
			"read them again", kafka.ErrLocked, b.ProducerID())
	}
	return nil
}

// HeldUpTo returns the offset up to which the log has been searched in vain for the marker that a reader at position waits for.
// If the reader waits for none, it returns position.
func (f *MarkerFilter) HeldUpTo(position int64) int64 {
	if position < f.held.From {
		return position
	}
	return max(position, f.held.To)
}

func outcomeOf(isCommitted bool) Outcome {
	if isCommitted {
		return Committed
	}
	return Aborted
}

// outcomeByMarker begins or continues the search for the end of b's transaction.
func (f *MarkerFilter) outcomeByMarker(c *Cursor, b batch.Batch) (Outcome, error) {
	base := b.BaseOffset()
	search := f.searches[b.ProducerID()]
	if base < search.From || base >= search.To {
		maps.DeleteFunc(f.searches, func(_ int64, s markerSearch) bool { return base < s.From || base >= s.To })
		// The search begins with b itself, whose checksum may not have been checked yet. The log may start within b.
		first := max(base, min(c.l.start.Load(), b.LastOffset()))
		search = markerSearch{Range: Range{base, first}, producerID: b.ProducerID(), epoch: b.ProducerEpoch()}
	}
	if search.outcome != Undecided {
		return search.outcome, nil
	}

	f.ahead.l = c.l
	if err := search.run(&f.ahead); err != nil {
		return Undecided, err
	}
	if !c.l.segments.Load().has(c.s) { // compaction may have removed b and its marker, so that the search has met a later one
		return Undecided, nil
	}
	if f.searches == nil {
		f.searches = map[int64]markerSearch{}
	}
	f.searches[search.producerID] = search
	if search.outcome == Undecided {
		f.held = Range{base, search.To}
	}
	return search.outcome, nil
}

// run reads on to the end of the transaction, or of the log.
func (s *markerSearch) run(c *Cursor) error {
	defer c.Close()
	c.MoveTo(s.To)
	for end := c.l.end.Load(); s.outcome == Undecided; {
		b, err := c.Next(end)
		if err != nil {
			return err
		}
		if b == nil {
			s.hasGap = s.hasGap || s.To < end
			s.To = end
			return nil
		}
		if err := s.take(c.File(), b); err != nil {
			return err
		}
	}
	return nil
}

// take ends the search at b, or moves it past b.
func (s *markerSearch) take(file vfs.File, b batch.Batch) (err error) {
	defer vfs.Catch(vfs.Arm(), file, &err)
	s.hasGap = s.hasGap || b.BaseOffset() > s.To
	if s.outcome = s.outcomeAt(b); s.outcome == Undecided {
		s.To = b.LastOffset() + 1
	}
	return nil
}

// outcomeAt returns what b proves about the transaction.
func (s *markerSearch) outcomeAt(b batch.Batch) Outcome {
	switch {
	case b.ProducerID() != s.producerID:
		return Undecided
	case isOfLaterTxn(b, s.epoch):
		return Aborted
	case !b.Control():
		return Undecided
	}
	marker, err := b.Marker()
	if err != nil {
		return Undecided // a control record of another kind
	}
	// Transactions of older Kafka clients share an epoch, so the marker of this one may have been in the gap.
	mayBeOfAnother := s.hasGap && b.ProducerEpoch() == s.epoch
	return outcomeOf(marker.Commit && !mayBeOfAnother)
}
