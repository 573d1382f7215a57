package log

import (
	"errors"
	"fmt"
	"math"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// walker reads batches of one segment file. What it returns aliases the file or the walker's buffer and is valid until
// its next call; touching it can fault, so callers are guarded by vfs.Catch.
type walker struct {
	f     vfs.File
	limit int64 // no batch reaches beyond; bytes below never change

	win    []byte // bytes of the file from at on
	at     int64
	buf    []byte
	copied bool // win is a part of buf, so ask for more at a time

	prefetched int64 // see Cursor.Prefetch
	kept       int64 // the bytes from here up to the window have been passed, and not released
}

// readAhead is how much is read at once where the file is not mapped.
const readAhead = 128 << 10

// releaseAfter is how many bytes a walker passes before it releases their pages. A random read does not get that far.
const releaseAfter = 64 << 10

// releaseBehind releases the pages that the walker has passed on its way to the window [pos, end). If the window ends at the walker's
// limit, it is released too, since there may be no later call.
func (w *walker) releaseBehind(pos, end int64) {
	if w.win == nil || pos < w.kept {
		w.kept = pos
	}
	if end == w.limit {
		w.f.Release(w.kept, end)
		w.kept = pos
	} else if pos-w.kept >= releaseAfter {
		w.f.Release(w.kept, pos)
		w.kept = pos
	}
}

// bytes returns n bytes at pos, all below limit.
func (w *walker) bytes(pos, n int64) ([]byte, error) {
	// A mapped window is taken again each time, since its pages may have left the memory while the reader paused.
	if off := pos - w.at; w.copied && off >= 0 && off+n <= int64(len(w.win)) {
		return w.win[off : off+n : off+n], nil
	}
	want := n
	if w.copied {
		want = max(n, min(readAhead, w.limit-pos))
	}
	p, err := w.f.Window(pos, int(want), &w.buf)
	if err != nil && want > n { // the bytes that cannot be read may not be needed
		p, err = w.f.Window(pos, int(n), &w.buf)
	}
	if err != nil {
		w.win = nil // it may alias buf, which was overwritten
		return nil, err
	}
	w.copied = len(p) > 0 && len(w.buf) > 0 && &p[0] == &w.buf[0]
	w.releaseBehind(pos, pos+int64(len(p)))
	w.win, w.at = p, pos
	return p[:n:n], nil
}

// header returns the header of the batch at pos, and the batch's size. Nothing but magic and length is checked.
func (w *walker) header(pos int64) (batch.Batch, int64, error) {
	left := w.limit - pos
	if left < batch.HeaderSize {
		return nil, 0, fmt.Errorf("%w: %d bytes left", batch.ErrShort, left)
	}
	h, err := w.bytes(pos, batch.HeaderSize)
	if err != nil {
		return nil, 0, err
	}
	n, err := batch.Peek(h)
	if err != nil {
		return nil, 0, err
	}
	if int64(n) > left {
		return nil, 0, fmt.Errorf("%w: %d bytes, %d left", batch.ErrLength, n, left)
	}
	return batch.Batch(h), int64(n), nil
}

// whole returns the batch at pos, checked.
func (w *walker) whole(pos int64) (batch.Batch, error) {
	_, n, err := w.header(pos)
	if err != nil {
		return nil, err
	}
	b, err := w.bytes(pos, n)
	if err != nil {
		return nil, err
	}
	return b, batch.Check(b)
}

// wholeAt returns the batch at pos if it passes whole and checkOffsetAndEpoch.
func (w *walker) wholeAt(pos, due int64, maxEpoch int32) (batch.Batch, error) {
	b, err := w.whole(pos)
	if err != nil {
		return nil, err
	}
	return b, checkOffsetAndEpoch(b, due, maxEpoch)
}

// checkOffsetAndEpoch checks the two fields outside the checksum: the base offset must equal due (-1: any), and the
// leader epoch must be one that the engine has had. Recovery, readers, compaction and Verify share this rule.
func checkOffsetAndEpoch(b batch.Batch, due int64, maxEpoch int32) error {
	if base := b.BaseOffset(); due >= 0 && base != due {
		return fmt.Errorf("%w: offset %d where %d is due", batch.ErrHeader, base, due)
	}
	if epoch := b.LeaderEpoch(); epoch < 0 || epoch > maxEpoch {
		return fmt.Errorf("%w: leader epoch %d, the engine's is %d", batch.ErrHeader, epoch, maxEpoch)
	}
	return nil
}

// isDamage distinguishes an invalid batch from an I/O error.
func isDamage(err error) bool {
	for _, e := range []error{batch.ErrShort, batch.ErrMagic, batch.ErrLength, batch.ErrHeader, batch.ErrCRC} {
		if errors.Is(err, e) {
			return true
		}
	}
	return false
}

// walk calls fn with every valid batch from pos on, where offset due is expected (-1: any), until limit is reached or
// fn returns false. It skips damage and then sets missed. A base offset out of sequence is damage too, since no
// checksum covers it. fn must not keep the batch.
func walk(f vfs.File, pos, due, limit int64, fn func(b batch.Batch, pos int64) bool) (missed bool, err error) {
	defer vfs.Catch(vfs.Arm(), f, &err)
	w := walker{f: f, limit: limit}
	for pos < limit {
		b, err := w.whole(pos)
		if isDamage(err) || (err == nil && due >= 0 && b.BaseOffset() != due) {
			missed = true
			if pos, due, err = w.resync(pos, due+1, math.MaxInt64); err != nil {
				return missed, err
			}
			continue
		}
		if err != nil {
			return missed, err
		}
		if !fn(b, pos) {
			break
		}
		pos += int64(len(b))
		due = b.LastOffset() + 1
	}
	return missed, nil
}

// walkTxns calls fn with every valid batch, like walk, for rebuilding producer state. It also restores a marker that has one damaged
// byte and passes it to fn. Without that marker, the producer's next marker would decide the transaction.
func walkTxns(f vfs.File, pos, due, limit int64, fn func(b batch.Batch)) error {
	var readErr error
	passedOver := func(upTo int64) {
		// Only the loss of a single marker can be undone, and only if its offset is known.
		if upTo-pos != batch.MarkerSize || due < 0 {
			return
		}
		p := make([]byte, batch.MarkerSize)
		if _, err := f.ReadAt(p, pos); err != nil {
			readErr = err
		} else if b, ok := batch.RestoreMarker(p, due); ok {
			fn(b)
		}
	}
	_, err := walk(f, pos, due, limit, func(b batch.Batch, at int64) bool {
		passedOver(at)
		fn(b)
		pos, due = at+int64(len(b)), b.LastOffset()+1
		return true
	})
	if err != nil {
		return err
	}
	passedOver(limit)
	return readErr
}

// resync finds the first valid batch after the bad one at pos with a base offset in [least, most]. It returns limit and
// -1 if there is none.
//
// A record's value may itself be a batch. So if the bad batch has a header, a match inside it counts only if the
// checksum shows that the bad batch ends there, which means that its length is damaged.
func (w *walker) resync(pos, least, most int64) (at, base int64, err error) {
	w.copied, w.win = true, nil
	if at, base, ok := w.endByChecksum(pos, least-1); ok && base <= most {
		return at, base, nil
	}
	h, size, err := w.header(pos)
	if err != nil && !isDamage(err) {
		return 0, 0, err
	}
	// follower is the offset after the bad batch, or -1 if its header does not have the expected base offset.
	follower := int64(-1)
	if err == nil && h.BaseOffset() == least-1 {
		follower = h.LastOffset() + 1
	} else if _, err := w.whole(pos); err != nil {
		// Neither the offset nor the checksum confirms the header, so its length does not show where the bad batch ends.
		size = 0
	}
	for at = pos; ; {
		if at, base, err = w.nextWhole(at+1, least, most); err != nil || base < 0 {
			return at, base, err
		}
		if at >= pos+size && (base == follower || !w.offsetTooHigh(at, least)) {
			// This match lies after the bad batch.
			return at, base, nil
		}
		// This one may be a record's value, or have a damaged offset. It counts only if it has the offset that follows the bad batch,
		// and the checksum confirms that the bad batch ends here.
		if base != follower {
			continue
		}
		if p, err := w.bytes(pos, at-pos); err != nil || batch.ChecksumMatches(p) {
			return at, base, err
		}
	}
}

// endByChecksum finds the batch after the damaged batch at pos, which should begin at offset due. It succeeds only if the damage lies
// outside what the checksum covers: in the base offset, the magic byte, or one bit of the length.
func (w *walker) endByChecksum(pos, due int64) (at, base int64, ok bool) {
	h, err := w.bytes(pos, max(min(batch.HeaderSize, w.limit-pos), 0))
	if err != nil || len(h) < batch.HeaderSize || allZero(h) {
		return 0, 0, false
	}
	base = due + int64(batch.Batch(h).LastOffsetDelta()) + 1
	for _, size := range batch.PossibleSizes(h) {
		if next, _, err := w.header(pos + size); err != nil || next.BaseOffset() != base || base <= due {
			continue
		}
		if p, err := w.bytes(pos, size); err == nil && batch.ChecksumMatches(p) {
			_, err := w.whole(pos + size)
			return pos + size, base, err == nil
		}
	}
	return 0, 0, false
}

// offsetTooHigh reports whether the batch at pos is followed by a whole one with a lower offset, though above least.
// No checksum covers a base offset, and next to damage it may be damaged too.
func (w *walker) offsetTooHigh(pos, least int64) bool {
	h, size, err := w.header(pos)
	if err != nil {
		return false
	}
	last := h.LastOffset()
	next, err := w.whole(pos + size)
	return err == nil && least < next.BaseOffset() && next.BaseOffset() <= last
}

// nextWhole finds the first valid batch from pos on with a base offset in [least, most]; limit and -1 if none.
func (w *walker) nextWhole(pos, least, most int64) (at, base int64, err error) {
	const step = 4 << 10
	for at = pos; at+batch.HeaderSize <= w.limit; at++ {
		p, err := w.bytes(at, min(step, w.limit-at))
		if err != nil {
			return 0, 0, err
		}
		// A quick test that allocates no errors: there may be a gigabyte to search.
		i := batch.IndexHeader(p)
		if i < 0 {
			// The next window overlaps this one, since a header may lie across their border.
			at += int64(len(p) - batch.HeaderSize)
			continue
		}
		at += int64(i)
		if base = batch.Batch(p[i:]).BaseOffset(); base < least || base > most {
			continue
		}
		if _, err = w.whole(at); !isDamage(err) {
			return at, base, err
		}
	}
	return w.limit, -1, nil
}
