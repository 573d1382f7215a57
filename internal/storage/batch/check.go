package batch

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math"
)

// castagnoli is never written after it is made.
var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// maxLength is the greatest value of the length field: the size of a batch fits an int32, as positions in a segment do.
const maxLength = math.MaxInt32 - lengthEnd

// Peek returns the size in bytes of the batch that begins in p, of which it reads the first PeekSize bytes. The batch
// may be longer than p. The error matches ErrShort, ErrMagic or ErrLength; zeroed space gives ErrMagic.
func Peek(p []byte) (size int, err error) {
	if len(p) < PeekSize {
		return 0, fmt.Errorf("%w: %d bytes of %d", ErrShort, len(p), PeekSize)
	}
	if p[posMagic] != magic {
		return 0, fmt.Errorf("%w: %d", ErrMagic, int8(p[posMagic]))
	}
	n := int32(binary.BigEndian.Uint32(p[posLength:]))
	if n < HeaderSize-lengthEnd || n > maxLength {
		return 0, fmt.Errorf("%w: %d", ErrLength, n)
	}
	return lengthEnd + int(n), nil
}

// EndOfRun returns the offset after the last whole batch of the consecutive batches in p. It reports false if there is none.
func EndOfRun(p []byte) (end int64, ok bool) {
	for {
		size, err := Peek(p)
		if err != nil || size > len(p) {
			return end, ok
		}
		end, ok = Batch(p).LastOffset()+1, true
		p = p[size:]
	}
}

// Check returns nil if b is exactly one batch whose checksum matches and whose offsets make sense. It parses no record, so it
// costs only the checksum, and every read and recovery can afford it. Empty, compressed and control batches pass.
func Check(b []byte) error {
	size, err := Peek(b)
	if err != nil {
		return err
	}
	if size > len(b) {
		return fmt.Errorf("%w: %d bytes of %d", ErrShort, len(b), size)
	}
	if size < len(b) {
		return fmt.Errorf("%w: %d bytes after a batch of %d", ErrLength, len(b)-size, size)
	}
	h := Batch(b)
	if sum := crc32.Checksum(b[posAttributes:], castagnoli); sum != h.CRC() {
		return fmt.Errorf("%w: %#08x is stored, the bytes give %#08x", ErrCRC, h.CRC(), sum)
	}
	switch {
	case h.BaseOffset() < 0:
		return fmt.Errorf("%w: base offset %d", ErrHeader, h.BaseOffset())
	case h.LastOffsetDelta() < 0:
		return fmt.Errorf("%w: last offset delta %d", ErrHeader, h.LastOffsetDelta())
	case h.LastOffset() < 0:
		return fmt.Errorf("%w: base offset %d and last offset delta %d overflow",
			ErrHeader, h.BaseOffset(), h.LastOffsetDelta())
	case h.Count() < 0:
		return fmt.Errorf("%w: %d records", ErrHeader, h.Count())
	}
	return nil
}

// Validate returns an error unless b is a batch that a client may append. It reads every byte, and checks that:
//
//   - the batch passes Check, and has at least one record;
//   - it uses no attribute that only the broker may set, and its producer fields agree;
//   - each record parses, and has the offset of its position;
//   - the header's max timestamp is the greatest timestamp of the records.
//
// It returns the decompressed batch, whose records can be read. See Decompress for buf, limit and the result.
//
// As in Kafka, a base sequence without a producer id means nothing and may be anything: clients do send 0 there.
func Validate(b []byte, buf *[]byte, limit int) (plain Batch, err error) {
	plain, sum, err := new(Decompressor).validate(b, buf, limit)
	if err != nil {
		return nil, err
	}
	if t := plain.MaxTimestamp(); t != sum.MaxTimestamp {
		return nil, fmt.Errorf("%w: max timestamp is %d, the greatest of a record %d", ErrTimestamp, t, sum.MaxTimestamp)
	}
	return plain, nil
}

// Summary describes the records of a valid batch.
type Summary struct {
	MinTimestamp, MaxTimestamp int64
	Keyless                    bool // some record has a null key
}

