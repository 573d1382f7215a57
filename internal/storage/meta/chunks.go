package meta

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"iter"
	"slices"
)

// Pebble's write-ahead logs and its manifest consist of blocks of chunks. A chunk is, in little-endian order:
//
//	checksum u32 | length u16 | kind u8 | number of the log u32 | bytes of the log known to be synced u64 | payload
//
// Chunks with this full header have the kinds 9 to 12. The first log of a store lacks the synced bytes, and has the kinds 5 to 8.
// The manifest lacks the number too, and has the kinds 1 to 4.
const (
	walBlock = 32 << 10

	atLength = 4
	atKind   = 6

	manifestHeader = 7
	shortHeader    = 11
	chunkHeader    = 19

	// manifestNumber stands for the number of a log where the file is a manifest. No log has it.
	manifestNumber = 0
)

// chunk is a valid chunk.
type chunk struct {
	pos, header, end int
	first, last      bool // of its record
	synced           uint64
}

// next returns where the following chunk begins. No header crosses the end of a block.
func (c chunk) next() int {
	if left := walBlock - c.end%walBlock; left < c.header {
		return c.end + left
	}
	return c.end
}

// validChunks yields the valid chunks in data, which is part of the log with this number.
func validChunks(data []byte, number uint32) iter.Seq[chunk] {
	return func(yield func(chunk) bool) {
		for pos := 0; pos+manifestHeader <= len(data); {
			c, valid := parseChunk(data, pos, number)
			if !valid {
				pos++
				continue
			}
			if !yield(c) {
				return
			}
			pos = c.end
		}
	}
}

// parseChunk returns the chunk at pos. From pos on, data must have room for the shortest header.
func parseChunk(data []byte, pos int, number uint32) (c chunk, valid bool) {
	le := binary.LittleEndian
	b := data[pos:]
	kind := int(b[atKind])
	if kind < 1 || kind > 12 {
		return c, false
	}
	header := [...]int{manifestHeader, shortHeader, chunkHeader}[(kind-1)/4]
	size := header + int(le.Uint16(b[atLength:]))
	if size > len(b) {
		return c, false
	}
	owner := uint32(manifestNumber)
	if header > manifestHeader {
		owner = le.Uint32(b[manifestHeader:])
	}
	if owner != number || chunkChecksum(b[:size]) != le.Uint32(b) {
		return c, false
	}

	part := (kind - 1) % 4 // whole, first, middle, last
	c = chunk{pos: pos, header: header, end: pos + size, first: part <= 1, last: part == 0 || part == 3}
	if header == chunkHeader {
		c.synced = le.Uint64(b[shortHeader:])
	}
	return c, true
}

func chunkChecksum(whole []byte) uint32 { return maskCRC(crc32.Checksum(whole[atKind:], castagnoli)) }

// setSyncedBytes overwrites the count of synced bytes in each chunk in data. Pebble's own count leaves out each write that fills
// a block, so damage long before the end of the log could be mistaken for a torn write.
func setSyncedBytes(data []byte, number uint32, synced int64) {
	for c := range validChunks(data, number) {
		if c.header == chunkHeader {
			whole := data[c.pos:c.end]
			binary.LittleEndian.PutUint64(whole[shortHeader:], uint64(synced))
			binary.LittleEndian.PutUint32(whole, chunkChecksum(whole))
		}
	}
}

// parseWAL returns the valid chunks of a write-ahead log up to its torn end, and the position of its first damage, or -1. Invalid
// bytes before a valid chunk are damage, unless a power cut can explain them. cacheIntact says that there has been no power cut:
// a process that dies leaves all that it has written, in order.
func parseWAL(data []byte, number uint32, cacheIntact bool) (chunks []chunk, damaged int) {
	chunks = slices.Collect(validChunks(data, number))
	var synced uint64
	for _, c := range chunks {
		synced = max(synced, c.synced)
	}

	damaged = -1
	due := 0
	for i, c := range chunks {
		if c.pos != due {
			// A log with short headers is never a reused file, so the parts that a power cut has lost read as zeros.
			mayBeTorn := synced <= uint64(due) && (c.header == chunkHeader || lostSector(data, due, c.pos+c.header))
			if mayBeTorn && !cacheIntact {
				return chunks[:i], damaged
			}
			if damaged < 0 {
				damaged = due
			}
		}
		due = c.next()
	}
	return chunks, damaged
}

// lostSector reports whether data[from:to] has zeros as a power cut leaves them in a new file.
func lostSector(data []byte, from, to int) bool {
	const sector = 512
	for end := from - from%sector + sector; end <= to; from, end = end, end+sector {
		if len(bytes.Trim(data[from:end], "\x00")) == 0 {
			return true
		}
	}
	return false
}
