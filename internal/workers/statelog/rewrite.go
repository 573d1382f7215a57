package statelog

import (
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/stream"
)

const (
	// pieceBytes is how much of the state is read while the store takes no changes.
	pieceBytes = 512 << 10
	// maxBaseAge bounds how long a quiet queue keeps the bytes of its finished jobs.
	maxBaseAge = 24 * time.Hour
)

func (w *Writer) noteGrowth(changeBytes, pieceBytes int64) {
	w.mu.Lock()
	w.mu.base.changeBytes += changeBytes
	w.mu.untilExtract -= changeBytes + pieceBytes
	if w.needsExtract() {
		chans.Signal(w.extractDue)
	}
	w.mu.Unlock()
	if w.NeedsRewrite() {
		chans.Signal(w.grown)
	}
}

// Grown signals that NeedsRewrite may have become true.
func (w *Writer) Grown() <-chan struct{} { return w.grown }

// NeedsRewrite reports whether the log has twice the size of the state, has not been rewritten for a day, or needs a rewrite
// before it can get another extract.
func (w *Writer) NeedsRewrite() bool {
	b := w.base()
	return b.changeBytes > max(b.stateBytes, w.minBytes) || time.Since(b.time) > maxBaseAge || b.barsExtracts
}

func (w *Writer) base() base {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.mu.base
}

// IsCut reports whether the log is known to have lost records that a reader would need. Rewrite repairs such a log.
func (w *Writer) IsCut() bool {
	start, _, err := w.log.Bounds(w.ctx, stream.ReadUncommitted)
	return err == nil && start > w.base().offset && w.Confirm(w.ctx) == nil
}

// Rewrite appends the whole state, while changes continue. Only one rewrite may run at a time. An error stops the writer.
//
// Each piece holds the values that its keys have at the piece's place in the log. So a reader that begins at the rewrite with an
// empty store has a part of the true state at each step, and all of it at the end.
func (w *Writer) Rewrite() error {
	begin, err := w.appendBegin(kindBegin)
	if err != nil {
		return err
	}

	next := base{offset: begin, time: time.Now()}
	changesBefore := w.base().changeBytes
	if next.stateBytes, err = w.appendPieces(nil); err != nil {
		w.stop(err)
		return err
	}
	if err := w.await(w.ctx, w.add(kindEnd, nil)); err != nil {
		return err
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	next.changeBytes = w.mu.base.changeBytes - changesBefore
	w.mu.base = next
	w.mu.untilExtract = 0
	return nil
}

// appendBegin appends the entry that begins a rewrite or an extract, and returns its offset.
func (w *Writer) appendBegin(k kind) (offset int64, _ error) {
	w.deciding <- struct{}{}
	defer func() { <-w.deciding }()
	begin := w.add(k, nil)
	if err := w.await(w.ctx, begin); err != nil {
		return 0, err
	}
	return begin.beginOffset, nil
}

// appendPieces appends the store's contents in pieces, and returns their size. It leaves out the history unless needed is nil.
func (w *Writer) appendPieces(needed meta.NeededRecords) (size int64, err error) {
	var from []byte
	for {
		var c *commit
		from, err = w.store.ExportQueues(from, min(pieceBytes, w.bulkBytes(w.ctx, pieceBytes)), needed, func(changes []byte) {
			c = w.add(kindPiece, changes)
			size += int64(len(changes))
		})
		if err == nil {
			err = w.await(w.ctx, c)
		}
		if err != nil || from == nil {
			return size, err
		}
	}
}

// Trim removes the records before the last rewrite. Call Extract first, since Trim may remove what the last extract relies on. An
// error does not stop the writer.
func (w *Writer) Trim() error {
	before := w.base().offset
	if before == 0 {
		return nil
	}
	return w.log.Trim(w.ctx, before)
}
