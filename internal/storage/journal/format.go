package journal

import (
	"encoding/binary"
	"hash/crc32"
	"math"

	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// Target names a file whose bytes the journal holds.
type Target struct {
	// Partition is the name of a partition's directory, and TopicID the id in its partition.metadata. Both are empty for
	// a write-ahead log of the store.
	Partition, TopicID string
	// Number is the number in the file's name: a segment's base offset, or pebble's file number.
	Number int64
}

// header begins a sync group; see docs/dev/format.md.
type header struct {
	// id identifies the journal. It is random, so the bytes of a record that an earlier generation has left in the file are never
	// mistaken for a sync group.
	id         uint64
	generation uint32
	oldest     uint32 // the first generation that is still needed
}

// The positions of a header's fields, and its size.
const (
	atGeneration = 8
	atOldest     = 12
	atLength     = 16
	atChecksum   = 20
	headerSize   = 24
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func checksum(group []byte) uint32 {
	sum := crc32.Checksum(group[:atChecksum], castagnoli)
	return crc32.Update(sum, castagnoli, group[headerSize:])
}

// seal writes the header into the start of a sync group.
func (h header) seal(group []byte) {
	binary.BigEndian.PutUint64(group, h.id)
	binary.BigEndian.PutUint32(group[atGeneration:], h.generation)
	binary.BigEndian.PutUint32(group[atOldest:], h.oldest)
	binary.BigEndian.PutUint32(group[atLength:], uint32(len(group)-headerSize))
	binary.BigEndian.PutUint32(group[atChecksum:], checksum(group))
}

// groupSize returns the size that the header at the start of b gives its sync group.
func groupSize(b []byte) int64 { return headerSize + int64(binary.BigEndian.Uint32(b[atLength:])) }

// parseSyncGroup returns the sync group at the start of b, or nil if there is no whole one.
func parseSyncGroup(b []byte) (h header, group []byte) {
	if len(b) < headerSize {
		return h, nil
	}
	size := groupSize(b)
	if size > min(int64(len(b)), maxSyncGroup) || checksum(b[:size]) != binary.BigEndian.Uint32(b[atChecksum:]) {
		return h, nil
	}
	h.id = binary.BigEndian.Uint64(b)
	h.generation = binary.BigEndian.Uint32(b[atGeneration:])
	h.oldest = binary.BigEndian.Uint32(b[atOldest:])
	return h, b[:size]
}

// maxEntryOverhead is the most that an entry adds to its data: two names and five numbers.
const maxEntryOverhead = 2*maxName + 5*binary.MaxVarintLen64

const maxName = 255

// appendEntry adds a copy of the patch to a sync group.
func appendEntry(group []byte, t Target, p vfs.Patch) []byte {
	group = binary.AppendUvarint(group, uint64(len(t.Partition)))
	group = append(group, t.Partition...)
	group = binary.AppendUvarint(group, uint64(len(t.TopicID)))
	group = append(group, t.TopicID...)
	group = binary.AppendUvarint(group, uint64(t.Number))
	group = binary.AppendUvarint(group, uint64(p.Pos))
	group = binary.AppendUvarint(group, uint64(len(p.Data)))
	return append(group, p.Data...)
}

// entry is a decoded entry. Its bytes alias the sync group.
type entry struct {
	partition, topicID []byte
	number             int64
	vfs.Patch
	at int // where the data begins in the sync group
}

func (e *entry) target() Target { return Target{string(e.partition), string(e.topicID), e.number} }

// parseEntries appends the entries of a sync group to dst, and reports whether all are valid.
func parseEntries(dst []entry, group []byte) (entries []entry, valid bool) {
	d := entryDecoder{rest: group[headerSize:]}
	for len(d.rest) > 0 {
		var e entry
		e.partition = d.bytes()
		e.topicID = d.bytes()
		e.number = d.number(math.MaxInt64)
		e.Pos = d.number(math.MaxInt32)
		e.Data = d.bytes()
		if d.invalid || !e.staysInside() {
			return dst, false
		}
		e.at = len(group) - len(d.rest) - len(e.Data)
		dst = append(dst, e)
	}
	return dst, true
}

// staysInside reports whether the entry's target names a path inside the data directory.
func (e *entry) staysInside() bool {
	if len(e.partition) == 0 {
		return len(e.topicID) == 0
	}
	for _, c := range e.partition {
		if c == '/' || c == '\\' || c == ':' || c == 0 {
			return false
		}
	}
	return string(e.partition) != "." && string(e.partition) != ".."
}

// entryDecoder reads the fields of entries. After invalid bytes it returns only zero values.
type entryDecoder struct {
	rest    []byte
	invalid bool
}

func (d *entryDecoder) number(most int64) int64 {
	n, size := binary.Uvarint(d.rest)
	if d.invalid || size <= 0 || n > uint64(most) {
		d.invalid = true
		return 0
	}
	d.rest = d.rest[size:]
	return int64(n)
}

func (d *entryDecoder) bytes() []byte {
	n := d.number(math.MaxInt32)
	if d.invalid || n > int64(len(d.rest)) {
		d.invalid = true
		return nil
	}
	b := d.rest[:n]
	d.rest = d.rest[n:]
	return b
}
