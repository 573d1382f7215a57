package batch

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
)

// maxRecords is the greatest limit of Decompress: what a batch can hold, less a margin that keeps sums of sizes within an int32.
const maxRecords = math.MaxInt32 - 1<<20

// Decompressor decompresses the records of batches. It keeps its decoders from batch to batch, has no goroutine and
// nothing to close, and is not safe for concurrent use. The zero value is ready.
//
// Each caller owns its decoders. A zstd decoder has a channel: a package-wide pool could carry it across the border of
// a synctest bubble, and using it there would end the process.
type Decompressor struct {
	// IsTrusting is for batches that have been validated before. It decodes snappy several times as fast, but also accepts
	// the extensions of S2, which Kafka's clients cannot read.
	IsTrusting bool

	gzip *gzipDecoder
	zstd ZstdDecoder
}

// Decompress returns b with its records decompressed. A batch whose codec is none is returned as it is, and buf and limit are
// ignored. Any other batch is decompressed into *buf, which is grown as needed, keeps its memory for the next call, and must not
// overlap b. The result aliases *buf. It has the codec none and a correct length field, but the checksum of the compressed batch,
// so it can be read but does not pass Check.
//
// limit is the greatest size in bytes that the decompressed records may have. Larger records cause an error that matches
// ErrTooLarge, before much more than limit has been allocated or produced, whatever size the batch claims. In addition, a decoder
// uses up to about 8 MiB of its own. Bytes that do not decompress cause an error that matches ErrCodec.
func (d *Decompressor) Decompress(b Batch, buf *[]byte, limit int) (Batch, error) {
	codec := b.Codec()
	if codec == None {
		return b, nil
	}
	limit = min(max(limit, 0), maxRecords)
	packed := b[HeaderSize:]
	out := (*buf)[:0]
	if codec != Snappy { // its blocks say their sizes
		out = grow(out, HeaderSize+mulCapped(len(packed), 4, limit))
	}
	out = append(out, b[:HeaderSize]...)
	var err error
	switch {
	case codec > Zstd:
		err = errors.New("unknown")
	case len(packed) == 0: // a batch without records
	case codec == Gzip:
		out, err = d.gunzip(out, packed, limit)
	case codec == Snappy:
		out, err = d.unsnappy(out, packed, limit)
	case codec == LZ4:
		out, err = unlz4(out, packed, limit)
	case codec == Zstd:
		out, err = d.unzstd(out, packed, limit)
	}
	*buf = out
	if err == errOverLimit {
		return nil, fmt.Errorf("%w: %d bytes of %s give more than %d", ErrTooLarge, len(packed), codec, limit)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %s: %v", ErrCodec, codec, err)
	}
	plain := Batch(out)
	plain.setCodec(None)
	binary.BigEndian.PutUint32(plain[posLength:], uint32(len(plain)-lengthEnd))
	return plain, nil
}

// errOverLimit says that there is more to decompress than the limit allows.
var errOverLimit = errors.New("beyond the limit")

// grow returns p with a capacity of at least size.
func grow(p []byte, size int) []byte {
	if cap(p) >= size {
		return p
	}
	grown := make([]byte, len(p), size)
	copy(grown, p)
	return grown
}

// mulCapped returns n times factor, or most if that is less.
func mulCapped(n, factor, most int) int {
	if n > most/factor {
		return most
	}
	return n * factor
}

type gzipDecoder struct {
	src bytes.Reader
	dec gzip.Reader
}

func (d *Decompressor) gunzip(dst, src []byte, limit int) ([]byte, error) {
	if d.gzip == nil {
		d.gzip = new(gzipDecoder)
	}
	g := d.gzip
	defer g.src.Reset(nil)
	g.src.Reset(src)
	if err := g.dec.Reset(&g.src); err != nil {
		return dst, err
	}
	return readAll(dst, &g.dec, limit)
}

// lz4Magic begins a frame. The library knows an older kind of frame too, which Kafka does not.
const lz4Magic = "\x04\x22\x4d\x18"

// unlz4 appends the decompressed LZ4 frame in src to dst. It takes a new decoder for each batch: a reused decoder would remember
// what it has decompressed, and a frame of dependent blocks could copy from that. The decoder's buffers, which are most of its
// memory, are reused.
func unlz4(dst, src []byte, limit int) ([]byte, error) {
	if !bytes.HasPrefix(src, []byte(lz4Magic)) {
		return dst, errors.New("not a frame")
	}
	dec := lz4.NewReader(bytes.NewReader(src))
	defer dec.Reset(nil) // gives the buffers back
	return readAll(dst, dec, limit)
}

// ZstdDecoder is a *zstd.Decoder, for the same reason as ZstdEncoder.
type ZstdDecoder interface {
	DecodeAll(src, dst []byte) ([]byte, error)
	Reset(frames io.Reader) error
	io.Reader
}

// newZstdDecoder returns a decoder whose output is limited to the capacity of the slice that it appends to. The window lies in
// that slice too, so it needs no limit of its own. The decoder's memory limit is not used, because it would limit the window.
func newZstdDecoder() *zstd.Decoder {
	dec, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecodeAllCapLimit(true),
		zstd.WithDecoderMaxWindow(1<<31))
	if err != nil {
		panic(err) // the options are constant
	}
	return dec
}

// zstdBlock is the greatest size of a block, decompressed.
const zstdBlock = 128 << 10

// unzstd appends the decompressed src to dst. It first tries with the free capacity of dst, or with the size that the frame
// states if that is larger. If the room is too small, it tries again with more.
//
// The decoder does not always tell a lack of room from damage. So an error counts as a possible lack of room if less than a whole
// block was free, and the next attempt has at least one more block. The last attempt has one block more than the limit: if that
// is not enough, the output is beyond the limit already.
func (d *Decompressor) unzstd(dst, src []byte, limit int) ([]byte, error) {
	if d.zstd == nil {
		d.zstd = newZstdDecoder()
	}
	at, most := len(dst), limit+zstdBlock
	size := cap(dst) - at
	var head zstd.Header
	if err := head.Decode(src); err == nil && head.HasFCS {
		if head.FrameContentSize > uint64(limit) {
			return dst, errOverLimit
		}
		size = max(size, int(head.FrameContentSize))
	}
	for {
		size = min(size, most)
		dst = grow(dst, at+size)
		out, err := d.zstd.DecodeAll(src, dst[at:at:at+size])
		exceeded := errors.Is(err, zstd.ErrDecoderSizeExceeded)
		if err != nil && size < most && (exceeded || len(out)+zstdBlock > size) {
			size = max(mulCapped(size, 4, most), size+zstdBlock)
			continue
		}
		switch {
		case exceeded, len(out) > limit:
			return dst, errOverLimit
		case err != nil:
			return dst, err
		}
		return append(dst, out...), nil
	}
}

// readAll appends what r yields to dst. It stops with errOverLimit at the first byte beyond limit.
func readAll(dst []byte, r io.Reader, limit int) ([]byte, error) {
	end := len(dst) + limit + 1
	for {
		if len(dst) == cap(dst) {
			dst = grow(dst, mulCapped(cap(dst), 2, end))
		}
		n, err := r.Read(dst[len(dst):min(cap(dst), end)])
		dst = dst[:len(dst)+n]
		switch {
		case len(dst) == end:
			return dst, errOverLimit
		case err == io.EOF:
			return dst, nil
		case err != nil:
			return dst, err
		}
	}
}