// Admit validates b as Validate does, but corrects a wrong max timestamp in b instead of refusing it. Kafka does the same, since
// some clients leave the field unset.
func (d *Decompressor) Admit(b Batch, buf *[]byte, limit int) (plain Batch, sum Summary, err error) {
	plain, sum, err = d.validate(b, buf, limit)
	if err == nil && b.MaxTimestamp() != sum.MaxTimestamp {
		b.setTimestamps(b.BaseTimestamp(), sum.MaxTimestamp)
		b.finish()
	}
	return plain, sum, err
}

func (d *Decompressor) validate(b Batch, buf *[]byte, limit int) (plain Batch, sum Summary, err error) {
	if err := Check(b); err != nil {
		return nil, sum, err
	}
	if err := validateHeader(b); err != nil {
		return nil, sum, err
	}
	if plain, err = d.Decompress(b, buf, limit); err != nil {
		return nil, sum, err
	}
	sum, err = validateRecords(plain)
	return plain, sum, err
}

func validateHeader(h Batch) error {
	attributes := h.Attributes()
	hasProducer := h.ProducerID() >= 0
	switch {
	case attributes&^(codecMask|AttrLogAppendTime|AttrTransactional|AttrControl|AttrDeleteHorizon) != 0:
		return fmt.Errorf("%w: attributes %#04x have unknown bits", ErrHeader, uint16(attributes))
	case h.Control():
		return fmt.Errorf("%w: a client cannot append control records", ErrHeader)
	case attributes&AttrDeleteHorizon != 0:
		return fmt.Errorf("%w: a client cannot set the delete horizon", ErrHeader)
	case h.LogAppendTime():
		return fmt.Errorf("%w: a client cannot set log append time", ErrTimestamp)
	case h.Count() == 0:
		return fmt.Errorf("%w: no records", ErrHeader)
	case int64(h.Count()) != int64(h.LastOffsetDelta())+1:
		return fmt.Errorf("%w: %d records and last offset delta %d", ErrHeader, h.Count(), h.LastOffsetDelta())
	case h.ProducerID() < -1:
		return fmt.Errorf("%w: producer id %d", ErrHeader, h.ProducerID())
	case hasProducer && h.BaseSequence() < 0:
		return fmt.Errorf("%w: producer id %d and base sequence %d", ErrHeader, h.ProducerID(), h.BaseSequence())
	case hasProducer && h.ProducerEpoch() < 0:
		return fmt.Errorf("%w: producer id %d and epoch %d", ErrHeader, h.ProducerID(), h.ProducerEpoch())
	case !hasProducer && h.Transactional():
		return fmt.Errorf("%w: transactional without a producer id", ErrHeader)
	}
	return nil
}

func validateRecords(h Batch) (Summary, error) {
	var (
		base, first = h.BaseTimestamp(), h.BaseOffset()
		sum         = Summary{MinTimestamp: math.MaxInt64, MaxTimestamp: math.MinInt64}
		it          = h.Iter()
		spans       [32]Span
		index       int32
	)
	for n := len(spans); n == len(spans); {
		n = it.Spans(spans[:], len(h))
		for i := range spans[:n] {
			r := &spans[i]
			if r.Offset-first != int64(index) {
				return sum, fmt.Errorf("%w: offset delta %d in place %d", ErrRecord, r.Offset-first, index)
			}
			// Iter's sum wraps around, so the difference is the stored delta. Its sign reveals an overflow.
			if delta := r.Timestamp - base; (delta < 0) != (r.Timestamp < base) {
				return sum, fmt.Errorf("%w: base timestamp %d and delta %d overflow", ErrTimestamp, base, delta)
			}
			sum.MinTimestamp, sum.MaxTimestamp = min(sum.MinTimestamp, r.Timestamp), max(sum.MaxTimestamp, r.Timestamp)
			sum.Keyless = sum.Keyless || r.key.size < 0
			index++
		}
	}
	return sum, it.Err()
}
