package batch

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
)

// This file looks at bytes that are not a valid batch.

// IndexHeader returns the first position in p at which a header may begin, by its magic byte, or -1. The header lies
// within p.
func IndexHeader(p []byte) int {
	if len(p) < HeaderSize {
		return -1
	}
	return bytes.IndexByte(p[posMagic:len(p)-HeaderSize+posMagic+1], magic)
}

// ChecksumMatches reports whether p is one batch by its checksum, whatever its length field says.
func ChecksumMatches(p []byte) bool {
	return len(p) >= HeaderSize && crc32.Checksum(p[posAttributes:], castagnoli) == Batch(p).CRC()
}

// PossibleSizes returns the sizes in bytes that the batch with header h has if at most one bit of its length is
// flipped.
func PossibleSizes(h []byte) (sizes [33]int64) {
	for bit := range sizes { // the last flips none
		sizes[bit] = lengthEnd + int64(binary.BigEndian.Uint32(h[posLength:])^1<<bit)
	}
	return sizes
}

// MarkerSize is the size in bytes of a marker's batch.
const MarkerSize = 78

// RestoreMarker repairs p, in place, if it is a marker with one damaged byte, and returns the marker with this offset. At this
// size, CRC-32C tells all such errors apart.
func RestoreMarker(p []byte, offset int64) (Batch, bool) {
	if len(p) != MarkerSize {
		return nil, false
	}
	b, _ := RestoreHeader(p, offset)
	for i := posCRC; i < MarkerSize; i++ {
		for range 256 { // ends with the byte as it was
			if ChecksumMatches(b) {
				_, err := b.Marker()
				return b, err == nil && Check(b) == nil
			}
			b[i]++
		}
	}
	return nil, false
}

// LegacySize returns the size in bytes of the message of format v0 or v1 (Kafka before 0.11) that may begin in p, or 0.
// It reads PeekSize bytes.
func LegacySize(p []byte) int64 {
	const least = 14 // checksum, magic, attributes, the lengths of key and value
	if len(p) < PeekSize || p[posMagic] >= magic || Batch(p).i32(posLength) < least {
		return 0
	}
	return lengthEnd + int64(Batch(p).i32(posLength))
}

// IsLegacy reports whether p is one message of format v0 or v1 whose checksum matches.
func IsLegacy(p []byte) bool {
	n := LegacySize(p)
	return n > 0 && n == int64(len(p)) && crc32.ChecksumIEEE(p[posMagic:]) == binary.BigEndian.Uint32(p[lengthEnd:])
}

// RestoreHeader repairs p, in place, if only fields outside its checksum are damaged. It returns the batch with this base offset
// and a leader epoch of 0.
func RestoreHeader(p []byte, offset int64) (Batch, bool) {
	if len(p) < HeaderSize {
		return nil, false
	}
	b := Batch(p)
	b.SetOffset(offset, 0)
	binary.BigEndian.PutUint32(b[posLength:], uint32(len(p)-lengthEnd))
	b[posMagic] = magic
	return b, Check(b) == nil
}
