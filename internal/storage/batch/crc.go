package batch

import (
	"encoding/binary"
	"hash/crc32"
)

// RecordsCRC returns the CRC-32C of the bytes after the header. It derives it from the stored checksum, and reads only
// the header.
func (b Batch) RecordsCRC() uint32 { return b.CRC() ^ b.headerTerm() }

// SetProducer stores a producer's id, epoch and first sequence, and adjusts the checksum. It reads only the header, so
// a wrong checksum stays wrong.
func (b Batch) SetProducer(id int64, epoch int16, sequence int32) {
	records := b.RecordsCRC()
	binary.BigEndian.PutUint64(b[posProducerID:], uint64(id))
	binary.BigEndian.PutUint16(b[posProducerEpoch:], uint16(epoch))
	binary.BigEndian.PutUint32(b[posBaseSequence:], uint32(sequence))
	binary.BigEndian.PutUint32(b[posCRC:], records^b.headerTerm())
}

// UpdateCRC recomputes the checksum, so that a result of Decompress passes Check.
func (b Batch) UpdateCRC() { b.finish() }

// headerTerm returns the header's part of the checksum: crc(h + r) = crc(h) * x^(8 * len(r)) + crc(r).
func (b Batch) headerTerm() uint32 {
	term, power := crc32.Checksum(b[posAttributes:HeaderSize], castagnoli), uint32(1)<<(31-8)
	for n := len(b) - HeaderSize; n > 0; n, power = n/2, crcProduct(power, power) {
		if n%2 == 1 {
			term = crcProduct(term, power)
		}
	}
	return term
}

// crcProduct multiplies polynomials modulo Castagnoli's. The highest bit is x^0.
func crcProduct(a, b uint32) (p uint32) {
	for ; a != 0; a <<= 1 {
		p ^= a >> 31 * b
		b = b>>1 ^ b&1*crc32.Castagnoli
	}
	return p
}
