package statelog

import (
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/stream"
)

// extract is the place of a whole extract. The zero value stands for none.
type extract struct {
	offset int64 // of its begin
	base   int64 // the offset from which the log has the history that it lacks
	// storeBytes is what the state, with its history, has taken on the writer's disk. 0: little, or not known.
	storeBytes int64
}

// ExtractDue signals that Extract may have work to do.
func (w *Writer) ExtractDue() <-chan struct{} { return w.extractDue }

// needsExtract reports whether a new extract is due. A short log needs none, because it is read quickly enough as a whole. The
// caller holds mu.
func (w *Writer) needsExtract() bool {
	b, last := w.mu.base, w.mu.extract
	if last == (extract{}) {
		return w.mu.untilExtract <= 0 && b.stateBytes+b.changeBytes > w.minBytes
	}
	return w.mu.untilExtract <= 0 || last.base < b.offset
}

// Extract appends the state without its history, if the last extract is far behind or will not survive Trim. Changes and a
// rewrite can continue meanwhile. survey returns nil if the queue has no history. An error stops the writer.
func (w *Writer) Extract(survey func() (meta.NeededRecords, error)) error {
	if err := w.extracting.LockWithin(w.ctx); err != nil {
		return context.Cause(w.ctx)
	}
	defer w.extracting.Unlock()
	w.mu.Lock()
	isNeeded := w.needsExtract()
	w.mu.Unlock()
	if !isNeeded {
		return nil
	}

	// The survey comes first. So each job that is open when the extract begins was either open during the survey, or not yet read.
	needed, err := survey()
	var written extract
	var size int64
	if err == nil && needed != nil {
		written, size, err = w.appendExtract(needed)
	}
	if err != nil {
		w.stop(err)
		return err
	}

	// The extract's pieces do not count as changes. Otherwise the extract after each rewrite would trigger the next rewrite.
	w.mu.Lock()
	w.mu.extract = written
	w.mu.untilExtract = max(2*size, w.minBytes/4)
	w.mu.Unlock()
	return w.Confirm(w.ctx) // readers find the extract through later records, which name it
}

func (w *Writer) appendExtract(needed meta.NeededRecords) (_ extract, size int64, err error) {
	begin, err := w.appendBegin(kindExtractBegin)
	if err != nil {
		return extract{}, 0, err
	}
	// A backfill replays the log, and so shows each earlier state for a moment. A state from before the deletion of a range could
	// contradict the present state, as the copies that SetOffsets has dropped would. So such a deletion bars extracts until the
	// next rewrite.
	w.mu.Lock()
	from := w.mu.base.offset
	isBarred := w.mu.lastDrop > from
	w.mu.base.barsExtracts = isBarred
	w.mu.Unlock()
	if isBarred {
		chans.Signal(w.grown)
		return extract{}, 0, nil
	}

	if size, err = w.appendPieces(needed); err != nil {
		return extract{}, 0, err
	}
	storeBytes, err := w.measureStore()
	if err != nil {
		return extract{}, 0, err
	}
	return extract{offset: begin, base: from, storeBytes: storeBytes}, size, w.await(w.ctx, w.add(kindExtractEnd, nil))
}

// measureStore returns the value for extract.storeBytes. Until the store has the history, the previous figure is the minimum.
func (w *Writer) measureStore() (int64, error) {
	w.mu.Lock()
	least := w.mu.expectedBytes
	w.mu.Unlock()
	used, _, err := w.store.Room()
	return max(used, least), err
}

// maxSearch is how many records at the end of a log are searched for an entry. Only claims and decisions lie after the last.
const maxSearch = 4096

// findExtract returns the extract that the last entry before the offset end names. It is only a hint, which the reader checks.
func findExtract(ctx context.Context, log Log, start, end int64) (found extract, _ error) {
	for window := int64(4); window <= maxSearch && end > start; window *= 4 {
		from := max(end-window, start)
		hasEntry := false
		for offset := from; offset < end; {
			records, next, err := log.Read(ctx, offset, stream.ReadUncommitted)
			if err != nil || next <= offset {
				return extract{}, err
			}
			for i := 0; i < len(records) && records[i].Offset < end; i++ {
				if h, _ := headerOf(&records[i]); h.kind >= kindChanges { // the reader reports an invalid key
					found = h.extract
					hasEntry = true
				}
			}
			offset = next
		}
		if hasEntry {
			break
		}
		end = from
	}
	return found, nil
}

// LacksHistory reports whether the reader has begun at an extract. If so, the store is complete only after ReadHistory.
func (p Position) LacksHistory() bool { return p.extract != extract{} }

// StoreBytes returns about what the store will take on its disk after ReadHistory, or 0 if that is not known or not needed.
func (p Position) StoreBytes() int64 { return p.extract.storeBytes }

// ReadHistory adds the history that a reader has skipped to a store, while the store is in use. log must not be the writer's. It
// returns the position that a reader of the whole log would have. Its errors are the same as for Reader.Finish.
func ReadHistory(ctx context.Context, log Log, store *meta.Store, term Term, at Position) (Position, error) {
	defer store.EndBackfill()
	r := NewReader(log, store)
	r.scope = onlyHistory
	r.start = at.extract.base
	r.next = at.extract.base
	if err := r.readUpTo(ctx, term.Number); err != nil {
		return Position{}, err
	}
	return r.at, r.checkWhole()
}

// baseOf returns a provisional base for an extract, which is used until ReadHistory has measured the real one.
func baseOf(e extract) base { return base{offset: e.base, time: time.Now()} }

// NoteHistory updates the writer with the position that ReadHistory has returned. No rewrite may run before this call.
func (w *Writer) NoteHistory(whole Position) {
	w.mu.Lock()
	whole.base.changeBytes += w.mu.base.changeBytes
	whole.base.barsExtracts = w.mu.base.barsExtracts
	w.mu.base = whole.base
	w.mu.expectedBytes = 0
	w.mu.Unlock()
	w.noteGrowth(0, 0)
}
