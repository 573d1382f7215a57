package meta

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/batchrepr"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Contents are the keys and values of a store.
type Contents map[string][]byte

// Salvage reads a store's tables and write-ahead logs, by file name, without pebble's manifest. It returns the newest
// readable value of each key. It also returns damage in the logs, which pebble may take for a torn end.
func Salvage(files map[string][]byte) (c Contents, found []*kafka.CorruptError) {
	var all table
	for _, name := range slices.Sorted(maps.Keys(files)) {
		ext := path.Ext(name)
		switch number, err := strconv.ParseUint(strings.TrimSuffix(name, ext), 10, 64); {
		case err != nil:
		case ext == ".sst":
			t := readTable(files[name], allKeys)
			all.points, all.deletions = append(all.points, t.points...), append(all.deletions, t.deletions...)
		case ext == ".log":
			if pos := all.readWAL(files[name], uint32(number)); pos >= 0 {
				found = append(found, &kafka.CorruptError{
					From: -1, To: -1, File: name, Pos: int64(pos),
					Reason: errors.New("a write in the middle of the log is unreadable"),
				})
			}
		}
	}
	newest := map[string]point{}
	for _, p := range all.points {
		if p.seq >= newest[p.key].seq {
			newest[p.key] = p
		}
	}
	c = Contents{}
	for k, p := range newest {
		if k != "" && !p.deleted && !all.deletes([]byte(k), p.seq) {
			c[k] = p.value
		}
	}
	return c, found
}

// A write-ahead log consists of blocks of chunks. A chunk is, in little-endian order:
//
//	checksum u32 | length u16 | kind u8 | number of the log u32 | bytes of the log known to be synced u64 | payload
//
// The first log of a store has shorter headers, without the synced bytes. Its kinds are 5 to 8, the others' 9 to 12.
const (
	walBlock                 = 32 << 10
	shortHeader, chunkHeader = 11, 19
)

type walChunk struct {
	pos, header, end int
	first, last      bool // of its record
}

// findChunks returns the valid chunks of a log, and how many of its bytes they show to be synced.
func findChunks(data []byte, number uint32) (chunks []walChunk, synced uint64) {
	le := binary.LittleEndian
	for pos := 0; pos+shortHeader <= len(data); pos++ {
		c := data[pos:]
		kind := data[pos+6]
		header := shortHeader
		if kind < 5 || kind > 12 || le.Uint32(c[7:]) != number {
			continue
		}
		if kind > 8 {
			header = chunkHeader
		}
		n := header + int(le.Uint16(c[4:]))
		if n > len(c) || maskCRC(crc32.Checksum(c[6:n], castagnoli)) != le.Uint32(c) {
			continue
		}
		if header == chunkHeader {
			synced = max(synced, le.Uint64(c[shortHeader:]))
		}
		part := (kind - 1) % 4 // whole, first, middle, last
		chunks = append(chunks, walChunk{pos, header, pos + n, part <= 1, part == 0 || part == 3})
		pos += n - 1
	}
	return chunks, synced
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

// readWAL adds the writes of a log to t, and returns the position of the first damage or -1. Invalid bytes that a power
// cut can explain are a torn end, and nothing after them counts.
func (t *table) readWAL(data []byte, number uint32) (damaged int) {
	chunks, synced := findChunks(data, number)
	var record []byte // nil: its first chunk is missing
	damaged, due := -1, 0
	for _, c := range chunks {
		if c.pos != due {
			if synced <= uint64(due) && (c.header == chunkHeader || lostSector(data, due, c.pos+c.header)) {
				break
			}
			record = nil
			if damaged < 0 {
				damaged = due
			}
		}
		if c.first {
			record = []byte{}
		}
		due = c.end
		if record != nil {
			record = append(record, data[c.pos+c.header:c.end]...)
		}
		if c.last {
			t.addBatch(record)
			record = nil
		}
		if left := walBlock - due%walBlock; left < c.header {
			due += left
		}
	}
	return damaged
}

func (t *table) addBatch(record []byte) {
	h, ok := batchrepr.ReadHeader(record)
	if !ok {
		return
	}
	for r, seq := batchrepr.Read(record), h.SeqNum; ; seq++ {
		switch kind, k, v, ok, _ := r.Next(); {
		case !ok:
			return
		case kind == pebble.InternalKeyKindRangeDelete:
			t.deletions = append(t.deletions, rangeDeletion{span{k, v}, seq})
		case kind == pebble.InternalKeyKindSet, kind == pebble.InternalKeyKindDelete:
			t.addPoint(pebble.MakeInternalKey(k, seq, kind), v)
		}
	}
}

// Contents returns all readable keys.
func (s *Store) Contents() (Contents, error) {
	c := Contents{}
	return c, s.scan(nil, func(k, v []byte) error {
		c[string(k)] = bytes.Clone(v)
		return nil
	})
}

// NewerThan reports whether c has writes that old lacks. It goes by the values that only rise.
func (c Contents) NewerThan(old Contents) bool {
	for key, v := range c {
		k := []byte(key)
		was, ok := old[key]
		rises := bytes.Equal(k, keyIncarnation) || bytes.Equal(k, keyProducerID) ||
			ok && (partitionKind(k) == kindRecovery || partitionKind(k) == kindStart)
		if rises && bytes.Compare(v, was) > 0 {
			return true
		}
	}
	return false
}

// Load fills a new store, durably. A lost key gets its last readable value, and the damage list is dropped. Unless
// nothing is lost, Distrust must follow.
func (s *Store) Load(c Contents) error {
	b := s.NewBatch()
	for key, v := range c {
		k, older := bytes.CutPrefix([]byte(key), []byte{spaceOlder})
		if _, newer := c[string(k)]; !(older && newer) && !bytes.Equal(k, keyDamage) && checkQueueKey(k, v) == nil {
			b.set(k, v)
		}
	}
	return b.Commit(true)
}
