package replica

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"slices"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/log"
)

// readBytes is how much of a file is read at a time.
const readBytes = 256 << 10

// upload is bytes of a segment that are in the object store, and that no increment names yet.
type upload struct {
	from    int64 // their position in the segment
	extents []extent
	first   int64   // no data object of it has a lower serial
	until   Barrier // it is of no use once this capture is stored
}

func (w *Writer) setUpload(id log.SegmentID, u *upload) {
	w.uploads.Lock()
	defer w.uploads.Unlock()
	w.uploads.of[id] = u
}

func (w *Writer) dropUploads(stored Barrier) {
	w.uploads.Lock()
	defer w.uploads.Unlock()
	for id, u := range w.uploads.of {
		if u.until <= stored {
			delete(w.uploads.of, id)
		}
	}
}

// uploadedFor returns the extents that the object store has of a segment from f.kept on.
func (w *Writer) uploadedFor(f *capturedFile) []extent {
	w.uploads.Lock()
	defer w.uploads.Unlock()
	u := w.uploads.of[f.Segment]
	if u == nil || !f.IsSegment() || u.from != f.kept {
		return nil
	}
	return u.extents
}

// UploadAhead sends a rewritten segment before it replaces others, so that no capture has to wait for it. The caller calls
// done after the swap. If the object store fails, a capture sends the rest later.
func (w *Writer) UploadAhead(ctx context.Context, f log.ImageFile) (done func()) {
	if f.Size <= maxTailBytes || !w.isClaimed() || w.health.storeErr() != nil {
		return func() {}
	}
	first := w.lastSerial.Load() + 1
	w.setUpload(f.Segment, &upload{first: first, until: math.MaxInt64})

	p := w.newPacker(ctx, func() error { return errors.Join(w.ctx.Err(), w.health.storeErr()) })
	p.report = func(err error) error { return err }
	b := blob{isLasting: true}
	if in, err := w.o.Dir.FS.OpenRead(f.Path); err == nil {
		if _, err := addBatches(p, &b, in, 0, 0, f.Size); err == nil {
			_ = p.flush() // stored tells how far it has got
		}
		_ = in.Close() // it was only read
	}
	p.close()

	extents := p.stored(&b)
	w.setUpload(f.Segment, &upload{extents: extents, first: first, until: math.MaxInt64})
	return func() { w.setUpload(f.Segment, &upload{extents: extents, first: first, until: w.Barrier()}) }
}

// keepUploads lets the next capture reuse the parts of segments that this capture has uploaded, if this capture has failed.
func (c *capture) keepUploads(p *packer, failure *error) {
	if *failure == nil {
		return
	}
	p.close()
	for _, l := range c.changed {
		for _, f := range l.files {
			extents := slices.Concat(f.uploaded, p.stored(&f.blob))
			isInline := len(extents) > 0 && extents[len(extents)-1].Term == 0
			if f.IsSegment() && len(extents) > 0 && !isInline {
				c.w.setUpload(f.Segment, &upload{from: f.kept, extents: extents, first: extents[0].Number, until: c.barrier + 1})
			}
		}
	}
}

func (w *Writer) uploadSnapshot(p *packer, b *blob, snapshot *meta.Snapshot) error {
	var frame []byte
	return snapshot.Export(func(changes []byte) error {
		frame = w.encoder.EncodeAll(changes, frame[:0])
		return p.add(b, frame)
	})
}

func (c *capture) uploadFiles(p *packer) error {
	for _, l := range c.changed {
		for _, f := range l.files {
			if err := c.uploadFile(p, l, f); err != nil {
				return fmt.Errorf("%s: %w", l.Name(), err)
			}
			f.tail = nil
		}
	}
	return nil
}

// uploadFile adds the bytes that the copy lacks of a file.
func (c *capture) uploadFile(p *packer, l *capturedLog, f *capturedFile) (err error) {
	if f.isDropped || (f.kept == f.Size && f.Encode == nil) {
		return nil
	}
	in, err := c.open(l, f)
	if f.Hint && err != nil && !errors.Is(err, errFileGone) {
		f.isDropped = true
		return nil
	}
	if err != nil {
		return err
	}

	if f.kept < 0 {
		if f.kept, err = c.compare(f, in); err != nil {
			return err
		}
	}
	f.uploaded = c.w.uploadedFor(f)
	from := f.kept + lengthOf(f.uploaded)
	f.blob.isLasting = f.IsSegment() && f.Size-from >= smallExtent
	if f.IsSegment() && from < f.Size {
		// An earlier upload may end within a batch, so the check starts before it.
		from, err = addBatches(p, &f.blob, in, f.kept, from-f.kept, f.Size)
		if errors.Is(err, errInvalidBatch) {
			err = l.FindDamage(c.w.ctx) // damage that the engine has skipped is copied as it is
			// That result is about the log's present file, and not about a copy of it or a link to a former one.
			f.link = ""
			in = fileReader{w: c.w, log: l, file: f}
		}
	}
	if err != nil {
		return err
	}
	return addRange(p, &f.blob, in, from, f.Size)
}

