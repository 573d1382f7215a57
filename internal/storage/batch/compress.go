package batch

import (
	"fmt"
	"io"

	"github.com/klauspost/compress"
	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
)

// Compressor compresses the records of batches with one codec. It keeps its encoder from batch to batch, has no
// goroutine and nothing to close, and is not safe for concurrent use.
type Compressor struct {
	codec   Codec
	level   int // 0: the codec's own
	gzip    *gzip.Writer
	huffman *gzip.Writer // looks for no repeats
	lz4     *lz4.Writer
	zstd    ZstdEncoder
	sink    sink // what the encoders of gzip and lz4 write to
}

// NewCompressor returns a compressor. level is in Kafka's terms: 1 to 9 for gzip, 1 to 17 for lz4, -131072 to 22 for zstd, and
// none for snappy. 0 is the codec's default. A level outside the range is clamped to it, and a level that the encoder lacks is
// replaced by the nearest that it has. The encoder's memory is about 1 MiB for gzip, 0.2 MiB for lz4, 1 to 3 MiB for zstd, and 36
// MiB for zstd from level 10 on.
func NewCompressor(c Codec, level int) *Compressor { return &Compressor{codec: c, level: level} }

// Compress returns a copy of b with its records compressed. b must be a sealed batch whose codec is none. The copy has a new
// codec, length and checksum, and keeps all other fields. It overwrites the memory of dst, which is grown as needed and must not
// overlap b.
//
// If the batch has no records, or the compressor's codec is none, the batch is only copied. Compressed records may take more
// space than plain ones. The error matches ErrCodec if b is compressed or the codec is unknown, and ErrTooLarge if the result
// does not fit in a batch.
func (c *Compressor) Compress(dst []byte, b Batch) (Batch, error) {
	if have := b.Codec(); have != None {
		return nil, fmt.Errorf("%w: the records are compressed with %s already", ErrCodec, have)
	}
	records := b[HeaderSize:]
	out := grow(dst[:0], HeaderSize+len(records)/2)
	out = append(out, b[:HeaderSize]...)
	if len(records) == 0 || c.codec == None {
		return append(out, records...), nil
	}
	var err error
	switch c.codec {
	case Gzip:
		out, err = c.appendGzip(out, records)
	case Snappy:
		out = appendSnappy(out, records)
	case LZ4:
		out, err = c.appendLZ4(out, records)
	case Zstd:
		out, err = c.appendZstd(out, records)
	default:
		err = fmt.Errorf("%w: %s is unknown", ErrCodec, c.codec)
	}
	if err != nil {
		return nil, err
	}
	if len(out)-lengthEnd > maxLength {
		return nil, fmt.Errorf("%w: %d bytes", ErrTooLarge, len(out))
	}
	packed := Batch(out)
	packed.setCodec(c.codec)
	packed.finish()
	return packed, nil
}

// appendGzip appends src, compressed with gzip, to dst. If the result is large, it tries Huffman codes alone and keeps the
// smaller result. The reason is that the encoder stores a block uncompressed if it finds no repeats there. Kafka's zlib still
// gives the frequent bytes short codes, which shrinks text such as hex or base64 to between a half and three quarters of its
// size.
func (c *Compressor) appendGzip(dst, src []byte) (_ []byte, err error) {
	if c.gzip == nil {
		level := gzip.DefaultCompression
		if c.level != 0 {
			level = min(max(c.level, gzip.BestSpeed), gzip.BestCompression)
		}
		if c.gzip, err = gzip.NewWriterLevel(&c.sink, level); err != nil {
			return nil, err
		}
	}
	c.gzip.Reset(&c.sink)
	out, err := c.sink.fill(dst, c.gzip, src)
	if err != nil || len(out)-len(dst) <= huffmanSize(src) {
		return out, err
	}

	if c.huffman == nil {
		if c.huffman, err = gzip.NewWriterLevel(&c.sink, gzip.HuffmanOnly); err != nil {
			return nil, err
		}
	}
	c.huffman.Reset(&c.sink)
	both, err := c.sink.fill(out, c.huffman, src)
	if err != nil {
		return nil, err
	}
	if second := both[len(out):]; len(second) < len(out)-len(dst) {
		return append(both[:len(dst)], second...), nil
	}
	return both[:len(out)], nil
}

// huffmanSize estimates the bytes that gzip needs for src with Huffman codes alone. It errs on the high side, so that a
// second encoding is only tried where it pays.
func huffmanSize(src []byte) int {
	const headerAndTable = 64
	entropy := compress.ShannonEntropyBits(src) / 8
	return entropy + entropy/32 + headerAndTable
}

// appendLZ4 writes the frame that Java's client writes: independent blocks of 64 KiB, and no checksum but the header's.
func (c *Compressor) appendLZ4(dst, src []byte) (_ []byte, err error) {
	if c.lz4 == nil {
		c.lz4 = lz4.NewWriter(&c.sink)
		if err = c.lz4.Apply(lz4.BlockSizeOption(lz4.Block64Kb), lz4.ChecksumOption(false),
			lz4.CompressionLevelOption(lz4Level(c.level))); err != nil {
			return nil, err
		}
	}
	c.lz4.Reset(&c.sink)
	return c.sink.fill(dst, c.lz4, src)
}

// lz4Level maps Kafka's levels to the encoder's. Kafka's default, 9, selects the fast encoder in Kafka too.
func lz4Level(level int) lz4.CompressionLevel {
	if level == 0 || level == 9 {
		return lz4.Fast
	}
	levels := [...]lz4.CompressionLevel{
		lz4.Level1, lz4.Level2, lz4.Level3, lz4.Level4, lz4.Level5, lz4.Level6, lz4.Level7, lz4.Level8, lz4.Level9,
	}
	return levels[min(max(level, 1), len(levels))-1]
}

// ZstdEncoder is a *zstd.Encoder. As the type of a field, it keeps the library's generic types out of reach: Go would compile their
// methods again for each package of a user (golang/go#56718).
type ZstdEncoder interface {
	EncodeAll(src, dst []byte) []byte
}

// zstdWindow is as large as the batches that a log takes by default. Encoders and decoders have memory for a window.
const zstdWindow = 1 << 20

func (c *Compressor) appendZstd(dst, src []byte) ([]byte, error) {
	if c.zstd == nil {
		level := c.level
		if level == 0 {
			level = 3
		}
		encoder, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithEncoderCRC(false),
			zstd.WithEncoderLevel(zstd.EncoderLevelFromZstd(level)), zstd.WithWindowSize(zstdWindow),
			zstd.WithLowerEncoderMem(true),
			zstd.WithAllLitEntropyCompression(true)) // or a block without repeats stays as it is, unlike in Kafka
		if err != nil {
			return nil, err
		}
		c.zstd = encoder
	}
	return c.zstd.EncodeAll(src, dst), nil
}

// sink appends what is written to it.
type sink struct{ p []byte }

func (s *sink) Write(p []byte) (int, error) {
	s.p = append(s.p, p...)
	return len(p), nil
}

// fill compresses src with w, which must write to s, and appends the output to dst.
func (s *sink) fill(dst []byte, w io.WriteCloser, src []byte) ([]byte, error) {
	s.p = dst
	defer func() { s.p = nil }()
	if _, err := w.Write(src); err != nil {
		return nil, err
	}
	if err := w.Close(); err != nil {
		return nil, err
	}
	return s.p, nil
}
