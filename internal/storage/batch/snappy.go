package batch

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math"

	"github.com/klauspost/compress/s2"
	"github.com/klauspost/compress/snappy"
)

// Kafka frames snappy as the Java library xerial does: a header, and then blocks of snappy, each with its length before it. Other
// clients send one block and no header.
//
//	+----------------------------+---------+------------+  +---------------+--------------+
//	| 0x82 S N A P P Y 0x00      | version | compatible |  | length        | snappy block | ...
//	|                            | int32=1 | int32=1    |  | int32         |              |
//	+----------------------------+---------+------------+  +---------------+--------------+
const (
	xerialMagic = "\x82SNAPPY\x00"
	xerialSize  = len(xerialMagic) + 8 // of the whole header
	xerialBlock = 32 << 10             // what Java puts in a block
)

// appendSnappy appends src compressed to dst.
func appendSnappy(dst, src []byte) []byte {
	dst = append(dst, xerialMagic+"\x00\x00\x00\x01\x00\x00\x00\x01"...)
	for len(src) > 0 {
		block := src[:min(len(src), xerialBlock)]
		src = src[len(block):]
		at := len(dst) + 4
		need := at + s2.MaxEncodedLen(len(block))
		if cap(dst) < need {
			dst = grow(dst, max(need, mulCapped(cap(dst), 2, math.MaxInt)))
		}
		packed := s2.EncodeSnappy(dst[at:need], block)
		binary.BigEndian.PutUint32(dst[at-4:at], uint32(len(packed)))
		dst = dst[:at+len(packed)]
	}
	return dst
}

var errXerial = errors.New("bad xerial framing")

func (d *Decompressor) unsnappy(dst, src []byte, limit int) ([]byte, error) {
	if !bytes.HasPrefix(src, []byte(xerialMagic)) {
		return d.unsnappyBlock(dst, src, limit)
	}
	if len(src) < xerialSize {
		return dst, errXerial
	}
	end := len(dst) + limit
	dst = grow(dst, len(dst)+min(statedSize(src[xerialSize:]), limit))
	for src = src[xerialSize:]; len(src) > 0; {
		if len(src) < 4 {
			return dst, errXerial
		}
		size := binary.BigEndian.Uint32(src)
		src = src[4:]
		if uint64(size) > uint64(len(src)) {
			return dst, errXerial
		}
		var err error
		if dst, err = d.unsnappyBlock(dst, src[:size], end-len(dst)); err != nil {
			return dst, err
		}
		src = src[size:]
	}
	return dst, nil
}

// unsnappyBlock appends one decoded block to dst. It trusts the block's stated length only up to the best possible ratio, 64
// bytes for 3.
func (d *Decompressor) unsnappyBlock(dst, src []byte, limit int) ([]byte, error) {
	n, err := snappy.DecodedLen(src)
	if err != nil {
		return dst, err
	}
	if n > limit {
		return dst, errOverLimit
	}
	if !mayDecodeTo(src, n) {
		return dst, snappy.ErrCorrupt
	}
	at := len(dst)
	if cap(dst) < at+n {
		dst = grow(dst, max(at+n, mulCapped(cap(dst), 2, at+limit)))
	}
	decode := snappy.DecodeStrict
	if d.IsTrusting {
		decode = s2.Decode
	}
	if _, err := decode(dst[at:at:at+n], src); err != nil {
		return dst, err
	}
	return dst[:at+n], nil
}

// statedSize adds up the decoded sizes of framed blocks, up to the first that is not valid.
func statedSize(blocks []byte) (total int) {
	for len(blocks) >= 4 {
		size := binary.BigEndian.Uint32(blocks)
		blocks = blocks[4:]
		if uint64(size) > uint64(len(blocks)) {
			break
		}
		n, err := snappy.DecodedLen(blocks[:size])
		if err != nil || !mayDecodeTo(blocks[:size], n) || n > maxRecords-total {
			break
		}
		total += n
		blocks = blocks[size:]
	}
	return total
}

// mayDecodeTo reports whether a block can hold n bytes. At best, three of its bytes stand for 64.
func mayDecodeTo(block []byte, n int) bool { return n/64 <= len(block)/3 }
