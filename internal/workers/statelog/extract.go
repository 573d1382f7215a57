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

// needsExtract needs mu. A short log is read quickly enough as a whole.
func (w *Writer) needsExtract() bool {
	b, last := w.mu.base, w.mu.extract
	if last == (extract{}) {
		return w.mu.untilExtract <= 0 && b.stateBytes+b.changeBytes > w.minBytes
	}
	return w.mu.untilExtract <= 0 || last.base < b.offset
}

// Extract appends the state without its history, if the last extract is far behind or will not survive Trim. Changes and a
// rewrite go on meanwhile. survey returns nil if the queue has no history. An error stops the writer.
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

	// The survey comes first, so each job that is open at the begin has been open then, or had not been read.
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

	// Its pieces do not count as changes. Each rewrite is followed by an extract, which would then call for the next rewrite.
	w.mu.Lock()
	w.mu.extract = written
	w.mu.untilExtract = max(2*size, w.minBytes/4)
	w.mu.Unlock()
	return w.Confirm(w.ctx) // readers find it by the records that follow
}

func (w *Writer) appendExtract(needed meta.NeededRecords) (_ extract, size int64, err error) {
	begin, err := w.appendBegin(kindExtractBegin)
	if err != nil {
		return extract{}, 0, err
	}
	// A backfill shows each earlier state for a moment. Before a range was deleted, those could contradict the present one, as
	// the copies do that SetOffsets has dropped.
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

// measureStore returns extract.storeBytes. The last figure holds until the store has the history.
func (w *Writer) measureStore() (int64, error) {
	w.mu.Lock()
	least := w.mu.expectedBytes
	w.mu.Unlock()
	used, _, err := w.store.Room()
	return max(used, least), err
}

// maxSearch is how many records at the end of a log are searched for an entry. Only claims and decisions lie after the last.
const maxSearch = 4096

// findExtract returns the one that the last entry before an offset names. It is a hint, which the reader checks.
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

// LacksHistory reports whether the reader has begun at an extract. ReadHistory must follow then.
func (p Position) LacksHistory() bool { return p.extract != extract{} }

// StoreBytes returns about what the store will take on its disk after ReadHistory, or 0 if that is not known or not needed.
func (p Position) StoreBytes() int64 { return p.extract.storeBytes }

// ReadHistory gives a store what its reader has left out, while the store is in use. log must not be the writer's. It returns the
// position of a reader that has read all, and has the errors of Reader.Finish.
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

// baseOf stands in for the base of an extract until ReadHistory has measured it.
func baseOf(e extract) base { return base{offset: e.base, time: time.Now()} }

// NoteHistory takes the result of ReadHistory. No rewrite may come before it.
func (w *Writer) NoteHistory(whole Position) {
	w.mu.Lock()
	whole.base.changeBytes += w.mu.base.changeBytes
	whole.base.barsExtracts = w.mu.base.barsExtracts
	w.mu.base = whole.base
	w.mu.expectedBytes = 0
	w.mu.Unlock()
	w.noteGrowth(0, 0)
}