// open returns the captured bytes of a file. A hint is read whole, since it may change at any time.
func (c *capture) open(l Log, f *capturedFile) (in io.ReaderAt, err error) {
	onDisk := fileReader{w: c.w, log: l, file: f}
	switch {
	case f.Encode != nil:
		f.tail = f.Encode()
		f.Size = int64(len(f.tail))
		f.next.Size = f.Size
	case f.tail == nil && f.Hint:
		f.tail = make([]byte, f.Size)
		err = readFull(onDisk, f.tail, 0)
	case f.tail == nil:
		return onDisk, nil
	}
	return tailReader{f.tail, f.tailFrom}, err
}

// tailReader reads the end of a file from memory.
type tailReader struct {
	tail []byte
	from int64
}

func (r tailReader) ReadAt(p []byte, at int64) (int, error) {
	return bytes.NewReader(r.tail).ReadAt(p, at-r.from)
}

func readFull(in io.ReaderAt, p []byte, at int64) error {
	n, err := in.ReadAt(p, at)
	if n == len(p) {
		return nil
	}
	return err
}

// compare returns how many bytes at the start of a file the copy has: all of its file, or none.
func (c *capture) compare(f *capturedFile, in io.ReaderAt) (kept int64, err error) {
	if f.stored.Size > f.Size {
		return 0, nil
	}
	var buf []byte
	var at int64
	for i, e := range f.stored.Extents {
		mustRead := i == len(f.stored.Extents)-1 || !f.isSameFile || !f.IsSegment()
		if mustRead {
			var isSame bool
			if buf, isSame, err = readExtent(in, at, e, buf); err != nil || !isSame {
				return 0, err
			}
		}
		if err := c.w.ctx.Err(); err != nil {
			return 0, err
		}
		at += e.Length
	}
	return at, nil
}

// readExtent reads the bytes of a file that an extent stands for into buf, and reports whether they have its checksum.
func readExtent(in io.ReaderAt, at int64, e extent, buf []byte) (data []byte, isSame bool, err error) {
	data = slices.Grow(buf[:0], int(e.Length))[:e.Length]
	err = readFull(in, data, at)
	return data, err == nil && crc32.ChecksumIEEE(data) == e.CRC, err
}

// addRange adds the bytes [from, to) of a file.
func addRange(p *packer, b *blob, in io.ReaderAt, from, to int64) error {
	buf := make([]byte, min(to-from, readBytes))
	for from < to {
		part := buf[:min(to-from, readBytes)]
		if err := readFull(in, part, from); err != nil {
			return err
		}
		if err := p.add(b, part); err != nil {
			return err
		}
		from += int64(len(part))
	}
	return nil
}

var errInvalidBatch = errors.New("a batch is not valid")

// addBatches checks the batches in the bytes [from, to) of a segment, and adds all but the first skip of those bytes. It
// returns the position up to which the bytes have been skipped or added.
func addBatches(p *packer, b *blob, in io.ReaderAt, from, skip, to int64) (done int64, err error) {
	var buf []byte
	done = from + skip
	due := int64(-1) // the next offset
	for want := int64(readBytes); from < to; {
		buf = slices.Grow(buf[:0], int(min(want, to-from)))[:min(want, to-from)]
		if err := readFull(in, buf, from); err != nil {
			return done, err
		}
		valid, next, err := checkBatches(buf, &due)
		if from+valid > done {
			if err := p.add(b, buf[done-from:valid]); err != nil {
				return done, err
			}
			done = from + valid
		}
		from += valid
		if err != nil || next > to-from {
			return done, errInvalidBatch
		}
		want = max(next, readBytes)
	}
	return done, nil
}

// checkBatches returns the size of the whole batches at the start of buf, and how many bytes the next one needs. due is the
// offset that the next batch must have, or -1.
func checkBatches(buf []byte, due *int64) (valid, next int64, err error) {
	for len(buf) > 0 {
		if len(buf) < batch.HeaderSize {
			return valid, batch.HeaderSize, nil
		}
		size, err := batch.Peek(buf)
		if err != nil || size > len(buf) {
			return valid, int64(size), err
		}
		b := batch.Batch(buf[:size])
		if err := batch.Check(b); err != nil {
			return valid, 0, err
		}
		if *due >= 0 && b.BaseOffset() != *due {
			return valid, 0, errInvalidBatch
		}
		*due = b.LastOffset() + 1
		valid += int64(size)
		buf = buf[size:]
	}
	return valid, 0, nil
}

// addTo enters the file into the change of its log, once the packer has stored its bytes.
func (f *capturedFile) addTo(change *logChange, p *packer) {
	isReplaced := f.isDropped || f.kept < f.stored.Size
	if f.isStored && isReplaced {
		change.Removed = append(change.Removed, f.Name)
	}
	next := f.next
	next.Extents = slices.Concat(f.uploaded, p.stored(&f.blob))
	isSame := f.isStored && !isReplaced && next.Size == f.stored.Size && next.ID == f.stored.ID &&
		next.ModTime == f.stored.ModTime
	if f.isDropped || isSame {
		return
	}
	if change.Files == nil {
		change.Files = map[string]file{}
	}
	change.Files[f.Name] = next
}
