package replica

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"slices"

	"github.com/klauspost/compress/zstd"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/stream/remote"
)

const (
	// parallelData is how many objects of up to 8 MiB are in flight at a time, and parallelIncrements how many increments, most
	// of which are small.
	parallelData       = 4
	parallelIncrements = 16

	// maxCachedBytes limits the increments that a reader keeps because their extents will be needed.
	maxCachedBytes = 64 << 20
	// zstdWindow is the largest window of a frame.
	zstdWindow = 1 << 20
)

// reader gets the bytes of extents. It is not safe for concurrent use.
type reader struct {
	*client
	cached      map[objectID][]byte // bodies
	cachedBytes int
	spool       *spool            // nil: none
	decoder     batch.ZstdDecoder // created on first use; it has no goroutine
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
	if r.spool != nil {
		RemovePins(r.spool.dir)
		r.spool = nil
	}
}

// getNamed returns an object that the chain names, so that its absence is damage. size is an estimate.
func (c *client) getNamed(ctx context.Context, name string, size int64) ([]byte, error) {
	object, err := c.get(ctx, longRetries.carrying(&c.down, size), name)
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
	if body := r.spool.get(id); body != nil {
		return body, nil
	}
	k, size := kindData, int64(remote.MaxObjectBytes)
	if id.Term == 0 {
		k, size = kindIncrement, maxInlineBytes
	}
	object, err := r.getNamed(ctx, id.name(), size)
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

// readMetadata calls use with the stream of changes in extents.
func (r *reader) readMetadata(ctx context.Context, extents []extent, use func(io.Reader) error) error {
	frames := r.readExtents(ctx, extents, nil)
	err := r.decompress(frames, use)
	if frames.err != nil {
		return frames.err // which is no fault of the frames
	}
	return err
}

// decompress calls use with the contents of zstd frames.
func (r *reader) decompress(frames io.Reader, use func(io.Reader) error) error {
	if r.decoder == nil {
		decoder, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(zstdWindow))
		if err != nil {
			return err
		}
		r.decoder = decoder
	}
	if err := r.decoder.Reset(frames); err != nil {
		return err
	}
	return use(damageOnError{r.decoder})
}

// damageOnError turns each error of a decoder into kafka.ErrCorrupt.
type damageOnError struct{ io.Reader }

func (d damageOnError) Read(p []byte) (int, error) {
	n, err := d.Reader.Read(p)
	if err != nil && err != io.EOF {
		err = fmt.Errorf("%w: compressed bytes are not valid: %v", kafka.ErrCorrupt, err)
	}
	return n, err
}

// extentReader reads extents one after the other. It gets a few objects at a time, each once for all its extents nearby.
type extentReader struct {
	ctx     context.Context
	reader  *reader
	extents []extent
	own     *increment
	bodies  map[objectID][]byte
	unread  []byte // of the extent before extents
	err     error
}

// readExtents returns the bytes of extents. own is the increment that has brought them, or nil.
func (r *reader) readExtents(ctx context.Context, extents []extent, own *increment) *extentReader {
	return &extentReader{ctx: ctx, reader: r, extents: extents, own: own}
}

func (x *extentReader) Read(p []byte) (int, error) {
	if len(x.unread) == 0 && x.err == nil {
		if len(x.extents) == 0 {
			return 0, io.EOF
		}
		x.unread, x.err = x.next()
	}
	n := copy(p, x.unread)
	x.unread = x.unread[n:]
	return n, x.err
}

func (x *extentReader) next() ([]byte, error) {
	if x.ctx.Err() != nil {
		return nil, kafka.ContextError(x.ctx)
	}
	e := x.extents[0]
	if x.bodies[e.objectID] == nil {
		if err := x.getBodies(); err != nil {
			return nil, err
		}
	}
	x.extents = x.extents[1:]
	return e.in(x.bodies[e.objectID])
}

// getBodies replaces the bodies by those of the next extents.
func (x *extentReader) getBodies() error {
	var ids []objectID
	for i := 0; i < len(x.extents) && len(ids) < parallelData; i++ {
		if id := x.extents[i].objectID; !slices.Contains(ids, id) {
			ids = append(ids, id)
		}
	}
	fetch := func(ctx context.Context, id objectID) ([]byte, error) {
		if x.own != nil && id == (objectID{Number: x.own.Number}) {
			return x.own.body, nil
		}
		return x.reader.body(ctx, id)
	}
	x.bodies = map[objectID][]byte{}
	return inOrder(x.ctx, ids, parallelData, fetch, func(id objectID, body []byte) error {
		x.bodies[id] = body
		return nil
	})
}

// getIncrement returns an increment that must exist, not loaded.
func (c *client) getIncrement(ctx context.Context, number int64) (*increment, error) {
	return c.getListed(ctx, listedIncrement{number, maxInlineBytes})
}

// listedIncrement is an increment that must exist, and about how many bytes it has.
type listedIncrement struct{ number, size int64 }

func (c *client) getListed(ctx context.Context, listed listedIncrement) (*increment, error) {
	object, err := c.getNamed(ctx, incrementName(listed.number), listed.size)
	if err != nil {
		return nil, err
	}
	return decodeIncrement(listed.number, object)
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
