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
					From: -1, To: -1, File: name, Pos: int64(pos), Reason: errors.New("a synced write is unreadable"),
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
const (
	walBlock    = 32 << 10
	chunkHeader = 19

	chunkWhole, chunkFirst, chunkLast = 9, 10, 12
)

// readWAL adds the writes of a log to t, and returns the position of the first damage or -1. Invalid bytes are damage
// if a later chunk says that they were synced. Otherwise they are a torn end, and nothing after them counts.
func (t *table) readWAL(data []byte, number uint32) (damaged int) {
	le := binary.LittleEndian
	var chunks []int
	synced := uint64(0)
	for pos := 0; pos+chunkHeader <= len(data); pos++ {
		c := data[pos:]
		if c[6] < chunkWhole || c[6] > chunkLast || le.Uint32(c[7:]) != number {
			continue
		}
		n := chunkHeader + int(le.Uint16(c[4:]))
		if n <= len(c) && maskCRC(crc32.Checksum(c[6:n], castagnoli)) == le.Uint32(c) {
			chunks, synced = append(chunks, pos), max(synced, le.Uint64(c[11:]))
			pos += n - 1
		}
	}
	var record []byte // nil: its first chunk is missing
	damaged, due := -1, 0
	for _, pos := range chunks {
		if pos != due {
			if synced <= uint64(due) {
				break
			}
			if record = nil; damaged < 0 {
				damaged = due
			}
		}
		kind := data[pos+6]
		if kind <= chunkFirst {
			record = []byte{}
		}
		if due = pos + chunkHeader + int(le.Uint16(data[pos+4:])); record != nil {
			record = append(record, data[pos+chunkHeader:due]...)
		}
		if kind == chunkWhole || kind == chunkLast {
			t.addBatch(record)
			record = nil
		}
		if left := walBlock - due%walBlock; left < chunkHeader {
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
