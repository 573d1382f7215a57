package replica

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"

	"github.com/klauspost/compress/zstd"

	"github.com/runnelmq/runnel/internal/kafka"
)

const (
	// parallelData is how many objects of up to 8 MiB are on their way at a time, and parallelIncrements how many
	// increments, most of which are small.
	parallelData       = 4
	parallelIncrements = 16

	// maxCachedBytes limits the increments that a reader keeps because their extents will be needed.
	maxCachedBytes = 64 << 20
	// maxListingBytes limits the JSON of changes or of a manifest. That is about ten million extents, or 80 TB.
	maxListingBytes = 1 << 30
	// zstdWindow is the largest window of a frame.
	zstdWindow = 1 << 20
)

// reader gets the bytes of extents. It is not safe for concurrent use.
type reader struct {
	*client
	cached      map[objectID][]byte // bodies
	cachedBytes int
	decoder     *zstd.Decoder // created on first use; it has no goroutine
}

// objectError says which object a read has failed on.
type objectError struct {
	error
	id objectID
}

func (e objectError) Unwrap() error { return e.error }

// remember keeps the body of an object, if there is room.
func (r *reader) remember(id objectID, body []byte) {
	if r.cached[id] != nil || r.cachedBytes+len(body) > maxCachedBytes {
		return
	}
	if r.cached == nil {
		r.cached = map[objectID][]byte{}
	}
	r.cached[id] = body
	r.cachedBytes += len(body)
}

func (r *reader) forget() {
	r.cached = nil
	r.cachedBytes = 0
}

// getNamed returns an object that the chain names, so that its absence is damage.
func (c *client) getNamed(ctx context.Context, name string) ([]byte, error) {
	object, err := c.get(ctx, patiently, name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, damaged(name, "it is missing")
	}
	return object, err
}

// body returns the body of an object. Calls may be concurrent while the cache does not change.
func (r *reader) body(ctx context.Context, id objectID) ([]byte, error) {
	if body, ok := r.cached[id]; ok {
		return body, nil
	}
	k := kindData
	if id.Term == 0 {
		k = kindIncrement
	}
	object, err := r.getNamed(ctx, id.name())
	if err == nil {
		object, err = openObject(id.name(), object, k)
	}
	if err != nil {
		return nil, objectError{err, id}
	}
	return object, nil
}

// in returns the extent's bytes in the body of its object, checked.
func (e extent) in(body []byte) ([]byte, error) {
	if e.At+e.Length > int64(len(body)) || crc32.ChecksumIEEE(body[e.At:e.At+e.Length]) != e.CRC {
		return nil, objectError{damaged(e.name(), "it has other bytes than the increment that names it says"), e.objectID}
	}
	return body[e.At : e.At+e.Length], nil
}

// decompress calls use with the contents of extents that hold zstd frames. own is the increment that has brought them,
// or nil.
func (r *reader) decompress(ctx context.Context, extents []extent, own *increment, use func(io.Reader) error) (err error) {
	if r.decoder == nil {
		r.decoder, err = zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(zstdWindow))
		if err != nil {
			return err
		}
	}
	frames := &extentReader{ctx: ctx, reader: r, extents: extents, own: own}
	if err := r.decoder.Reset(frames); err != nil {
		return err
	}
	err = use(damageOnError{r.decoder})
	if frames.err != nil {
		return frames.err // which is no fault of the frames
	}
	return err
}

// damageOnError takes each error of a decoder for damage.
type damageOnError struct{ io.Reader }

func (d damageOnError) Read(p []byte) (int, error) {
	n, err := d.Reader.Read(p)
	if err != nil && err != io.EOF {
		err = fmt.Errorf("%w: compressed bytes are not valid: %v", kafka.ErrCorrupt, err)
	}
	return n, err
}

// extentReader reads extents one after the other, and gets a few at a time.
type extentReader struct {
	ctx     context.Context
	reader  *reader
	extents []extent
	own     *increment
	ready   bytes.Buffer
	err     error
}

func (x *extentReader) Read(p []byte) (int, error) {
	if x.ready.Len() == 0 && len(x.extents) > 0 && x.err == nil {
		x.err = x.fill()
	}
	if x.err != nil {
		return 0, x.err
	}
	return x.ready.Read(p)
}

func (x *extentReader) fill() error {
	next := x.extents[:min(len(x.extents), parallelData)]
	x.extents = x.extents[len(next):]
	fetch := func(ctx context.Context, e extent) ([]byte, error) {
		if x.own != nil && e.objectID == (objectID{Number: x.own.Number}) {
			return x.own.body, nil
		}
		return x.reader.body(ctx, e.objectID)
	}
	return inOrder(x.ctx, next, parallelData, fetch, func(e extent, body []byte) error {
		contents, err := e.in(body)
		x.ready.Write(contents)
		return err
	})
}

// load reads and checks the changes or the manifest of an increment.
func (r *reader) load(ctx context.Context, inc *increment) error {
	switch {
	case inc.Changes != nil:
		inc.changes = new(changes)
		return loadListing(ctx, r, inc, inc.Changes, inc.changes)
	case inc.Manifest != nil:
		inc.manifest = new(manifest)
		return loadListing(ctx, r, inc, inc.Manifest, inc.manifest)
	}
	return nil
}

type listing interface {
	*changes | *manifest
	adopt(number int64) error
}

func loadListing[T listing](ctx context.Context, r *reader, inc *increment, extents []extent, into T) error {
	return r.decompress(ctx, extents, inc, func(text io.Reader) error {
		err := json.NewDecoder(io.LimitReader(text, maxListingBytes)).Decode(into)
		if err == nil {
			err = into.adopt(inc.Number)
		}
		if err != nil {
			return damaged(incrementName(inc.Number), err.Error())
		}
		return nil
	})
}

// getIncrement returns an increment that must exist, not loaded.
func (c *client) getIncrement(ctx context.Context, number int64) (*increment, error) {
	object, err := c.getNamed(ctx, incrementName(number))
	if err != nil {
		return nil, err
	}
	return decodeIncrement(number, object)
}

// loadBase returns the increment that a base pointer names, loaded. The first increment needs no manifest.
func (r *reader) loadBase(ctx context.Context, number int64) (*increment, error) {
	inc, err := r.getIncrement(ctx, number)
	if err != nil {
		return nil, err
	}
	if number > 1 && inc.Manifest == nil {
		return nil, damaged(incrementName(number), "it should be a base, but has no manifest")
	}
	return inc, r.load(ctx, inc)
}
